"""Applies the timeouts of an HTTP client connection."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_proxy_http._message.grammar import Refused

if TYPE_CHECKING:
    from kubevip_proxy_http._relay.client import Client
    from kubevip_proxy_http._relay.settings import HttpSettings

#: How long a client has to read its last response, while its further bytes are discarded. Closing a socket with unread
#: bytes sends a RST, which could destroy the response (RFC 9112 9.6).
LINGER_SECONDS = 2.0

#: How long a response may stall after the client's half-close, because the client may be gone.
HALF_CLOSED_SECONDS = 5.0


def end_if_overdue(client: Client, options: HttpSettings, now: float) -> None:
    """End the current request or wait of `client`, if that has taken too long."""
    server = client.server
    service = client.service
    silent_for = now - (client.active_at if server is None else max(client.active_at, server.active_at))
    if client.request is None and client.unsent:
        if silent_for >= (service.idle_seconds if client.is_leaving else options.request_seconds):
            client.reset()  # so that the client does not take a truncated response as complete
    elif client.is_leaving:
        if now - client.since >= LINGER_SECONDS:
            client.close()
    elif client.request is None:
        if client.rest and now - client.since >= options.header_seconds:
            client.on_refused(Refused(408, "the rest of the header did not come"))
        elif silent_for >= (options.keep_alive_seconds if client.is_between_requests else options.request_seconds):
            client.close()
    elif server is None or server.response is not None:
        if silent_for >= (HALF_CLOSED_SECONDS if client.has_hung_up else service.idle_seconds):
            client.reset()
    elif client.is_in_body and silent_for >= options.request_seconds:
        client.on_refused(Refused(408, "the rest of the request did not come"))
    elif silent_for >= service.response_seconds:
        client.on_refused(Refused(504, "the backend did not answer in time"))
