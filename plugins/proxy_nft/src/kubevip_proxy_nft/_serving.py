"""The base class of a listener (one balanced port) whose connections the kernel distributes with nf_tables.

`KernelListener` follows the health checks of the backends, chooses the *targets* (the backends that get new
connections), and reports the listener's health to kubevip's core. The subclasses, for NAT and for direct server
return, turn the targets into rules.

The calls come in this order: `enter` starts the checks and installs the rules, `listen` activates them when this node
has won the virtual IP, `close` deactivates them, and `leave` removes them. So a standby node has checked its backends
and has its rules in the kernel already, and a failover waits neither for a check nor for a transaction.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from ipaddress import ip_address
from typing import TYPE_CHECKING, ClassVar, Literal

from attrs import evolve

from kubevip import BackendCheck, Duration
from kubevip.errors import ProxyError
from kubevip_dataplane.paths import Flow
from kubevip_dataplane.pool import (
    BackendWatch,
    HealthReporter,
    Inactive,
    SingleBackend,
    Traffic,
    find_spare_backups,
    show_place,
)
from kubevip_proxy_nft._config import NftOptions
from kubevip_proxy_nft._rules.balanced import TRANSPORTS, Balanced, Target
from kubevip_proxy_nft._rules.table import key_of
from kubevip_proxy_nft._selection import find_shared_machines, read_address, select, without_other_versions
from kubevip_proxy_nft._traffic import TrafficCounter

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence, Set

    from kubevip import Backend, Listener, ListenerHealth, Tenure
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_proxy_nft._draining import Described
    from kubevip_proxy_nft._kernel.counters import Counted
    from kubevip_proxy_nft._kernel.kept_table import KeptTable
    from kubevip_proxy_nft._rules.connections import End

log = logging.getLogger("kubevip.nft")

#: How long a listener that is being removed waits for the kernel; a transaction takes milliseconds.
SETTLE_SECONDS = 5.0
#: For backends of TCP without a `healthCheck`. The kernel tries no second backend, so one failure takes a backend out.
#: The timeout leaves room for a lost SYN, which is sent again after a second (RFC 6298 2.1).
DEFAULT_CHECK = BackendCheck(type="tcp", timeout=Duration(1.8), fall=1)


class KernelListener(ABC):
    """A listener that the kernel balances. It implements `kubevip.Standby`, and can be edited while it runs.

    :param pool: the processes that run the health checks.
    :param is_bound: the listener serves only while this node holds its virtual IP, so its connections do not drain.
    :raises ProxyError: when the listener has the options of another proxy plugin.
    """

    is_direct: ClassVar[bool]
    """Whether the subclass uses direct server return instead of NAT."""

    _routes_loopback = False  # whether clients can reach a backend on 127.0.0.1

    def __init__(
        self,
        table: KeptTable,
        pool: WorkerPool,
        listener: Listener,
        report: Callable[[ListenerHealth], None],
        *,
        is_bound: bool,
    ) -> None:
        self._table = table
        self._listener = listener
        self._health = HealthReporter(listener.name, report)
        self._watch = BackendWatch(pool, listener.backends, _check_of(listener), self._update)
        self._watch.uses_drained = listener.protocol == "udp"  # their flows have to end when they go down
        self._single = SingleBackend(pool.active_records, self._update)
        self._inactive = Inactive()
        self._balanced = _with_options(bare_listener(listener), listener)
        self.key = key_of(self._balanced)
        """The listener's key in the table."""
        self._traffic_counter = TrafficCounter()
        self._is_bound = is_bound
        self._drain_seconds = 0.0 if is_bound else listener.drain_seconds
        self._is_listening = self._is_leaving = False
        self._backends: Sequence[Backend] = ()
        self._down: dict[str, str] = {}  # why each backend is down, by `str(backend)`
        # Caches, which depend on the list of backends or on the counters, but not on the results of checks.
        self._backends_source: Mapping[str, Backend] | None = None
        self._shared_machines: Mapping[Target, Target] | None = None  # derived from `_known` when it is needed
        self._known: dict[End, Backend] = {}  # the backends whose addresses are known
        self._used: set[str] = set()  # the backends with a weight above 0
        self._traffic: dict[str, Traffic] | None = None

    # Calls from the core

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections; connections to removed ones drain."""
        self._share_backends(backends)
        self._watch.set_backends(backends)
        self._update()

    @abstractmethod
    def set_drain(self, seconds: float) -> None:
        """Let connections stay open for `seconds` after the listener's removal, or from now if that has begun."""

    def edit(self, listener: Listener) -> bool:
        """Apply the edited `listener` in one transaction; see `kubevip.abc.SupportsEdits`."""
        if options_of(listener).direct != self.is_direct:
            return False
        self._balanced = _with_options(self._balanced, listener)
        self._listener = listener
        self._health.name = listener.name
        if not self._is_bound:
            self._drain_seconds = listener.drain_seconds
        self._set_check()
        self.set_backends(listener.backends)
        return True

    def listen(self, tenure: Tenure | None) -> None:
        """Balance as soon as the address is there; see `kubevip.Standby`. None: on every address, without a tenure."""
        if tenure is not None and tenure.remaining_seconds <= 0:
            raise ProxyError(
                f"load balancer {self._listener.name!r}: {self._on} is not balanced, because this node no longer leads "
                f"group {tenure.group!r}"
            )
        self._begin()
        self._is_listening = True

    def relay(self) -> None:
        """Log that balancing has begun. The core calls this when the virtual IP has been assigned."""
        self._follow_role()
        self._health.repeat()  # the core forgets the last report when a tenure begins
        log.info("balancing listener=%r on=%s backends=%d", self._listener.name, self._on, len(self._listener.backends))

    @abstractmethod
    async def close(self) -> None:
        """Stop balancing. Returns only when that is done, even if the task is cancelled."""

    # Calls from the proxy

    def enter(self) -> None:
        """Begin the checks, and queue the rules for the kernel."""
        self._set_check()
        self._share_backends(self._listener.backends)
        self._watch.enter()
        self._update()

    async def settle(self) -> None:
        """Return when the kernel has the rules.

        :raises ProxyError: when it refuses them.
        """
        await self._table.settle()
        if self._table.problem.value:
            raise ProxyError(f"load balancer {self._listener.name!r}: {self._table.problem.value}")

    @abstractmethod
    async def leave(self) -> None:
        """End the checks, remove the rules, and close."""

    @abstractmethod
    def describe(self) -> list[Described]:
        """Return the backends that may have connections, for the next version."""

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record the kernel's counters, by the keys of backends."""
        if self._traffic_counter.add(counts):
            self.report_health()

    def report_health(self) -> None:
        """Report the listener's health to the core, if it has changed."""
        self._traffic = None
        self._publish_health()

    def _publish_health(self) -> None:
        if self._is_leaving:
            return
        if self._traffic is None:
            self._traffic = {str(backend): self._traffic_of(end) for end, backend in self._known.items()}
        problem, is_unusable = self._find_problem()
        # With a source address, standby nodes check nothing, so a failover would not help clients.
        is_checked_everywhere = self._listener.health_check is not None and self._balanced.source_address is None
        is_all_down = is_checked_everywhere and bool(self._used) and self._used <= self._down.keys()
        is_all_down = is_all_down and self._used.isdisjoint(self._watch.loops)  # a loop would move with the address
        self._health.tell(
            self._backends,
            self._down,
            connections=self._traffic_counter.connections,
            accepted=self._traffic_counter.accepted,
            problem=problem,
            is_unusable=is_all_down or is_unusable,
            traffic=self._traffic,
            warning=self._find_warning(),
            without_check=self._watch.without_check(),
        )

    # Methods for the subclasses to override

    def _begin(self) -> None:  # noqa: B027 -- not every listener needs that
        """Activate the rules."""

    @abstractmethod
    def _apply(self, targets: Sequence[Target]) -> None:
        """Queue the rules for `_balanced`, which has these new targets."""

    @abstractmethod
    def _find_problem(self) -> tuple[str, bool]:
        """Return why the listener cannot serve well, and whether it turns every client away."""

    @abstractmethod
    def _traffic_of(self, end: End) -> Traffic:
        """Return the counts of a backend."""

    def _find_warning(self) -> str:
        return self._watch.find_warning()

    def _find_excluded(self) -> dict[str, str]:
        """Return why backends are down although they may pass their check, by `str(backend)`."""
        return {}

    # Updates of the kernel

    def _share_backends(self, backends: Sequence[Backend]) -> None:
        """Let the test for loops follow the requests of other load balancers through this one."""
        if self._listener.protocol == "tcp" and not self.is_direct:
            # The kernel translates a connection only once, so a backend on the listener's own port is no loop.
            self._watch.exclude_loops(self._listener, may_loop=[*map(str, backends)], flows=(Flow(),))

    def _set_check(self) -> None:
        """Run the listener's check, unless this is a standby node that may lack the check's source address."""
        source = options_of(self._listener).wired_source
        can_check = self._is_listening or source is None
        self._watch.set_check(_check_of(self._listener) if can_check else None, source)

    def _follow_role(self) -> None:
        """Apply the options that differ between a node that serves the listener and a standby node."""
        options = options_of(self._listener)
        if not self._is_leaving and (options.source_address is not None or options.single_backend):
            self._set_check()
            self._update()

    def _update(self) -> None:
        """Give the kernel the backends for new connections, and report the health to the core."""
        if self._is_leaving:
            return
        if self._backends_source is not self._watch.by_key:
            self._read_backends()
        targets, is_waiting = self._choose_targets()
        if self._balanced.draws == "source":
            targets = self._add_machines(targets)
        self._balanced = evolve(self._balanced, targets=targets, is_waiting=is_waiting and not targets)
        # After an upgrade, the previous version's rules stay until the first checks have a result.
        keeps_old_rules = is_waiting and self._table.has_inherited(self.key)
        if not keeps_old_rules:
            self._apply(targets)
        self._publish_health()

    def _read_backends(self) -> None:
        address_of = self._watch.address
        self._backends_source = self._watch.by_key
        self._traffic = None
        self._backends = without_other_versions(self._watch.backends, self._balanced.versions)
        self._used = {str(it) for it in self._backends if it.weight}
        self._known = {(read_address(host), it.port): it for it in self._backends if (host := address_of(it))}
        self._shared_machines = None

    def _add_machines(self, targets: tuple[Target, ...]) -> tuple[Target, ...]:
        """Return the targets with `Target.machine`, which sticky sessions need."""
        if self._shared_machines is None:
            self._shared_machines = find_shared_machines(self._known)
        return tuple(self._shared_machines.get(it, it) for it in targets) if self._shared_machines else targets

    def _choose_targets(self) -> tuple[tuple[Target, ...], bool]:
        """Return the backends for new connections, and whether they are provisional until a first check completes."""
        watch = self._watch
        unchecked = watch.unchecked()
        # The user did not configure a check, so clients do not wait for the default check.
        if self._listener.health_check is None:
            unchecked = {str(it) for it in self._backends if watch.address(it) is None} & {*unchecked}
        checked = [it for it in self._backends if str(it) not in unchecked] if unchecked else self._backends
        down = {key: reason for key, reason in watch.down().items() if key not in unchecked}
        down = self._find_excluded() | down
        versions = self._balanced.versions
        targets, self._down = select(checked, down, watch.address, versions, routes_loopback=self._routes_loopback)

        self._inactive = self._find_inactive(unchecked)
        inactive = self._inactive.keys
        if self._inactive.is_undecided:
            return (), True
        if inactive:
            checked = [backend for backend in checked if str(backend) not in inactive]
            unchecked = {*unchecked} - inactive
            targets, _ = select(checked, down, watch.address, versions, routes_loopback=self._routes_loopback)

        has_primary = any(it.weight and not it.is_backup and str(it) not in self._down for it in checked)
        # An unchecked backend is worth waiting for, unless it is a backup and there are targets already.
        pending = (it for it in self._backends if it.weight and str(it) in unchecked)
        is_worth_waiting = any(not (it.is_backup and targets) for it in pending)
        if has_primary or not is_worth_waiting:
            return targets, False

        # Until the check completes, keep those of the previous targets that are still usable.
        unusable = {end for end, it in self._known.items() if str(it) in self._down or not it.weight}
        unusable |= self._find_inactive_ends()
        return tuple(it for it in self._balanced.targets if (it.address, it.port) not in unusable), True

    def _find_inactive(self, unchecked: Collection[str]) -> Inactive:
        options = options_of(self._listener)
        if options.single_backend:
            name = self._listener.name
            results = self._down, unchecked, self._watch.unconfirmed
            return self._single.choose(name, self._backends, *results, is_serving=self._is_listening)
        self._single.leave()
        if options.close_backup_connections:
            return find_spare_backups(self._backends, self._down, unchecked, has_one_backup=False)
        return Inactive()

    def _find_lasting_ends(self) -> Set[End]:
        """Return the backends whose connections are not limited by the drain time.

        A drained backend keeps its TCP connections. It loses its UDP flows, because those need never end by themselves,
        but only while another backend can take them.
        """
        if self._listener.protocol == "udp" and self._balanced.targets:
            return {end for end, backend in self._known.items() if backend.weight}
        return self._known.keys()

    def _find_inactive_ends(self) -> set[End]:
        """Return the backends that must have no connections, because other backends are active."""
        if not self._inactive.keys or self._inactive.is_undecided:
            return set()
        return {end for end, backend in self._known.items() if str(backend) in self._inactive.keys}

    @property
    def _closes_when_down(self) -> bool:
        """Whether connections end when their backend is down. UDP flows always do, or a client could stay stuck."""
        check = self._listener.health_check
        return self._listener.protocol == "udp" or (check is not None and check.close_connections)

    @property
    def _on(self) -> str:
        return f"{show_place(self._listener.address, self._listener.port)}/{self._listener.protocol}"


def _check_of(listener: Listener) -> BackendCheck | None:
    return listener.health_check or (DEFAULT_CHECK if listener.protocol == "tcp" else None)


def bare_listener(listener: Listener) -> Balanced:
    """Return a listener without its options and backends."""
    address = None if listener.address is None else ip_address(str(listener.address).partition("%")[0])
    return Balanced(transport=TRANSPORTS[listener.protocol], address=address, port=listener.port)


def options_of(listener: Listener) -> NftOptions:
    """Return the options of a listener.

    :raises ProxyError: when they are those of another proxy plugin.
    """
    options = listener.options if listener.options is not None else NftOptions()
    if not isinstance(options, NftOptions):
        raise ProxyError(f"load balancer {listener.name!r}: options of another provider: {options!r}")
    return options


def _with_options(balanced: Balanced, listener: Listener) -> Balanced:
    options = options_of(listener)
    draws: Literal["random", "turns", "source"]
    if options.client_affinity:
        draws = "source"
    elif options.balance == "roundRobin":
        draws = "turns"
    else:
        draws = "random"
    return evolve(
        balanced,
        is_masqueraded=options.masquerade,
        source_address=options.source_address,
        draws=draws,
        sources=options.source_ranges,
    )
