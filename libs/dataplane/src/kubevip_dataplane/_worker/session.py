"""A worker process's side of its connection to the control process, which started the worker.

`Session` executes the commands that `_messages.py` lists: it opens, edits and closes listeners, and starts health
checks. It sends their reports back. The *relay* is the part that each proxy supplies: it makes a listener for each
listening socket. A *target* is the worker's record of one backend.
"""

from __future__ import annotations

import select
import socket
from collections import deque
from time import monotonic
from typing import TYPE_CHECKING, Protocol, cast

from kubevip_dataplane._backends.target import Target
from kubevip_dataplane._file_transfer import FileReceiver
from kubevip_dataplane._messages import Decoder, encode
from kubevip_dataplane._worker.checks import Checker, RateLimiter

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop

#: The minimum time between two reports of a listener's health.
HEALTH_SECONDS = 1.0

#: A worker that is busy with commands sends `pong` this often. That has to be shorter than the time between two pings.
PONG_SECONDS = 0.1

_CHUNK_BYTES = 64 << 10
_MAX_SOCKETS = 64


class RelayListener(Protocol):
    """A proxy's handler of one listening socket, in its worker."""

    def set_backends(self, targets: Sequence[Target], drain_seconds: float) -> None:
        """Use `targets` for new connections; end connections to others after `drain_seconds`."""

    def close(self, drain_seconds: float) -> None:
        """Stop listening at once, end the connections after `drain_seconds` (0: reset them now), then report the end.

        A second call during the drain sets a new deadline.
        """

    def health(self) -> Message:
        """Return the fields of the message `health`, except `id`."""
        raise NotImplementedError


class EditableListener(RelayListener, Protocol):
    """The listener of a proxy that `takes_edits`."""

    def edit(self, options: Message) -> None:
        """Use `options` for new connections and requests; no connection ends. `set_backends` follows at once."""


class Notices(Protocol):
    """The calls by which a listener reports its changes and its end."""

    def changed(self) -> None:
        """Note that the result of `health` has changed; cheap, may be called for every connection."""

    def closed(self) -> None:
        """Report that the listener and all its connections are closed."""


class Relay(Protocol):
    """A proxy's data path in one worker."""

    def open_listener(
        self, listening: socket.socket, targets: Sequence[Target], options: Message, notices: Notices
    ) -> RelayListener:
        """Relay the connections that come in on `listening`.

        `options` are the load balancer's options, as the control process sent them.

        The socket is shared with the control process: stop watching it before it is closed.
        """
        raise NotImplementedError


