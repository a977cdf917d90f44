"""One DSR listener. A standby node has the same rules as the holder, so connections survive a failover."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from anyio import CancelScope, current_time, move_on_after, sleep
from attrs import frozen

from kubevip.errors import ProxyError
from kubevip_proxy_nft._direct.flows import FlowPolicy
from kubevip_proxy_nft._draining import POLL_SECONDS, read_backends
from kubevip_proxy_nft._rules import direct as rules
from kubevip_proxy_nft._serving import SETTLE_SECONDS, KernelListener

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip import Backend, Listener, ListenerHealth
    from kubevip_dataplane.pool import Traffic, WorkerPool
    from kubevip_proxy_nft._direct.flows import Flows
    from kubevip_proxy_nft._direct.probes import Probes
    from kubevip_proxy_nft._direct.table import DirectTable
    from kubevip_proxy_nft._draining import Described
    from kubevip_proxy_nft._kernel.counters import Counted
    from kubevip_proxy_nft._rules.balanced import Target
    from kubevip_proxy_nft._rules.connections import End

#: After the virtual IP has left, a node keeps publishing its flows for this long, until the next holder has done so.
LINGER_SECONDS = 10.0
#: The maximum time that a new listener waits for the first checks of all its backends.
FIRST_CHECKS_SECONDS = 5.0


@frozen
class DirectReturn:
    """The parts that the listeners with DSR share."""

    tables: Mapping[int, DirectTable]
    flows: Flows
    probes: Probes


class DirectListener(KernelListener):
    """A listener whose backends answer their clients themselves.

    :param before: the backends that had connections in the previous version.
    :raises ProxyError: when the listener has no address.
    """

    is_direct = True

    def __init__(
        self,
        shared: DirectReturn,
        pool: WorkerPool,
        listener: Listener,
        report: Callable[[ListenerHealth], None],
        before: Sequence[Described],
    ) -> None:
        if listener.address is None:
            raise ProxyError(f"load balancer {listener.name!r}: direct return needs virtual IPs in bindTo")
        self._direct = shared.tables[listener.address.version]
        super().__init__(self._direct, pool, listener, report, is_bound=True)
        self._shared = shared
        self._address = listener.address
        self._kept = read_backends(before)  # the backends whose connections go on
        self._ends_at: dict[End, float] = {}  # of those among them that are not configured any more
        self._dead: set[str] = set()
        self._counts: Mapping[bytes, Counted] = {}
        self._lingers_until = current_time() + LINGER_SECONDS  # an upgraded holder begins on standby
        self._drains_until = -math.inf
        self._waits_until: float | None = current_time() + FIRST_CHECKS_SECONDS

    def set_drain(self, seconds: float) -> None:
        """Let open connections stay open for `seconds` once the listener is left, or from now on if it is leaving."""
        self._drain_seconds = seconds
        self._drains_until = current_time() + seconds

    def enter(self) -> None:
        """Begin the checks, and queue the rules for the kernel."""
        if not self._shared.flows.owners:
            self._shared.flows.request_round()
        self._shared.flows.owners[self.key] = self
        super().enter()

    async def close(self) -> None:
        """Note that the address leaves. The connections go on through its next holder."""
        if self._is_listening:
            self._is_listening = False
            self._lingers_until = current_time() + LINGER_SECONDS

    async def leave(self) -> None:
        """End the checks, let the connections drain if the address stays, and remove the rules."""
        flows = self._shared.flows
        self._is_leaving = True
        self._watch.leave()
        self._shared.probes.follow(self._update, ())
        self.set_drain(self._drain_seconds)
        with CancelScope(shield=True):  # bounded by the drain
            is_ending = self._is_listening and self._drain_seconds > 0
            if is_ending and flows.owners.get(self.key) is self:
                self._put(())
                with move_on_after(SETTLE_SECONDS):
                    await flows.settle()
                while self._traffic_counter.connections and current_time() < self._drains_until:
                    await sleep(POLL_SECONDS)
            self._kept = {}
            self._table.remove(self.key, self)
            self._direct.leave_pool(self)
            self._direct.copy_errors(self._address.packed, self, set())
            with move_on_after(SETTLE_SECONDS if self._is_listening else 0):
                await flows.settle()
        if flows.owners.get(self.key) is self:
            del flows.owners[self.key]

    def describe(self) -> list[Described]:
        """Return the backends that may have connections, for the next version."""
        return [(str(address), port, backend.host) for (address, port), backend in self._kept.items()]

    def get_flow_policy(self) -> FlowPolicy:
        """Return which flows to keep; see `FlowOwner`."""
        now = current_time()
        if any(at is not None and at <= now for at in (self._waits_until, *self._ends_at.values())):
            self._update()
        numbers = {rules.number_of(address) for address, _ in self._kept}
        return FlowPolicy(numbers, self._is_listening, self._is_listening or now < self._lingers_until)

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record the kernel's counters, by the numbers of backends."""
        self._counts = counts
        super().count(counts)

    def _choose_targets(self) -> tuple[tuple[Target, ...], bool]:
        """Choose no backends until the first checks are done, because a partial set would hash unlike other nodes."""
        chosen = super()._choose_targets()
        if self._waits_until is not None and self._watch.unchecked() and current_time() < self._waits_until:
            return (), True
        self._waits_until = None
        return chosen

    def _find_unusable(self) -> dict[str, str]:
        known = {end: it for end, it in self._known.items() if end[0].version == self._address.version}
        probes = {str(it): (self._address.packed, port, address.packed) for (address, port), it in known.items()}
        self._shared.probes.follow(self._update, probes.values())
        is_tcp = self._listener.protocol == "tcp"
        port = self._listener.port
        verdicts = {
            key: found for key, it in probes.items() if (found := self._shared.probes.evaluate(it, is_tcp=is_tcp))
        }
        self._dead = {key for key, verdict in verdicts.items() if verdict.ends_connections}
        others = {str(it): f"direct return keeps the port, {port}" for it in self._backends if it.port != port}
        return {key: verdict.reason for key, verdict in verdicts.items()} | others

    def _apply(self, targets: Sequence[Target]) -> None:
        now = current_time()
        known = self._known
        before = self._kept
        closed = self._dead | self._down.keys() if self._closes_when_down else self._dead
        usable = {end: it for end, it in known.items() if end[0].version == self._address.version}
        self._kept = {end: it for end, it in usable.items() if str(it) not in closed and end[1] == self._listener.port}
        drained_at = now + self._listener.drain_seconds
        self._ends_at = {end: self._ends_at.get(end, drained_at) for end in before.keys() - known.keys()}
        for end, at in tuple(self._ends_at.items()):
            if at <= now and self._keeps_connections(end, before[end]):
                at = self._ends_at[end] = now + LINGER_SECONDS
            if at > now:
                self._kept[end] = before[end]
            else:
                del self._ends_at[end]
        self._put(targets)
        if before.keys() - self._kept.keys():
            self._shared.flows.request_round()

    def _keeps_connections(self, end: End, backend: Backend) -> bool:
        """Return whether a backend that DNS no longer returns is still configured by name and has connections."""
        counted = self._counts.get(rules.number_of(end[0]))
        is_used = not self._is_listening or (counted is not None and counted.connections > 0)
        return is_used and self._listener.protocol == "tcp" and self._watch.is_still_named(backend)

    def _put(self, targets: Sequence[Target]) -> None:
        kept = {address for address, _ in self._kept}
        pool = self._direct.use_pool(self, tuple(it for it in targets if it.address in kept))
        self._direct.put(self.key, self, rules.elements_of(self._balanced, pool, kept, is_leaving=self._is_leaving))
        self._direct.copy_errors(self._address.packed, self, {address.packed for address in kept})

    def _find_problem(self) -> tuple[str, bool]:
        problem = self._table.problem.value
        return problem or self._watch.problem, bool(problem) or (bool(self._dead) and not self._balanced.targets)

    def _find_warning(self) -> str:
        return self._shared.probes.problem or super()._find_warning()

    def _traffic_of(self, end: End) -> Traffic:
        return self._traffic_counter.of(rules.number_of(end[0]), has_bytes=False)
