"""The fields of a head: their meaning for the message and the connection, and which of them are forwarded."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_proxy_http._message.grammar import FIELDS, TOKEN, Refused

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

#: Field lines of one request; more are refused. A response is limited by its size alone.
MOST_FIELDS = 128

_is_well_formed = re.compile(FIELDS).fullmatch

#: The fields that concern a proxy: about this connection and no other (RFC 9110 7.6.1), about the length of the body,
#: about where the request came from. CGI and WSGI read "_" as "-", so both spellings count.
_notable = re.compile(
    rb"(?i)\r\n(connection|content-length|expect|host|keep-alive|proxy-connection|te|transfer-encoding|upgrade"
    rb"|forwarded|x[-_]forwarded[-_](?:for|host|port|proto)"
    rb"|(?:proxy-)?authorization(?=:[ \t]*(?:ntlm|nego|kerberos))):[ \t]*([^\r\n]*)"
).finditer

_is_token = re.compile(TOKEN).fullmatch
_is_length = re.compile(rb"[0-9]{1,18}").fullmatch
_is_host = re.compile(rb"(?:[0-9A-Za-z._~%!$&'()*+,;=-]*|\[[0-9A-Fa-f:.]+\])(?::[0-9]{0,5})?").fullmatch

#: Never to be removed because `Connection` names them: the message would mean something else without them.
_ESSENTIAL = frozenset((b"content-length", b"host", b"transfer-encoding", b"content-type", b"authorization", b"cookie"))
_CONNECTION_OPTIONS = frozenset((b"close", b"keep-alive", b"upgrade", b"te"))

#: The fields that describe earlier hops, and the attribute of `Fields` for each.
_HOPS = {
    b"forwarded": "forwarded",
    b"x-forwarded-for": "forwarded_for",
    b"x-forwarded-host": "forwarded_host",
    b"x-forwarded-port": "forwarded_port",
    b"x-forwarded-proto": "forwarded_proto",
}


class Fields:
    """The parsed fields of a head. Never changed once it is made."""

    __slots__ = (
        "connection",
        "ends_1_0",
        "ends_1_1",
        "expects_continue",
        "forwarded",
        "forwarded_for",
        "forwarded_host",
        "forwarded_port",
        "forwarded_proto",
        "host",
        "is_chunked",
        "length",
        "lines",
        "signs_in",
        "takes_trailers",
        "text",
        "upgrade",
    )

    def __init__(self) -> None:
        self.text = b""
        """The field lines that go on, each with the CRLF before it."""
        self.lines = b""
        """The field lines as they came."""
        self.length: int | None = None
        """The `Content-Length`."""
        self.is_chunked = False
        self.host: bytes | None = None
        self.connection: frozenset[bytes] = frozenset()
        """The options that `Connection` lists, in lower case."""
        self.ends_1_0, self.ends_1_1 = True, False
        """Whether the connection ends with the message, in either version (RFC 9112 9.3)."""
        self.upgrade = b""
        """The protocols that `Upgrade` names; empty unless `Connection` lists "upgrade"."""
        self.expects_continue = self.takes_trailers = False
        self.signs_in = False
        """Whether the head has credentials that count for the whole connection: NTLM or Negotiate (RFC 4559 6)."""
        self.forwarded = self.forwarded_for = self.forwarded_host = self.forwarded_port = self.forwarded_proto = b""
        """The request's hops so far, as an earlier proxy or the client states it. None of it is in `text`."""


