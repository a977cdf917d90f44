"""Tests for `kubevip doctor` whether this node could move and reach its addresses. It moves none."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip import Finding, in_background
from kubevip.status import items, read_status
from kubevip_announce_cloud._config import AwsConfig, HosterConfig
from kubevip_announce_cloud._driver import CloudError
from kubevip_announce_cloud._drivers.machine import is_local, read_networks_reached_from
from kubevip_announce_cloud._drivers.opening import open_driver
from kubevip_netfilter.devices import read_devices
from kubevip_netfilter.http_proxy import proxy_for

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip import IPAddress, Outlook
    from kubevip_announce_cloud._config import DriverConfig
    from kubevip_announce_cloud._driver import Answer

#: The most addresses to examine, because each may cost a command or a request.
MAX_EXAMINED = 20


async def examine_driver(provider: str, config: DriverConfig, outlook: Outlook) -> Sequence[Finding]:
    """Read the locations of the addresses, and test the permission to change them."""
    addresses = _list_addresses(provider, outlook)[:MAX_EXAMINED]
    findings: list[Finding] = []
    async with open_driver(config, outlook) as driver:
        try:
            locations = await driver.read(addresses)
            findings += [await _describe(address, locations[address]) for address in addresses]
            findings += await driver.examine(addresses)
        except CloudError as error:
            findings.append(Finding(fact=str(error), consequence="a failover to this node would move no address"))
    if not isinstance(config, HosterConfig):
        url = config.url if isinstance(config, AwsConfig) else config.endpoint
        way = "a proxy" if proxy_for(url, os.environ) else "no proxy"
        findings.append(Finding(fact=f"this test used {way}; the daemon follows its own HTTPS_PROXY and NO_PROXY"))
    if not addresses:
        findings.append(Finding(fact="no address uses this announcer yet, so none was examined"))
    return findings


async def find_local_routes(outlook: Outlook) -> Sequence[Finding]:
    """Report the virtual IPs that the kernel treats as local, although no interface has them."""
    if outlook.status is None:  # the route harms no client, so it must not stop the setup of a node
        return []
    _, listed = await in_background(read_devices)
    assigned = {entry.address for entry in listed}
    addresses = [vip.address for vip in outlook.vips]
    for row in read_status(outlook.status).vips:  # only the daemon knows the addresses of Services
        with suppress(ValueError):  # it still waits for DHCP
            addresses.append(ip_address(row.address))
    routed = [address for address in dict.fromkeys(addresses) if address not in assigned and is_local(address)]
    return [
        Finding(
            fact=f"{address} has a local route, such as Google's guest agent adds for a load balancer",
            consequence="programs on this node cannot reach the address while another node holds it",
            remedy="let them use the nodes' own addresses; or, if nothing else needs the agent's routes, set "
            "`ip_forwarding = false` under [NetworkInterfaces] in /etc/default/instance_configs.cfg, and reboot",
        )
        for address in routed[:MAX_EXAMINED]
    ]


def _list_addresses(provider: str, outlook: Outlook) -> list[IPAddress]:
    """Return the addresses in the file, and those that only the daemon knows, such as the addresses of Services."""
    addresses = [vip.address for vip in outlook.vips]
    running = [service for service in read_status(outlook.status).services if service.provider == provider]
    if len(running) == 1:  # of several instances, this one cannot tell which it is
        addresses += (ip_address(str(address)) for address in items(running[0].detail, "addresses"))
    return list(dict.fromkeys(addresses))


async def _describe(address: IPAddress, location: Answer) -> Finding:
    if isinstance(location, CloudError):
        return Finding(fact=f"{address}: {location}", consequence="a failover to this node would not move the address")
    if location.problem:
        return Finding(fact=f"{address}: {location.problem}", consequence="this node cannot serve the address")
    where = "points at this node" if location.is_here else "does not point at this node"
    anchor = "" if location.anchor is None else f"; its anchor here is {location.anchor.address}"
    if location.anchor and (own := await in_background(partial(read_networks_reached_from, *location.anchor))):
        anchor += f", which serves no clients in {', '.join(map(str, own))}, because this machine uses it there"
    return Finding(fact=f"{address} {where}{anchor}")
