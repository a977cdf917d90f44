"""Checks, for `kubevip doctor`, the settings that balancing in the kernel needs."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import to_thread
from attrs import evolve

from kubevip import Finding
from kubevip_dataplane.examination import examine as examine_ports
from kubevip_netfilter.reverse_path import strict_filter
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._kernel.firewall import find_dropping_chains
from kubevip_proxy_nft._kernel.settings import read_conditions

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import Outlook


async def examine(outlook: Outlook) -> Sequence[Finding]:
    """Return findings about forwarding, firewalls, `rp_filter`, the table of connections, and ports of TCP."""
    versions = set(_versions(outlook))
    findings = [*_conditions.examine(read_conditions(), versions), *_strict_filters(outlook)]
    if versions:
        with suppress(OSError):  # without CAP_NET_ADMIN, which doctor names by itself
            chains = await to_thread.run_sync(find_dropping_chains, versions)
            findings += [_conditions.dropping_chain(*chain) for chain in chains]
    everywhere = tuple(it for it in outlook.load_balancers if it.protocol != "udp" and not it.bind_to)
    return [*findings, *await examine_ports(evolve(outlook, load_balancers=everywhere))]


def _versions(outlook: Outlook) -> Iterator[int]:
    """Yield the versions of IP of backends on other machines; a name counts as IPv4."""
    for balancer in outlook.load_balancers:
        for backend in balancer.backends:
            try:
                address = ip_address(backend.address)
            except ValueError:
                yield 4
                continue
            if not outlook.machine.device_of(address):
                yield address.version


def _strict_filters(outlook: Outlook) -> Iterator[Finding]:
    devices = [outlook.devices.get(vip.name, "") for vip in outlook.vips if vip.address.version == 4]
    for device in dict.fromkeys(devices):
        if (strict := strict_filter(device, outlook.machine.default_device4)) is not None:
            yield Finding(**strict._asdict())
