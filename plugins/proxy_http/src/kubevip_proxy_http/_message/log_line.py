"""Formats one request as a line of the access log, in the format "combined" or as JSON.

A client's connection makes an `Entry` when a request ends, and `AccessLog` writes the line. Text that comes from the
client is escaped, so that a request cannot forge a line.
"""

from __future__ import annotations

import json
import re

from kubevip_proxy_http._message.fields import Fields
from kubevip_proxy_http._message.messages import Request

#: Finds `Referer`, which sets the first group, and `User-Agent`. `re` skips other lines faster by a plain first letter.
_find_logged_headers = re.compile(rb"\n(?:[Rr](?i:(eferer))|[Uu](?i:ser-agent)):[ \t]*+([^\r]*+)").findall

#: The bytes that need no escape between quotes. Outside of quotes, a space must be escaped too.
_SAFE = bytes(it for it in range(0x20, 0x7F) if it not in b'"\\')
_unsafe = re.compile(b"[^%b]" % re.escape(_SAFE)).sub

_encode_json = json.JSONEncoder(separators=(",", ":")).encode

#: The maximum number of bytes that are logged of the first line of an unreadable request.
_MAX_UNREAD_BYTES = 512


def unread_request(data: bytes) -> Request:
    """Return the readable part of a request that was refused before its head was read."""
    first_line, _, _ = data[:_MAX_UNREAD_BYTES].partition(b"\n")
    method, _, rest = first_line.removesuffix(b"\r").partition(b" ")
    target, _, version = rest.partition(b" HTTP/")
    return Request(method, target, Fields(), 0, version == b"1.0")


class Entry:
    """One request and its outcome."""

    __slots__ = ("backend", "client", "request", "request_id", "seconds", "size", "status")

    def __init__(
        self, request: Request, client: str, backend: str, status: int, size: int, seconds: float, request_id: bytes
    ) -> None:
        self.request = request
        self.client = client
        self.backend = backend
        self.status = status
        self.size = size
        self.seconds = seconds
        self.request_id = request_id


def combined_line(entry: Entry, date: str) -> str:
    """Return a line in the format "combined" of Apache and nginx; `date` as "10/Oct/2026:13:55:36 +0000"."""
    request = entry.request
    referer, user_agent = _read_logged_headers(request, default="-")
    line = _escape(b" ".join((request.method, request.target, b"HTTP/1.0" if request.is_1_0 else b"HTTP/1.1")))
    client = _escape(entry.client.encode("latin-1")).replace(" ", "\\x20")  # a trusted proxy may have written it
    return f'{client} - - [{date}] "{line}" {entry.status} {entry.size} "{referer}" "{user_agent}"\n'


def json_line(entry: Entry, date: str) -> str:
    """Return a line that is a JSON object; `date` as "2026-10-10T13:55:36Z"."""
    referer, user_agent = _read_logged_headers(entry.request, default="")
    fields: dict[str, object] = {
        "time": date,
        "client": entry.client,
        "method": _escape(entry.request.method),
        "target": _escape(entry.request.target),
        "host": _escape(entry.request.fields.host or b""),
        "status": entry.status,
        "bytes": entry.size,
        "seconds": round(entry.seconds, 6),
        "backend": entry.backend,
        "referer": referer,
        "userAgent": user_agent,
    }
    if entry.request_id:
        fields["requestId"] = _escape(entry.request_id)
    return _encode_json(fields) + "\n"


def _read_logged_headers(request: Request, default: str) -> tuple[str, str]:
    """Return the escaped values of the last `Referer` and the last `User-Agent`."""
    referer = user_agent = default
    for is_referer, value in _find_logged_headers(request.fields.text):
        if is_referer:
            referer = _escape(value)
        else:
            user_agent = _escape(value)
    return referer, user_agent


def _escape(data: bytes) -> str:
    """Escape `data` for use between quotes, because it comes from a client and programs parse the log."""
    if not data.translate(None, _SAFE):  # faster than a search
        return data.decode()
    return _unsafe(lambda found: b"\\x%02x" % found[0][0], data).decode()
