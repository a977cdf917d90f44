"""Decides whether one link of this node passes frames, from the replies of its neighbours. No I/O.

A link can have carrier and still be dead, as when a VLAN is missing on the switch. The check begins with the first
reply after a peer was heard, so a network that never lets nodes hear each other moves nothing. The check also begins on
a link that has a gateway, and on which this node has never heard any machine.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING

from kubevip_announce_arp._address.watch.greetings import GREETING_TURNS
from kubevip_announce_arp._address.watch.neighbours import Neighbour

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from ipaddress import IPv4Address

    from kubevip import IPAddress
    from kubevip_announce_arp._address.watch.neighbours import Neighbours
    from kubevip_announce_arp._address.watch.requests import Requests
    from kubevip_announce_arp._address.watch.schedule import Turn
    from kubevip_netfilter.neighbours import Received


class State(Enum):
    """The state of a link, as this node sees it."""

    SEARCHING = auto()  # the check has not begun
    WORKING = auto()
    SUSPECT = auto()  # a reply is missing, so the node asks quickly
    FAILING = auto()  # reported as dead; the node still asks quickly, because a reply would prevent the move
    DEAD = auto()


class Event(Enum):
    """The result of a slot."""

    REPLY = auto()  # a trusted neighbour has replied
    SILENCE = auto()  # `_MAX_UNANSWERED` requests got no such reply
    NO_EVIDENCE = auto()  # the silence proves nothing
    PEER_HEARD = auto()  # a frame of a peer has arrived, which proves only one direction
    NO_CARRIER = auto()  # the address's own health reports that


_RESETS = {Event.REPLY: State.WORKING, Event.NO_CARRIER: State.WORKING}
#: An event that is not listed changes nothing. While no peer is known, SEARCHING takes the place of WORKING.
_TRANSITIONS = {
    State.SEARCHING: {Event.REPLY: State.WORKING, Event.SILENCE: State.SUSPECT, Event.NO_EVIDENCE: State.SEARCHING},
    State.WORKING: {**_RESETS, Event.SILENCE: State.SUSPECT},
    State.SUSPECT: {**_RESETS, Event.SILENCE: State.FAILING, Event.NO_EVIDENCE: State.WORKING},
    State.FAILING: {**_RESETS, Event.SILENCE: State.DEAD},
    State.DEAD: {**_RESETS, Event.PEER_HEARD: State.FAILING},
}
#: Unlike a timeout, a count is not misled by a frozen process, or by other links that use up the frames.
_MAX_UNANSWERED = {State.SEARCHING: 4, State.WORKING: 1, State.SUSPECT: 7, State.FAILING: 7, State.DEAD: 1}
_LOSS_SAMPLES = 20


class LinkCheck:
    """The state of one link."""

    def __init__(self, neighbours: Neighbours) -> None:
        self.state = State.SEARCHING
        self.reaches_others = False
        """Whether a machine replies that is not trusted. If all peers' links are dead, only this node can serve."""
        self.loss = 0.0
        """The recent share of requests that got no reply although the link worked."""
        self._neighbours = neighbours
        self._unanswered = 0
        self._retries: list[Neighbour] = []

    @property
    def has_failed(self) -> bool:
        """Whether the link is reported as dead."""
        return self.state in (State.FAILING, State.DEAD)

    @property
    def has_gateway(self) -> bool:
        """Whether this node knows of a gateway on the link."""
        return self._neighbours.gateway is not None

    @property
    def relies_on_one_peer(self) -> bool:
        """Whether the link has no gateway, and the failure of a single peer would explain its silence."""
        return not self.has_gateway and self._neighbours.needs_others

    def restore(self, peers: Mapping[bytes, IPAddress | None]) -> None:
        """Begin again with these peers, which have replied in the past. Their greetings are due now."""
        self._neighbours.peers = {
            mac: Neighbour(address, mac, is_restored=True, absent_turns=GREETING_TURNS)
            for mac, address in peers.items()
        }
        self._neighbours.last_replier = None
        self.state = State.WORKING if peers else State.SEARCHING

    def restore_failure(self, gateway: IPv4Address | None) -> None:
        """Begin with a failed link, as before this node's start. Call `restore` first.

        :param gateway: the gateway, if it had replied in the past.
        """
        if gateway is not None:
            self._neighbours.gateway = gateway
            self._neighbours.heard_gateway = Neighbour(gateway)
        if gateway is not None or self._neighbours.peers:  # else this node could not ask anybody
            self.ask_again()

    def handle(self, event: Event) -> None:
        """Change the state as the table says."""
        if event in _TRANSITIONS[self.state]:
            self.state = _TRANSITIONS[self.state][event]
            self._unanswered = 0
        if self.state is State.WORKING and not self._neighbours.peers:
            self.state = State.SEARCHING

    def ask_again(self) -> None:
        """Ask quickly on a failed link, because this node can ask further neighbours now."""
        self.state = State.FAILING
        self._unanswered = 0
        self._retries.clear()

    def choose(self, count: int, own_mac: bytes, turn: Turn, slot: int) -> list[Neighbour]:
        """Return at most `count` neighbours to ask."""
        neighbours = self._neighbours
        if self.state is State.SEARCHING and not neighbours.peers:
            return [] if neighbours.others else [Neighbour(neighbours.gateway)]
        if self.state in (State.SEARCHING, State.WORKING):
            return neighbours.choose(own_mac, turn, slot)
        if len(self._retries) < count:
            self._retries += neighbours.list_retries(own_mac, slot)
        chosen = self._retries[:count]
        del self._retries[:count]
        return chosen

    def record(self, asked: Sequence[Neighbour], received: Received, requests: Requests) -> None:
        """Record the frames of a slot in which these neighbours were asked."""
        neighbours = self._neighbours
        for other in (it for it in asked if it.mac in neighbours.others):
            self.reaches_others = bool(received.replies)
            other.is_silent = not received.replies
        senders = {claim.hardware_address for claim in received.others}
        self._unanswered += len(asked)
        if asked and self.state is State.WORKING:
            self.loss += ((not received.replies) - self.loss) / _LOSS_SAMPLES

        replies = received.replies if asked else []
        # A reply that has waited in a full queue proves the link too. It is ignored while no reply is missing, because
        # the link may have died since, and would then be suspected a turn later.
        if self.state not in (State.SEARCHING, State.WORKING):
            replies = [*received.replies, *received.late_replies]

        if replier := next(filter(None, map(neighbours.find_trusted_sender, replies)), None):
            if self.state is State.SUSPECT and (received.late_replies or not asked):  # the missing reply was not lost
                self.loss = max(self.loss - 1 / _LOSS_SAMPLES, 0.0)
            neighbours.last_replier = replier
            self.reaches_others = False
            self._retries.clear()
            self.handle(Event.REPLY)
        elif requests.held and not requests.addresses and self._hears_unaskable_peer(senders):
            self.handle(Event.REPLY)
        elif self._lacks_evidence(senders, requests):
            self.handle(Event.NO_EVIDENCE)
        elif self.state is State.DEAD and senders & neighbours.peers.keys():
            self.handle(Event.PEER_HEARD)
        elif self._unanswered >= _MAX_UNANSWERED[self.state]:
            self.handle(Event.SILENCE)

    def _hears_unaskable_peer(self, senders: set[bytes]) -> bool:
        """Return whether a peer without an address has sent a frame. Else a gateway's failure would move the group."""
        peers = self._neighbours.peers
        return any(peers[mac].address is None for mac in senders & peers.keys())

    def _lacks_evidence(self, senders: set[bytes], requests: Requests) -> bool:
        neighbours = self._neighbours
        if self.state is State.SEARCHING:
            return bool(neighbours.peers or neighbours.others)
        if self.state is State.SUSPECT and requests.can_only_probe:  # the holder may have failed instead
            return True
        if self.state is not State.SUSPECT or not neighbours.needs_others:
            return False
        # Other machines are trusted. But some of them send and never reply, and this node may be unable to ask them.
        if senders & neighbours.others.keys():
            return True
        addresses = [other.address for other in neighbours.others.values() if other.address]
        return bool(addresses) and not any(map(requests.can_ask, addresses))
