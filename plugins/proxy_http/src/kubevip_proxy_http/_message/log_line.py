"""A line of the access log."""

from __future__ import annotations

import json
import re

from kubevip_proxy_http._message.fields import Fields
from kubevip_proxy_http._message.heads import Request

_noted = re.compile(rb"(?i)\r\n(referer|user-agent):[ \t]*([^\r\n]*)").finditer

#: Bytes that cannot stand between quotes as they are; outside of quotes a blank cannot either.
_unsafe = re.compile(rb"[^ !#-\[\]-~]").sub

#: The most bytes that are logged of the first line of an unreadable request.
_UNREAD_BYTES = 512


def unread_request(data: bytes) -> Request:
    """Return the readable part of a request that was refused before its head was read."""
    method, _, rest = data[:_UNREAD_BYTES].partition(b"\n")[0].removesuffix(b"\r").partition(b" ")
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
    noted = _notes(entry.request)
    line = f"{_text(entry.request.method)} {_text(entry.request.target)} HTTP/1.{0 if entry.request.is_1_0 else 1}"
    referer = noted.get("referer", "-")
    agent = noted.get("user-agent", "-")
    client = _text(entry.client.encode("latin-1")).replace(" ", "\\x20")  # a trusted proxy may have written it
    return f'{client} - - [{date}] "{line}" {entry.status} {entry.size} "{referer}" "{agent}"\n'


def json_line(entry: Entry, date: str) -> str:
    """Return a line that is a JSON object; `date` as "2026-10-10T13:55:36Z"."""
    noted = _notes(entry.request)
    fields: dict[str, object] = {
        "time": date,
        "client": entry.client,
        "method": _text(entry.request.method),
        "target": _text(entry.request.target),
        "host": _text(entry.request.fields.host or b""),
        "status": entry.status,
        "bytes": entry.size,
        "seconds": round(entry.seconds, 6),
        "backend": entry.backend,
        "referer": noted.get("referer", ""),
        "userAgent": noted.get("user-agent", ""),
    }
    if entry.request_id:
        fields["requestId"] = _text(entry.request_id)
    return json.dumps(fields, separators=(",", ":")) + "\n"


def _notes(request: Request) -> dict[str, str]:
    return {_text(found[1]).lower(): _text(found[2]) for found in _noted(request.fields.text)}


def _text(data: bytes) -> str:
    """Escape `data` to stand between quotes: clients write it, and programs read the log, too."""
    return _unsafe(lambda found: b"\\x%02x" % found[0][0], data).decode()
