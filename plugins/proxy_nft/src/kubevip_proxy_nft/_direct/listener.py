"""One listener (a balanced port) with direct server return (DSR), where backends answer their clients directly.

The base class checks the backends. This class decides which backends the kernel's rules know. There are two kinds:

- The *targets* get new connections.
- The *kept* backends may still have connections. For example, a backend that was removed from the configuration is no
  longer a target, but stays kept until its drain time is over.

A *flow* is the kernel's record of which backend has a connection. A standby node has the same rules as the node that
holds the virtual IP, and copies of its flows, so connections survive a failover.
"""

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
    """The objects that all DSR listeners share. `tables` has one table for each IP version."""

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
            raise ProxyError(f"load balancer {listener.name!r}: direct server return needs virtual IPs in bindTo")
        self._direct = shared.tables[listener.address.version]
        super().__init__(self._direct, pool, listener, report, is_bound=True)
        self._shared = shared
        self._address = listener.address
        self._kept = read_backends(before)  # the backends that may still have connections, by address and port
        self._drain_deadlines: dict[End, float] = {}  # of the kept backends that are draining
        self._dead: set[str] = set()  # the backends that, by the probes, have lost their connections
        self._counts: Mapping[bytes, Counted] = {}
        self._publishes_until = current_time() + LINGER_SECONDS  # an upgraded holder begins on standby
        self._drains_until = -math.inf
        self._first_checks_deadline: float | None = current_time() + FIRST_CHECKS_SECONDS

    def set_drain(self, seconds: float) -> None:
        """Let connections stay open for `seconds` after the listener's removal, or from now if that has begun."""
        self._drain_seconds = seconds
        self._drains_until = current_time() + seconds

    def enter(self) -> None:
        """Begin the checks, and queue the rules for the kernel."""
        if not self._shared.flows.owners:
            self._shared.flows.request_round()
        self._shared.flows.owners[self.key] = self
        super().enter()

    async def close(self) -> None:
        """Note that the virtual IP leaves this node. The connections continue through the next node."""
        if self._is_listening:
            self._is_listening = False
            self._publishes_until = current_time() + LINGER_SECONDS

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
                self._queue_rules(())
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
        if any(at is not None and at <= now for at in (self._first_checks_deadline, *self._drain_deadlines.values())):
            self._update()
        numbers = {rules.number_of(address) for address, _ in self._kept}
        return FlowPolicy(numbers, self._is_listening, self._is_listening or now < self._publishes_until)

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record the kernel's counters, by the numbers of backends."""
        self._counts = counts
        super().count(counts)

    def _choose_targets(self) -> tuple[tuple[Target, ...], bool]:
        """Choose no backends until the first checks are done, because a partial set would hash unlike other nodes."""
        chosen = super()._choose_targets()
        if (
            self._first_checks_deadline is not None
            and self._watch.unchecked()
            and current_time() < self._first_checks_deadline
        ):
            return (), True
        self._first_checks_deadline = None
        return chosen

    def _find_excluded(self) -> dict[str, str]:
        """Return why backends cannot serve with DSR: a probe has failed, or the backend has another port."""
        known = {end: it for end, it in self._known.items() if end[0].version == self._address.version}
        probes = {str(it): (self._address.packed, port, address.packed) for (address, port), it in known.items()}
        self._shared.probes.follow(self._update, probes.values())
        is_tcp = self._listener.protocol == "tcp"
        port = self._listener.port
        verdicts = {
            key: found for key, it in probes.items() if (found := self._shared.probes.evaluate(it, is_tcp=is_tcp))
        }
        self._dead = {key for key, verdict in verdicts.items() if verdict.ends_connections}
        others = {str(it): f"direct server return keeps the port, {port}" for it in self._backends if it.port != port}
        return {key: verdict.reason for key, verdict in verdicts.items()} | others

    def _apply(self, targets: Sequence[Target]) -> None:
        """Work out which backends are kept, and queue the rules."""
        before = self._kept
        usable = self._find_usable_backends()
        lasting = self._find_lasting_ends()
        self._kept = {end: backend for end, backend in usable.items() if end in lasting}
        removed = before.keys() - self._known.keys()
        drained = (before.keys() & usable.keys()) - lasting
        self._keep_draining_backends({end: before[end] for end in removed | drained})
        self._queue_rules(targets)
        if before.keys() - self._kept.keys():  # delete the flows to these backends now
            self._shared.flows.request_round()

    def _find_usable_backends(self) -> dict[End, Backend]:
        """Return the configured backends that can still serve their connections."""
        closed = self._dead | self._down.keys() if self._closes_when_down else self._dead
        return {
            (address, port): backend
            for (address, port), backend in self._known.items()
            if address.version == self._address.version and port == self._listener.port and str(backend) not in closed
        }

    def _keep_draining_backends(self, draining: Mapping[End, Backend]) -> None:
        """Add the backends of `draining` to `_kept`, until their drain time is over."""
        now = current_time()
        new_deadline = now + self._listener.drain_seconds
        self._drain_deadlines = {end: self._drain_deadlines.get(end, new_deadline) for end in draining}
        for end, deadline in tuple(self._drain_deadlines.items()):
            if deadline <= now and self._keeps_connections(end, draining[end]):
                deadline = self._drain_deadlines[end] = now + LINGER_SECONDS
            if deadline > now:
                self._kept[end] = draining[end]
            else:
                del self._drain_deadlines[end]

    def _keeps_connections(self, end: End, backend: Backend) -> bool:
        """Return whether a backend that DNS no longer returns is still configured by name and has connections."""
        counted = self._counts.get(rules.number_of(end[0]))
        is_used = not self._is_listening or (counted is not None and counted.connections > 0)
        return is_used and self._listener.protocol == "tcp" and self._watch.is_still_named(backend)

    def _queue_rules(self, targets: Sequence[Target]) -> None:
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
