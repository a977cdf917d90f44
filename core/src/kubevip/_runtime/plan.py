"""Plans which units to start, stop and update to reach the desired state. Pure: no clock, no I/O, no order of events.

The reconciler calls this module after each change of the configuration. A unit is anything that runs in its own task:
- a service: one configured plugin, such as the election "raft";
- this node's candidacy for a group, or one health check of that group;
- a virtual IP, together with the load balancers that are bound to it;
- the listener of a load balancer that is bound to no virtual IP;
- an agent.

A unit that restarts does not restart the units that depend on it. For example, while the announcer "arp" restarts, the
virtual IPs that use it cancel their work and wait until it is back (`slot.py`).

A large configuration is split into parts (`Desired.parts`), such as one for each Kubernetes Service. Several parts may
need the same service or group, and such a unit runs while any part needs it. A change of the configuration costs time
only for the units that it affects.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Literal

from attrs import evolve, field, frozen

from kubevip._contract.desired import AgentItem, Group, LoadBalancer, NodeCheck, VirtualIP
from kubevip._contract.toolbox.persistent_map import PersistentMap
from kubevip._runtime.resolved import Resolved, ResolvedInstance

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

    from kubevip._runtime.resolved import PartName

#: ("service", "election", "raft"), ("group", "api"), ("vip", "api4"), ("listener", "shop"), ("agent", "starboard")
Key = tuple[str, ...]


@frozen(kw_only=True)
class GroupUnit:
    """The candidacy for a group. It begins when its `announcers` (plugins that make addresses reachable) are open.

    The group's node check is a unit of its own, so that editing the check does not restart the candidacy, which would
    move the group to another node.
    """

    group: Group
    announcers: frozenset[str] = field(eq=False)


@frozen(kw_only=True)
class CheckUnit:
    """One check of this node for a group; `number` counts the group's checks from 1."""

    group: str
    check: NodeCheck
    number: int = 1


@frozen(kw_only=True)
class VipUnit:
    """A virtual IP and the load balancers that are bound to it, which change while it is held."""

    vip: VirtualIP
    balancers: tuple[LoadBalancer, ...] = ()


#: A load balancer is a unit of its own only if it is bound to no virtual IP.
Unit = ResolvedInstance | GroupUnit | CheckUnit | VipUnit | LoadBalancer | AgentItem


@frozen(kw_only=True)
class Plan:
    """The keys of units by action, each in the order in which to act.

    Units in `stop` are no longer wanted, and units in `start` are new. `restart` stops a unit and starts it again.
    `replace` starts the new unit, and stops the old unit when the new unit is up. `update` passes the new value to the
    running unit.
    """

    stop: tuple[Key, ...] = ()
    restart: tuple[Key, ...] = ()
    replace: tuple[Key, ...] = ()
    update: tuple[Key, ...] = ()
    start: tuple[Key, ...] = ()


#: Services start first and stop last; candidacies start last, when all units that they need are there.
_START_ORDER = {"service": 0, "agent": 1, "check": 1, "listener": 1, "vip": 1, "group": 2}
_STOP_ORDER = {"vip": 0, "listener": 0, "agent": 0, "group": 1, "check": 1, "service": 2}


def units(resolved: Resolved) -> Iterator[tuple[Key, Unit]]:
    """Yield all units that are to run."""
    for instance in resolved.instances:
        yield ("service", instance.kind.value, instance.name), instance
    announcers: dict[str | None, set[str]] = {agent.group: set() for agent in resolved.agents}
    for vip in resolved.vips:
        announcers.setdefault(vip.group, set()).update(vip.announcers)
    for group in resolved.groups:
        if group.name in announcers:
            unchecked = group if not group.checks else evolve(group, health_check=None, further_checks=())
            yield ("group", group.name), GroupUnit(group=unchecked, announcers=frozenset(announcers[group.name]))
            for number, check in enumerate(group.checks, 1):
                yield ("check", group.name, str(number)), CheckUnit(group=group.name, check=check, number=number)
    bound: dict[str, list[LoadBalancer]] = {}
    for balancer in resolved.load_balancers:
        for name in dict.fromkeys(balancer.bind_to):
            bound.setdefault(name, []).append(balancer)
    for vip in resolved.vips:
        yield ("vip", vip.name), VipUnit(vip=vip, balancers=tuple(bound.get(vip.name, ())))
    for balancer in resolved.load_balancers:
        if not balancer.bind_to:
            yield ("listener", balancer.name), balancer
    for agent in resolved.agents:
        yield ("agent", agent.name), agent


