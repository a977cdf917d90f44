"""The fields of a head: their meaning for the message and the connection, and which of them are forwarded."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_proxy_http._message.grammar import FIELDS, TOKEN, Refused

if TYPE_CHECKING:
    from collections.abc import Iterator

#: Field lines of one head; more are refused.
MOST_FIELDS = 128

_is_well_formed = re.compile(FIELDS).fullmatch

#: Fields that say something to a proxy: about this connection and no other (RFC 9110 7.6.1), about the length of the
#: body, about where the request came from. CGI and WSGI read "_" as "-", so both spellings count.
_notable = re.compile(
    rb"(?i)\r\n(connection|content-length|expect|host|keep-alive|proxy-connection|te|transfer-encoding|upgrade"
    rb"|forwarded|x[-_]forwarded[-_](?:for|host|port|proto)"
    rb"|(?:proxy-)?authorization(?=:[ \t]*(?:ntlm|nego|kerberos))):[ \t]*([^\r\n]*)"
).finditer

_is_token = re.compile(TOKEN).fullmatch
_is_length = re.compile(rb"[0-9]{1,18}").fullmatch
_is_host = re.compile(rb"(?:[0-9A-Za-z._~%-]*|\[[0-9A-Fa-f:.]+\])(?::[0-9]{0,5})?").fullmatch

#: Never to be removed because `Connection` names them: the message would mean something else without them.
_ESSENTIAL = frozenset((b"content-length", b"host", b"transfer-encoding", b"content-type", b"authorization", b"cookie"))
_CONNECTION_OPTIONS = frozenset((b"close", b"keep-alive", b"upgrade", b"te"))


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
        "forwarded_proto",
        "host",
        "is_chunked",
        "length",
        "signs_in",
        "takes_trailers",
        "text",
        "upgrade",
    )

    def __init__(self) -> None:
        self.text = b""
        """The field lines that go on, each with the CRLF before it."""
        self.length: int | None = None
        """The `Content-Length`."""
        self.is_chunked = False
        self.host: bytes | None = None
        self.connection: frozenset[bytes] = frozenset()
        """The options that `Connection` lists, in lower case."""
        self.ends_1_0, self.ends_1_1 = True, False
        """Whether the connection ends with the message, in either version (RFC 9112 9.3)."""
        self.upgrade = b""
        """The protocols that `Upgrade` names; empty when `Connection` does not say that it counts."""
        self.expects_continue = self.takes_trailers = False
        self.signs_in = False
        """Whether it has credentials that count for the whole connection: NTLM or Negotiate (RFC 4559 6)."""
        self.forwarded = self.forwarded_for = self.forwarded_host = self.forwarded_proto = b""
        """The request's hops so far, as an earlier proxy or the client states it. None of it is in `text`."""


def read_fields(lines: bytes) -> Fields:
    """Read field lines, each with the CRLF before it.

    :raises Refused: when anything about them is wrong or could be read in two ways.
    """
    if _is_well_formed(lines) is None:
        raise Refused(400, _fault(lines))
    if lines.count(b"\r\n") > MOST_FIELDS:
        raise Refused(431, f"more than {MOST_FIELDS} header fields")
    fields = Fields()
    cuts: list[tuple[int, int]] = []
    options: list[bytes] = []
    upgrade = te = b""
    # White space behind a length, a host or "chunked" is no part of it, but not every server knows that: it is refused.
    for found in _notable(lines):
        name, value = found[1].lower(), found[2]
        if name == b"content-length":
            if fields.length is not None or _is_length(value) is None:
                raise Refused(400, "Content-Length is no number, or given twice")
            fields.length = int(value)
            continue
        if name == b"host":
            if fields.host is not None or _is_host(value) is None:
                raise Refused(400, "Host is no host, or given twice")
            fields.host = value
            continue
        if name == b"expect":
            fields.expects_continue = value.lower() == b"100-continue"
            continue
        if name == b"transfer-encoding":
            if fields.is_chunked or value.lower() != b"chunked":
                raise Refused(501, "a Transfer-Encoding other than chunked")
            fields.is_chunked = True
            continue
        if name.endswith(b"authorization"):
            fields.signs_in = True
            continue
        value = value.rstrip(b" \t")
        cuts.append(found.span())
        if name == b"connection":
            options += _tokens(value)
        elif name == b"upgrade":
            upgrade = upgrade + b", " + value if upgrade else value
        elif name == b"te":
            te = value.lower()
        elif name == b"forwarded":
            fields.forwarded = fields.forwarded + b", " + value if fields.forwarded else value
        elif name == b"x-forwarded-for":
            fields.forwarded_for = fields.forwarded_for + b", " + value if fields.forwarded_for else value
        elif name == b"x-forwarded-host":
            fields.forwarded_host = value
        elif name == b"x-forwarded-proto":
            fields.forwarded_proto = value
    if fields.is_chunked and fields.length is not None:
        raise Refused(400, "both Content-Length and Transfer-Encoding")
    fields.text = _without(lines, cuts)
    if options:
        fields.connection = frozenset(options)
        fields.upgrade = upgrade if b"upgrade" in fields.connection else b""
        fields.takes_trailers = te == b"trailers"
        fields.ends_1_0, fields.ends_1_1 = b"keep-alive" not in fields.connection, b"close" in fields.connection
        fields.text = _without_named(fields.text, fields.connection)
    return fields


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


def _without_named(lines: bytes, names: frozenset[bytes]) -> bytes:
    """Leave out the fields that `Connection` names: they are for this connection only."""
    names -= _CONNECTION_OPTIONS
    if not names:
        return lines
    if needed := names & _ESSENTIAL:
        raise Refused(400, f"Connection names {min(needed).decode()}, which the message needs")
    return b"\r\n".join(line for line in lines.split(b"\r\n") if line.partition(b":")[0].lower() not in names)


def _fault(lines: bytes) -> str:
    """Say what is wrong with field lines that are not well formed."""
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
