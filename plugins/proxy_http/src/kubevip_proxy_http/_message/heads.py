"""Parses the head of a request or response, which is its first line and its headers.

Each connection in a worker process has one reader, and calls `read` with all the bytes that it has so far. A reader
raises `Refused`, which carries the status for the client, if a head is malformed or too long. `Fields` are parsed
headers.

A reader tries `short_path.py` first, except while it waits for the end of a head. A head that arrives byte by byte
would otherwise be matched again and again.
"""

from __future__ import annotations

import re

from kubevip_proxy_http._message.fields import Fields, read_fields, without_fields
from kubevip_proxy_http._message.grammar import TOKEN, VALUE, Refused, find_empty_line
from kubevip_proxy_http._message.messages import Request, Response
from kubevip_proxy_http._message.normalizing import normalize_head
from kubevip_proxy_http._message.short_path import read_usual_request, read_usual_response

#: The default limit of the first line and the headers together, in bytes.
MAX_HEAD_BYTES = 32 << 10

_request_line = re.compile(rb"(?!CONNECT )(" + TOKEN + rb") ([!-~]+) HTTP/1\.([0-9])(?=\r\n)").match
_status_line = re.compile(rb"HTTP/1\.([01]) ([1-9][0-9][0-9])(?: " + VALUE + rb")?(?=\r\n)").match

_is_other_version = re.compile(TOKEN + rb" [!-~]+ HTTP/[0-9]\.[0-9]\r\n").match
_can_start_request = re.compile(rb"\Z|\r|(?=" + TOKEN[:-1] + rb")").match
_absolute = re.compile(rb"(?i)https?://([^/?#@]+)(/[^#]*|\?[^#]*|)").fullmatch
_bare_line_feed = re.compile(rb"\n(?<!\r\n)").search
_bare_carriage_return = re.compile(rb"\r[^\n]").search

#: The first bytes of a response. They may be empty lines, but cannot be the end of the head.
_START_BYTES = len(b"HTTP/1.1 ")
_END = b"\r\n\r\n"
#: These are integers, because `in` first tries to read a bytes operand as an integer, which costs an exception.
_SLASH, _HASH = b"/#"


class RequestReader:
    """Parses the request heads of one client."""

    __slots__ = ("_searched", "max_bytes")

    def __init__(self, max_bytes: int = MAX_HEAD_BYTES) -> None:
        self.max_bytes = max_bytes
        self._searched = 0  # bytes of an incomplete head that were searched already

    def read(self, data: bytes) -> Request | None:
        """Return the head that `data` begins with; None while it is incomplete, or begins with an empty line.

        :raises Refused: with the status for the client.
        """
        if self._searched and data.find(_END, self._searched) >= 0:  # a head with long cookies needs several reads
            self._searched = 0
        request = None if self._searched else read_usual_request(data, self.max_bytes)
        return request or self.read_strictly(data)

    def read_strictly(self, data: bytes) -> Request | None:
        """Do the same as `read`, without the short path."""
        end = data.find(_END, self._searched)
        if end < 0 or end > self.max_bytes:
            if data.startswith(b"\r\n"):
                return None
            _check_size(data, end, self.max_bytes)
            _check_beginning(data, self._searched)
            self._searched = max(0, len(data) - 3)
            return None

        self._searched = 0
        line = _request_line(data)
        if line is None:
            if data.startswith(b"\r\n"):
                return None
            raise _refuse_request_line(data)
        method, target, minor = line.groups()
        start = line.end()
        lines = data[start:end]
        fields = read_fields(lines)
        is_1_0 = minor == b"0"
        if is_1_0:
            if fields.is_chunked:
                raise Refused(400, "Transfer-Encoding in HTTP/1.0")  # RFC 9112 6.1
        elif fields.host is None:
            raise Refused(400, "no Host")  # RFC 9112 3.2
        if target[0] != _SLASH or _HASH in target:
            target, fields = _origin_form(method, target, fields, lines)
        return Request(method, target, fields, end + 4, is_1_0)


