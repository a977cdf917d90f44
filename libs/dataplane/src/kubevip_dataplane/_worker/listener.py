"""One listening socket in a worker: accepts clients up to a limit, and keeps their connections.

Each proxy derives its own listener from `BalancedListener`, with its own kind of connection.
"""

from __future__ import annotations

import errno
import math
import os
import select
import socket
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Generic, TypeVar

from kubevip_dataplane._backends.backends import Backends
from kubevip_dataplane._worker.admission.entrance import Admission
from kubevip_dataplane._worker.admission.queue import BackendQueue
from kubevip_dataplane._worker.relayed import Settings
from kubevip_dataplane._worker.sockets import acceptor, count_waiting, new_socket, set_keepalive

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.admission.proxy_protocol import Origin
    from kubevip_dataplane._worker.admission.queue import Seeker
    from kubevip_dataplane._worker.relayed import Attempt, Relayed
    from kubevip_dataplane._worker.resources import WorkerResources
    from kubevip_dataplane._worker.session import Notices
    from kubevip_dataplane._worker.sockets import Socket

#: Clients accepted per turn; then the open connections are served. Measured: with 8 a short connection takes a tenth
#: less time than with 64. Of a long queue an eighth is accepted, so that a burst gets in beside busy clients.
ACCEPT_FEW, ACCEPT_MOST = 8, 64

#: Connections that a closing listener resets per turn. Resetting thousands takes a large part of a second, and other
#: listeners are served meanwhile: among them its own successor, when the node gets its lease back.
RESETS_PER_TURN = 100

#: A client is watched for giving up once its backend has taken this long.
WATCH_CLIENT_SECONDS = 0.1

#: Pause after an accept that failed for want of descriptors or memory, unless a connection ends before.
PAUSE_SECONDS = 0.25

#: Connections are checked this many times per timeout, at least every `SWEEP_SECONDS`.
SWEEPS_PER_TIMEOUT = 4
SWEEP_SECONDS = 30.0

#: Without a `backendLimit`: how many clients may wait for the first check or lookup of a backend, and how long.
_FIRST_CHECK_QUEUE = {"waiting": 1_000_000, "seconds": 30.0}

_EXHAUSTED = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))

#: Errors of connect(2) that are this machine's own: they say nothing about the backend.
_OWN_ERRORS = _EXHAUSTED | {errno.EADDRNOTAVAIL, errno.EAGAIN}


SettingsT = TypeVar("SettingsT", bound=Settings)

#: A listener that drains waits so long for requests that are on their way, before it ends idle connections.
GRACE_SECONDS = 0.5


