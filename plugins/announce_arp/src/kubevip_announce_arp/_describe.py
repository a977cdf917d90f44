"""Describes for `kubevip check` and `kubevip plan` how this node would assign and announce its virtual IPs.

Each function returns the lines to print and the warnings for one plugin, and changes nothing. Its `Outlook` argument
has the facts to work from: the configured virtual IPs, this machine's interfaces, and the interface of each address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Description, Severity
from kubevip_announce_arp._arp.misplaced import explain_unfit, misplaced
from kubevip_announce_arp._config import (
    UNFENCED_FAILOVER_SECONDS,
    UNFENCED_LIFETIME_SECONDS,
    AddressConfig,
    ArpConfig,
    FencePolicy,
    VirtualRoutesConfig,
    VirtualRoutesOptions,
)

if TYPE_CHECKING:
    from kubevip import Outlook, Problem, VirtualIP


def describe_address(config: AddressConfig, outlook: Outlook) -> Description:
    """Describe the addresses: "ens18 += 192.168.0.75/32 2001:db8::75/128 (lifetime 10 s, fenced)"."""
    by_device: dict[str, list[str]] = {}
    problems: list[Problem] = []
    for vip in outlook.vips:
        device = outlook.devices.get(vip.name, "")
        if device:
            has_prefix = vip.subnet is not None and not outlook.machine.has_subnet_for(vip.address, device)
            prefix_length = vip.prefix_length if has_prefix else vip.address.max_prefixlen
            by_device.setdefault(device, []).append(f"{vip.address}/{prefix_length}")
            current = outlook.machine.device_of(vip.address)
            if current and not outlook.machine.is_own(vip.address):
                problems.append(
                    vip.places.problem(
                        f"{vip.address} is already on {current}; unless that is a running kubevip, {outlook.node_name} "
                        f"cannot hold {vip.name}",
                        "address",
                        severity=Severity.WARNING,
                    )
                )
            continue
        if vip.interface == "auto":
            message = f"no interface of this machine has a subnet that holds {vip.address}, nor a default route"
        else:
            message = f"{vip.interface} does not exist on this machine"
        message += f"; {outlook.node_name} cannot hold group {vip.group}"
        problems.append(vip.places.problem(message, "interface", severity=Severity.WARNING))

    lifetime = int(config.lifetime)
    fence = "fenced"
    if config.fence is FencePolicy.OFF:
        lifetime = UNFENCED_LIFETIME_SECONDS
        fence = f"not fenced: raft waits {UNFENCED_FAILOVER_SECONDS:g} s before a failover"
    parts = [f"{device} += {' '.join(addresses)}" for device, addresses in by_device.items()]
    lines = (f"{', '.join(parts)} (lifetime {lifetime} s, {fence})",) if parts else ()
    interfaces_up = {interface.name for interface in outlook.machine.interfaces if interface.is_up}
    cannot_hold = tuple(vip.name for vip in outlook.vips if outlook.devices.get(vip.name) not in interfaces_up)
    return Description(lines=lines, problems=tuple(problems), cannot_hold=cannot_hold)


def describe_arp(config: ArpConfig, outlook: Outlook) -> Description:
    """Say how the addresses are announced: "GARP+NA at once, +1.1 s, +2.2 s, every 60 s"."""
    unfit = {vip.name: why for vip in outlook.vips if (why := _find_unfitness(vip, outlook))}
    refused = [vip for vip in outlook.vips if vip.name in unfit and "arp" not in vip.optional_announcers]
    announced = [vip for vip in outlook.vips if vip.name not in unfit]
    problems = [
        vip.places.problem(explain_unfit(vip, unfit[vip.name]), "interface", severity=_rate_unfitness(vip, outlook))
        for vip in refused
    ]
    problems += (
        vip.places.problem(why, "address", severity=Severity.WARNING)
        for vip in announced
        if (device := outlook.devices.get(vip.name)) and (why := misplaced(outlook.machine, vip, device))
    )
    needless = "ARP cannot move this address, because another announcer routes it: remove `arp` from this list"
    problems += (
        vip.places.problem(needless, "announce", severity=Severity.WARNING) for vip in outlook.vips if vip.is_routed
    )
    versions = {vip.address.version for vip in announced}
    what = "+".join(name for version, name in ((4, "GARP"), (6, "NA")) if version in versions)
    times = ["at once", *(f"+{number * config.interval:.4g} s" for number in range(1, config.count))]
    if config.refresh:
        times.append(f"every {config.refresh:g} s")
    lines = (f"{what} {', '.join(times)}",) if announced else ()
    return Description(lines=lines, problems=tuple(problems), cannot_hold=tuple(vip.name for vip in refused))


def _find_unfitness(vip: VirtualIP, outlook: Outlook) -> str:
    """Return why the interface of a virtual IP has no ARP or NDP; "" if it has them, or does not exist."""
    interface = outlook.machine.interface(outlook.devices.get(vip.name, ""))
    return "" if interface is None else interface.unfit_for_arp


def _rate_unfitness(vip: VirtualIP, outlook: Outlook) -> Severity:
    """Return how severe an interface without ARP is. A machine that may be no node only warns of its own interfaces."""
    is_by_route = vip.interface == "auto" and not outlook.machine.has_subnet_for(vip.address, outlook.devices[vip.name])
    may_be_elsewhere = outlook.asker == "elsewhere" or (outlook.asker == "node" and is_by_route)
    return Severity.WARNING if may_be_elsewhere else Severity.ERROR


def describe_virtual_routes(config: VirtualRoutesConfig, outlook: Outlook) -> Description:
    """Describe each route, and warn of an interface that this machine lacks."""
    lines: list[str] = []
    problems: list[Problem] = []
    for vip in outlook.vips:
        options = [it for it in vip.options.values() if isinstance(it, VirtualRoutesOptions)]
        for route in (route for it in options for route in it.routes):
            words = {"via": route.via, "dev": route.interface, "src": route.source}
            next_hop = " ".join(f"{word} {value}" for word, value in words.items() if value) or route.type
            lines.append(f"route {route.to} {next_hop}, with {vip.address}")
            if route.interface is not None and outlook.machine.interface(route.interface) is None:
                message = f"{outlook.node_name} has no interface {route.interface}, so it gets no route to {route.to}"
                problems.append(vip.places.problem(message, "announce", severity=Severity.WARNING))
    return Description(lines=tuple(lines), problems=tuple(problems))
