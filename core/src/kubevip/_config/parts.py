"""Resolves the configuration incrementally, so that one changed Kubernetes Service among thousands costs little.

To resolve is to look up all names and validate all items (`resolve.py`). `Sources` calls `Resolution.update` whenever a
source of configuration publishes a new snapshot. This module uses four terms:
- A *part* is an independent piece of a snapshot (`Desired.parts`), such as one Service. Each part is resolved
  separately, and only when it has changed.
- The *frame* is everything outside the parts, such as elections and groups, to which parts may refer. It is resolved as
  a whole. When its result changes, all parts are resolved again.
- A *claim* is a name, an address or a port that only one part may use.
- The *pool* is the set of parts that cannot be resolved alone, mostly because they share a claim with another part or
  with the frame. The pool is resolved together with the frame, which settles those conflicts.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from anyio import CapacityLimiter
from attrs import evolve

from kubevip._config.conflicts import transport_of
from kubevip._config.resolve import resolve_frame, resolve_part
from kubevip._config.structuring.structure import in_file_order
from kubevip._contract.desired import Desired
from kubevip._contract.toolbox.background import in_background
from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._contract.toolbox.sizes import PER_TURN
from kubevip._contract.toolbox.turns import in_turns

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator, Mapping

    from kubevip._config.resolve import Frame
    from kubevip._config.resolved import PartName, Resolved
    from kubevip._contract.desired import LoadBalancer
    from kubevip._plugins.registry import PluginRegistry


class Resolution:
    """Resolves one configuration after the other, and reuses the unchanged parts of the previous one."""

    def __init__(self, registry: PluginRegistry) -> None:
        self._registry = registry
        self._limiter = CapacityLimiter(1)
        self._reset()

    def _reset(self) -> None:
        self._snapshots: Mapping[str, Desired] = {}
        self._frame: Frame | None = None
        self._resolved: Resolved | None = None  # the last result; None when it has to be merged again
        self._parts: PersistentMap[PartName, Resolved] = PersistentMap()
        self._with_problems: dict[PartName, Resolved] = {}
        """The parts that have a problem."""
        self._pool: frozenset[PartName] = frozenset()
        self._claims: dict[Hashable, dict[PartName, None]] = {}
        """The parts that claim each name or address."""
        self._taken: frozenset[Hashable] = frozenset()
        """The claims of the frame."""

    async def update(self, snapshots: Mapping[str, Desired]) -> Resolved:
        """Return the resolved configuration of `snapshots`, which are by source; the first wins.

        An unchanged item stays the same object. Other tasks run meanwhile. When this is cancelled or fails, the next
        call begins from nothing.
        """
        try:
            return await self._update(snapshots)
        except BaseException:
            self._reset()
            raise

    async def _update(self, snapshots: Mapping[str, Desired]) -> Resolved:
        """Do the work of `update`: find the changed parts, settle their conflicts, and resolve what has changed."""
        before = self._snapshots
        self._snapshots = snapshots

        # Update the claims. `changed` has the parts to resolve, `touched` the parts whose conflicts may have changed.
        changed = dict.fromkeys(_changed(before, snapshots))
        touched = dict(changed)
        async for name in in_turns(changed):
            touched |= self._claim(name, _part(before, name), _part(snapshots, name))
        has_frame_changed = self._frame is None or _without_parts(before) != _without_parts(snapshots)
        if has_frame_changed:
            self._taken = frozenset(claim for desired in snapshots.values() for claim in _claims_of_frame(desired))
            touched |= dict.fromkeys(_names(snapshots))

        # Decide which parts are in the pool now.
        pool = set(self._pool.difference(touched))
        async for name in in_turns(touched):
            if self._clashes(name):
                pool.add(name)

        # Resolve the frame and the pool again, if either has changed.
        entered_or_left = self._pool.symmetric_difference(pool)
        if has_frame_changed or entered_or_left or not pool.isdisjoint(changed):
            changed |= dict.fromkeys(entered_or_left)
            self._pool = frozenset(pool)
            frame = await self._resolve_frame()
            if frame != self._frame:
                changed |= dict.fromkeys(_names(snapshots))
            self._frame = frame
            self._resolved = None
        async for name in in_turns(changed):
            self._resolve_part(name)
        if self._resolved is None or self._resolved.parts is not self._parts:
            self._resolved = self._merge_all()
        return self._resolved

    # Claims that only one part may have

    def _claim(self, name: PartName, before: Desired | None, now: Desired | None) -> dict[PartName, None]:
        """Replace a part's old claims by its new ones; return the other parts that share one of them."""
        touched: dict[PartName, None] = {}
        for claim in _claims(before) if before is not None else ():
            claimants = self._claims[claim]
            claimants.pop(name, None)
            touched |= claimants
            if not claimants:
                del self._claims[claim]
        for claim in _claims(now) if now is not None else ():
            claimants = self._claims.setdefault(claim, {})
            touched |= claimants
            claimants[name] = None
        return touched

    def _clashes(self, name: PartName) -> bool:
        """Return whether a part shares a name, an address or a port with another part or with the frame."""
        part = _part(self._snapshots, name)
        if part is None:
            return False
        if not _is_self_contained(part):
            return True
        ports = {_port(it) for it in part.load_balancers}
        claims = set(_claims(part))
        return not self._taken.isdisjoint(claims | ports) or any(len(self._claims[claim]) > 1 for claim in claims)

    # Resolving

    async def _resolve_frame(self) -> Frame:
        """Resolve the frame together with the pool; in a thread, if they are large."""
        pooled = dict[str, PersistentMap[str, Desired]]()
        for source, name in self._pool:
            part = self._snapshots[source].parts[name]
            pooled[source] = pooled.get(source, PersistentMap()).with_item(name, part)
        snapshots = [
            evolve(desired, parts=pooled.get(source, PersistentMap())) for source, desired in self._snapshots.items()
        ]
        make = partial(resolve_frame, snapshots, self._registry)
        if sum(len(it.vips) + len(it.load_balancers) for it in snapshots) + len(self._pool) <= PER_TURN:
            return make()
        return await in_background(make, self._limiter)  # so that leases are renewed meanwhile

    def _resolve_part(self, name: PartName) -> None:
        """Resolve one part alone, or drop its result if the part is gone or in the pool."""
        assert self._frame is not None  # the frame is resolved first
        part = _part(self._snapshots, name)
        had_problems = self._with_problems.pop(name, None) is not None
        if part is None or name in self._pool:
            self._parts = self._parts.without(name)
            has_problems = False
        else:
            resolved = resolve_part(part, self._frame)
            if resolved != self._parts.get(name):
                self._parts = self._parts.with_item(name, resolved)
            has_problems = bool(resolved.problems)
            if has_problems:
                self._with_problems[name] = resolved
        if had_problems or has_problems:
            self._resolved = None

    def _merge_all(self) -> Resolved:
        """Merge the resolved frame with the resolved parts."""
        assert self._frame is not None  # the frame is resolved first
        frame = self._frame.resolved
        faulty = self._with_problems.values()
        if self._resolved is not None:  # only the parts have changed
            return evolve(self._resolved, parts=self._parts)
        return evolve(
            frame,
            parts=self._parts,
            problems=tuple(in_file_order((*frame.problems, *(problem for it in faulty for problem in it.problems)))),
            causes=tuple(in_file_order((*frame.causes, *(problem for it in faulty for problem in it.causes)))),
        )


