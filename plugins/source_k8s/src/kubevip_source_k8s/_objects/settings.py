"""Derives the settings that all objects of a source share, including their group and election."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip import Group, Instance, Kind, Place, Places, Section
from kubevip_source_k8s._config import PrefixLengths

if TYPE_CHECKING:
    from kubevip_source_k8s._config import K8sSourceConfig

#: The place of items that no object of the cluster asks for; the source does not know the lines of its section.
PLACES = Places(root=Place(file="source k8s"))

#: The source's own group and election, and the election of groups of one address each.
OWN = "services"
OWN_LOCAL = "services-local"


#: Raft treats the group `PARENT+NAME` as a part of `PARENT`, and never lets different nodes hold the two groups.
SUBGROUP = "+"


@frozen(kw_only=True)
class SourceSettings:
    """The settings that apply to every object of a source.

    :param group: the common group, which holds every address that needs no group of its own.
    :param follows_local_pods: if False, externalTrafficPolicy Local does not affect the choice of the holder.
    :param reserved_ports: the TCP ports that no object may use on an address that something else holds.
    :param local_election: the election for addresses with externalTrafficPolicy Local. Each such address has a group
        that is named after the address. "" means the only election in the configuration.
    :param has_interface_groups: addresses whose object names an interface share one group for each interface. An
        interface that is missing on some nodes then does not move the other addresses.
    :param spreads: shared groups are split into subgroups by the last byte of the address, which limits their number.
    :param instances: the elections that the source creates itself.
    :param groups: the groups that the source creates itself.
    """

    node: str
    group: str
    balances: bool
    interface: str = "auto"
    announcers: tuple[str, ...] = ("address", "arp")
    prefix_lengths: PrefixLengths = field(factory=PrefixLengths)
    proxy: str = ""
    follows_local_pods: bool = True
    reserved_ports: tuple[int, ...] = ()
    local_election: str = ""
    has_interface_groups: bool = False
    spreads: bool = False
    writes_status: bool = False
    instances: tuple[Instance, ...] = ()
    local_instances: tuple[Instance, ...] = ()
    groups: tuple[Group, ...] = ()


def make_settings(config: K8sSourceConfig, node: str) -> SourceSettings:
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
        has_interface_groups=config.group is None and not own,  # further Leases would need further permissions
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
