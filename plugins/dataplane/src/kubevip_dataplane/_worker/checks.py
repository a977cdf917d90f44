"""Asks the backends of one listener how they are, again and again. One worker does it for all.

Each question is a connection of its own: a backend that is ill may still answer on an old one.
"""

from __future__ import annotations

import os
import re
import select
import socket
from collections import deque
from typing import TYPE_CHECKING, cast

from kubevip_dataplane._backends.verdict import Verdict
from kubevip_dataplane._worker.sockets import LINGER_ZERO, new_socket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from ssl import SSLContext

    from kubevip_dataplane._backends.backends import Target
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop
    from kubevip_dataplane._worker.sockets import Socket, Stream

#: With more backends than can be asked at this rate, each is asked less often than it was configured. A question takes
#: some 80 µs, so asking never takes a tenth of a processor.
QUESTIONS_PER_SECOND = 1000

#: So much of what a late loop missed is made up for at once.
_CATCH_UP_SECONDS = 0.02

#: As much of an answer as is read; its first line is what counts.
_ANSWER_BYTES = 4096

_status_line = re.compile(rb"HTTP/1\.[01] ([1-5][0-9][0-9])[ \r]").match
_LOST = select.EPOLLERR | select.EPOLLHUP
_WATCH = select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET


class CheckSettings:
    """The settings of a health check; spans in seconds.

    :raises OSError: when the file of the authorities cannot be used.
    """

    __slots__ = ("context", "fall", "interval_seconds", "is_http", "path", "rise", "status", "timeout_seconds")

    def __init__(self, wire: Message) -> None:
        self.is_http = wire["type"] in ("http", "https")
        self.path, self.status = str(wire["path"]), wire["status"]
        self.interval_seconds, self.timeout_seconds = float(wire["intervalSeconds"]), float(wire["timeoutSeconds"])
        self.rise, self.fall = int(wire["rise"]), int(wire["fall"])
        self.context: SSLContext | None = None
        """How to encrypt; None: the question is asked in plain."""
        if wire["type"] in ("tls", "https"):
            from kubevip_dataplane.tls import client_context

            ca_file = wire["caFile"]
            self.context = client_context(ca_file=ca_file, verify=ca_file is not None)


