"""A listener (a balanced port) whose connections the kernel forwards to backends with destination NAT.

The base class checks the backends and chooses the *targets*, which get new connections. This class writes the targets
into the nftables table, and tells a `Drainer` which connections to end when a backend is removed or goes down.

A standby node has the rules too, but they are inactive. When the node wins the virtual IP, `_begin` activates them with
a control packet on `lo`, which needs no transaction. `close` deactivates them in the same way.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, move_on_after
from attrs import evolve

from kubevip.errors import ProxyError
from kubevip_netfilter.local_address import is_local
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._buckets import ORDERS
from kubevip_proxy_nft._draining import Drainer
from kubevip_proxy_nft._kernel.settings import has_ipvs_services
from kubevip_proxy_nft._own_backends import NO_SOCKET, OwnBackends
from kubevip_proxy_nft._ports import refuse_own_server
from kubevip_proxy_nft._rules.balanced import Target
from kubevip_proxy_nft._rules.connections import End
from kubevip_proxy_nft._rules.table import elements_of, end_of
from kubevip_proxy_nft._selection import select
from kubevip_proxy_nft._serving import SETTLE_SECONDS, KernelListener, bare_listener, options_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio.abc import TaskGroup

    from kubevip import Backend, Listener, ListenerHealth
    from kubevip_dataplane.pool import Traffic, WorkerPool
    from kubevip_proxy_nft._draining import Described
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.settings import Settings
    from kubevip_proxy_nft._kernel.table import Table
    from kubevip_proxy_nft._own_backends import LocalSockets
    from kubevip_proxy_nft._rules.table import Elements

log = logging.getLogger("kubevip.nft")


class TranslatingListener(KernelListener):
    """A listener whose backends answer through this node.

    :param before: the backends that the previous version gave connections.
    """

    is_direct = False

    def __init__(
        self,
        table: Table,
        closer: ConnectionCloser,
        pool: WorkerPool,
        listener: Listener,
        settings: Settings,
        sockets: LocalSockets,
        report: Callable[[ListenerHealth], None],
        before: Sequence[Described],
        *,
        is_bound: bool,
    ) -> None:
        super().__init__(table, pool, listener, report, is_bound=is_bound)
        self._translations = table
        self._settings = settings
        self._routes_loopback = settings.conditions.routes_loopback
        self._machine = settings.machine  # the interfaces by which `_own` was chosen
        self._own = OwnBackends(sockets, self._balanced.transport, self._follow_sockets)
        self._refusing = ""  # a target without a socket, which is used because there is no other
        self._versions = set[int]()  # the IP versions that have a target
        self.drainer = Drainer(closer, bare_listener(listener), table.settle, before)
        self.tasks: TaskGroup | None = None
        """The proxy's task group for this listener, until the listener is removed."""
        self._closed = Event()  # set when `close` need not wait any longer; each activation makes a new one
        refuse_own_server(listener)

    def set_drain(self, seconds: float) -> None:
        """See `KernelListener.set_drain`."""
        self._drain_seconds = seconds
        self.drainer.set_drain(seconds)

    def relay(self) -> None:
        """Begin to track connections, because the virtual IP has been assigned to this node."""
        self._plan_draining(self._balanced.targets)
        self.retry_refused_udp()
        super().relay()

    async def close(self) -> None:
        """Stop balancing, and end the connections after the drain time. Finishes even if the task is cancelled."""
        if not self._is_listening:
            return
        self._is_listening = False
        if self._balanced.address is not None:
            self._translations.stop_serving(self._balanced.address, self)
        self._follow_role()
        with CancelScope(shield=True):  # bounded by the drain
            if self._is_leaving or self.tasks is None:
                with move_on_after(SETTLE_SECONDS):
                    await self._table.settle()
                await self.drainer.end_all(self._drain_seconds)
            else:
                self.tasks.start_soon(self._end_connections, self._closed)
                await self._closed.wait()
        log.info("closed listener=%r on=%s", self._listener.name, self._on)

    def stop_waiting(self) -> None:
        """Let `close` return at once; see `kubevip.abc.SupportsQuickClose`. Connections that are still open go on."""
        self._closed.set()

    async def _end_connections(self, closed: Event) -> None:
        with CancelScope(shield=True):  # bounded by the drain
            await self.drainer.end_all(self._drain_seconds, is_cancelled=closed.is_set)
        closed.set()

    async def leave(self) -> None:
        """End the checks, remove the rules, and close."""
        self._is_leaving = True
        self._watch.leave()
        self._single.leave()
        self._own.set_backends(frozenset(), None)
        self._table.remove(self.key, self)
        await self.close()

    def describe(self) -> list[Described]:
        """See `KernelListener.describe`."""
        return self.drainer.describe()

    def report_health(self) -> None:
        """See `KernelListener.report_health`. The proxy also calls this when a setting of the kernel has changed."""
        if self._routes_loopback != self._settings.conditions.routes_loopback:
            self._routes_loopback = not self._routes_loopback
            self._update()
        if self._machine is not self._settings.machine:
            self._watch_own_backends()
        super().report_health()

    def retry_refused_udp(self) -> None:
        """Give backends to the clients of UDP that began to send while the kernel had none for them."""
        if self._listener.protocol == "udp" and self._is_listening:
            self.drainer.forget_refused()

    def _begin(self) -> None:
        refuse_own_server(self._listener)
        self._closed = Event()
        if self._balanced.address is not None:
            try:
                self._translations.serve(self._balanced.address, self)
            except OSError as error:
                self._translations.stop_serving(self._balanced.address, self)
                raise ProxyError(f"load balancer {self._listener.name!r}: cannot send on lo: {error}") from error

    def _read_backends(self) -> None:
        super()._read_backends()
        self._watch_own_backends()

    def _watch_own_backends(self) -> None:
        """Have the sockets of those backends watched that are on this node, and need one."""
        self._machine = self._settings.machine
        own = {
            (address, port)
            for (address, port), backend in self._known.items()
            if self._machine.device_of(address) or address.is_loopback or address == self._balanced.address
            if _needs_socket(self._listener, backend)
        }
        self._own.set_backends(own, self._listener.health_check)

    def _follow_sockets(self, has_changed: bool) -> None:
        """Apply a new list of this node's sockets. Only a new list starts a problem, because a server may be back."""
        if has_changed:
            self._update()
        refusing = ""
        if self._own.without_socket and self._is_listening and not has_ipvs_services():
            used = self._own.without_socket & {(it.address, it.port) for it in self._balanced.targets}
            refusing = min((str(self._known[end]) for end in used), default="")
        if refusing != self._refusing:
            self._refusing = refusing
            self._publish_health()

    def _choose_targets(self) -> tuple[tuple[Target, ...], bool]:
        targets, is_waiting = super()._choose_targets()
        # After an upgrade, the old rules stay until the sockets are listed, because they may leave a backend out.
        return targets, is_waiting or (self._own.is_pending and bool(targets))

    def _find_excluded(self) -> dict[str, str]:
        """Return this node's own backends without a socket, if another backend can take their clients.

        The last backend stays, because IPVS serves a port without a socket.
        """
        without_socket = self._own.without_socket
        if not without_socket:
            return {}
        others = (backend for end, backend in self._known.items() if end not in without_socket)
        watch = self._watch
        versions = self._balanced.versions
        usable, _ = select(others, watch.down(), watch.address, versions, routes_loopback=self._routes_loopback)
        served = {it.address.version for it in usable}
        return {str(self._known[end]): NO_SOCKET for end in without_socket if end[0].version in served}

    def _apply(self, targets: Sequence[Target]) -> None:
        before = self._versions
        self._versions = {target.address.version for target in targets}
        if self._versions - before:
            self.retry_refused_udp()
        self._plan_draining(targets)
        balanced = self._balanced
        used_backends = tuple(self.drainer.used_backends)

        def make_elements() -> dict[str, Elements]:
            former = frozenset(Target(address=address, port=port) for address, port in used_backends)
            return elements_of(evolve(balanced, former=former), ORDERS[balanced.draws])

        self._table.put(self.key, self, make_elements)

    def _plan_draining(self, targets: Sequence[Target]) -> None:
        """Tell the drainer which backends are in use, and which lose their connections."""
        known = self._known
        is_udp = self._listener.protocol == "udp"
        in_use: dict[End, Backend] = {}
        if self._is_listening:  # on standby, the connections to the targets may be those of another program
            backends = self.drainer.used_backends | known
            ends = ((it.address, it.port) for it in targets)
            in_use = {end: backends[end] for end in ends if end in backends}
        down = {end for end, it in known.items() if str(it) in self._down} if self._down else set[End]()
        closing = down if self._closes_when_down else set[End]()
        self.drainer.plan(
            in_use,
            self._find_lasting_ends(),
            {*closing, *self._find_inactive_ends()},
            lambda backend: not is_udp and self._watch.is_still_named(backend),
            self._listener.drain_seconds,
        )
        # Without another backend, a client that is still connecting would be refused. It may yet get an answer.
        self.drainer.set_down(down - closing if targets else set())

    def _find_problem(self) -> tuple[str, bool]:
        problem = self._table.problem.value or self._settings.problem(self._balanced) or self._watch.problem
        problem = problem or self._find_blockage() or self._find_refusal()
        return problem, bool(problem) and bool(self._settings.find_lack_of_forwarding(self._balanced))

    def _find_refusal(self) -> str:
        """Return a message if a backend without a socket gets clients, because no other is up; otherwise ""."""
        if self._refusing and self._own.without_socket:
            return f"the clients of {self._refusing} are refused: {NO_SOCKET}"
        return ""

    def _find_blockage(self) -> str:
        """Return a message if new connections to remote backends are not being forwarded; otherwise ""."""
        for target in self._balanced.targets if self._traffic_counter.stuck else ():
            if end_of(target.address, target.port) in self._traffic_counter.stuck and not is_local(target.address):
                version = target.address.version
                filters_bridges = version in self._settings.conditions.filters_bridges
                return _conditions.show(_conditions.blocked(version, filters_bridges=filters_bridges))
        return ""

    def _traffic_of(self, end: End) -> Traffic:
        return self._traffic_counter.of(end_of(*end), has_bytes=not self._translations.has_flowtable)


def _needs_socket(listener: Listener, backend: Backend) -> bool:
    """Return whether `backend` is unusable on this node while no socket listens there.

    With sticky sessions, a client may first ask the server for this port on another one, as in passive FTP or RTP. The
    server opens it only then, and no other backend can serve that client. A check of this very port rules that out.
    """
    options = options_of(listener)
    if not options.require_local_socket or not backend.is_checked:
        return False
    return not options.client_affinity or _checks_port(listener, backend.port)


def _checks_port(listener: Listener, port: int) -> bool:
    """Return whether the health check uses the same port of a backend as the clients, and the same protocol."""
    check = listener.health_check
    if check is None:
        return listener.protocol == "tcp"  # the default check connects, and UDP has none
    protocol = "udp" if check.type in ("udp", "dns") else "tcp"
    return protocol == listener.protocol and check.port in (None, port)
