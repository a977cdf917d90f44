"""Resolves the configuration of a VRRP router on this machine: its interface, source address, peers and addresses.

All nodes may share one configuration with `interface: auto`, so each node works out its own values. The result is a
`Site`. `_port.py` opens its socket with it, and `kubevip check` prints it. Nothing here does I/O.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import ElectionError
from kubevip_election_vrrp._password import PASSWORD_BYTES
from kubevip_election_vrrp._protocol.advertisement import MULTICAST, NO_AUTHENTICATION, PASS, Advertisement

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from kubevip import IPAddress, Machine, VirtualIP
    from kubevip_election_vrrp._config import RouterConfig, VrrpConfig

#: By IP version: the count field has a byte, and 90 addresses of IPv6 fill a packet of 1,500 bytes.
_MAX_LISTED = {4: 255, 6: 90}


class NoSite(ElectionError):
    """This machine lacks the interface of a router, or an address to send from."""


@frozen(kw_only=True)
class Site:
    """Where a router sends on this machine: interface, source address and peers. `peers` is empty with multicast."""

    device: str
    source: IPAddress
    peers: tuple[IPAddress, ...] = ()

    @property
    def destinations(self) -> tuple[IPAddress, ...]:
        """The addresses that get a copy of each advertisement."""
        return self.peers or (MULTICAST[self.source.version],)


def list_addresses(
    router: RouterConfig, config: VrrpConfig, vips: Collection[VirtualIP], machine: Machine
) -> list[IPAddress]:
    """Return the addresses that a router's advertisements list; a link-local one comes first (RFC 9568 5.2.9)."""
    addresses = router.addresses
    if not addresses:
        if len(config.routers_of(router.group)) > 1 and router.interface != "auto":
            device = machine.interface(router.interface)
            vips = [it for it in vips if device and machine.device_for(it.address, it.interface) == device.name]
        addresses = tuple(it.address for it in vips)
    version = min((it.version for it in _peers_of(router, config) or addresses), default=4)
    listed = sorted((not it.is_link_local, it.packed) for it in addresses if it.version == version)
    if not router.addresses:
        listed = listed[: _MAX_LISTED[version]]
    return [ip_address(packed) for _, packed in listed]


def find_site(router: RouterConfig, config: VrrpConfig, vips: Collection[VirtualIP], machine: Machine) -> Site:
    """Return the interface, source address and peers of a router on this machine.

    :raises NoSite: naming the missing interface or address.
    """
    peers = _peers_of(router, config)
    listed = list_addresses(router, config, vips, machine)
    version = next((it.version for it in (*peers, *listed)), 4)
    named = (*peers, *(it.address for it in config.members if it.address is not None))
    # The configured addresses that belong to this machine.
    own = [it for it in named if it.version == version and machine.device_of(it)]

    name = router.interface
    if name == "auto" and peers and own:
        name = machine.device_of(own[0])
    elif name == "auto":
        interfaces = {it.address.packed: it.interface for it in vips}
        name = machine.device_for(listed[0], interfaces.get(listed[0].packed, "auto")) if listed else ""
    device = machine.interface(name)
    if device is None:
        lack = (
            "no suitable interface exists; set `interface`" if router.interface == "auto" else f"{name} does not exist"
        )
        raise NoSite(f"router {router.id}: {lack} on this machine")

    # The source is an address of the interface that is not a virtual IP. A configured address is preferred.
    virtual = {it.address.packed for it in vips}
    sources = [it.ip for it in device.addresses if it.version == version and it.ip.packed not in virtual]
    if version == 6:  # multicast comes from a link-local address (RFC 9568 5.1.2.1), unicast from one like the peer's
        sources = [it for it in sources if it.is_link_local == (not peers or peers[0].is_link_local)]
    sources = [it for it in own if it in sources or it in peers] or sources
    if not sources:
        raise NoSite(f"router {router.id}: {device.name} has no IPv{version} address to send advertisements from")
    if peers and set(peers) <= set(own):
        raise NoSite(f"router {router.id}: all peers are addresses of this machine; add those of the others")
    return Site(device=device.name, source=sources[0], peers=tuple(it for it in peers if it not in own))


def make_advertisement(
    router: RouterConfig, config: VrrpConfig, listed: Sequence[IPAddress], password: bytes
) -> Advertisement:
    """Return a router's advertisement, with priority 0. Version 2 has no IPv6, so such a router speaks version 3."""
    is_ipv6 = any(it.version == 6 for it in (*listed, *router.addresses))
    return Advertisement(
        version=3 if is_ipv6 else config.version,
        router_id=router.id,
        priority=0,
        interval_seconds=config.interval_seconds,
        addresses=tuple(it.packed for it in listed),
        authentication=PASS if password and not is_ipv6 else NO_AUTHENTICATION,
        password=b"" if is_ipv6 else password[:PASSWORD_BYTES],
        checksum=config.checksum,
    )


def _peers_of(router: RouterConfig, config: VrrpConfig) -> tuple[IPAddress, ...]:
    """Return the unicast addresses of a router, which may include this machine's; none with multicast."""
    if router.peers or not config.unicast:
        return router.peers
    return tuple(it.address for it in config.members if it.address is not None)
