"""Parses the headers of an HTTP message: what they mean for framing and the connection, and which are forwarded.

*Field* is RFC 9110's word for a header. `heads.py` calls `read_fields` for each unusual message. Only the headers
that matter to a proxy are parsed; the other lines are validated and kept as bytes. `FieldEdits` applies the changes
that users configure.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_proxy_http._message.grammar import FIELDS, TOKEN, Refused

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

#: The maximum number of headers in a request. A response is limited by its size alone.
MAX_HEADERS = 128

_is_well_formed = re.compile(FIELDS).fullmatch

#: Further headers by which a proxy states the client's address or scheme. Only a trusted proxy's are forwarded.
_CLAIM_NAMES = (
    b"x-real[-_]ip",
    b"x_real[-_]ip",
    b"x-forwarded[-_](?:protocol|scheme|ssl)",
    b"x_forwarded[-_](?:protocol|scheme|ssl)",
    b"front[-_]end[-_]https",
)
CLAIM_LINE = rb"\r\n(?i:%b):" % b"|".join(_CLAIM_NAMES)
_claims = re.compile(CLAIM_LINE + rb"[^\r]*")

#: The headers that matter to a proxy: hop-by-hop headers (RFC 9110 7.6.1), body framing, and the request's origin. CGI
#: and WSGI treat "_" as "-", so both spellings are matched.
_PROXY_NAMES = (
    b"connection",
    b"content-length",
    b"host",
    b"keep-alive",
    b"proxy-connection",
    b"te",
    b"transfer-encoding",
    b"upgrade",
    b"forwarded",
    b"x-forwarded[-_](?:for|host|port|proto)",
    b"x_forwarded[-_](?:for|host|port|proto)",
    *_CLAIM_NAMES,
    rb"authorization(?=:[ \t]*(?:ntlm|nego|kerberos))",
    rb"proxy-authorization(?=:[ \t]*(?:ntlm|nego|kerberos))",
)


def _match_any(names: Collection[bytes]) -> bytes:
    """Return a pattern that matches any of `names` in any case, and that gives up other names quickly.

    It tests the first two characters before it tries a name. `re` also skips a choice that begins with a plain set of
    characters, but never one that ignores case.
    """

    def make_set(characters: bytes) -> bytes:
        return b"[%b]" % re.escape(characters + characters.upper())

    start = make_set(bytes(it[0] for it in names)) + make_set(bytes(it[1] for it in names))
    choices = (b"%b(?i:%b)" % (make_set(it[:1]), it[1:]) for it in names)
    return b"(?=%b)(?:%b)" % (start, b"|".join(choices))


PROXY_HEADERS = _match_any(_PROXY_NAMES)
_find_proxy_headers = re.compile(rb"\r\n(%b):[ \t]*([^\r\n]*)" % PROXY_HEADERS).finditer

#: The headers, other than `Forwarded`, by which proxies state the client's scheme.
_find_scheme_header = re.compile(
    rb"(?i)\r\n(?:x-forwarded-(?:proto|protocol|scheme|ssl)|front-end-https):[ \t]*(?:(https|ssl|on)|http|off)\b"
).search

_is_token = re.compile(TOKEN).fullmatch
_is_length = re.compile(rb"[0-9]{1,18}").fullmatch
_is_host = re.compile(rb"(?:[0-9A-Za-z._~%!$&'()*+,;=-]*|\[[0-9A-Fa-f:.]+\])(?::[0-9]{0,5})?").fullmatch

#: Headers that `Connection` must not name, because removing them would change the meaning of the message.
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
    """The parsed headers of a message. Treated as immutable after parsing."""

    __slots__ = (
        "ends_1_0",
        "ends_1_1",
        "forwarded",
        "forwarded_for",
        "forwarded_host",
        "forwarded_port",
        "forwarded_proto",
        "has_claims",
        "has_connection_auth",
        "host",
        "is_chunked",
        "length",
        "lines",
        "takes_trailers",
        "text",
        "upgrade",
    )

    def __init__(self, lines: bytes = b"") -> None:
        self.text = lines
        """The header lines to forward, each preceded by CRLF."""
        self.lines = lines
        """The header lines as they were received."""
        self.length: int | None = None
        """The `Content-Length`."""
        self.is_chunked = False
        self.host: bytes | None = None
        self.ends_1_0 = True
        """Whether the connection ends with the message, if that is in HTTP/1.0 (RFC 9112 9.3)."""
        self.ends_1_1 = False
        """The same for HTTP/1.1."""
        self.upgrade = b""
        """The protocols that `Upgrade` names; empty unless `Connection` lists "upgrade"."""
        self.takes_trailers = False
        self.has_claims = False
        """Whether `text` has a header such as `X-Real-IP`, which only a trusted proxy may send."""
        self.has_connection_auth = False
        """Whether the message has credentials that authenticate the whole connection: NTLM or Negotiate (RFC 4559
        6)."""
        self.forwarded = self.forwarded_for = self.forwarded_host = self.forwarded_port = self.forwarded_proto = b""
        """The request's hops so far, as an earlier proxy or the client states it. None of it is in `text`."""


