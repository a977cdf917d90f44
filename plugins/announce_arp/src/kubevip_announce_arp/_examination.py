"""The checks of `kubevip doctor` for assigning and announcing virtual IPs: capabilities, links, sysctls, duplicates.

Each check returns `Finding`s; a finding with a consequence is a problem. The `Outlook` argument has the facts to work
from: the configured virtual IPs, this machine's interfaces, and the status of the daemon if one runs.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import move_on_after, to_thread, wait_readable

from kubevip import Finding
from kubevip.status import read_status
from kubevip_announce_arp._address.fence.kernels import find_missing_option
from kubevip_announce_arp._arp.packet_socket import ethertype_of, open_packet_socket
from kubevip_announce_arp._capabilities import CAP_NET_ADMIN, CAP_NET_RAW, find_missing
from kubevip_announce_arp._config import FencePolicy
from kubevip_netfilter.devices import read_devices
from kubevip_netfilter.frames import probe, read_claim, show
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.reverse_path import SYSCTLS, setting, strict_filter

if TYPE_CHECKING:
    from kubevip import Interface, IPAddress, Outlook, VirtualIP
    from kubevip_announce_arp._config import AddressConfig

#: How long a machine has to answer that it has an address; one on the same network needs a millisecond.
ANSWER_SECONDS = 0.4

#: The maximum number of addresses to probe for. If there are thousands, the first few are a sufficient sample.
MAX_PROBED = 20
_UNFENCED = "a hung process keeps its addresses for a few seconds after another node has taken them"
_DUPLICATE_CONSEQUENCE = "clients reach either machine at random"


async def examine_address(config: AddressConfig, outlook: Outlook) -> Sequence[Finding]:
    """Check the interfaces of the addresses. Also check capabilities and fence, unless a daemon reports them."""
    findings = list(_check_links(outlook))
    if outlook.status is None:
        lacking = list(_check_capability(CAP_NET_ADMIN))
        findings += lacking
        if config.fence is not FencePolicy.OFF and not lacking:
            # The fence needs raw sockets, because control packets renew it.
            lacking = list(_check_capability(CAP_NET_RAW, _UNFENCED))
            findings += lacking or [await to_thread.run_sync(_fence)]
    return findings


async def examine_arp(config: object, outlook: Outlook) -> Sequence[Finding]:
    """Check the kernel's settings that decide which interface answers, and ask the network for the addresses."""
    findings = [*settings(outlook, SYSCTLS)]
    if outlook.status is None:
        findings += _check_capability(CAP_NET_RAW)
    links, _ = await to_thread.run_sync(read_devices)
    hardware = {link.name: link.hardware_address for link in links}
    for vip in outlook.vips[:MAX_PROBED]:
        device = outlook.devices.get(vip.name, "")
        if len(hardware.get(device, b"")) == 6:
            findings += await _find_duplicates(vip, device, hardware[device], outlook)
    return findings


def _check_capability(
    needed: int, consequence: str = "a daemon without this capability exits with status 77"
) -> Iterator[Finding]:
    for name in find_missing(needed):
        lack = f"needs {name}, which this process lacks"
        if os.geteuid():  # a user's shell lacks the capabilities that a unit grants to that user
            yield Finding(fact=f"{lack}; a daemon that is not root gets it by AmbientCapabilities= in its unit")
        else:
            yield Finding(
                fact=lack,
                consequence=consequence,
                remedy="grant the capability to this container, or in the unit's CapabilityBoundingSet=",
            )


def _fence() -> Finding:
    """Check that the kernel has all nf_tables features that the fence needs."""
    try:
        with NftablesSocket() as netlink:
            netlink.tables(INET)
        option = find_missing_option()
    except OSError as error:
        return Finding(
            fact=f"nf_tables cannot be used: {error.strerror}",
            consequence=_UNFENCED,
            remedy="modprobe nf_tables",
        )
    if option:
        remedy = "load its module, or use a kernel that has it"
        return Finding(fact=f"the kernel lacks {option}", consequence=_UNFENCED, remedy=remedy)
    return Finding(fact="the kernel has nf_tables, so the fence blocks the addresses of a hung process")


