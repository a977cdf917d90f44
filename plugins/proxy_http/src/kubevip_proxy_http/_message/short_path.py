"""Parses the usual heads with one regular expression, which is several times cheaper than the strict parser.

This *short path* can only accept a head. For any other head it returns None, and the strict parser in `heads.py` and
`fields.py` decides. `tests/plugins/proxy_http/test_short_path.py` checks that both give the same result.

In a usual head, each header that matters to a proxy is one of the known lines below, and no value has a tab. The order
of the headers and the case of their names make no difference.
"""

from __future__ import annotations

import re

from kubevip_proxy_http._message.fields import CLAIM_LINE, MAX_HEADERS, PROXY_HEADERS, Fields
from kubevip_proxy_http._message.grammar import TOKEN
from kubevip_proxy_http._message.messages import Request, Response

#: A value without tabs. `re` tests two ranges faster than the exact set.
_VALUE = rb"[ -~\x80-\xff]*+"
_TRIMMED_VALUE = rb"[!-~][ -~]*+(?<! )"

_LENGTH = rb"(?i:content-length): [0-9]{1,18}+"
_CHUNKED = rb"(?i:transfer-encoding): chunked"
_KEEP_ALIVE = rb"(?i:connection: keep-alive)"
_CLOSE = rb"(?i:connection: close)"

#: Where the value begins in such a line, which includes the CRLF before it.
_HOST_AT = len(b"\r\nHost: ")
_LENGTH_AT = len(b"\r\nContent-Length: ")


def _compile_head(first_line: bytes, *known_lines: bytes) -> re.Pattern[bytes]:
    """Return the pattern of a head. Its groups are those of `first_line`, all header lines, and each known line.

    A last, empty group matches if any header is a claim such as `X-Real-IP`.

    No part gives back what it has matched, so the time is linear.
    """
    choices = [rb"\r\n(?!%b:)%b+:%b" % (PROXY_HEADERS, TOKEN, _VALUE)]
    first_group = re.compile(first_line).groups + 2
    for group, line in enumerate(known_lines, first_group):
        # This fails if the group has matched before. The test comes first, so that no group is entered twice.
        choices.append(rb"(?(%d)(?!)|(\r\n%b))" % (group, line))
    choices.append(CLAIM_LINE + _VALUE + b"()")
    return re.compile(rb"%b((?>%b){0,%d}+)\r\n\r\n" % (first_line, b"|".join(choices), MAX_HEADERS))


_match_request = _compile_head(
    rb'(?!CONNECT )([A-Z]++) (/[$-~!"]*+) HTTP/1\.([01])',  # a path without "#"
    rb"(?i:host): (?:[0-9A-Za-z._-]++|\[[0-9A-Fa-f:.]++\])(?::[0-9]{1,5}+)?",
    _KEEP_ALIVE,
    _LENGTH,
    _CLOSE,
    rb"(?i:x-forwarded-for): " + _TRIMMED_VALUE,
    rb"(?i:x-forwarded-proto): " + _TRIMMED_VALUE,
    rb"(?i:x-forwarded-host): " + _TRIMMED_VALUE,
    rb"(?i:x-forwarded-port): " + _TRIMMED_VALUE,
    rb"(?i:forwarded): " + _TRIMMED_VALUE,
    rb"(?i:x-forwarded-for): " + _TRIMMED_VALUE,  # HAProxy adds a second line
    rb"(?i:connection: upgrade)",  # many configurations of nginx send it with every request, without `Upgrade`
    _CHUNKED,
).match

_match_response = _compile_head(
    rb"HTTP/1\.([01]) ([2-5][0-9][0-9])(?: %b)?" % _VALUE,
    _LENGTH,
    _KEEP_ALIVE,
    _CHUNKED,
    rb"(?i:keep-alive):" + _VALUE,
    _CLOSE,
).match


def read_usual_request(data: bytes, max_bytes: int) -> Request | None:
    """Return the head that `data` begins with, if it is complete, usual, and at most `max_bytes` long."""
    found = _match_request(data, 0, max_bytes)
    if found is None:
        return None
    (
        method,
        target,
        minor,
        lines,
        host,
        keep_alive,
        length,
        close,
        x_for,
        x_proto,
        x_host,
        x_port,
        hops,
        next_for,
        upgrade,
        chunked,
        claim,
    ) = found.groups()
    is_1_0 = minor == b"0"
    if host is None or (chunked and (length or is_1_0)):
        return None

    fields = Fields(lines)
    fields.host = host[_HOST_AT:]
    if length:
        fields.length = int(length[_LENGTH_AT:])
    if chunked:
        fields.is_chunked = True
    if claim is not None:
        fields.has_claims = True
    if keep_alive:
        fields.ends_1_0 = False
        fields.text = lines.replace(keep_alive, b"", 1)
    if close:
        fields.ends_1_1 = True
        _take_value(fields, close)
    if upgrade:
        _take_value(fields, upgrade)
    if x_for:
        fields.forwarded_for = _take_value(fields, x_for)
    if next_for:
        fields.forwarded_for += b", " + _take_value(fields, next_for)
    if x_proto:
        fields.forwarded_proto = _take_value(fields, x_proto)
    if x_host:
        fields.forwarded_host = _take_value(fields, x_host)
    if x_port:
        fields.forwarded_port = _take_value(fields, x_port)
    if hops:
        fields.forwarded = _take_value(fields, hops)
    return Request(method, target, fields, found.end(), is_1_0)


def read_usual_response(data: bytes, max_bytes: int) -> Response | None:
    """Return the head that `data` begins with, if it is complete, usual, and at most `max_bytes` long."""
    found = _match_response(data, 0, max_bytes)
    if found is None:
        return None
    minor, status_digits, _, length_line, keep_alive, chunked, keep_alive_limits, close, _ = found.groups()
    status = int(status_digits)
    length = int(length_line[_LENGTH_AT:]) if length_line else None
    is_1_0 = minor == b"0"
    if chunked and (length_line or is_1_0 or status in (204, 304)):
        return None
    if length and status == 204:
        return None

    size = found.end()
    text = data[: size - 4]
    is_last = close is not None
    if is_1_0:
        text = text.replace(b"HTTP/1.0", b"HTTP/1.1", 1)
        is_last = keep_alive is None
    if keep_alive:
        text = text.replace(keep_alive, b"", 1)
    if keep_alive_limits:
        text = text.replace(keep_alive_limits, b"", 1)
    if close:
        text = text.replace(close, b"", 1)
    return Response(status, text, size, length, chunked is not None, is_last)


def _take_value(fields: Fields, line: bytes) -> bytes:
    """Remove `line` from the headers to forward, and return its value."""
    fields.text = fields.text.replace(line, b"", 1)
    return line.partition(b" ")[2]