class Pace:
    """Calls what is to be called in its order, at a bounded rate; at once while that is kept."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._waiting: deque[Callable[[], None]] = deque()
        self._next_at = 0.0

    def call(self, callback: Callable[[], None]) -> None:
        """Call `callback` when its turn comes."""
        self._waiting.append(callback)
        if len(self._waiting) == 1:
            self._go_on()

    def _go_on(self) -> None:
        waiting, now = self._waiting, self._loop.now
        self._next_at = max(self._next_at, now - _CATCH_UP_SECONDS)
        while waiting and self._next_at <= now:
            self._next_at += 1 / QUESTIONS_PER_SECOND
            waiting[0]()
            waiting.popleft()
        if waiting:
            self._loop.call_at(self._next_at, self._go_on)


class Checker:
    """Asks `targets` until it is stopped, and calls `tell` whenever `down` returns something else.

    :param pace: that of all who ask here.
    :param wire: the settings of the check, as `kubevip_dataplane.pool` sends them.
    """

    def __init__(self, loop: Loop, pace: Pace, wire: Message, tell: Callable[[], None]) -> None:
        self._loop, self._pace, self._tell = loop, pace, tell
        self._asked: dict[str, _Asked] = {}
        self.problem = ""
        """Why nobody is asked."""
        self._settings: CheckSettings | None = None
        try:
            self._settings = CheckSettings(wire)
        except OSError as error:
            reason = error.strerror or str(error)
            self.problem = f"healthCheck: {wire['caFile']} cannot be used ({reason}): no backend is asked how it is"
            loop.call_soon(tell)

    def set_targets(self, targets: Iterable[Target]) -> None:
        """Ask `targets` from now on; targets that stay keep their state."""
        if self._settings is None:
            return
        wanted = {target.key: target for target in targets if target.weight}
        for key in self._asked.keys() - wanted.keys():
            self._asked.pop(key).stop()
        pause, step = 0.0, self._settings.interval_seconds / max(len(wanted), 1)
        for key, target in wanted.items():
            if (known := self._asked.get(key)) is not None:
                known.target = target
            else:
                asked = self._asked[key] = _Asked(self._loop, self._pace, self._settings, target, self._tell)
                self._loop.call_at(self._loop.now + pause, asked.await_turn)
                pause += step  # so that not all are asked at once, again and again

    def down(self) -> dict[str, str]:
        """Return why each backend that is down is so, by key."""
        return {key: asked.verdict.reason for key, asked in self._asked.items() if asked.verdict.reason}

    def stop(self) -> None:
        """Ask nobody any more."""
        for asked in self._asked.values():
            asked.stop()
        self._asked.clear()


class _Asked:
    """One backend that is asked again and again."""

    def __init__(
        self, loop: Loop, pace: Pace, settings: CheckSettings, target: Target, tell: Callable[[], None]
    ) -> None:
        self._loop, self._pace, self._settings, self._tell = loop, pace, settings, tell
        self.target = target
        self.verdict = Verdict(rise=settings.rise, fall=settings.fall, reason=target.illness)
        self._question: _Question | None = None
        self._is_stopped = False

    def await_turn(self) -> None:
        """Ask when it is its turn, and again after the interval."""
        if not self._is_stopped:
            self._pace.call(self._ask)

    def _ask(self) -> None:
        if self._is_stopped:
            return
        now = self._loop.now
        self._loop.call_at(now + self._settings.interval_seconds, self.await_turn)
        if self._question is None:
            question = self._question = _Question(self._loop, self._settings, self.target, self._record_answer)
            self._loop.call_at(now + self._settings.timeout_seconds, question.time_out)
            question.begin()

    def _record_answer(self, reason: str | None) -> None:
        self._question = None
        if reason is not None and not self._is_stopped and self.verdict.record_answer(reason):
            self._tell()

    def stop(self) -> None:
        self._is_stopped = True
        if self._question is not None:
            self._question.end(None)


class _Question:
    """One connection that finds out how a backend is.

    :param hear: called once, with "" or what is wrong; with None when nothing was found out.
    """

    def __init__(self, loop: Loop, settings: CheckSettings, target: Target, hear: Callable[[str | None], None]) -> None:
        self._loop, self._settings, self._target, self._record_answer = loop, settings, target, hear
        self._sock: Stream | None = None
        self._fd = -1
        self._is_over = self._is_asked = self._is_ready = False
        self._answer = b""

    def begin(self) -> None:
        """Connect."""
        try:
            sock = new_socket(self._target.family)
        except OSError:
            self.end(None)  # this machine lacks what it needs, which says nothing about the backend
            return
        self._sock, self._fd = sock, sock.fileno()
        sock.connect_ex(self._target.address)  # an error is reported as an event
        self._loop.add(self._fd, self, _WATCH)

    def on_events(self, events: int) -> None:
        """Go on: it is connected, or has answered."""
        sock = self._sock
        if sock is None:
            return
        if events & _LOST and not self._is_asked:
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            self.end(os.strerror(code).lower() if code else "it ended the connection")
            return
        if self._settings.context is None or self._is_ready:
            self._ask()
        else:
            self._encrypt(self._settings.context)

    def _encrypt(self, context: SSLContext) -> None:
        from kubevip_dataplane.tls import start_handshake

        self._sock = start_handshake(self._loop, cast("Socket", self._sock), context, self, self._target.name)

    def on_encrypted(self) -> None:
        """Ask, if that is not all that was to be found out."""
        self._loop.hand_over(self._fd, self)
        self._is_ready = True
        self._ask()

    def on_no_encryption(self, reason: str) -> None:
        """Take that for the answer."""
        self.end(reason)

    def _ask(self) -> None:
        settings, sock = self._settings, self._sock
        if not settings.is_http:
            self.end("")
            return
        assert sock is not None
        try:
            if not self._is_asked:
                self._is_asked = True
                host = f"[{self._target.name}]" if ":" in self._target.name else self._target.name
                head = (
                    f"GET {settings.path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: kubevip\r\nConnection: close\r\n\r\n"
                )
                sock.send(head.encode())
            buffer = memoryview(bytearray(_ANSWER_BYTES))
            while len(self._answer) < _ANSWER_BYTES and b"\n" not in self._answer:
                if not (size := sock.recv_into(buffer)):
                    break
                self._answer += buffer[:size]
        except BlockingIOError:
            return
        except OSError as error:
            self.end((error.strerror or str(error)).lower())
            return
        line = _status_line(self._answer)
        if line is None:
            self.end("it does not answer in HTTP/1.1" if self._answer else "it ended the connection without an answer")
            return
        status = int(line[1])
        is_good = 200 <= status < 400 if settings.status is None else status == settings.status
        self.end("" if is_good else f"it answered {status}")

    def time_out(self) -> None:
        """Give it up, if it has not answered."""
        self.end(f"no answer within {self._settings.timeout_seconds:g} s")

    def end(self, reason: str | None) -> None:
        """End the connection and tell what came of it. Harmless when it is over."""
        if self._is_over:
            return
        self._is_over = True
        if (sock := self._sock) is not None:
            self._sock = None
            try:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
            except OSError:
                pass  # it is gone already
            self._loop.discard(self._fd, sock)
        self._record_answer(reason)