def plan(wanted: Mapping[Key, Unit], running: Mapping[Key, Unit]) -> Plan:
    """Compare the wanted units with the running ones."""
    changes = {key: _change(unit, running[key]) for key, unit in wanted.items() if key in running}

    def in_order(order: Mapping[str, int], *keys: Key) -> tuple[Key, ...]:
        return tuple(sorted(keys, key=lambda key: order[type_of(key)]))

    def with_change(change: str) -> tuple[Key, ...]:
        return in_order(_START_ORDER, *(key for key, found in changes.items() if found == change))

    return Plan(
        stop=in_order(_STOP_ORDER, *(key for key in running if key not in wanted)),
        restart=with_change("restart"),
        replace=with_change("replace"),
        update=with_change("update"),
        start=in_order(_START_ORDER, *(key for key in wanted if key not in running)),
    )


def _change(wanted: Unit, running: Unit) -> Literal["none", "update", "restart", "replace"]:
    """Return the action that turns the running unit into the wanted unit."""
    match wanted, running:
        case VipUnit(), VipUnit():
            if wanted.vip != running.vip:
                # A new address can start beside the old address. Any other change would need the same address twice.
                moves = wanted.vip.address != running.vip.address and wanted.vip.group == running.vip.group
                return "replace" if moves else "restart"
            return "none" if wanted.balancers == running.balancers else "update"
        case GroupUnit(), GroupUnit() if wanted != running:
            # These flags only change the fitness, so they need no new election.
            names = ("is_drained", "is_second_choice", "is_last_choice", "yields_to_equals")
            flags = {it: getattr(running.group, it) for it in (*names, "max_fitness", "lost_ports")}
            return "update" if evolve(wanted.group, **flags) == running.group else "restart"
        case _:
            return "none" if wanted == running else "restart"


def item_of(unit: Unit) -> ResolvedInstance | Group | VirtualIP | LoadBalancer | None:
    """Return the configured item of a unit whose restart clients may notice; None for any other unit."""
    if isinstance(unit, CheckUnit | AgentItem):
        return None
    if isinstance(unit, GroupUnit):
        return unit.group
    return unit.vip if isinstance(unit, VipUnit) else unit


def find_renamed(wanted: Mapping[Key, Unit], running: Mapping[Key, Unit]) -> dict[Key, Key]:
    """Return the new key of each running unit that is wanted under another name, with the same port or address."""

    def by_endpoint(units: Mapping[Key, Unit], others: Mapping[Key, Unit]) -> dict[object, Key]:
        own = {key: unit for key, unit in units.items() if key not in others}
        found: dict[object, Key] = {it.vip.address: key for key, it in own.items() if isinstance(it, VipUnit)}
        found.update(((it.port, it.protocol), key) for key, it in own.items() if isinstance(it, LoadBalancer))
        return found

    gone = by_endpoint(running, wanted)
    new = by_endpoint(wanted, running) if gone else {}
    return {gone[endpoint]: new[endpoint] for endpoint in gone.keys() & new.keys()}


def find_regrouped(wanted: Mapping[Key, Unit], running: Mapping[Key, Unit]) -> list[tuple[VirtualIP, VirtualIP]]:
    """Return each running virtual IP whose address is wanted in another group, with the wanted virtual IP."""
    by_address = {unit.vip.address: unit.vip for unit in wanted.values() if isinstance(unit, VipUnit)}
    vips = [unit.vip for unit in running.values() if isinstance(unit, VipUnit)]
    return [(vip, by_address[vip.address]) for vip in vips if by_address.get(vip.address, vip).group != vip.group]


