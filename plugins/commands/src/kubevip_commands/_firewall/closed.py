"""Tests whether the firewall blocks any `Opening`, which is a port or protocol that a plugin needs.

`kubevip doctor` and `kubevip plan` call `try_openings`. Their `Survey` has the resolved configuration, the machine's
interfaces, and the openings of each provider (an election, a proxy or another part of a plugin) that is configured.
No packet is sent: this module makes up a packet for each opening, and evaluates the nf_tables rules for it.
"""

from __future__ import annotations

import re
import socket
import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from kubevip_commands._firewall.expressions import TCP, UDP, Packet
from kubevip_commands._firewall.ruleset import Ruleset
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import NETLINK_NETFILTER
from kubevip_netfilter.nftables_reader import Chain, RulesetReader

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import IPAddress, Machine, Opening
    from kubevip.cli import Survey

PROTOCOLS = {"tcp": TCP, "udp": UDP, "vrrp": 112}
LONGEST_SECONDS = 10.0

_NO_PROTOCOL = 253  # reserved for experiments (RFC 3692), so no rule should match this protocol
#: By IP version, an address that represents a client in a remote network. Both are reserved (RFC 5737, RFC 3849).
_REMOTE_CLIENTS = {4: ip_address("203.0.113.113"), 6: ip_address("2001:db8::113")}
#: Matches firewalld's chains. The first matching chain on a packet's path has the name of the packet's zone.
_ZONE = re.compile(r"(?:filter_)?IN_(?!policy_|allow-host-ipv6)(.+)")


class Closed(NamedTuple):
    """Traffic that a provider needs, but that `chain` drops. A `source` or `destination` of None means any address.

    `manager` is the program that created the chain: "firewalld", "ufw", "iptables" or "nftables". `zone` is the
    firewalld zone of the traffic, or "" for the other programs.
    """

    opening: Opening
    source: IPAddress | None
    destination: IPAddress | None
    version: int
    chain: Chain
    manager: str
    zone: str


class Trial(NamedTuple):
    """The result of testing all openings. `untried` counts the tests that were skipped because the time ran out."""

    closed: Sequence[Closed]
    has_rules: bool
    untried: int = 0


def openings_of(survey: Survey) -> list[Opening]:
    """Return the ports and protocols that the providers need the firewall to allow, without duplicates."""
    return list(dict.fromkeys(it for answer in survey.answers for it in answer.description.openings))


def try_openings(survey: Survey) -> Trial:
    """Test all openings against the firewall. This function blocks, and gives up after LONGEST_SECONDS.

    :raises OSError: if the kernel lacks nf_tables, or the process lacks CAP_NET_ADMIN.
    """
    give_up_at = time.monotonic() + LONGEST_SECONDS
    wanted = [
        (opening, source, destination)
        for opening in openings_of(survey)
        for source in opening.sources or [None]
        for destination in opening.destinations or [None]
    ]
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        simulator = _Simulator(Ruleset(RulesetReader(netlink)), survey)
        closed: list[Closed] = []
        for done, (opening, source, destination) in enumerate(wanted):
            if time.monotonic() > give_up_at:
                return Trial(closed, simulator.has_rules, len(wanted) - done)
            closed += simulator.find_closed(opening, source, destination)
        return Trial(closed, simulator.has_rules)