def read_fields(lines: bytes, most_fields: int = MOST_FIELDS) -> Fields:
    """Read field lines, each with the CRLF before it.

    :raises Refused: when a field is invalid or ambiguous.
    """
    if _is_well_formed(lines) is None:
        raise Refused(400, _fault(lines))
    if lines.count(b"\r\n") > most_fields:
        raise Refused(431, f"more than {most_fields} header fields")
    fields = Fields()
    fields.lines = lines
    cuts: list[tuple[int, int]] = []
    options: list[bytes] = []
    upgrade = te = b""
    for found in _notable(lines):
        name, value = found[1].lower(), found[2]
        if (trimmed := value.rstrip(b" \t")) != value:
            value = trimmed
            if name in _ESSENTIAL:  # the blanks are no part of it (RFC 9110 5.5), but not every recipient knows that
                cuts.append((found.start(2) + len(value), found.end()))
        if name == b"host":
            if fields.host is not None or _is_host(value) is None:
                raise Refused(400, "Host is no host, or given twice")
            fields.host = value
        elif name == b"content-length":
            if fields.length is not None or _is_length(value) is None:
                raise Refused(400, "Content-Length is no number, or given twice")
            fields.length = int(value)
        elif name == b"expect":
            fields.expects_continue = value.lower() == b"100-continue"
        elif name == b"transfer-encoding":
            if fields.is_chunked or value.lower() != b"chunked":
                raise Refused(501, "a Transfer-Encoding other than chunked")
            fields.is_chunked = True
        elif name in (b"authorization", b"proxy-authorization"):
            fields.signs_in = True
        else:
            cuts.append(found.span())
            if name == b"connection":
                options += (option,) if (option := value.lower()) in _CONNECTION_OPTIONS else _tokens(value)
            elif name == b"upgrade":
                upgrade = _listed(upgrade, value)
            elif name == b"te":
                te = value.lower()
            elif (attribute := _HOPS.get(name)) is not None:
                setattr(fields, attribute, _listed(getattr(fields, attribute), value))
    if fields.is_chunked and fields.length is not None:
        raise Refused(400, "both Content-Length and Transfer-Encoding")
    fields.text = _without(lines, cuts)
    if options:
        fields.connection = frozenset(options)
        fields.upgrade = upgrade if b"upgrade" in fields.connection else b""
        fields.takes_trailers = te == b"trailers"
        fields.ends_1_0, fields.ends_1_1 = b"keep-alive" not in fields.connection, b"close" in fields.connection
        if not fields.connection <= _CONNECTION_OPTIONS:
            fields.text = _without_named(fields.text, fields.connection - _CONNECTION_OPTIONS)
    return fields


def _listed(before: bytes, value: bytes) -> bytes:
    """Return the value of a field that has come once more (RFC 9110 5.3)."""
    return before + b", " + value if before else value


def _tokens(value: bytes) -> Iterator[bytes]:
    for token in value.lower().split(b","):
        if token := token.strip(b" \t"):
            if _is_token(token) is None:
                raise Refused(400, "Connection lists what is no name")
            yield token


def _without(lines: bytes, cuts: list[tuple[int, int]]) -> bytes:
    if not cuts:
        return lines
    kept: list[bytes] = []
    start = 0
    for begin, end in cuts:
        kept.append(lines[start:begin])
        start = end
    kept.append(lines[start:])
    return b"".join(kept)


def without_fields(lines: bytes, names: Collection[bytes]) -> bytes:
    """Return field lines without the fields of `names`, which are in lower case."""
    return b"\r\n".join(line for line in lines.split(b"\r\n") if line.partition(b":")[0].lower() not in names)


def _without_named(lines: bytes, names: frozenset[bytes]) -> bytes:
    """Leave out the fields that `Connection` names: they are for this connection only."""
    if needed := names & _ESSENTIAL:
        raise Refused(400, f"Connection names {min(needed).decode()}, which the message needs")
    return without_fields(lines, names)


def _fault(lines: bytes) -> str:
    """Describe the fault of field lines that are not well formed."""
    for line in lines.split(b"\r\n")[1:]:
        if _is_well_formed(b"\r\n" + line) is None:
            if line[:1] in (b" ", b"\t"):
                return "a header field that goes on in the next line"
            if b"\n" in line or b"\r" in line:
                return "a line that does not end with CRLF"
            name = line.partition(b":")[0]
            if name != name.rstrip(b" \t"):
                return "white space before the colon of a header field"
            return "a header field with characters that are not allowed"
    return "header fields that are not well formed"


class FieldEdits:
    """Replaces the fields of `values`, leaves out those of `removed`, and adds those of `added`; `then` follows.

    Case does not count in a name, and "_" counts as "-": CGI and WSGI read both spellings as one field.

    :param of_client: the names of fields that are set to the client's address.
    :param ends_connection: a request gets `Connection: close`.
    """

    __slots__ = ("_added", "_of_client", "_old", "_then", "ends_connection")

    def __init__(
        self,
        values: Mapping[str, str],
        removed: Iterable[str],
        added: Mapping[str, str] | None = None,
        then: FieldEdits | None = None,
        *,
        of_client: Collection[str] = (),
        ends_connection: bool = False,
    ) -> None:
        names = ("[-_]".join(map(re.escape, re.split("[-_]", name))) for name in (*values, *removed, *of_client))
        self._old, self._then = re.compile(rf"(?i)\r\n(?:{'|'.join(names)}):[^\r]*".encode()), then
        self._added = "".join(f"\r\n{name}: {it}" for name, it in (*values.items(), *(added or {}).items())).encode()
        self._of_client = [f"\r\n{name}: ".encode() for name in of_client]
        self.ends_connection = ends_connection

    def apply(self, lines: bytes, client: str = "") -> bytes:
        """Return the edited field lines; each line has the CRLF before it. `client` is the client's address."""
        lines = self._old.sub(b"", lines) + self._added
        for start in self._of_client:
            lines += start + client.encode("latin-1")
        return lines if self._then is None else self._then.apply(lines, client)
