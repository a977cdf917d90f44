"""A single health probe over UDP, for the checks `udp` and `dns`: it sends one datagram, and tests the response."""

from __future__ import annotations

import os
import select
import socket
from typing import TYPE_CHECKING

from kubevip_dataplane._worker import dns
from kubevip_dataplane._worker.probe import MAX_RESPONSE_BYTES
from kubevip_dataplane._worker.sockets import Socket

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.probe import ProbeSettings


class DatagramProbe:
    """Asks `target` once, after `begin`. `done` is called as for a `Probe`."""

    def __init__(self, loop: Loop, settings: ProbeSettings, target: Target, done: Callable[[str | None], None]) -> None:
        self._loop = loop
        self._settings = settings
        self._target = target
        self._done = done
        self._sock: Socket | None = None
        self._is_over = False
        self.has_reply = False
        if settings.query_type is None:
            self._request = settings.request_for(target)
        else:
            self._request = dns.encode_query(os.urandom(2), settings.query or ".", settings.query_type)

    def begin(self) -> None:
        """Send the datagram."""
        try:
            sock = self._sock = Socket(self._target.family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        except OSError:
            self.end(None)  # this machine lacks a resource, which says nothing about the backend
            return
        problem = self._settings.bind(sock)
        if problem:
            self.end(problem)
            return
        self._loop.add(sock.fileno(), self, select.EPOLLIN)
        self._loop.call_at(self._loop.now + self._settings.timeout_seconds, self._time_out)
        try:
            sock.connect(self._settings.address_of(self._target))  # only a connected socket hears of a closed port
            sock.send(self._request)
        except OSError as error:
            self.end(str(error.strerror).lower())

    def on_events(self, events: int) -> None:
        """Judge a response, or the report that the port is closed."""
        assert self._sock is not None
        try:
            response = self._sock.recv(MAX_RESPONSE_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            self.has_reply = isinstance(error, ConnectionRefusedError)
            self.end(str(error.strerror).lower())
            return
        self.has_reply = True
        if self._settings.query_type is None or dns.is_response_to(self._request, response):
            self.end(self._evaluate(response))

    def _evaluate(self, response: bytes) -> str | None:
        expectation = self._settings.expectation
        if self._settings.query is not None and (error := dns.find_error(response)):
            return error
        if not expectation.needs_answer:
            return ""
        return expectation.evaluate(response, is_complete=True) if response else "its answer is empty"

    def _time_out(self) -> None:
        needs_answer = self._settings.query_type is not None or self._settings.expectation.needs_answer
        self.end(f"no answer within {self._settings.timeout_seconds:g} s" if needs_answer else "")

    def end(self, reason: str | None) -> None:
        """Close the socket and report the result. Harmless when it is over."""
        if self._is_over:
            return
        self._is_over = True
        if self._sock is not None:
            self._loop.discard(self._sock.fileno(), self._sock)
        self._done(reason)