def _part(snapshots: Mapping[str, Desired], name: PartName) -> Desired | None:
    source, part = name
    desired = snapshots.get(source)
    return desired.parts.get(part) if desired is not None else None


def _names(snapshots: Mapping[str, Desired]) -> Iterator[PartName]:
    return ((source, name) for source, desired in snapshots.items() for name in desired.parts)


def _changed(before: Mapping[str, Desired], now: Mapping[str, Desired]) -> Iterator[PartName]:
    """Yield the names of the parts that are another object than before, or in one of the two only."""
    for source in {**before, **now}:
        old = before[source].parts if source in before else PersistentMap[str, Desired]()
        new = now[source].parts if source in now else PersistentMap[str, Desired]()
        yield from ((source, name) for name in new.changed_since(old))


def _without_parts(snapshots: Mapping[str, Desired]) -> list[tuple[str, Desired]]:
    return [(source, evolve(desired, parts=PersistentMap())) for source, desired in snapshots.items()]


def _is_self_contained(part: Desired) -> bool:
    """Return whether a part can be resolved alone, with only the groups and plugin settings of the frame."""
    if part.instances or part.agents or part.members or part.parts:
        return False
    own = {vip.name for vip in part.vips}
    return all(it.bind_to and own.issuperset(it.bind_to) for it in part.load_balancers)


def _claims(desired: Desired) -> Iterator[Hashable]:
    """Yield the names and addresses that only one part may have. Sockets come with the addresses."""
    for vip in desired.vips:
        yield "virtual IP", vip.name
        yield vip.address
    for group in desired.groups:
        yield "group", group.name
    for balancer in desired.load_balancers:
        yield "load balancer", balancer.name


def _claims_of_frame(desired: Desired) -> Iterator[Hashable]:
    """Yield the names, addresses and ports that the frame has or refers to, and that no part may have."""
    yield from _claims(desired)
    yield from (("group", vip.group) for vip in desired.vips)
    yield from (("group", agent.group) for agent in desired.agents)
    for balancer in desired.load_balancers:
        yield from (("virtual IP", name) for name in balancer.bind_to)
        if not balancer.bind_to:
            yield _port(balancer)


def _port(balancer: LoadBalancer) -> Hashable:
    return "port", transport_of(balancer.protocol), balancer.port
