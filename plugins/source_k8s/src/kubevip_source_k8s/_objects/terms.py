"""Chooses the group and the election for the addresses of a source."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Group, Instance, Kind, Place, Places, Section
from kubevip_source_k8s._objects.translation import SourceSettings

if TYPE_CHECKING:
    from kubevip_source_k8s._config import K8sSourceConfig

#: The place of items that no object of the cluster asks for; the source does not know the lines of its section.
PLACES = Places(root=Place(file="source k8s"))

#: The source's own group and election, and the election of groups of one address each.
OWN, OWN_LOCAL = "services", "services-local"


def terms_of(config: K8sSourceConfig, node: str) -> SourceSettings:
    """Return the settings that all objects of the source share on this node."""
    own = config.group is None and config.election is None
    group = config.group or OWN
    instances: tuple[Instance, ...] = ()
    local_instances: tuple[Instance, ...] = ()
    groups: tuple[Group, ...] = ()
    if own:
        instances = (_election(OWN, config),)
        local_instances = (_election(OWN_LOCAL, config, scope="service"),)
        groups = (Group(name=group, election=OWN),)
    elif config.election is not None:
        groups = (Group(name=group, election=config.election, places=PLACES),)
    return SourceSettings(
        node=node,
        group=group,
        balances=config.balances,
        interface=config.interface,
        prefix_lengths=config.prefix_lengths,
        announcers=config.announce,
        follows_local_pods=config.follow_local_pods,
        reserved_ports=config.share.reserved_ports if config.share is not None else (),
        proxy=config.proxy,
        local_election=OWN_LOCAL if own else config.election or "",
        has_device_groups=config.group is None and not own,  # further Leases would need further rights
        spreads=config.spread,
        writes_status=config.write_status,
        instances=instances,
        local_instances=local_instances,
        groups=groups,
    )


def source_name(config: K8sSourceConfig) -> str:
    """Return the source's name in the statuses that it writes: the same on all nodes that elect together."""
    if config.group is None and config.election is None:
        return config.own_lease
    if config.former_lease is not None:
        return config.former_lease  # statuses that were written before the change stay ours
    return f"group {config.group or OWN}"


def _election(name: str, config: K8sSourceConfig, **data: object) -> Instance:
    lease = {"lease": config.own_lease}
    section = Section(provider="k8s", data={**lease, **data, **config.access_keys}, places=PLACES.below("lease"))
    return Instance(kind=Kind.ELECTION, name=name, section=section, is_private=True)
