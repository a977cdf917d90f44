"""Finds the bridges and routing rules that lose the packets of a load balancer with NAT, for `kubevip doctor`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Finding
from kubevip.status import list_some
from kubevip_proxy_nft._conditions import BRIDGE_FILTER
from kubevip_proxy_nft._kernel.topology import read_bridges, read_rules
from kubevip_proxy_nft._restrictions import address_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip import IPAddress, LoadBalancer, Outlook
    from kubevip_proxy_nft._conditions import Conditions
    from kubevip_proxy_nft._kernel.topology import Bridge, Rule

#: A finding names this many backends, and counts the others.
MAX_NAMED = 4


def examine_paths(outlook: Outlook, conditions: Conditions) -> list[Finding]:
    """Return a finding for each fault on the way to the backends and back. Blocks.

    :raises OSError: where netlink does not work.
    """
    bridges = read_bridges() if conditions.filters_bridges else {}
    rules = {version: read_rules(version) for version in (4, 6)}
    vips = {vip.name: vip.address for vip in outlook.vips}
    findings: list[Finding] = []
    for balancer in outlook.load_balancers:
        findings += _find_bridges(balancer, outlook, bridges, conditions)
        for address in (vips[name] for name in balancer.bind_to if name in vips):
            findings += _find_source_rule(balancer, address, rules[address.version])
    return [*dict.fromkeys(findings)]


def _find_bridges(
    balancer: LoadBalancer, outlook: Outlook, bridges: Mapping[str, Bridge], conditions: Conditions
) -> Iterator[Finding]:
    """Yield a finding for each bridge through which clients come, and which would have to send their packets back.

    br_netfilter translates a packet inside the bridge. If the route to the backend uses the same bridge, the packet is
    bridged instead of routed, and a bridge sends no frame back through the port by which it came
    (net/bridge/br_netfilter_hooks.c).
    """
    machine = outlook.machine
    entrances = {outlook.devices.get(name) for name in balancer.bind_to} or bridges.keys()
    for backend in balancer.backends:
        address = address_of(backend)
        if address is None:  # a host name; its address is probably on the same network
            version = 4
            name = machine.default_device4 or next(iter(bridges), "")
        elif address.is_loopback or machine.device_of(address):
            continue
        else:
            version = address.version
            name = machine.device_for(address)
        bridge = bridges.get(name) if name in entrances and version in conditions.filters_bridges else None
        if bridge is not None and address not in bridge.guests:
            setting = BRIDGE_FILTER[version]
            yield Finding(
                fact=f"clients and backends are behind the bridge {name}, and {setting} is 1 (br_netfilter)",
                consequence="a client gets no answer from a backend that is behind the same port of the bridge",
                remedy=f"sysctl -w {setting}=0; if a firewall or Kubernetes needs that setting, use `proxy: tcp`",
            )


def _find_source_rule(balancer: LoadBalancer, vip: IPAddress, rules: Sequence[Rule]) -> Iterator[Finding]:
    """Yield a finding if a rule routes the packets from `vip`, and misses the replies of the backends.

    The kernel routes a reply while it still has the backend's address, and gives it the virtual IP afterwards.
    """
    rule = next((rule for rule in rules if rule.source is not None and vip in rule.source), None)
    if rule is None:
        return
    others = [other for other in rules if other.table == rule.table]
    if any(other.has_mark for other in others):  # the operator routes connections by their mark
        return
    sources = [other.source for other in others if other.source is not None]
    commands: list[str] = []
    for backend in balancer.backends:
        address = address_of(backend)
        if address is not None and address.version == vip.version and not any(address in it for it in sources):
            selector = f"from {address} ipproto {balancer.protocol} sport {backend.port}"
            commands.append(f"ip -{vip.version} rule add {selector} lookup {rule.table}")
    if commands:
        shown = f"from {rule.source} lookup {rule.table}"
        yield Finding(
            fact=f"the rule `{shown}` routes {vip}, but not the replies of the backends of {balancer.name!r}",
            consequence="the replies are routed before they get the virtual IP, and may leave by the wrong network",
            remedy=list_some(commands, MAX_NAMED, separator="; "),
        )
