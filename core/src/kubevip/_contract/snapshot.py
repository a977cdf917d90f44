"""An immutable snapshot of a node's state: its virtual IPs, groups, listeners and plugin services.

The runtime's `StatusStore` makes the snapshots. `kubevip status` shows them, and configuration sources may write them
back, for example to a Kubernetes Service.
"""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, cast

from attrs import evolve, field, frozen

from kubevip._contract.health import Health, ListenerHealth
from kubevip._contract.toolbox.persistent_map import PersistentMap

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip._contract.places import Problem
    from kubevip._contract.scalars import IPAddress


@frozen(kw_only=True)
class Outage:
    """The last time that an address was without a holder, as this node measured it when it took over.

    `parts` are the milliseconds that detecting, electing, adding and announcing took; empty where they are not known.
    `how` adds a remark: "moved".
    """

    milliseconds: float
    parts: tuple[float, ...] = ()
    how: str = ""


@frozen(kw_only=True)
class VipStatus:
    """One virtual IP as seen from here. `held_since` is a wall-clock time in seconds (for people only)."""

    name: str
    address: IPAddress
    group: str
    is_held: bool = False
    holder: str | None = None
    held_since: float | None = None
    why: str = ""
    last_outage: Outage | None = None
    health: Health = Health()


@frozen(kw_only=True)
class ListenerStatus:
    """One listener of this node; `on` is "192.168.0.76:80" or "*:80"."""

    name: str
    on: str
    proxy: str
    is_listening: bool = False
    health: ListenerHealth = ListenerHealth()
    expect_healthy: int | None = None


@frozen(kw_only=True)
class ServiceStatus:
    """One configured plugin; `state` is "opening", "open", "waiting" (to be tried again) or "failed"."""

    kind: str
    name: str
    provider: str
    state: str
    problem: str = ""
    detail: Mapping[str, object] = field(factory=dict[str, object])


@frozen(kw_only=True)
class GroupStatus:
    """One group: whether this node leads it, its leader, and how fit this node is for it (0-100)."""

    name: str
    election: str
    is_leading: bool = False
    leader: str | None = None
    term: int = 0
    lease_seconds_left: float | None = None
    fitness: int = 100
    problem: str = ""
    has_many_holders: bool = False
    needs_spare: bool = True
    """False if only one node is expected to pass the group's checks."""


def _by_name(vips: Iterable[VipStatus] | PersistentMap[str, VipStatus]) -> PersistentMap[str, VipStatus]:
    """Convert the `vips` argument of `Snapshot` to a map by name."""
    if isinstance(vips, PersistentMap):
        return cast("PersistentMap[str, VipStatus]", vips)
    found = PersistentMap[str, VipStatus]()
    for vip in vips:
        found = found.with_item(vip.name, vip)
    return found


def _by_socket(
    listeners: Iterable[ListenerStatus] | PersistentMap[tuple[str, str], ListenerStatus],
) -> PersistentMap[tuple[str, str], ListenerStatus]:
    """Convert the `listeners` argument of `Snapshot` to a map by name and "ADDRESS:PORT"."""
    if isinstance(listeners, PersistentMap):
        return cast("PersistentMap[tuple[str, str], ListenerStatus]", listeners)
    found = PersistentMap[tuple[str, str], ListenerStatus]()
    for listener in listeners:
        found = found.with_item((listener.name, listener.on), listener)
    return found


@frozen(kw_only=True)
class Snapshot:
    """The status of this node's virtual IPs, groups, listeners and plugin services at one moment.

    A new snapshot shares its unchanged rows with the previous snapshot. That keeps snapshots cheap, even with thousands
    of virtual IPs and ten snapshots a second.
    """

    node: str = ""
    instance: str = ""
    services: tuple[ServiceStatus, ...] = ()
    groups: tuple[GroupStatus, ...] = ()
    _vips: PersistentMap[str, VipStatus] = field(
        default=PersistentMap[str, VipStatus](), converter=_by_name, alias="vips"
    )
    _listeners: PersistentMap[tuple[str, str], ListenerStatus] = field(
        default=PersistentMap[tuple[str, str], ListenerStatus](), converter=_by_socket, alias="listeners"
    )
    agents: tuple[ServiceStatus, ...] = ()
    problems: tuple[str, ...] = ()
    """The texts of `config_problems`."""
    config_problems: tuple[Problem, ...] = ()
    config_digest: str = ""

    @cached_property
    def vips(self) -> tuple[VipStatus, ...]:
        """All virtual IPs. If this node does not hold an address, its `holder` is the node that leads its group.

        An address that is known to be down has no holder.
        """
        leaders = {group.name: group.leader for group in self.groups}

        def holder(vip: VipStatus) -> str | None:
            if vip.is_held:
                return self.node
            if vip.health.down_reason:
                return None
            elsewhere = vip.holder or leaders.get(vip.group)
            return elsewhere if elsewhere != self.node else None  # even if the election names this node

        return tuple(evolve(vip, holder=holder(vip)) for vip in self._vips.values())

    @cached_property
    def listeners(self) -> tuple[ListenerStatus, ...]:
        """All listeners of this node."""
        return tuple(self._listeners.values())

    def vips_since(self, before: Snapshot) -> dict[str, VipStatus | None]:
        """Return the status of each virtual IP that has changed since the snapshot `before`, by name.

        In the result, a virtual IP that was removed maps to None. Unlike the property `vips`, this method does not fill
        in `VipStatus.holder`. If this snapshot was derived from `before`, or the reverse, the time that the call takes
        depends only on the number of differences, and not on the number of virtual IPs.
        """
        return {name: self._vips.get(name) for name in self._vips.changed_since(before._vips)}