class Session:
    """Executes the commands of the control process, and stops the loop when that process is gone."""

    def __init__(self, loop: Loop, channel: socket.socket, relay: Relay) -> None:
        self._loop = loop
        self._channel = channel
        self._relay = relay
        self._decoder = Decoder()
        self._files = FileReceiver()
        self._rate_limiter = RateLimiter(loop)
        self._sockets: deque[int] = deque()  # received descriptors, each for the next `open`
        self._listeners: dict[str, _Entry] = {}
        self._unsent = bytearray()
        self._flushed_at: float | None = None
        self._is_ending = False
        channel.setblocking(False)
        loop.add(channel.fileno(), self, select.EPOLLIN)

    def on_events(self, events: int) -> None:
        """Read or write after the current batch of events, because a command may close other descriptors."""
        if events & select.EPOLLOUT:
            self._loop.call_soon(self._flush)
        if events & ~select.EPOLLOUT:
            self._loop.call_first(self._read)  # a listener that is to close must not accept its successor's clients

    def _read(self) -> None:
        """Execute all received commands, so that a new listener has its latest backends before its first client."""
        while True:
            try:
                data, fds, _flags, _address = socket.recv_fds(self._channel, _CHUNK_BYTES, _MAX_SOCKETS)
            except BlockingIOError:
                return
            except OSError:
                data = b""
                fds = []
            self._sockets.extend(fds)
            if not data:
                self.end()
                return
            messages = self._decoder.feed(data)
            if not messages:
                self._show_progress()
            for message in messages:
                if message["do"] == "ping":
                    self.send({"do": "pong"})
                else:
                    self._show_progress()
                    self._run_command(message)
            if any(it["do"] == "file" and not it["isLast"] for it in messages):
                return  # the other parts may take seconds, in which clients have to be served

    def _show_progress(self) -> None:
        """Keep the control process from killing this worker while a ping waits behind megabytes of commands.

        Any message does that. It must not be the first one, which ends the longer time that a worker has for its start.
        """
        if self._flushed_at is None or monotonic() < self._flushed_at + PONG_SECONDS:
            return
        if self.is_backed_up:
            self._flush()
        else:
            self.send({"do": "pong"})

    def _run_command(self, message: Message) -> None:
        name = str(message.get("id"))
        match message["do"]:
            case "file":
                self._files.add_part(message)
            case "forget_files":
                self._files.forget(message["keys"])
            case "open":
                entry = self._listeners[name] = _Entry(self, name)
                listening = socket.socket(fileno=self._sockets.popleft())
                entry.listener = self._relay.open_listener(
                    listening, entry.read_targets(message), self._files.complete(message["options"]), entry
                )
            case "watch":
                entry = self._listeners[name] = _Entry(self, name)
                entry.checker = Checker(self._loop, self._rate_limiter, message["check"], entry.report_checks)
                entry.checker.set_targets(entry.read_targets(message))
            case "backends" | "update" | "edit" | "close" if name not in self._listeners:
                pass  # it has closed meanwhile
            case "backends" | "update" | "edit":
                known = self._listeners[name]
                if known.checker is not None:
                    known.checker.set_targets(known.read_targets(message))
                elif known.listener is not None:
                    if message["do"] == "edit":
                        cast("EditableListener", known.listener).edit(self._files.complete(message["options"]))
                    known.listener.set_backends(known.read_targets(message), float(message["drain"]))
            case "close":
                known = self._listeners[name]
                if known.checker is not None:
                    known.checker.stop()
                    self.forget(name)
                elif known.listener is not None:
                    # Only `BalancedListener` has `retire`, which keeps idle connections open.
                    close = known.listener.close
                    if message.get("keepsIdle"):
                        close = getattr(known.listener, "retire", None) or close
                    close(float(message["drain"]))
            case other:
                raise ValueError(f"unknown message {other!r}")

    def end(self) -> None:
        """Reset all connections, and stop the loop when they are reset: the control process is gone."""
        self._is_ending = True
        self._loop.remove(self._channel.fileno())
        for entry in tuple(self._listeners.values()):
            if entry.listener is not None:
                entry.listener.close(0.0)
        self._stop_when_ended()

    def _stop_when_ended(self) -> None:
        if self._is_ending and all(entry.listener is None for entry in self._listeners.values()):
            self._loop.stop()

    def forget(self, name: str) -> None:
        """Forget the listener `name`, which is closed, and report that."""
        del self._listeners[name]
        self.send({"do": "closed", "id": name})
        self._stop_when_ended()

    @property
    def is_backed_up(self) -> bool:
        """Whether the control process is behind in reading, so that messages which are not urgent should wait."""
        return bool(self._unsent)

    def send(self, message: Message) -> None:
        """Send `message`, later if the control process does not read; never blocks."""
        if self._is_ending:
            return
        idle = not self._unsent
        self._unsent += encode(message)
        if idle:
            self._flush()

    def _flush(self) -> None:
        if self._is_ending:
            return
        self._flushed_at = monotonic()
        was_waiting = self.is_backed_up
        try:
            while self._unsent:
                del self._unsent[: self._channel.send(self._unsent)]
        except BlockingIOError:
            self._loop.modify(self._channel.fileno(), select.EPOLLIN | select.EPOLLOUT)
            return
        except OSError:
            self._unsent.clear()  # the control process is gone; the next read shows that
            return
        if was_waiting:
            self._loop.modify(self._channel.fileno(), select.EPOLLIN)


class _Entry:
    """One listener or one health checker of the session. As a listener's `Notices`, it limits the rate of reports."""

    __slots__ = ("_is_due", "_name", "_reported_at", "_session", "_targets", "checker", "listener")

    def __init__(self, session: Session, name: str) -> None:
        self._session = session
        self._name = name
        self._is_due = False  # whether a report is scheduled
        self._reported_at = float("-inf")
        self.listener: RelayListener | None = None
        self.checker: Checker | None = None
        self._targets: dict[str, Target] = {}

    def read_targets(self, message: Message) -> list[Target]:
        """Apply a message, which lists either all backends or the changed ones, and return all backends."""
        if "backends" in message:
            self._targets = {}
        for wire in message.get("backends") or message.get("changed", ()):
            target = Target.parse(wire)
            self._targets[target.key] = target
        for key in message.get("removed", ()):
            del self._targets[key]
        if "order" in message:
            self._targets = {key: self._targets[key] for key in message["order"]}
        return [*self._targets.values()]

    def changed(self) -> None:
        if not self._is_due:
            self._is_due = True
            loop = self._session._loop
            if loop.now - self._reported_at >= HEALTH_SECONDS:
                loop.call_soon(self._report)
            else:
                loop.call_at(self._reported_at + HEALTH_SECONDS, self._report)

    def report_checks(self) -> None:
        """Send the new results of the health checks, unless this entry was closed."""
        checker = self.checker
        if checker is not None and self._session._listeners.get(self._name) is self:
            message = {"do": "checked", "id": self._name, "found": checker.take_results(), "problem": checker.problem}
            self._session.send(message | {"unconfirmed": checker.list_unconfirmed()})

    def _report(self) -> None:
        """Send the listener's health, or try again later if the control process is behind in reading."""
        session = self._session
        if self.listener is None or session._listeners.get(self._name) is not self:
            return
        self._reported_at = session._loop.now
        if session.is_backed_up:
            session._loop.call_at(self._reported_at + HEALTH_SECONDS, self._report)
            return
        self._is_due = False
        session.send({"do": "health", "id": self._name, **self.listener.health()})

    def closed(self) -> None:
        self._session.forget(self._name)