class ResponseReader:
    """Parses the response heads of one backend."""

    __slots__ = ("_max_bytes", "_searched")

    def __init__(self, max_bytes: int = MAX_HEAD_BYTES) -> None:
        self._max_bytes = max_bytes
        self._searched = 0  # as in `RequestReader`

    def read(self, data: bytes) -> Response | None:
        """Return the head that `data` begins with; None while it is incomplete.

        :raises Refused: with the status for the client.
        """
        if self._searched and data.find(_END, self._searched) >= 0:
            self._searched = 0
        response = None if self._searched else read_usual_response(data, self._max_bytes)
        return response or self.read_strictly(data)

    def read_strictly(self, data: bytes) -> Response | None:
        """Do the same as `read`, without the short path."""
        end = find_empty_line(data, max(self._searched, _START_BYTES))
        if (len(data) if end is None else end.end()) > self._max_bytes + len(_END):
            raise Refused(502, f"the backend's header is longer than {self._max_bytes} bytes")
        if end is None:
            start = data[:_START_BYTES].lstrip(b"\r\n")
            if not b"HTTP/".startswith(start[:5]) or _bare_carriage_return(data, self._searched):
                raise Refused(502, "the backend's answer is not HTTP/1.1")
            self._searched = max(0, len(data) - 3)
            return None

        self._searched = 0
        head = data[: end.end()]
        try:
            response = _read_response(head)
        except Refused:
            if _bare_carriage_return(head):  # it may hide a header in a line that `normalize_head` drops
                raise
            response = _read_response(normalize_head(head))
            response.size = len(head)
            response.is_normalized = True
        return response


def _read_response(head: bytes) -> Response:
    line = _status_line(head)
    if line is None or not head.endswith(_END):
        raise Refused(502, "the backend's answer is not HTTP/1.1")
    try:
        fields = read_fields(head[line.end() : -len(_END)], MAX_HEAD_BYTES)
    except Refused as error:
        raise Refused(502, f"the backend's answer has {error.reason}") from None
    minor, status = line.groups()
    if minor == b"0" and fields.is_chunked:
        raise Refused(502, "the backend's answer has Transfer-Encoding in HTTP/1.0")
    text = b"HTTP/1.1 " + line[0][_START_BYTES:] + fields.text
    is_last = fields.ends_1_0 if minor == b"0" else fields.ends_1_1
    response = Response(int(status), text, len(head), fields.length, fields.is_chunked, is_last)
    response.upgrade = fields.upgrade
    if (fields.is_chunked or fields.length) and (response.status < 200 or response.status in (204, 304)):
        _remove_framing(response)
    return response


def _remove_framing(response: Response) -> None:
    """Correct a response that announces a body though its status has none (RFC 9112 6.3): clients would wait for it."""
    if response.status == 304 and not response.is_chunked:
        return  # the length of the client's cached copy (RFC 9110 8.6)
    response.text = without_fields(response.text, (b"content-length", b"transfer-encoding"))
    response.length = None
    response.is_chunked = False
    response.is_last = True  # if the backend does send that body, it must not be read as the next response


def _check_size(data: bytes, end: int, max_bytes: int) -> None:
    """Refuse a head that is too long, however much of it has come."""
    size = len(data) - 3 if end < 0 else end  # the last bytes may be a part of `_END`, which does not count
    if size <= max_bytes:
        return
    if data.find(b"\n", 0, max_bytes + 2) < 0:
        raise Refused(414, f"a request line of more than {max_bytes} bytes")
    raise Refused(431, f"a header of more than {max_bytes} bytes")


def _check_beginning(data: bytes, start: int) -> None:
    """Reject bytes that cannot start a request. Otherwise the client would wait for a response until the timeout."""
    if _bare_line_feed(data, start) or _bare_carriage_return(data, start):
        raise Refused(400, "a line that does not end with CRLF")
    if not _can_start_request(data):
        raise Refused(400, "no HTTP request")


def _refuse_request_line(data: bytes) -> Refused:
    """Return the error for a request line that this proxy cannot serve."""
    if data.startswith(b"CONNECT "):
        return Refused(501, "CONNECT is for forward proxies")
    if _is_other_version(data):
        return Refused(505, "a version other than HTTP/1.0 and HTTP/1.1")
    return Refused(400, "a request line that is not well formed")


def _origin_form(method: bytes, target: bytes, fields: Fields, lines: bytes) -> tuple[bytes, Fields]:
    """Convert a target that does not begin with "/" to origin form. Return it with the matching headers.

    The host of a URL replaces `Host` (RFC 9112 3.2.2).
    """
    if target == b"*" and method == b"OPTIONS":
        return target, fields
    absolute = _absolute(target)
    if absolute is None:
        raise Refused(400, "a target that is neither a path nor a URL")
    host, path = absolute.groups()
    if host != fields.host:
        fields = read_fields(b"\r\nHost: " + host + without_fields(lines, (b"host",)))
    return path if path[:1] == b"/" else b"/" + path, fields