class _Simulator:
    """Makes up packets for an opening, and finds the chains that drop them."""

    def __init__(self, ruleset: Ruleset, survey: Survey) -> None:
        self._ruleset = ruleset
        self._machine = survey.machine
        self._vip_interfaces = {vip.address: vip.interface for vip in survey.resolved.vips}
        self._members = {member.address for member in survey.resolved.members}
        self.has_rules = False

    def find_closed(self, opening: Opening, source: IPAddress | None, destination: IPAddress | None) -> list[Closed]:
        """Return the chains that drop this traffic. The list is empty if any simulated packet is accepted."""
        closed: list[Closed] = []
        for packet in self._make_packets(opening, source, destination):
            entries = self._ruleset.entries_for(packet)
            self.has_rules |= bool(entries)
            dropping = [entry for entry in entries if self._drops(entry, packet)]
            if not dropping:
                return []
            version = packet.destination.version
            closed += [
                Closed(opening, source, destination, version, it, *self._identify_firewall(it, packet))
                for it in dropping
            ]
        return list(dict.fromkeys(closed))

    def _make_packets(self, opening: Opening, source: IPAddress | None, to: IPAddress | None) -> Iterator[Packet]:
        """Yield the packets that simulate this traffic.

        If neither `source` nor `to` is given, the packet arrives on the interface of the first virtual IP. Without
        virtual IPs, one packet for each IP version arrives on the interface of the default route.
        """
        if source is not None and to is not None and source.version != to.version:
            return
        known = source or to
        defaults = [*self._vip_interfaces][:1] or [*_REMOTE_CLIENTS.values()]
        for sample_address in defaults if known is None else [known]:  # determines the interface and the IP version
            device = self._find_device(
                sample_address, opening.device or self._vip_interfaces.get(sample_address, "auto")
            )
            interface = self._machine.interface(device)
            own = (it.ip for it in (interface.addresses if interface else ()) if it.version == sample_address.version)
            destination = to or next((it for it in own if it.is_link_local == sample_address.is_link_local), None)
            if device and destination is not None:
                protocol = PROTOCOLS[opening.protocol]
                index = socket.if_nametoindex(device)
                yield Packet(protocol, opening.port, source, destination, device, index, opening.is_translated)

    def _find_device(self, address: IPAddress, interface: str) -> str:
        """Return the interface on which packets to or from `address` arrive.

        The result is never `lo`, although a routed virtual IP may be assigned to `lo`.
        """
        connected = (it.name for it in self._machine.interfaces if it.is_up and _has_subnet(self._machine, it.name))
        devices = (self._machine.device_for(address, interface), self._machine.device_for(address), *connected)
        return next((it for it in devices if it and _has_subnet(self._machine, it)), "")

    def _drops(self, entry: Chain, packet: Packet) -> bool:
        """Return whether the chain `entry` certainly drops `packet`.

        For a packet without a source address, the question is whether the chain blocks all clients. A rule that opens
        the port for only some senders is the user's choice, so the port is considered open. A rule that lets some
        machine reach *every* port is ignored, because such a rule is usually meant for the other cluster members.
        """

        def accepting(packet: Packet) -> frozenset[tuple[str, int]]:
            return self._ruleset.follow(packet, entry).accepted_by

        if packet.source is not None:
            return not accepting(packet)
        if any(accepting(packet._replace(source=client)) for client in self._find_clients(packet)):
            return False
        return accepting(packet) <= accepting(packet._replace(protocol=_NO_PROTOCOL))

    def _find_clients(self, packet: Packet) -> Iterator[IPAddress]:
        """Yield example client addresses: one in each subnet of the packet's interface, and one in a remote network."""
        interface = self._machine.interface(packet.device)
        for own in interface.addresses if interface else ():
            if own.version == packet.destination.version and own.network.num_addresses >= 8:
                near = (own.network[-at] for at in range(2, 8))
                yield next((it for it in near if it not in self._members and it != own.ip), own.ip)
        yield _REMOTE_CLIENTS[packet.destination.version]

    def _identify_firewall(self, entry: Chain, packet: Packet) -> tuple[str, str]:
        """Return the firewall program that created the chain `entry`, and the packet's firewalld zone ("" if none)."""
        is_of_iptables = entry.name.isupper() and entry.family != 1

        def has(name: str) -> bool:
            return is_of_iptables and entry._replace(name=name) in self._ruleset.chains

        if entry.table == "firewalld" or has("INPUT_ZONES"):
            known = packet._replace(source=packet.source or _REMOTE_CLIENTS[packet.destination.version])
            zones = (_ZONE.fullmatch(name) for name in self._ruleset.follow(known, entry).passed)
            return "firewalld", next((found[1] for found in zones if found), "")
        if has("ufw-user-input") or has("ufw6-user-input"):
            return "ufw", ""
        return "iptables" if is_of_iptables else "nftables", ""


def _has_subnet(machine: Machine, device: str) -> bool:
    """Return whether the interface `device` has an address at which other machines can reach it."""
    interface = machine.interface(device)
    return interface is not None and device != "lo" and any(not it.is_loopback for it in interface.addresses)