def read_fields(lines: bytes, max_headers: int = MAX_HEADERS) -> Fields:
    """Parse header lines, each of which is preceded by CRLF.

    :raises Refused: when a field is invalid or ambiguous.
    """
    if _is_well_formed(lines) is None:
        raise Refused(400, _describe_fault(lines))
    if lines.count(b"\r\n") > max_headers:
        raise Refused(431, f"more than {max_headers} header fields")

    fields = Fields(lines)
    cuts: list[tuple[int, int]] = []  # the spans of `lines` that are not forwarded
    options: list[bytes] = []
    upgrade = te = b""
    for found in _find_proxy_headers(lines):
        name = found[1].lower()
        value = found[2]
        trimmed = value.rstrip(b" \t")
        if trimmed != value:
            value = trimmed
            # Trailing whitespace is not part of the value (RFC 9110 5.5), but not every recipient knows that.
            if name in _ESSENTIAL:
                cuts.append((found.start(2) + len(value), found.end()))
        if name == b"host":
            if fields.host is not None or _is_host(value) is None:
                raise Refused(400, "Host is invalid, or given twice")
            fields.host = value
        elif name == b"content-length":
            if fields.length is not None or _is_length(value) is None:
                raise Refused(400, "Content-Length is not a number, or given twice")
            fields.length = int(value)
        elif name == b"transfer-encoding":
            if fields.is_chunked or value.lower() != b"chunked":
                raise Refused(501, "a Transfer-Encoding other than chunked")
            fields.is_chunked = True
        elif name in (b"authorization", b"proxy-authorization"):
            fields.has_connection_auth = True
        elif _claims.match(lines, found.start()):
            fields.has_claims = True
        else:
            cuts.append(found.span())
            if name == b"connection":
                option = value.lower()
                options += (option,) if option in _CONNECTION_OPTIONS else _tokens(value)
            elif name == b"upgrade":
                upgrade = _append_value(upgrade, value)
            elif name == b"te":
                te = value.lower()
            elif (attribute := _HOPS.get(name)) is not None:
                setattr(fields, attribute, _append_value(getattr(fields, attribute), value))

    if fields.is_chunked and fields.length is not None:
        raise Refused(400, "both Content-Length and Transfer-Encoding")
    fields.text = _without(lines, cuts)
    if options:
        listed = frozenset(options)
        fields.upgrade = upgrade if b"upgrade" in listed else b""
        fields.takes_trailers = te == b"trailers"
        fields.ends_1_0 = b"keep-alive" not in listed
        fields.ends_1_1 = b"close" in listed
        if not listed <= _CONNECTION_OPTIONS:
            fields.text = _without_named(fields.text, listed - _CONNECTION_OPTIONS)
    return fields


def find_scheme(lines: bytes) -> bytes:
    """Return the scheme that a header such as `X-Forwarded-Ssl: on` states; empty if there is no such header."""
    found = _find_scheme_header(lines)
    if found is None:
        return b""
    return b"https" if found[1] else b"http"


def without_claims(lines: bytes) -> bytes:
    """Return the header lines without `X-Real-IP`, and without the headers such as `X-Forwarded-Ssl`."""
    return _claims.sub(b"", lines)


def _append_value(before: bytes, value: bytes) -> bytes:
    """Append the value of a repeated header to its earlier values (RFC 9110 5.3)."""
    return before + b", " + value if before else value


def _tokens(value: bytes) -> Iterator[bytes]:
    """Yield the entries of a `Connection` header, in lower case."""
    for token in value.lower().split(b","):
        token = token.strip(b" \t")
        if token:
            if _is_token(token) is None:
                raise Refused(400, "Connection lists an invalid header name")
            yield token


def _without(lines: bytes, cuts: list[tuple[int, int]]) -> bytes:
    """Return `lines` without the spans in `cuts`, which are in ascending order."""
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
    """Return the header lines without the headers in `names`, which are in lower case."""
    return b"\r\n".join(line for line in lines.split(b"\r\n") if line.partition(b":")[0].lower() not in names)


def _without_named(lines: bytes, names: frozenset[bytes]) -> bytes:
    """Remove the headers that `Connection` names, because they apply only to this connection."""
    needed = names & _ESSENTIAL
    if needed:
        raise Refused(400, f"Connection names {min(needed).decode()}, which the message needs")
    return without_fields(lines, names)


def _describe_fault(lines: bytes) -> str:
    """Describe what is wrong with malformed header lines."""
    for line in lines.split(b"\r\n")[1:]:
        if _is_well_formed(b"\r\n" + line) is None:
            if line[:1] in (b" ", b"\t"):
                return "a header that continues on the next line"
            if b"\n" in line or b"\r" in line:
                return "a line that does not end with CRLF"
            name = line.partition(b":")[0]
            if name != name.rstrip(b" \t"):
                return "white space before the colon of a header field"
            return "a header field with characters that are not allowed"
    return "header fields that are not well formed"


class FieldEdits:
    """Edits headers: sets those in `values`, drops those in `removed`, adds those in `added`, then applies `then`.

    Names are matched ignoring case, and "_" matches "-", because CGI and WSGI treat both spellings as one header.

    :param of_client: the names of fields that are set to the client's address.
    :param ends_connection: a request gets `Connection: close`.
    """

    __slots__ = ("_added", "_of_client", "_then", "_to_remove", "ends_connection", "scheme")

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
        self._to_remove = re.compile(rf"(?i)\r\n(?:{'|'.join(names)}):[^\r]*".encode())
        self._then = then
        self._added = "".join(f"\r\n{name}: {it}" for name, it in (*values.items(), *(added or {}).items())).encode()
        self._of_client = [f"\r\n{name}: ".encode() for name in of_client]
        self.ends_connection = ends_connection
        self.scheme: bytes = (then.scheme if then else b"") or find_scheme(self._added)
        """The client's scheme, if these edits state one."""

    def apply(self, lines: bytes, client: str = "") -> bytes:
        """Return the edited field lines; each line has the CRLF before it. `client` is the client's address."""
        lines = self._to_remove.sub(b"", lines) + self._added
        for start in self._of_client:
            lines += start + client.encode("latin-1")
        return lines if self._then is None else self._then.apply(lines, client)
