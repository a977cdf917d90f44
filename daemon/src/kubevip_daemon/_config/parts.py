"""Resolves the configuration incrementally, so that one changed Kubernetes Service among thousands costs little.

To resolve is to look up all names and validate all items (`resolve.py`). `Sources` calls `Resolution.update` whenever a
source of configuration, such as the file or the Kubernetes API, publishes a new snapshot.

The Kubernetes source puts the virtual IPs and load balancers of each Service into a small snapshot of their own, called
a part (`Desired.parts`). The settings outside the parts, such as the elections, are shared by all parts. There are
three cases:
- One Service changes its port. Only its part is resolved again.
- The file changes an election. The shared settings are resolved again, and then all parts, if the result differs.
- Two Services ask for the same address. Resolved separately, both would look valid. This module therefore indexes the
  names and addresses that each part uses (its "claims"). Parts with a common claim are resolved jointly, in one call
  with the shared settings, which keeps the first and reports the second.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from anyio import CapacityLimiter
from attrs import evolve

from kubevip._contract.desired import Desired
from kubevip._contract.toolbox.background import in_background
from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._contract.toolbox.sizes import PER_TURN
from kubevip._contract.toolbox.turns import in_turns
from kubevip._structuring.structure import in_file_order
from kubevip_daemon._config.conflicts import transport_of
from kubevip_daemon._config.resolve import resolve_part, resolve_shared

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator, Mapping

    from kubevip._contract.desired import LoadBalancer
    from kubevip._plugins.registry import PluginRegistry
    from kubevip._runtime.resolved import PartName, Resolved
    from kubevip_daemon._config.resolve import SharedSettings


class Resolution:
    """Resolves one configuration after the other, and reuses the unchanged parts of the previous one."""

    def __init__(self, registry: PluginRegistry) -> None:
        self._registry = registry
        self._limiter = CapacityLimiter(1)
        self._reset()

    def _reset(self) -> None:
        self._snapshots: Mapping[str, Desired] = {}
        self._shared: SharedSettings | None = None
        self._resolved: Resolved | None = None  # the last result; None when it has to be merged again
        self._parts: PersistentMap[PartName, Resolved] = PersistentMap()
        self._with_problems: dict[PartName, Resolved] = {}
        """The parts that have a problem."""
        self._joint_parts: frozenset[PartName] = frozenset()
        """The parts that cannot be resolved alone, and are resolved jointly with the shared settings."""
        self._claims: dict[Hashable, dict[PartName, None]] = {}
        """The parts that claim each name or address."""
        self._claimed_by_shared: frozenset[Hashable] = frozenset()
        """The claims of the items outside all parts."""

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
        has_shared_changed = self._shared is None or _without_parts(before) != _without_parts(snapshots)
        if has_shared_changed:
            self._claimed_by_shared = frozenset(
                claim for desired in snapshots.values() for claim in _shared_claims(desired)
            )
            touched |= dict.fromkeys(_names(snapshots))

        # Decide which parts have to be resolved jointly now.
        joint_parts = set(self._joint_parts.difference(touched))
        async for name in in_turns(touched):
            if self._needs_joint_resolution(name):
                joint_parts.add(name)

        # Resolve the shared settings and the joint parts again, if either has changed.
        entered_or_left = self._joint_parts.symmetric_difference(joint_parts)
        if has_shared_changed or entered_or_left or not joint_parts.isdisjoint(changed):
            changed |= dict.fromkeys(entered_or_left)
            self._joint_parts = frozenset(joint_parts)
            shared = await self._resolve_shared()
            if shared != self._shared:
                changed |= dict.fromkeys(_names(snapshots))
            self._shared = shared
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

    def _needs_joint_resolution(self, name: PartName) -> bool:
        """Return whether a part refers to other items, or has a name, an address or a port in common with them."""
        part = _part(self._snapshots, name)
        if part is None:
            return False
        if not _is_self_contained(part):
            return True
        ports = {_port(it) for it in part.load_balancers}
        claims = set(_claims(part))
        if not self._claimed_by_shared.isdisjoint(claims | ports):
            return True
        return any(len(self._claims[claim]) > 1 for claim in claims)

    # Resolving

    async def _resolve_shared(self) -> SharedSettings:
        """Resolve the shared settings together with the joint parts; in a thread, if they are large."""
        joint_by_source = dict[str, PersistentMap[str, Desired]]()
        for source, name in self._joint_parts:
            part = self._snapshots[source].parts[name]
            joint_by_source[source] = joint_by_source.get(source, PersistentMap()).with_item(name, part)
        snapshots = [
            evolve(desired, parts=joint_by_source.get(source, PersistentMap()))
            for source, desired in self._snapshots.items()
        ]
        make = partial(resolve_shared, snapshots, self._registry)
        if sum(len(it.vips) + len(it.load_balancers) for it in snapshots) + len(self._joint_parts) <= PER_TURN:
            return make()
        return await in_background(make, self._limiter)  # so that leases are renewed meanwhile

    def _resolve_part(self, name: PartName) -> None:
        """Resolve one part alone, or drop its result if the part is gone or is resolved jointly."""
        assert self._shared is not None  # `_update` has set it
        part = _part(self._snapshots, name)
        had_problems = self._with_problems.pop(name, None) is not None
        if part is None or name in self._joint_parts:
            self._parts = self._parts.without(name)
            has_problems = False
        else:
            resolved = resolve_part(part, self._shared)
            if resolved != self._parts.get(name):
                self._parts = self._parts.with_item(name, resolved)
            has_problems = bool(resolved.problems)
            if has_problems:
                self._with_problems[name] = resolved
        if had_problems or has_problems:
            self._resolved = None

    def _merge_all(self) -> Resolved:
        """Merge the resolved shared settings with the resolved parts."""
        assert self._shared is not None  # `_update` has set it
        base = self._shared.resolved
        faulty = self._with_problems.values()
        if self._resolved is not None:  # only the parts have changed
            return evolve(self._resolved, parts=self._parts)
        return evolve(
            base,
            parts=self._parts,
            problems=tuple(in_file_order((*base.problems, *(problem for it in faulty for problem in it.problems)))),
            causes=tuple(in_file_order((*base.causes, *(problem for it in faulty for problem in it.causes)))),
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
    """Return whether a part can be resolved alone, with only the groups and plugin settings that all parts share."""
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


def _shared_claims(desired: Desired) -> Iterator[Hashable]:
    """Yield the names, addresses and ports that the items outside the parts use, and that no part may have."""
    yield from _claims(desired)
    yield from (("group", vip.group) for vip in desired.vips)
    yield from (("group", agent.group) for agent in desired.agents)
    for balancer in desired.load_balancers:
        yield from (("virtual IP", name) for name in balancer.bind_to)
        if not balancer.bind_to:
            yield _port(balancer)


def _port(balancer: LoadBalancer) -> Hashable:
    return "port", transport_of(balancer.protocol), balancer.port
