"""One listener in the kernel: its backends, its rules, and its health.

A listener that stands by checks its backends, and has its rules in the kernel already. So a takeover waits neither for
a check nor for a transaction: one order gives the rules their effect.
"""

from __future__ import annotations

import logging
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import CancelScope, move_on_after
from attrs import evolve

from kubevip import BackendCheck, Duration
from kubevip.errors import ProxyError
from kubevip_dataplane.pool import BackendWatch, HealthTeller, Traffic, show_place
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._config import NftOptions
from kubevip_proxy_nft._endings import Endings
from kubevip_proxy_nft._kernel.settings import is_local
from kubevip_proxy_nft._ports import refuse_own_server
from kubevip_proxy_nft._rules.balanced import TRANSPORTS, Balanced, Target
from kubevip_proxy_nft._rules.table import elements_of, end_of, key_of
from kubevip_proxy_nft._selection import read_address, select, without_other_versions
from kubevip_proxy_nft._tally import Tally
from kubevip_proxy_nft._turns import ORDERS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, MutableMapping, Sequence

    from kubevip import Backend, Listener, ListenerHealth, Tenure
    from kubevip_dataplane.pool import WorkerPool
    from kubevip_proxy_nft._endings import Described
    from kubevip_proxy_nft._kernel.closer import ConnectionCloser
    from kubevip_proxy_nft._kernel.counters import Counted
    from kubevip_proxy_nft._kernel.settings import Settings
    from kubevip_proxy_nft._kernel.table import Table
    from kubevip_proxy_nft._rules.connections import End

log = logging.getLogger("kubevip.nft")

#: How long a listener that is left waits for the kernel: a transaction takes milliseconds.
SETTLE_SECONDS = 5.0
#: For backends of TCP without a `healthCheck`. The kernel tries no second backend, so one failure takes a backend out.
#: The timeout leaves room for a lost SYN, which is sent again after a second (RFC 6298 2.1).
DEFAULT_CHECK = BackendCheck(type="tcp", timeout=Duration(1.8), fall=1)


