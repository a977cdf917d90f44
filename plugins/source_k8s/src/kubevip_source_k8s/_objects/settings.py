"""Derives from the Kubernetes source's configuration the settings that apply to all of its Services. No I/O.

Above all, they say who elects the holder of an address. Most addresses share one group. Unless the configuration names
a group or an election, the source defines its own elections by Lease. An `Instance` is such a definition: a plugin's
name with its configuration.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip import Group, Instance, Kind, Place, Places, Section
from kubevip_source_k8s._config import PrefixLengths

if TYPE_CHECKING:
    from kubevip_source_k8s._config import K8sSourceConfig

#: Where problems are reported that belong to the source's configuration, and not to a Kubernetes object.
PLACES = Places(root=Place(file="source k8s"))

#: The name of the source's own group and its election. OWN_LOCAL elects separately for each address.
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
    :param balances: kubevip runs the load balancers, instead of kube-proxy.
    :param announcers: the plugins that make the network send an address's traffic to its holder.
    :param instances: the elections that the source creates itself.
    :param local_instances: the elections that the source adds while some address has a group of its own.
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
    has_own_election = config.group is None and config.election is None
    group = config.group or OWN
    instances: tuple[Instance, ...] = ()
    local_instances: tuple[Instance, ...] = ()
    groups: tuple[Group, ...] = ()
    if has_own_election:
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
        local_election=OWN_LOCAL if has_own_election else config.election or "",
        has_interface_groups=config.group is None and not has_own_election,  # more Leases need more permissions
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
    """Return the definition of an election by the source's own Lease."""
    lease = {"lease": config.own_lease}
    section = Section(provider="k8s", data={**lease, **data, **config.access_keys}, places=PLACES.below("lease"))
    return Instance(kind=Kind.ELECTION, name=name, section=section, is_private=True)
