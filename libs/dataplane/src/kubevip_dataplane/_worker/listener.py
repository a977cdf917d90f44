"""One listening socket in a worker process: accepts clients, finds backends for them, and tracks their connections.

Each proxy derives its own listener from `BalancedListener`, with its own kind of connection. The worker's `Session`
creates the listener, and calls `set_backends` and `close` on commands of the control process. A *target* is the
worker's record of one backend.

A client passes these steps: `Acceptor` accepts it, `Admission` checks its address, `new_connection` wraps its socket,
`find_backend` lets it connect or wait in a queue, and `forget` ends it. Two timers cover all connections: `_tick` for
connect timeouts, and `_sweep` for all other timeouts.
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
from kubevip_dataplane._worker.admission.acceptor import OUT_OF_RESOURCES, Acceptor
from kubevip_dataplane._worker.admission.access import Admission
from kubevip_dataplane._worker.admission.queue import BackendQueue
from kubevip_dataplane._worker.relayed import Settings
from kubevip_dataplane._worker.sockets import bind_source, new_socket, set_keepalive

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.admission.proxy_protocol import Origin
    from kubevip_dataplane._worker.admission.queue import BackendRequester
    from kubevip_dataplane._worker.relayed import Attempt, Relayed
    from kubevip_dataplane._worker.resources import WorkerResources
    from kubevip_dataplane._worker.session import Notices
    from kubevip_dataplane._worker.sockets import Socket

#: The number of connections that a closing listener resets per loop iteration. Resetting thousands takes most of a
#: second, and other listeners must be served meanwhile. These include the listener's own successor, if the node gets
#: its lease back.
RESETS_PER_TURN = 100

#: When a backend takes this long to connect, the proxy starts to watch whether the client disconnects.
WATCH_CLIENT_SECONDS = 0.1

#: Connections are checked this many times per timeout, at least every `SWEEP_SECONDS`.
SWEEPS_PER_TIMEOUT = 4
SWEEP_SECONDS = 30.0

#: Without a `backendLimit`: how many clients may wait for the first check or lookup of a backend, and how long.
_FIRST_CHECK_QUEUE = {"waiting": 1_000_000, "seconds": 30.0}

#: A backend that begins to refuse connections may be restarting for this long. A client that finds no other backend
#: tries again after each pause. These are HAProxy's defaults.
RESTART_SECONDS = 3.0
RESTART_PAUSE_SECONDS = 1.0

#: Errors of connect(2) that have a local cause, and so say nothing about the backend.
_OWN_ERRORS = OUT_OF_RESOURCES | {errno.EADDRNOTAVAIL, errno.EAGAIN}


SettingsT = TypeVar("SettingsT", bound=Settings)

#: A draining listener waits this long for requests in transit before it closes idle connections.
GRACE_SECONDS = 0.5


class BalancedListener(Generic[SettingsT]):
    """Accepts the clients of one listening socket. A `kubevip_dataplane.worker.RelayListener`."""

    has_lasting_clients = True
    """Whether clients have TCP keepalive from the start. If False, each connection sets SO_KEEPALIVE itself."""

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
        self._queue: BackendQueue | None = None  # exists only with a limit or a waiting client, because it is slower
        self.connecting: dict[Attempt, None] = {}
        """The connection attempts in progress, oldest first."""
        self._loop = shop.loop
        self._notices = notices
        self._acceptor = Acceptor(shop, listening, notices.changed)
        self._connections: set[Relayed] = set()
        self._admission = Admission(shop.loop, settings.source_ranges, settings.greeted_by, self._admit)
        self._leaving: dict[str, float] = {}  # removed backends, and when connections to them end
        self._accepted = self._connect_errors = 0
        self._retrying = 0  # the number of clients that wait for a restart
        self._is_ticking = False  # whether `_tick` is scheduled
        self._is_closed = False
        self.is_closing = False
        """Whether the listener accepts no more clients, and ends with its last connection."""
        self._close_at = 0.0  # when the drain ends, and the remaining connections are reset
        self._sweep_at = math.inf  # when the next `_sweep` is due

        self._loop.add(listening.fileno(), self, select.EPOLLIN)
        self.set_options(settings)
        self.backends.replace(targets)
        notices.changed()

    def set_options(self, settings: SettingsT) -> None:
        """Use `settings` from now on; open connections go on. `set_backends` has to follow."""
        self.options = settings
        limit = settings.backend_limit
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
        if self._acceptor.sock is not None:
            set_keepalive(self._acceptor.sock, settings.keepalive_seconds, is_on=self.has_lasting_clients)
        self._acceptor.resume()  # `maxConnections` may have grown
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
        """Accept waiting clients, but only after pending commands, so that an edit applies to them."""
        if events & select.EPOLLHUP:
            self._acceptor.close()  # the control process shut the socket down; a `close` command follows
        else:
            self._loop.call_soon(self._accept_waiting)

    def _accept_waiting(self) -> None:
        if self._acceptor.sock is None:
            return
        room = self.options.most_connections - len(self._connections) - len(self._admission.readers)
        if room <= 0:
            self._acceptor.pause(f"limit of {self.options.most_connections} connections reached: new clients wait")
            return

        for client, host in self._acceptor.accept_waiting(room):
            if self._admission.is_open:
                self._admit(client, host, None)
            else:
                self._admission.enter(client, host)
        self._notices.changed()

    def _admit(self, client: Socket, host: str, origin: Origin | None) -> None:
        """Begin to serve a client that may connect. `origin` is its PROXY header, if it sent one."""
        connection = self.new_connection(client, host)
        if origin is not None:
            self.set_origin(connection, origin)
        self._connections.add(connection)
        self._accepted += 1
        connection.start()

    # Backends

    def find_backend(self, seeker: BackendRequester) -> None:
        """Let `seeker` connect to a backend, now or as soon as a backend has room."""
        if self._queue is None:
            if seeker.seek():
                return
            self._queue = BackendQueue(self._loop, _FIRST_CHECK_QUEUE, self._notices.changed)
        self._queue.admit(seeker)

    def retry_later(self, connection: Relayed, fd: int, route: frozenset[str], began_at: float) -> bool:
        """Let `connection` seek again after a pause, if a backend of `route` may be restarting; else return False.

        Each client has its own timer. The queue would release all clients at once, and overflow the backlog of the
        backend. Waiting clients count towards `maxConnections`.

        :param fd: the client's socket.
        :param began_at: when the client or its request came. This ends the wait for a backend that keeps restarting.
        """
        earliest = self.now - RESTART_SECONDS
        if not self.options.waits_for_restart or began_at <= earliest:
            return False
        limit = self.options.backend_limit
        if limit and (self._retrying >= limit["waiting"] or self.now >= began_at + limit["seconds"]):
            return False
        if not self.backends.began_refusing_after(earliest, self.backends.of_route(route)):
            return False
        self._retrying += 1
        self._notices.changed()
        self._loop.call_at(self.now + RESTART_PAUSE_SECONDS, partial(self._retry, connection, fd))
        return True

    def _retry(self, connection: Relayed, fd: int) -> None:
        self._retrying -= 1
        if connection in self._connections and _has_sent_fin(fd):
            # The client may have given up and sent its request again, so this copy must not arrive.
            connection.reject("no backend accepts connections")
        elif connection in self._connections:
            self.find_backend(connection)
        if not self._is_closed:
            self._notices.changed()

    def leave(self, target: Target) -> None:
        """Record that `target` serves one client fewer."""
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
            last = self._use_reserved_socket(target)
            if last is None:
                return None
            sock = last
        if self.options.source_address and (problem := bind_source(sock, self.options.source_address)):
            sock.close()
            self.failed(target, problem, is_silent=False)
            return None
        if has_data:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        code = sock.connect_ex(target.address)
        if code and code != errno.EINPROGRESS:
            sock.close()
            self.refused(target, code)
            return None
        self.watch_deadlines()
        return sock

    def _use_reserved_socket(self, target: Target) -> Socket | None:
        """Create a socket for `target` from the reserved descriptor, after the limit of open files was reached."""
        if self.resources.spend_reserve():
            try:
                return new_socket(target.family)
            except OSError:
                pass  # another process took the descriptor
        self.backends.spared(target)
        return None

    def keep_alive(self, sock: Socket) -> None:
        """Turn on TCP keepalive for a backend socket. This takes four system calls, so short connections skip it."""
        set_keepalive(sock, self.options.keepalive_seconds)

    def answered(self, target: Target) -> None:
        """Note that `target` accepted a connection."""
        changes = self.backends.changes
        self.backends.answered(target)
        if self.backends.changes != changes:
            self._on_health_change()

    def refused(self, target: Target, code: int) -> None:
        """Record the error of connect(2) with which a connection to `target` ended."""
        if code in _OWN_ERRORS:
            self.backends.spared(target)
            self.complain(OSError(code, os.strerror(code)))
        else:
            is_silent = code in (errno.ETIMEDOUT, errno.EHOSTUNREACH)  # the kernel gave up retrying
            self.failed(target, os.strerror(code).lower(), is_silent=is_silent)
            target.is_refusing = code in (errno.ECONNREFUSED, errno.ECONNRESET)  # a closing port resets its backlog

    def failed(self, target: Target, reason: str, *, is_silent: bool) -> None:
        """Record that a connection to `target` failed. `is_silent` means that it timed out."""
        self._connect_errors += 1
        changes = self.backends.changes
        self.backends.failed(target, reason, self.now, is_silent=is_silent)
        if self.backends.changes != changes:
            self._on_health_change()

    def _on_health_change(self) -> None:
        """Report that a backend went down or came up, and let the waiting clients try again."""
        self._notices.changed()
        if self._queue is not None:
            self._queue.wake()

    def complain(self, error: OSError) -> None:
        """Pause accepting briefly, because this machine has run out of descriptors, memory or ports."""
        self._acceptor.back_off(error)

    def forget(self, connection: Relayed) -> None:
        """Forget `connection`, which is over."""
        self._connections.discard(connection)
        if self._queue is not None:
            self._queue.discard(connection)
        if self._acceptor.pause_reason:
            self._acceptor.resume()
        self._notices.changed()
        if self.is_closing and not self._connections and not self._admission.readers:
            self._finish()

    # Time

    @property
    def _tick_seconds(self) -> float:
        return min(WATCH_CLIENT_SECONDS, self.options.connect_seconds / 4)

    def watch_deadlines(self) -> None:
        """Apply the deadlines of the attempts in `connecting`, until none is left."""
        if not self._is_ticking:
            self._is_ticking = True
            self._loop.call_at(self.now + self._tick_seconds, self._tick)

    def _tick(self) -> None:
        """Time out overdue connection attempts, and start to watch the clients of slow attempts."""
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
        """Schedule the next timeout sweep. An edit never postpones it, because frequent edits would then prevent it."""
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

    # Commands from the control process

    def set_backends(self, targets: Sequence[Target], drain_seconds: float) -> None:
        """Use `targets` for new connections; reset those to removed ones after `drain_seconds`."""
        before = self.backends.keys
        now = self.now
        self.backends.replace(targets)
        for key in self.backends.keys:
            self._leaving.pop(key, None)
        for key in before - self.backends.keys:
            self._leaving[key] = now + drain_seconds
        if self._leaving:
            self._loop.call_at(now + drain_seconds, self._reset_removed)

        to_reset = {it.key for it in targets if it.illness and (it.closes_when_down or self.options.closes_when_down)}
        if to_reset:
            self._reset_connections_to(to_reset)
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
            self._loop.call_at(self.now + min(GRACE_SECONDS, drain_seconds / 2), self._close_idle_connections)

    def retire(self, drain_seconds: float) -> None:
        """Close the listener but keep idle connections open, because a request may be in transit on them."""
        if self._is_closed:
            return
        self._acceptor.close()
        self.is_closing = True
        self._close_at = self.now + drain_seconds
        if not self._connections and not self._admission.readers:
            self._finish()
        elif drain_seconds <= 0:
            self._expire()
        else:
            self._loop.call_at(self._close_at, self._expire)

    def _close_idle_connections(self) -> None:
        """End the idle connections."""
        self._admission.close()
        for connection in tuple(self._connections):
            connection.close_when_idle()
        if not self._connections:
            self._finish()

    def _expire(self) -> None:
        """Reset the remaining connections at the end of the drain, in batches; then report the listener as closed."""
        if self._is_closed or self.now < self._close_at:  # a later command has moved the end of the drain
            return
        self._admission.close()
        batch = tuple(islice(self._connections, RESETS_PER_TURN))
        if len(batch) < len(self._connections):
            for connection in batch:
                connection.reset()
            self._loop.call_soon(self._expire)
            return
        for connection in batch:
            connection.hang_up()
        self._finish()  # the virtual IP may be removed now; backends are reset from another address
        for connection in batch:
            connection.reset()

    def _finish(self) -> None:
        """Free the listener's resources and report it as closed, once."""
        if not self._is_closed:
            self._is_closed = True
            self.clear()
            self._notices.closed()

    def tell(self) -> None:
        """Schedule a report to the control process, because the result of `health` has changed."""
        self._notices.changed()

    def health(self) -> Message:
        """Return this listener's report for the control process."""
        return {
            "connections": len(self._connections),
            "waiting": len(self._queue or ()) + self._retrying,
            "down": self.backends.down(),
            "problem": self._acceptor.pause_reason,
            "accepted": self._accepted,
            "connectErrors": self._connect_errors,
            "traffic": self.backends.traffic(),
        }


def _has_sent_fin(fd: int) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLRDHUP)
    return bool(poll.poll(0))
