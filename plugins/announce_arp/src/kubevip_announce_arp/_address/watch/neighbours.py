"""Remembers the machines on one link, and chooses which of them to ask. No I/O.

Only the reply of a *trusted* neighbour proves that the link works. These are the gateway and the *peers*, the other
machines that run kubevip. Any other machine may be cut off together with this node, on the same hypervisor. But if
there is only one peer and no gateway, its silence may just mean that it is switched off. All machines are then trusted.

The nodes form a ring in the order of their MAC addresses. In each turn, all nodes ask the peer that is the same number
of places ahead of them. So each node replies once, however many nodes there are.
"""

from __future__ import annotations

from itertools import cycle, islice
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip_announce_arp._address.watch.greetings import GREETING_TURNS
from kubevip_announce_arp._address.watch.requests import read_greeting
from kubevip_announce_arp._address.watch.schedule import Turn

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable
    from ipaddress import IPv4Address

    from kubevip import IPAddress
    from kubevip_netfilter.frames import Claim

_MAX_PEERS = 1000
_MAX_OTHERS = 3
_MAX_ABSENT_TURNS = 5 * GREETING_TURNS
_RETRIES = 6  # before a machine is asked that is not trusted


@define(eq=False)
class Neighbour:
    """A machine on the link. The gateway is asked by broadcast, because its MAC address may change."""

    address: IPAddress | None = None
    mac: bytes = b""
    turn: Turn = field(factory=Turn)
    is_silent: bool = False
    """Whether it has sent nothing since it was asked in its turn."""
    is_restored: bool = False
    """Whether `address` is only known from before this node's start. It may have changed, as after a power cut."""
    absent_turns: int = 0
    """For how long it has not shown that it runs kubevip."""


class Neighbours:
    """The machines on one link, by MAC address. `vips` move, and so identify no machine."""

    def __init__(self, vips: Container[IPAddress]) -> None:
        self.gateway: IPv4Address | None = None
        self.heard_gateway: Neighbour | None = None  # a default route may name an address that no machine has
        self.peers: dict[bytes, Neighbour] = {}
        self.others: dict[bytes, Neighbour] = {}  # the most recently heard last
        self.last_replier: Neighbour | None = None
        self._vips = vips
        self._asked_gateway: IPv4Address | None = None

    @property
    def needs_others(self) -> bool:
        """Whether the failure of a single machine would silence the peers and the gateway."""
        gateway = self.gateway if self.heard_gateway else None
        return len({gateway, *(peer.address for peer in self.peers.values())} - {None}) < 2

    def find_trusted_sender(self, reply: Claim) -> Neighbour | None:
        """Return the sender of a reply, if that proves that the link works."""
        if reply.address == self.gateway:
            return self.heard_gateway
        sender = reply.hardware_address
        return self.peers.get(sender) or (self.others.get(sender) if self.needs_others else None)

    def learn(self, claim: Claim, can_ask: Callable[[IPAddress | None], bool]) -> None:
        """Remember the sender of a frame. Addresses that this node can ask for take precedence over the rest."""
        if claim.address == self.gateway:
            self.heard_gateway = Neighbour(self.gateway)
        mac = claim.hardware_address
        sender = self.peers.get(mac) or self.others.pop(mac, None) or Neighbour(mac=mac)
        sender.is_silent = False
        turn = read_greeting(claim)
        is_greeting = turn is not None
        address = None if claim.is_probe or claim.address in self._vips else claim.address
        if is_greeting and address and address != sender.address:  # the peer may have had another MAC address
            self.peers = {key: peer for key, peer in self.peers.items() if peer.address != address}
        if turn is not None:
            sender.turn = turn
        is_replaceable = sender.is_restored or mac not in self.peers
        is_better = not sender.address or (is_replaceable and can_ask(address))
        if address and (is_greeting or (is_better and not claim.marks)):
            sender.address = address
            sender.is_restored = False
        if claim.marks and len(self.peers) < _MAX_PEERS:
            sender.absent_turns = 0
            self.peers[mac] = sender
        elif mac not in self.peers:
            ranked = sorted([*self.others.values(), sender], key=lambda other: can_ask(other.address))
            self.others = {other.mac: other for other in ranked[-_MAX_OTHERS:]}

    def age_peers(self) -> None:
        """Count a turn, and forget the peers that no longer greet. The last stays, as it may return to a dead link."""
        for peer in tuple(self.peers.values()):
            peer.absent_turns += 1
            if peer.absent_turns > _MAX_ABSENT_TURNS and len(self.peers) > 1:
                del self.peers[peer.mac]

    def list_alive(self) -> list[Neighbour]:
        """Return the peers of the ring: those that still greet, or else all that reply."""
        replying = [peer for peer in self.peers.values() if not peer.is_silent]
        # The kernel of a stopped peer still replies. But it asks nobody, and so would leave a gap in the ring.
        # A peer with more links may greet later, because they share the spare frames.
        return [peer for peer in replying if peer.absent_turns <= GREETING_TURNS + 2 * peer.turn.period] or replying

    def choose(self, own_mac: bytes, turn: Turn, slot: int) -> list[Neighbour]:
        """Return the one neighbour to ask at rest, if any. A peer with more links is asked only as often as it asks."""
        if self.gateway and not self.heard_gateway and self.gateway != self._asked_gateway:
            self._asked_gateway = self.gateway  # a quiet gateway would otherwise leave all machines trusted
            return [Neighbour(self.gateway)]
        alive = self.list_alive()
        if not alive:
            return self.list_retries(own_mac, slot)[:1]
        due = [peer for peer in alive if peer.turn.count_slots_since(slot) < turn.period]
        slowest = max([turn, *(peer.turn for peer in due)], key=lambda it: it.period)
        # The slowest peer is due once in each of its periods. The ring advances with them, so it cannot skip that peer.
        places = (slot - slowest.offset) // slowest.period
        chosen = _rotate(due, own_mac, places)[:1]
        if not chosen and self.heard_gateway and not self.heard_gateway.is_silent:
            chosen = [self.heard_gateway]
        for neighbour in chosen:
            neighbour.is_silent = True
        return chosen

    def list_retries(self, own_mac: bytes, slot: int) -> list[Neighbour]:
        """Return the neighbours to ask after a missed reply, in order."""
        gateways = [Neighbour(self.gateway)] if self.gateway else []
        peers = _rotate(self.peers.values(), own_mac, slot)
        others = sorted(reversed(self.others.values()), key=lambda other: other.is_silent)
        trusted = [*gateways, *(others if self.needs_others else ()), *peers[:: 1 + len(peers) // _RETRIES]]
        last = self.last_replier
        first = [last] if last and (last.address or not gateways) else trusted[:1]  # it may lack a way to ask a peer
        return [*first, *islice(cycle(trusted), _RETRIES - 1), *others[:1]]


def _rotate(peers: Iterable[Neighbour], own_mac: bytes, places: int) -> list[Neighbour]:
    """Return the ring of peers, beginning some places after the one that follows this node."""
    ring = sorted(peers, key=lambda peer: (peer.mac < own_mac, peer.mac))
    start = places % max(len(ring), 1)
    return ring[start:] + ring[:start]
