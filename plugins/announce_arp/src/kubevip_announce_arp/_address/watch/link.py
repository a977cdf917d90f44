"""Chooses the frames that one link sends in a slot, and passes what arrives to its two checks. No I/O.

The *link check* judges this node's link (`link_check.py`), and the *holder check* judges the virtual IPs of other nodes
(`holder_check.py`). A *peer* is a neighbour that runs kubevip.

A *slot* lasts about half a second, and calls `find_need`, `make_frames` and `record`. The link gets one frame in its
*turn*, which is every second slot or less often. `schedule.py` may grant it *extra* frames for its need. The link uses
its frames in this order:

1. A greeting, if one is due (`greetings.py`).
2. A request for an unanswered address (`address_choice.py`).
3. Requests to the neighbours that the link check chooses. A peer is asked for a virtual IP that it holds, so at rest
   one request serves both checks.

The frame of the turn is normally kept for the third step.

After a restart, the holders announce their addresses to this node (`conflict_probe.py`), which spares it the requests.
So the link *listens* until no further address is announced, and meanwhile asks for no frame that can wait.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Health
from kubevip_announce_arp._address.watch.address_choice import AddressChoice
from kubevip_announce_arp._address.watch.dead_link import DeadLink
from kubevip_announce_arp._address.watch.greetings import Greetings
from kubevip_announce_arp._address.watch.holder_check import SUSPECTED, Answer
from kubevip_announce_arp._address.watch.link_check import LinkCheck, State
from kubevip_announce_arp._address.watch.requests import Requests
from kubevip_announce_arp._address.watch.schedule import Need
from kubevip_announce_arp._arp.marks import HELLO

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip import IPAddress
    from kubevip_announce_arp._address.watch.holder_check import HolderCheck, Observed
    from kubevip_announce_arp._address.watch.neighbours import Neighbour, Neighbours
    from kubevip_announce_arp._address.watch.schedule import Turn
    from kubevip_netfilter.neighbours import Received

_LISTENING_SLOTS = 4
_URGENT_NEEDS = {State.SUSPECT: Need.CONFIRM_LINK, State.FAILING: Need.RETRY_LINK}


class Link:
    """The checks on one interface. `may_ask` returns whether this node stands by for an address."""

    def __init__(
        self, name: str, neighbours: Neighbours, holders: HolderCheck, may_ask: Callable[[IPAddress], bool]
    ) -> None:
        self.name = name
        self.neighbours = neighbours
        self.check = LinkCheck(neighbours)
        self.failure = DeadLink(name, self.check)
        self.holders = holders
        self.health = Health()
        self.allowed_groups = set[str]()  # to which `health` does not apply
        self.requests = Requests(b"", ())
        self._may_ask = may_ask
        self._listening_slots = 0  # that are left
        self._greetings = Greetings()
        self._addresses = AddressChoice(holders, self.check, neighbours, may_ask, self._has_frame)
        self._asked: list[Neighbour] = []  # in this slot, for the link check
        self._asked_for: list[Observed] = []  # in this slot, for the holder check

    def restore(self, peers: Mapping[bytes, IPAddress | None]) -> None:
        """Begin with the peers from before this node's start, and listen for their announcements."""
        self.check.restore(peers)
        self._listening_slots = _LISTENING_SLOTS if peers else 0

    def note_announcement(self, observed: Observed, holder: bytes, at: float) -> None:
        """Note that another member has announced an address."""
        if self._listening_slots and observed.state is Answer.UNKNOWN:
            self._listening_slots = _LISTENING_SLOTS
        self.holders.note_answer(observed, holder, at, is_member=True)

    def find_need(self, slot: int) -> Need:
        """Return why the link could use extra frames."""
        if self.check.state in _URGENT_NEEDS:
            return _URGENT_NEEDS[self.check.state]
        unanswered = self._addresses.find_unanswered(self.requests.hardware_address, slot)
        if unanswered and unanswered.state in SUSPECTED:
            return Need.CONFIRM_ADDRESS
        if self._listening_slots:
            return Need.NOTHING
        return Need.SPARE_FRAME if unanswered or self._greetings.due else Need.NOTHING

    def make_frames(self, slot: int, turn: Turn, extras: int) -> list[bytes]:
        """Return the frames of a slot: at most `extras`, and one more in the link's turn."""
        self._listening_slots = max(self._listening_slots - 1, 0)
        self._asked = []
        self._asked_for = []
        is_turn = turn.count_slots_since(slot) == 0
        count = extras + is_turn
        if not count:
            return []
        own_mac = self.requests.hardware_address
        unanswered = self._addresses.find_unanswered(own_mac, slot)
        self._greetings.note_slot(self.requests, turn, is_turn=is_turn, has_waiting_address=unanswered is not None)

        frames: list[bytes] = []
        if self._greetings.due and self._may_greet(turn, extras):
            frames.append(self._greet(self._greetings.due, turn))
        if unanswered:
            has_extra = len(frames) < extras
            takes_turn = len(frames) < count and self._may_take_turn(unanswered)
            if has_extra or takes_turn:
                # A holder that is no peer, such as keepalived, is asked directly as long as it replies.
                holder = unanswered.holder if unanswered.state is Answer.ANSWERED else None
                frames.append(self._ask_for(unanswered, holder))
        if left := count - len(frames):
            frames += map(self._ask, self.check.choose(left, own_mac, turn, slot))
        return [frame for frame in frames if frame]

    def record(self, received: Received, asked_at: float) -> None:
        """Record what has arrived since the previous slot."""
        if not received.replies:
            self._note_silent_peers(asked_at)
        for claim in (*received.others, *received.replies):
            self.neighbours.learn(claim, self.requests.can_ask)
            if HELLO in claim.marks:
                self._greetings.note_hello()
            if claim.is_probe and not claim.marks:  # a marked probe is only a request of these checks
                self.holders.note_probe(claim, asked_at)

        for reply in (*received.late_replies, *received.replies):
            self.holders.note_reply(reply, asked_at)

        had_failed = self.check.has_failed
        self.check.record(self._asked, received, self.requests)
        if had_failed and self.check.state is State.WORKING:
            self._greetings.note_recovery()
        if self._asked or self._asked_for:
            self._addresses.record(self._asked_for, received.replies, asked_at)

    def _note_silent_peers(self, asked_at: float) -> None:
        """Tell the holder check of the peers that have not replied, because an outage may have begun there."""
        for neighbour in self._asked:
            # A peer that is known only from before this node's start may have been asked at an outdated address.
            if neighbour.mac in self.neighbours.peers and not neighbour.is_restored:
                self.holders.note_miss(neighbour.mac, asked_at)

    def _may_greet(self, turn: Turn, extras: int) -> bool:
        """Return whether a greeting may have a frame of this slot."""
        if self.check.state in _URGENT_NEEDS and not self._greetings.has_changed(self.requests, turn):
            return False  # the link check needs all frames
        if extras:
            return True
        # A node that has just started greets in its turn. If nodes that start together asked first, they would know
        # only the one peer that has greeted, and that peer would have to reply to all of them.
        # After a restart, it gives the turn up only while its link is known to work.
        return self.check.state is State.SEARCHING or (self._listening_slots > 0 and self._addresses.got_reply)

    def _may_take_turn(self, observed: Observed) -> bool:
        """Return whether the request for an address may have the frame of the turn, instead of the link check."""
        return observed.state in SUSPECTED and not self._addresses.needs_reply(observed)

    def _greet(self, mark: bytes, turn: Turn) -> bytes:
        self._greetings.note_sent(self.requests, turn)
        # The greeting also asks a gateway that has never replied.
        unheard_gateway = None if self.neighbours.heard_gateway else self.neighbours.gateway
        return self.requests.greet(mark, turn, unheard_gateway)

    def _ask(self, neighbour: Neighbour) -> bytes:
        """Return the link check's request to a neighbour; empty if none is sent."""
        if neighbour in self._asked and neighbour.mac in self.neighbours.peers:
            # A peer's replies are limited too, so it gets one request in a slot. The link check still counts each, so
            # that a small cluster finds a dead link as quickly as a large one.
            self._asked.append(neighbour)
            return b""
        # The holder check gets one request in a slot.
        if not self._asked_for and (observed := self._addresses.find_held(neighbour.mac)):
            frame = self._ask_for(observed, neighbour.mac)
        elif (self.check.has_failed or self.check.state is State.SEARCHING) and self.requests.can_only_probe:
            # Without its virtual IP, the interface has no sender address. So it can only probe for a virtual IP.
            probes = map(self.requests.ask_for_vip, filter(self._may_ask, self.holders.observed))
            frame = next(filter(None, probes), b"")
        else:
            frame = self.requests.ask_for(neighbour.address, neighbour.mac) or self.requests.ping(neighbour.mac)
        if frame:
            self._asked.append(neighbour)
        return frame

    def _ask_for(self, observed: Observed, holder: bytes | None) -> bytes:
        """Return the holder check's request for an address; a broadcast if there is no `holder`."""
        self._asked_for.append(observed)
        return self.requests.ask_for_vip(observed.address, holder or b"")

    def _has_frame(self, address: IPAddress) -> bool:
        return bool(self.requests.ask_for_vip(address))
