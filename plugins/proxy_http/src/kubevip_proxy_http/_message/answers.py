"""The answers that the proxy gives itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip_proxy_http._message.edits import FieldEdits
    from kubevip_proxy_http._message.grammar import Refused

_PHRASES = {
    301: "Moved Permanently",
    308: "Permanent Redirect",
    400: "Bad Request",
    403: "Forbidden",
    408: "Request Timeout",
    414: "URI Too Long",
    431: "Request Header Fields Too Large",
    501: "Not Implemented",
    502: "Bad Gateway",
    503: "Service Unavailable",
    504: "Gateway Timeout",
    505: "HTTP Version Not Supported",
}


def answer(refusal: Refused, edits: FieldEdits | None, *, is_last: bool) -> tuple[bytes, bytes]:
    """Return the head and the body of the response for `refusal`; `is_last`: the connection ends with it."""
    status = f"{refusal.status} {_PHRASES[refusal.status]}".encode()
    body = b"%b: %b\n" % (status, refusal.reason.encode())
    lines = b"\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: %d" % len(body)
    lines += b"\r\nLocation: " + refusal.location if refusal.location else b"\r\nCache-Control: no-store"
    if edits is not None:
        lines = edits.apply(lines)
    return b"HTTP/1.1 " + status + lines + (b"\r\nConnection: close\r\n\r\n" if is_last else b"\r\n\r\n"), body