class KernelListener:
    """A listener that the kernel balances. A `kubevip.Standby` that takes edits.

    :param before: the backends that each listener of the previous version gave connections, by its key in hex.
    :raises ProxyError: when the listener has options of another provider.
    """

    def __init__(
        self,
        table: Table,
        closer: ConnectionCloser,
        pool: WorkerPool,
        listener: Listener,
        settings: Settings,
        report: Callable[[ListenerHealth], None],
        before: MutableMapping[str, Sequence[Described]],
        *,
        is_bound: bool,
    ) -> None:
        self._table, self._listener, self._settings = table, listener, settings
        self._health = HealthTeller(listener.name, report)
        self._watch = BackendWatch(pool, listener.backends, _check_of(listener), self._update)
        address = None if listener.address is None else ip_address(str(listener.address).partition("%")[0])
        place = Balanced(transport=TRANSPORTS[listener.protocol], address=address, port=listener.port)
        self._balanced = _with_options(place, listener)
        self.key = key_of(place)
        """The listener's key in the table."""
        self.endings = Endings(closer, place, table.settle, before.pop(self.key.hex(), ()))
        self._tally = Tally()
        self._is_bound = is_bound
        self._drain_seconds = 0.0 if is_bound else listener.drain_seconds
        self._is_listening = self._is_leaving = False
        self._backends: Sequence[Backend] = ()
        self._down: dict[str, str] = {}

    # Calls from the core

    def set_backends(self, backends: Sequence[Backend]) -> None:
        """Use `backends` for new connections; connections to removed ones drain."""
        self._watch.set_backends(backends)
        self._update()

    def set_drain(self, seconds: float) -> None:
        """Let open connections go on for `seconds` once the listener is left, or from now on if it is leaving."""
        self._drain_seconds = seconds
        self.endings.set_drain(seconds)

    def edit(self, listener: Listener) -> bool:
        """Go on as `listener`, in one transaction; see `kubevip.abc.SupportsEdits`."""
        self._balanced = _with_options(self._balanced, listener)
        self._listener, self._health.name = listener, listener.name
        if not self._is_bound:
            self._drain_seconds = listener.drain_seconds
        self._watch.set_check(_check_of(listener))
        self.set_backends(listener.backends)
        return True

    def listen(self, tenure: Tenure | None) -> None:
        """Balance as soon as the address is there; see `kubevip.Standby`. None: on every address, without a tenure."""
        if tenure is not None and tenure.remaining_seconds <= 0:
            raise ProxyError(
                f"load balancer {self._listener.name!r}: {self._on} is not balanced, because this node no longer leads "
                f"group {tenure.group!r}"
            )
        refuse_own_server(self._listener)
        if self._balanced.address is not None:
            try:
                self._table.serve(self._balanced.address, self)
            except OSError as error:
                self._table.stop_serving(self._balanced.address, self)
                raise ProxyError(f"load balancer {self._listener.name!r}: no packet leaves by lo: {error}") from error
        self._is_listening = True

    def relay(self) -> None:
        """Note that the address is there."""
        self._plan_endings(self._balanced.targets)
        self.note_gap()
        log.info("balancing listener=%r on=%s backends=%d", self._listener.name, self._on, len(self._listener.backends))

    async def close(self) -> None:
        """Balance no more, and end the connections or let them drain; returns when it is done, also when cancelled."""
        if not self._is_listening:
            return
        self._is_listening = False
        if self._balanced.address is not None:
            self._table.stop_serving(self._balanced.address, self)
        with CancelScope(shield=True):  # bounded by the drain
            if self._is_leaving:
                with move_on_after(SETTLE_SECONDS):
                    await self._table.settle()
            await self.endings.end_all(self._drain_seconds)
        log.info("closed listener=%r on=%s", self._listener.name, self._on)

    # Calls from the proxy

    def enter(self) -> None:
        """Begin the checks, and queue the rules for the kernel."""
        self._watch.enter()
        self._update()

    async def leave(self) -> None:
        """End the checks, remove the rules, and close."""
        self._is_leaving = True
        self._watch.leave()
        self._table.remove(self.key, self)
        await self.close()

    def note_gap(self) -> None:
        """Give backends to the clients of UDP that began to send while the kernel had none for them."""
        if self._listener.protocol == "udp" and self._is_listening:
            self.endings.forget_refused()

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record the kernel's counters, by the keys of backends."""
        if self._tally.add(counts):
            self.report_health()

    def report_health(self) -> None:
        """Report the listener's health to the core, if it has changed."""
        if self._is_leaving:
            return
        problem = self._table.problem.value or self._settings.problem(self._balanced) or self._watch.problem
        problem = problem or self._find_blockage()
        tally, traffic = self._tally, dict[str, Traffic]()
        for end, backend in self._known().items():
            traffic[str(backend)] = tally.of(end_of(*end), has_bytes=not self._table.has_flowtable)
        used = {str(it) for it in self._backends if it.weight}
        is_dark = self._listener.health_check is not None and bool(used) and used <= self._down.keys()
        self._health.tell(
            self._backends,
            self._down,
            connections=tally.connections,
            accepted=tally.accepted,
            problem=problem,
            is_unusable=is_dark or (bool(problem) and bool(self._settings.find_lack_of_forwarding(self._balanced))),
            traffic=traffic,
            warning=self._watch.find_warning(),
        )

    # Updates of the kernel

    def _update(self) -> None:
        """Give the kernel the backends for new connections, and report the health to the core."""
        if self._is_leaving:
            return
        watch, before = self._watch, self._balanced
        self._backends = without_other_versions(watch.backends, before.versions)
        targets, is_waiting = self._choose_targets()
        if _versions(targets) - _versions(before.targets):
            self.note_gap()
        self._balanced = evolve(before, targets=targets, is_waiting=is_waiting and not targets)
        if not (is_waiting and self._table.has_inherited(self.key)):  # else the previous version's backends go on
            self._plan_endings(targets)
            former = frozenset(Target(address=address, port=port) for address, port in self.endings.had)
            self._table.put(self.key, self, elements_of(evolve(self._balanced, former=former), ORDERS[before.draws]))
        self.report_health()

    def _choose_targets(self) -> tuple[tuple[Target, ...], bool]:
        """Return the backends for new connections, and whether these only bridge the time until a check answers."""
        watch = self._watch
        unchecked = watch.unchecked()
        if self._listener.health_check is None:  # nobody has asked for the default check, so no client waits for it
            unchecked = {str(it) for it in self._backends if watch.address(it) is None} & {*unchecked}
        checked = [it for it in self._backends if str(it) not in unchecked]
        down = {key: reason for key, reason in watch.down().items() if key not in unchecked}
        targets, self._down = select(checked, down, watch.address, self._balanced.versions)
        has_main = any(it.weight and not it.is_backup and str(it) not in self._down for it in checked)
        awaited = [it for it in self._backends if it.weight and str(it) in unchecked]
        if has_main or not any(not (it.is_backup and targets) for it in awaited):
            return targets, False
        out = {end for end, it in self._known().items() if str(it) in self._down or not it.weight}
        return tuple(it for it in self._balanced.targets if (it.address, it.port) not in out), True

    def _plan_endings(self, targets: Sequence[Target]) -> None:
        """In UDP connections always end with their backend: a client that keeps its port would keep it for ever."""
        known, check, is_udp = self._known(), self._listener.health_check, self._listener.protocol == "udp"
        backends = self.endings.had | known if self._is_listening else {}  # on standby others may lead connections
        closes = is_udp or (check is not None and check.close_connections)
        self.endings.plan(
            {end: backends[end] for it in targets if (end := (it.address, it.port)) in backends},
            known,
            {end for end, it in known.items() if str(it) in self._down} if closes else (),
            lambda backend: not is_udp and self._watch.is_still_named(backend),
            self._listener.drain_seconds,
        )

    def _known(self) -> dict[End, Backend]:
        """Return the backends whose addresses are known."""
        address_of = self._watch.address
        return {(read_address(host), it.port): it for it in self._backends if (host := address_of(it)) is not None}

    def _find_blockage(self) -> str:
        """Describe the problem if new connections do not leave this machine, unless its own servers get them."""
        for target in self._balanced.targets if self._tally.stuck else ():
            if end_of(target.address, target.port) in self._tally.stuck and not is_local(target.address):
                return _conditions.show(_conditions.blocked(target.address.version))
        return ""

    @property
    def _on(self) -> str:
        return f"{show_place(self._listener.address, self._listener.port)}/{self._listener.protocol}"


def _check_of(listener: Listener) -> BackendCheck | None:
    return listener.health_check or (DEFAULT_CHECK if listener.protocol == "tcp" else None)


def _with_options(balanced: Balanced, listener: Listener) -> Balanced:
    options = listener.options if listener.options is not None else NftOptions()
    if not isinstance(options, NftOptions):
        raise ProxyError(f"load balancer {listener.name!r}: options of another provider: {options!r}")
    return evolve(
        balanced,
        is_masqueraded=options.masquerade,
        draws="source" if options.client_affinity else "turns" if options.balance == "roundRobin" else "random",
        sources=options.source_ranges,
    )


def _versions(targets: Sequence[Target]) -> set[int]:
    return {target.address.version for target in targets}
