"""Formats one request as a line of the access log, in the format "combined" or as JSON.

A client's connection makes an `Entry` when a request ends, and `AccessLog` writes the line. Text that comes from the
client is escaped, so that a request cannot forge a line.
"""

from __future__ import annotations

import json
import re

from kubevip_proxy_http._message.fields import Fields
from kubevip_proxy_http._message.heads import Request

_find_logged_headers = re.compile(rb"(?i)\r\n(referer|user-agent):[ \t]*([^\r\n]*)").finditer

#: Bytes that must be escaped between quotes. Outside of quotes, a space must be escaped too.
_unsafe = re.compile(rb"[^ !#-\[\]-~]").sub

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
    headers = _logged_headers(entry.request)
    line = f"{_escape(entry.request.method)} {_escape(entry.request.target)} HTTP/1.{0 if entry.request.is_1_0 else 1}"
    referer = headers.get("referer", "-")
    user_agent = headers.get("user-agent", "-")
    client = _escape(entry.client.encode("latin-1")).replace(" ", "\\x20")  # a trusted proxy may have written it
    return f'{client} - - [{date}] "{line}" {entry.status} {entry.size} "{referer}" "{user_agent}"\n'


def json_line(entry: Entry, date: str) -> str:
    """Return a line that is a JSON object; `date` as "2026-10-10T13:55:36Z"."""
    headers = _logged_headers(entry.request)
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
        "referer": headers.get("referer", ""),
        "userAgent": headers.get("user-agent", ""),
    }
    if entry.request_id:
        fields["requestId"] = _escape(entry.request_id)
    return json.dumps(fields, separators=(",", ":")) + "\n"


def _logged_headers(request: Request) -> dict[str, str]:
    return {_escape(found[1]).lower(): _escape(found[2]) for found in _find_logged_headers(request.fields.text)}


def _escape(data: bytes) -> str:
    """Escape `data` for use between quotes, because it comes from a client and programs parse the log."""
    return _unsafe(lambda found: b"\\x%02x" % found[0][0], data).decode()