class BalancedListener(Generic[SettingsT]):
    """Accepts the clients of one listening socket. A `kubevip_dataplane.worker.RelayListener`."""

    has_lasting_clients = True
    """Whether TCP keepalive is on for clients from the start; else each connection turns it on (SO_KEEPALIVE)."""

    def __init__(
        self,
        shop: WorkerResources,
        listening: socket.socket,
        targets: Sequence[Target],
        settings: SettingsT,
        notices: Notices,
    ) -> None:
        self.resources = self.shop = shop  # `shop` is the released name
        self.options = settings
        self.backends = Backends()
        self._queue: BackendQueue | None = None  # only while there is a limit, or a client waits: it costs time
        self.connecting: dict[Attempt, None] = {}
        """The attempts that wait for a backend, ordered by how long each has waited for its own, longest first."""
        self._loop, self._notices = shop.loop, notices
        self._listening: socket.socket | None = listening
        self._connections: set[Relayed] = set()
        self._admission = Admission(shop.loop, settings.source_ranges, settings.greeted_by, self._admit)
        self._header_readers = self._admission.readers
        self._leaving: dict[str, float] = {}  # removed backends, and when connections to them end
        self._seen_changes = self.backends.changes
        self._pause_reason = ""
        self._accepted = self._connect_errors = 0
        self._is_paused = self._is_resuming = self._is_ticking = self._is_closed = False
        self.is_closing = False
        """Whether the listener accepts no more clients, and ends with its last connection."""
        self._close_at = 0.0
        self._sweep_at = math.inf
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted sockets inherit their options
        listening.setblocking(False)
        self._accept = acceptor(listening)
        self._loop.add(listening.fileno(), self, select.EPOLLIN)
        self.set_options(settings)
        self.backends.replace(targets)
        notices.changed()

    def set_options(self, settings: SettingsT) -> None:
        """Use `settings` from now on; open connections go on. `set_backends` has to follow."""
        self.options, limit = settings, settings.backend_limit
        self.backends.configure(
            is_least_first=settings.is_least_first,
            most_each=0 if limit is None else int(limit["connections"]),
            slow_seconds=settings.slow_start_seconds,
            routed=settings.routed,
            has_one_backup=settings.has_one_backup,
        )
        if self._queue is not None:
            self._queue.set_limits(limit or _FIRST_CHECK_QUEUE)
        elif limit is not None:
            self._queue = BackendQueue(self._loop, limit, self._notices.changed)
        self._admission.set_ranges(settings.source_ranges, settings.greeted_by)
        if self._listening is not None:
            set_keepalive(self._listening, settings.keepalive_seconds, is_on=self.has_lasting_clients)
        if not self._is_resuming:
            self._resume()  # `maxConnections` may have grown
        self._sweep_later()

    @property
    def now(self) -> float:
        """The loop's clock."""
        return self._loop.now

    # Methods that each proxy overrides

    def new_connection(self, client: Socket, host: str) -> Relayed:
        """Return the connection of a client that was accepted from the address `host`."""
        raise NotImplementedError

    def set_origin(self, connection: Relayed, origin: Origin) -> None:
        """Give a new connection its PROXY header, if the connection needs more of that than `host`."""

    def tidy(self, now: float) -> None:
        """Free the resources that were kept for reuse and are too old; called now and then."""

    def clear(self) -> None:
        """Free all kept resources: the listener closes."""

    def _shortest_timeout(self) -> float:
        """Return the shortest of the timeouts that `Relayed.check_time` applies, in seconds."""
        return self.options.idle_seconds

    # Clients

    def on_events(self, events: int) -> None:
        """Accept the clients that wait, behind the orders of this turn: a client that follows an edit meets it."""
        if events & select.EPOLLHUP:
            self._stop_listening()  # the control process shut it down; its order follows
        else:
            self._loop.call_soon(self._accept_waiting)

    def _accept_waiting(self) -> None:
        listening = self._listening
        if listening is None:
            return
        room = self.options.most_connections - len(self._connections) - len(self._header_readers)
        if room <= 0:
            self._pause(f"limit of {self.options.most_connections} connections reached: new clients wait")
            return
        waiting = count_waiting(listening)
        for _ in range(min(room, waiting, max(ACCEPT_FEW, waiting // 8), ACCEPT_MOST)):
            if self._is_paused:
                return
            try:
                client, host = self._accept()
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno in _EXHAUSTED:
                    self.complain(error)
                    return
                continue  # the client has gone again (accept(2): ECONNABORTED and pending network errors)
            if self._admission.is_open:
                self._admit(client, host, None)
            else:
                self._admission.enter(client, host)
        self._notices.changed()

    def _admit(self, client: Socket, host: str, origin: Origin | None) -> None:
        connection = self.new_connection(client, host)
        if origin is not None:
            self.set_origin(connection, origin)
        self._connections.add(connection)
        self._accepted += 1
        connection.start()

    # Backends

    def find_backend(self, seeker: Seeker) -> None:
        """Let `seeker` begin with a backend, as soon as one has room."""
        if self._queue is None:
            if seeker.seek():
                return
            self._queue = BackendQueue(self._loop, _FIRST_CHECK_QUEUE, self._notices.changed)
        self._queue.admit(seeker)

    def leave(self, target: Target) -> None:
        """Note that `target` serves one client less."""
        target.connections -= 1
        if self._queue is not None:
            self._queue.wake()

    def connect(self, target: Target, *, has_data: bool = False) -> Socket | None:
        """Begin to connect to `target`; if that fails at once, record the failure and return None.

        :param has_data: the last ACK of the handshake waits for the first bytes; see `End.delays_acks`.
        """
        try:
            sock = new_socket(target.family)
        except OSError as error:
            self.complain(error)
            if (last := self._last_socket(target)) is None:
                return None
            sock = last
        if has_data:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        code = sock.connect_ex(target.address)
        if code and code != errno.EINPROGRESS:
            sock.close()
            self.refused(target, code)
            return None
        if not self._is_ticking:
            self._is_ticking = True
            self._loop.call_at(self.now + self._tick_seconds, self._tick)
        return sock

    def _last_socket(self, target: Target) -> Socket | None:
        """Return a socket for `target` though no more files may be opened, if there is a descriptor in reserve."""
        if self.resources.spend_reserve():
            try:
                return new_socket(target.family)
            except OSError:
                pass  # another process took the descriptor
        self.backends.spared(target)
        return None

    def keep_alive(self, sock: Socket) -> None:
        """Turn on TCP keepalive for a backend's socket. It takes four system calls, so short connections do without."""
        set_keepalive(sock, self.options.keepalive_seconds)

    def answered(self, target: Target) -> None:
        """Note that `target` accepted a connection."""
        self.backends.answered(target)
        self._report_backends()

    def refused(self, target: Target, code: int) -> None:
        """Record the error of connect(2) with which a connection to `target` ended."""
        if code in _OWN_ERRORS:
            self.backends.spared(target)
            self.complain(OSError(code, os.strerror(code)))
        else:
            is_silent = code in (errno.ETIMEDOUT, errno.EHOSTUNREACH)  # the kernel gave up retrying
            self.failed(target, os.strerror(code).lower(), is_silent=is_silent)

    def failed(self, target: Target, reason: str, *, is_silent: bool) -> None:
        """Note that `target` did not accept a connection; `is_silent`: it let the whole timeout pass."""
        self._connect_errors += 1
        self.backends.failed(target, reason, self.now, is_silent=is_silent)
        self._report_backends()

    def _report_backends(self) -> None:
        if self._seen_changes != self.backends.changes:
            self._seen_changes = self.backends.changes
            self._notices.changed()
            if self._queue is not None:
                self._queue.wake()

    def complain(self, error: OSError) -> None:
        """Pause accepting for a moment: this machine lacks descriptors, memory or ports."""
        self._pause(f"{(error.strerror or str(error)).lower()}: new clients wait")
        self._resume_later()

    def _pause(self, reason: str) -> None:
        if self._listening is not None and not self._is_paused:
            self._is_paused = True
            self._loop.modify(self._listening.fileno(), 0)
        self._pause_reason = reason
        self._notices.changed()

    def _resume(self) -> None:
        if self._is_paused and self._listening is not None:
            if not self.resources.restock():
                self._resume_later()
                return
            self._is_paused, self._pause_reason = False, ""
            self._loop.modify(self._listening.fileno(), select.EPOLLIN)
            self._notices.changed()

    def _resume_later(self) -> None:
        if not self._is_resuming:
            self._is_resuming = True
            self._loop.call_at(self.now + PAUSE_SECONDS, self._try_again)

    def _try_again(self) -> None:
        self._is_resuming = False
        self._resume()

    def forget(self, connection: Relayed) -> None:
        """Forget `connection`, which is over."""
        self._connections.discard(connection)
        if self._queue is not None:
            self._queue.discard(connection)
        if self._is_paused and not self._is_resuming:
            self._resume()
        self._notices.changed()
        if self.is_closing and not self._connections and not self._header_readers:
            self._finish()

    # Time

    @property
    def _tick_seconds(self) -> float:
        return min(WATCH_CLIENT_SECONDS, self.options.connect_seconds / 4)

    def _tick(self) -> None:
        """Time out, or watch the client of, the attempts that have waited for a backend for a while."""
        now = self.now
        for attempt in tuple(self.connecting):
            if attempt.deadline <= now:
                attempt.timed_out()
            elif attempt.started_at <= now - WATCH_CLIENT_SECONDS:
                attempt.watch_client()
        self._is_ticking = bool(self.connecting)
        if self._is_ticking:
            self._loop.call_at(now + self._tick_seconds, self._tick)

    def _sweep_later(self) -> None:
        """Plan the next sweep. An edit may bring it forward, and never puts it off: edits may come without a pause."""
        seconds = min(self._shortest_timeout() / SWEEPS_PER_TIMEOUT, SWEEP_SECONDS, self.options.keepalive_seconds)
        if self.now + seconds < self._sweep_at:
            self._sweep_at = self.now + seconds
            self._loop.call_at(self._sweep_at, partial(self._sweep, self._sweep_at))

    def _sweep(self, planned_at: float) -> None:
        """End the connections that took too long."""
        if self._is_closed or planned_at != self._sweep_at:
            return
        if self.options.backend_limit is None and not self._queue:
            self._queue = None
        for connection in tuple(self._connections):
            connection.check_time(self.now)
        if self._connections:
            self._notices.changed()  # they may have moved bytes
        self.tidy(self.now)
        self._sweep_at = math.inf
        self._sweep_later()

    # Orders from the control process

    def set_backends(self, targets: Sequence[Target], drain_seconds: float) -> None:
        """Use `targets` for new connections; reset those to removed ones after `drain_seconds`."""
        before, now = self.backends.keys, self.now
        self.backends.replace(targets)
        for key in self.backends.keys:
            self._leaving.pop(key, None)
        for key in before - self.backends.keys:
            self._leaving[key] = now + drain_seconds
        if self._leaving:
            self._loop.call_at(now + drain_seconds, self._reset_removed)
        if ill := {it.key for it in targets if it.illness and (it.closes_when_down or self.options.closes_when_down)}:
            self._reset_connections_to(ill)
        if self._queue is not None:
            self._queue.wake()
        self._notices.changed()

    def _reset_removed(self) -> None:
        """Reset connections to removed backends whose drain is over, unless a backend came back meanwhile."""
        over = {key for key, when in self._leaving.items() if when <= self.now}
        self._reset_connections_to(over)
        for key in over:
            del self._leaving[key]

    def _reset_connections_to(self, keys: Collection[str]) -> None:
        """Reset the connections to these backends; clients that none of them has accepted yet try another one."""
        for connection in [one for one in self._connections if one.target is not None and one.target.key in keys]:
            if connection.is_up:
                connection.reset()
            else:
                connection.redirect()

    def close(self, drain_seconds: float) -> None:
        """Stop listening at once; reset the connections after `drain_seconds`, and report when all are over."""
        self.retire(drain_seconds)
        if not self._is_closed and drain_seconds > 0:
            self._loop.call_at(self.now + min(GRACE_SECONDS, drain_seconds / 2), self._wind_up)

    def retire(self, drain_seconds: float) -> None:
        """Close, but keep idle connections: their clients may be sending a request in this moment."""
        if self._is_closed:
            return
        self._stop_listening()
        self.is_closing = True
        self._close_at = self.now + drain_seconds
        if not self._connections and not self._header_readers:
            self._finish()
        elif drain_seconds <= 0:
            self._expire()
        else:
            self._loop.call_at(self._close_at, self._expire)

    def _wind_up(self) -> None:
        """End the idle connections."""
        self._admission.close()
        for connection in tuple(self._connections):
            connection.wind_up()
        if not self._connections:
            self._finish()

    def _expire(self) -> None:
        if self._is_closed or self.now < self._close_at:  # another end was set meanwhile
            return
        self._admission.close()
        over = tuple(islice(self._connections, RESETS_PER_TURN))
        if len(over) < len(self._connections):
            for connection in over:
                connection.reset()
            self._loop.call_soon(self._expire)
            return
        for connection in over:
            connection.hang_up()
        self._finish()  # the address may go now: the backends are reset from another one
        for connection in over:
            connection.reset()

    def _stop_listening(self) -> None:
        if self._listening is not None:
            self._loop.remove(self._listening.fileno())  # the control process holds it open as well
            self._listening.close()
            self._listening = None

    def _finish(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self.clear()
            self._notices.closed()

    def tell(self) -> None:
        """Send the control process a new report soon: `health` returns something else now."""
        self._notices.changed()

    def health(self) -> Message:
        """Return this listener's report for the control process."""
        return {
            "connections": len(self._connections),
            "waiting": len(self._queue or ()),
            "down": self.backends.down(),
            "problem": self._pause_reason,
            "accepted": self._accepted,
            "connectErrors": self._connect_errors,
            "traffic": self.backends.traffic(),
        }