def type_of(key: Key) -> str:
    """Return the type of a unit, such as "service" or "vip"."""
    return key[0]


def start_stage(key: Key) -> int:
    """Return the place of a unit in the order of starting."""
    return _START_ORDER[type_of(key)]


def stop_stage(key: Key) -> int:
    """Return the place of a unit in the order of stopping."""
    return _STOP_ORDER[type_of(key)]


class Units:
    """Tracks the units that should run, in `wanted`, with a reference count for each unit.

    For example, two Kubernetes Services (two parts) both need the announcer "arp". Deleting one Service lowers the
    count to 1, and the announcer keeps running. Deleting the other Service removes the announcer from `wanted`.
    """

    def __init__(self) -> None:
        self.wanted: dict[Key, Unit] = {}
        self._seen = Resolved()
        self._units_of_part: dict[PartName | None, dict[Key, Unit]] = {}
        """The units that each part needs; under None, the units outside all parts."""
        self._needed: Counter[Key] = Counter()  # how many parts need each unit
        # For each group: how many parts need each announcer.
        self._announcers: defaultdict[Key, Counter[str]] = defaultdict(Counter)
        self._vips: dict[str, dict[Key, VirtualIP]] = {}  # by group

    def vips_of(self, group: str) -> Collection[VirtualIP]:
        """Return the wanted virtual IPs of a group."""
        return self._vips.get(group, {}).values()

    def election_of(self, group: str) -> str | None:
        """Return the name of a group's election; None if the group is not wanted."""
        unit = self.wanted.get(("group", group))
        return unit.group.election if isinstance(unit, GroupUnit) else None

    def apply_resolved(self, resolved: Resolved) -> Iterator[Key]:
        """Replace `wanted` by the units of `resolved`; yield the keys of the units that may have changed.

        The caller has to exhaust the iterator, and may let other tasks run in between.
        """
        before = self._seen
        self._seen = resolved
        if _without_parts(resolved) != _without_parts(before):
            yield from self._replace(None, units(resolved))
        for name in resolved.parts.changed_since(before.parts):
            part = resolved.parts.get(name)
            yield from self._replace(name, units(part) if part is not None else ())

    def _replace(self, name: PartName | None, needed: Iterable[tuple[Key, Unit]]) -> Iterator[Key]:
        """Replace all units of the part `name` by `needed`; yield the key of each old and each new unit."""
        old = self._units_of_part.pop(name, {})
        new = dict[Key, Unit]()
        for key, unit in needed:
            self._exchange(key, new.get(key) or old.pop(key, None), unit)
            new[key] = unit
            yield key
        for key, unit in old.items():
            self._exchange(key, unit, None)
            yield key
        if new:
            self._units_of_part[name] = new

    def _exchange(self, key: Key, old: Unit | None, new: Unit | None) -> None:
        """Replace one part's unit `old` by `new`."""
        before = self.wanted.get(key)
        if isinstance(before, VipUnit):
            del self._vips[before.vip.group][key]
            if not self._vips[before.vip.group]:
                del self._vips[before.vip.group]
        self._needed[key] += (new is not None) - (old is not None)
        if not self._needed[key]:
            del self._needed[key], self.wanted[key]
            self._announcers.pop(key, None)
            return
        unit = new or self.wanted[key]
        if isinstance(unit, GroupUnit):
            counts = self._announcers[key]
            if isinstance(new, GroupUnit):
                counts.update(new.announcers)
            if isinstance(old, GroupUnit):
                counts.subtract(old.announcers)
            unit = GroupUnit(group=unit.group, announcers=frozenset(name for name in counts if counts[name]))
        elif isinstance(unit, VipUnit):
            self._vips.setdefault(unit.vip.group, {})[key] = unit.vip
        self.wanted[key] = unit


def _without_parts(resolved: Resolved) -> Resolved:
    return evolve(resolved, parts=PersistentMap())
