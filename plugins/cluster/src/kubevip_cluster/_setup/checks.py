"""The checks of `init` and `join`, which run before anything is written. Each raises a `SetupError` to refuse."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import anyio
from attrs import evolve

from kubevip.cli import read_machine, survey
from kubevip.errors import NoDaemonError, NotPermittedError
from kubevip.status import list_some, read_status
from kubevip_cluster._channel.listeners import MAX_SOCKETS, list_addresses
from kubevip_cluster._setup.installation import SetupError
from kubevip_cluster._setup.network import CLOUD_ADVICE, examine_announcers
from kubevip_dataplane.examination import find_holder
from kubevip_netfilter import frames
from kubevip_netfilter.devices import find_outward_route
from kubevip_netfilter.neighbours import open_neighbour_sockets

if TYPE_CHECKING:
    import socket

    from kubevip import IPAddress
    from kubevip.cli import Survey
    from kubevip.control import Client
    from kubevip_cluster._setup.installation import Installation

PROBES = 3
MAX_WARNINGS = 10
_NODE_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.IGNORECASE)


def check_new_machine(installation: Installation, client: Client) -> None:
    """Check that the machine has a usable name, and neither a configuration nor a running daemon."""
    installation.check_unused()
    node = installation.node
    if not _NODE_NAME.fullmatch(node) or node.partition(".")[0] == "localhost":
        raise SetupError(f"{node[:80]!r} cannot be a node name: set a host name of this machine's own, or add --node")
    try:
        status = read_status(client.request("status"))
    except NoDaemonError:
        return
    raise SetupError(f"kubevip {status.version} already runs on this machine: stop it first")


def find_interface(address: IPAddress) -> str:
    """Return the interface whose subnet has `address`."""
    if problem := explain_missing_subnet(address):
        raise SetupError(f"{problem}. {CLOUD_ADVICE}")
    return read_machine().device_for(address)


def explain_missing_subnet(address: IPAddress) -> str:
    """Say that no subnet of this machine has `address`; "" if one has."""
    machine = read_machine()
    if machine.has_subnet_for(address, machine.device_for(address)):
        return ""
    networks = {str(own.network): None for it in machine.interfaces for own in it.addresses if _is_shared(own.ip)}
    return f"{address} is in no subnet of this machine (subnets: {', '.join(networks) or 'none'})"


def _is_shared(address: IPAddress) -> bool:
    return not (address.is_loopback or address.is_link_local)


def check_unassigned(address: IPAddress) -> None:
    """Check that the operating system has not assigned a cloud's address, as the providers' instructions let it."""
    own = read_machine().device_of(address)
    if own:
        raise SetupError(
            f"{address} is an address of this machine, on {own}. kubevip assigns a virtual IP itself: remove it from "
            "the network configuration, or choose another address"
        )


def check_route(address: IPAddress) -> None:
    """Check that a route leads to a virtual IP, because the members choose their own addresses by it."""
    if find_outward_route(address) is None:
        raise SetupError(f"this machine has no route to {address}: add one, such as a default route, on every machine")


def check_announcers(found: Survey, staged: Installation, real: Installation, *, only_warns: bool) -> None:
    """Check that this machine can hold the addresses, and that a cloud would move them here. Print their warnings."""
    warnings = [
        str(evolve(it, place=evolve(it.place, file="configuration", line=0)))  # the user does not know the staged file
        for it in found.problems
        if it.place.path[:1] in (("virtualIPs",), ("announcers",))
    ]
    if warnings:
        print(list_some(warnings, MAX_WARNINGS, separator="\n").replace(str(staged.directory), str(real.directory)))
    problems = "".join(f"\n    {problem}" for problem in anyio.run(examine_announcers, found))
    if unfit := sorted({name for answer in found.answers for name in answer.description.cannot_hold}):
        problems += f"\n    it cannot hold {list_some(unfit)}: check the keys `interface` and `announce`"
    if not problems:
        return
    problems = problems.replace(str(staged.directory), str(real.directory))
    message = f"this machine is not ready to hold the addresses:{problems}"
    if not only_warns:
        raise SetupError(f"{message}\nNothing was changed. To write the files anyway, add --no-start")
    print(f"Warning: {message}")


def check_free(address: IPAddress, interface: str) -> None:
    """Check that no machine on the interface's network has `address`."""
    own = read_machine().device_of(address)
    if own:
        raise SetupError(f"{address} is an address of this machine, on {own}: choose one that no machine has")
    owner = find_owner(address, interface)
    if owner:
        raise SetupError(
            f"{address} is in use by {owner} on {interface}: choose another address, or run `kubevip join` if that "
            "machine is a member of your cluster"
        )


def find_owner(address: IPAddress, interface: str) -> str:
    """Return the MAC address of another machine that answers for `address`; "" if none does."""
    try:
        return anyio.run(_probe, address, interface)
    except PermissionError:
        raise NotPermittedError(f"cannot ask the network for {address}: run `kubevip init` as root") from None


async def _probe(address: IPAddress, interface: str) -> str:
    filter_ipv6 = _accept_all if address.version == 6 else None
    async with open_neighbour_sockets(interface, lambda descriptor: lambda: None, filter_ipv6) as sockets:
        for _ in range(PROBES):
            received = await sockets.ask([frames.probe(address, sockets.hardware_address)])
            for claim in (*received.replies, *received.others):
                if claim.address == address and not claim.is_probe:
                    return frames.show(claim.hardware_address)
    return ""


def _accept_all(opened: socket.socket) -> None:
    """Attach no filter to a socket, which is open for only a second."""


def check_configuration(staged: Installation, real: Installation, port_remedy: str) -> Survey:
    """Check a staged configuration as `kubevip check` does, and that its ports are free and open.

    :param port_remedy: says how to choose other ports.
    """
    found = survey(staged.options)
    if found.errors:
        errors = "\n".join(map(str, found.errors)).replace(str(staged.directory), str(real.directory))
        raise SetupError(f"the configuration does not work on this machine:\n{errors}")
    for answer in found.answers:
        for opening in answer.description.openings:
            if opening.protocol == "tcp" and not opening.destinations and (owner := _find_port_owner(opening.port)):
                raise SetupError(
                    f"kubevip needs port {opening.port} for {opening.purpose}, but {owner}: stop that program, or "
                    f"{port_remedy}"
                )
    commands = staged.run_command("plan", "--firewall", "--node", staged.node, str(staged.config_file))
    if commands:
        lines = "".join(f"\n    {line}" for line in commands.splitlines())
        raise SetupError(f"the firewall blocks kubevip. Run these commands, and then try again:{lines}")
    return found


def _find_port_owner(port: int) -> str:
    """Describe the program that has `port` on an address that kubevip needs; "" if there is none."""
    return next(filter(None, (find_holder(address, port) for address in list_addresses(port)[:MAX_SOCKETS])), "")
