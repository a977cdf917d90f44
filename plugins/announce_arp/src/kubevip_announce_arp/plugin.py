"""Registers three announcers.

- "address" assigns the address to an interface. Its fence blocks the address when the lease expires.
- "arp" tells the neighbours by gratuitous ARP or neighbour advertisements.
- "virtual-routes" adds routes while the node holds the address.

Each `Provider` gives kubevip's core the configuration class of one announcer, and its functions for the daemon
(`open`), `kubevip check` (`describe`) and `kubevip doctor` (`examine`). The functions import their modules late, so
that listing the plugins is fast.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from kubevip import AnnouncerProvider, Finding, Host, Outlook, Provider, hookimpl
from kubevip.abc import Announcer
from kubevip_announce_arp._config import AddressConfig, ArpConfig, ArpOptions, VirtualRoutesConfig, VirtualRoutesOptions
from kubevip_announce_arp._describe import describe_address, describe_arp, describe_virtual_routes


def open_address(config: AddressConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open the announcer "address"; see `_address/instance.py:open_instance`."""
    from kubevip_announce_arp._address.instance import open_instance
    from kubevip_announce_arp._capabilities import CAP_NET_ADMIN, CAP_NET_RAW, require

    require("address", CAP_NET_ADMIN, *((CAP_NET_RAW,) if config.probes else ()))
    return open_instance(config, host)


def open_arp(config: ArpConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open the announcer "arp"; see `_arp/announcer.py`."""
    from kubevip_announce_arp._arp.announcer import open_instance
    from kubevip_announce_arp._capabilities import CAP_NET_RAW, require

    require("arp", CAP_NET_RAW)
    return open_instance(config, host)


def open_virtual_routes(config: VirtualRoutesConfig, host: Host) -> AbstractAsyncContextManager[Announcer]:
    """Open the announcer "virtual-routes"; see `_routes/announcer.py`."""
    from kubevip_announce_arp._capabilities import CAP_NET_ADMIN, require
    from kubevip_announce_arp._routes.announcer import open_announcer

    require("virtual-routes", CAP_NET_ADMIN)
    return open_announcer(host)


async def examine_address(config: AddressConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check links, capabilities and the fence."""
    from kubevip_announce_arp._examination import examine_address

    return await examine_address(config, outlook)


async def examine_arp(config: ArpConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check settings of the kernel, and search for other machines with the addresses."""
    from kubevip_announce_arp._examination import examine_arp

    return await examine_arp(config, outlook)


def cleanup_address(instance: str, state_dir: Path) -> Sequence[str]:
    """Remove the addresses and the fence that an instance left behind; see `_address/instance.py:cleanup`."""
    from kubevip_announce_arp._address.instance import cleanup

    return cleanup(instance, state_dir)


ADDRESS = Provider(
    name="address",
    summary="Put virtual IPs on network interfaces, behind a kernel fence",
    config=AddressConfig,
    open=open_address,
    describe=describe_address,
    examine=examine_address,
    cleanup=cleanup_address,
)

ARP = Provider(
    name="arp",
    summary="Announce virtual IPs by gratuitous ARP and neighbour advertisements",
    config=ArpConfig,
    options=ArpOptions,
    open=open_arp,
    describe=describe_arp,
    examine=examine_arp,
    needs_one_holder=True,
)

VIRTUAL_ROUTES = Provider(
    name="virtual-routes",
    summary="Add routes to the node while it holds a virtual IP",
    config=VirtualRoutesConfig,
    options=VirtualRoutesOptions,
    open=open_virtual_routes,
    describe=describe_virtual_routes,
)


@hookimpl
def kubevip_announcers() -> Iterable[AnnouncerProvider]:
    """Provide the announcers."""
    yield ADDRESS
    yield ARP
    yield VIRTUAL_ROUTES