def _check_links(outlook: Outlook) -> Iterator[Finding]:
    links, _ = read_devices()
    devices = {link.name: link for link in links}
    for name in dict.fromkeys(outlook.devices.get(vip.name, "") for vip in outlook.vips):
        device = devices.get(name)
        if device is None:
            continue  # `check` says that it is missing
        if device.trouble:
            yield Finding(
                fact=device.trouble,
                consequence="this node cannot hold the addresses on it, and gives them to others",
                remedy=f"plug in its cable, or: ip link set {name} up",
            )
        else:
            yield Finding(fact=f"link {name} is up")


def settings(outlook: Outlook, sysctls: Path) -> Iterator[Finding]:
    """Yield the findings about `rp_filter`, `arp_ignore` and `arp_announce` for the interfaces of IPv4 addresses.

    :param sysctls: the directory of these settings.
    """
    default = outlook.machine.default_device4
    for name in dict.fromkeys(outlook.devices.get(vip.name, "") for vip in outlook.vips if vip.address.version == 4):
        if not name:
            continue
        strict = strict_filter(name, default, sysctls)
        if strict:
            yield Finding(**strict._asdict())
        sibling = next((it.name for it in outlook.machine.interfaces if _shares_subnet(outlook, name, it)), "")
        if not sibling:
            continue
        for key, wanted, consequence in (
            ("arp_ignore", 1, f"{sibling} answers for the addresses on {name} as well, with its own hardware address"),
            (
                "arp_announce",
                2,
                f"{sibling} sends ARP requests from an address on {name}, so neighbours learn the wrong hardware "
                "address",
            ),
        ):
            value = setting(name, key, sysctls)
            if value < wanted:
                yield Finding(
                    fact=f"{name} and {sibling} are in one subnet, and {key} is {value}",
                    consequence=consequence,
                    remedy=f"sysctl -w net.ipv4.conf.all.{key}={wanted}",
                )


def _shares_subnet(outlook: Outlook, name: str, other: Interface) -> bool:
    """Return whether `other` is a second working interface in an IPv4 subnet of the interface `name`."""
    device = outlook.machine.interface(name)
    if device is None or other.name == name or not other.is_up:
        return False
    return any(
        mine.version == theirs.version == 4 and mine.network.prefixlen < 32 and mine.network == theirs.network
        for mine in device.addresses
        for theirs in other.addresses
    )


async def _find_duplicates(vip: VirtualIP, device: str, hardware_address: bytes, outlook: Outlook) -> Sequence[Finding]:
    """Probe for a virtual IP, and compare the machines that answer with the holder that the daemon knows."""
    try:
        answers = await _ask(vip.address, device, hardware_address)
    except OSError as error:
        return [Finding(fact=f"cannot probe {vip.address} on {device}: {error.strerror}")]
    who = ", ".join(answers)
    holder = next((it.holder for it in read_status(outlook.status).vips if it.name == vip.name), None)
    move = "give one of the machines another address"
    if len(answers) > 1:
        return [
            Finding(
                fact=f"{vip.address} is on several machines: {who}", consequence=_DUPLICATE_CONSEQUENCE, remedy=move
            )
        ]
    if not answers:
        return [Finding(fact=f"no other machine answers for {vip.address}")]
    if outlook.status is not None and not holder:
        return [
            Finding(
                fact=f"this node knows no holder of {vip.address}, and another machine answers for it: {who}",
                consequence="clients reach that machine",
                remedy="if that machine should be a member, fix its election settings; otherwise give it another "
                "address",
            )
        ]
    if holder == outlook.node_name:
        return [
            Finding(
                fact=f"another machine answers for {vip.address}: {who}",
                consequence=_DUPLICATE_CONSEQUENCE,
                remedy=move,
            )
        ]
    return [Finding(fact=f"{who} answers for {vip.address}, and has to be {holder or 'the node that holds it'}")]


async def _ask(address: IPAddress, device: str, hardware_address: bytes) -> Sequence[str]:
    """Return the hardware addresses of the machines that say that they have `address`.

    :raises OSError: when this process has no permission to use raw sockets.
    """
    frame = probe(address, hardware_address)
    found: dict[str, None] = {}
    with open_packet_socket(device, ethertype_of(address), [address]) as asking, move_on_after(ANSWER_SECONDS):
        asking.send(frame)
        while True:
            await wait_readable(asking)
            claim = read_claim(asking.recv(256))
            if claim is not None and claim.address == address and not claim.is_probe:
                found[show(claim.hardware_address)] = None
    return list(found)
