"""Chooses the frames that one link sends in a slot, and passes what arrives to its two checks. No I/O.

`link_check.py` judges this node's link, and `holder_check.py` judges the virtual IPs of other nodes.

Each slot calls `find_need`, `make_frames` and `record`. The link gets one frame in its turn, and the extra frames that
`schedule.py` grants for its need. It uses them in this order:

1. A greeting, if one is due (`greetings.py`).
2. A request for an address that no peer is known to answer for, usually by broadcast. Unless the address is
   suspected, this needs an extra frame.
3. Requests to the neighbours that the link check chooses. A peer is asked for a virtual IP that it holds, so at rest
   one request serves both checks.

After a restart, the holders announce their addresses to this node (`conflict_probe.py`). So the link listens until no
further address is announced. Meanwhile it takes no spare frame, and greets in its turn.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from kubevip import Health
from kubevip_announce_arp._address.watch.greetings import Greetings
from kubevip_announce_arp._address.watch.holder_check import SUSPECTED, Answer
from kubevip_announce_arp._address.watch.link_check import LinkCheck, State
from kubevip_announce_arp._address.watch.requests import Requests
from kubevip_announce_arp._address.watch.schedule import Need
from kubevip_announce_arp._arp.marks import HELLO

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from kubevip import IPAddress
    from kubevip_announce_arp._address.watch.holder_check import HolderCheck, Observed
    from kubevip_announce_arp._address.watch.neighbours import Neighbour, Neighbours
    from kubevip_announce_arp._address.watch.schedule import Turn
    from kubevip_netfilter.frames import Claim
    from kubevip_netfilter.neighbours import Received

_LISTENING_SLOTS = 4
_MAX_ASKERS = 2  # the nodes that may ask for an address by broadcast in the same second
_URGENT_NEEDS = {State.SUSPECT: Need.CONFIRM_LINK, State.FAILING: Need.RETRY_LINK}


class Link:
    """The checks on one interface. `may_ask` returns whether this node stands by for an address."""

    def __init__(
        self, name: str, neighbours: Neighbours, holders: HolderCheck, may_ask: Callable[[IPAddress], bool]
    ) -> None:
        self.name = name
        self.neighbours = neighbours
        self.check = LinkCheck(neighbours)
        self.holders = holders
        self.health = Health()
        self.requests = Requests(b"", ())
        self._got_reply = False  # from any machine, in the last slot with requests
        self._may_ask = may_ask
        self._listening_slots = 0  # that are left
        self._greetings = Greetings()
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
        """Return which extra frames the link could use."""
        if self.check.state in _URGENT_NEEDS:
            return _URGENT_NEEDS[self.check.state]
        unanswered = self._find_unanswered(slot)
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
        unanswered = self._find_unanswered(slot)
        self._greetings.note_slot(self.requests, turn, is_turn=is_turn, has_waiting_address=unanswered is not None)

        frames: list[bytes] = []
        if self._greetings.due and self._may_greet(turn, extras):
            frames.append(self._greet(self._greetings.due, turn))
        if unanswered and len(frames) < (count if self._may_use_turn(unanswered) else extras):
            holder = unanswered.holder if unanswered.state is Answer.ANSWERED else None
            frames.append(self._ask_for(unanswered, holder))
        if left := count - len(frames):
            frames += map(self._ask, self.check.choose(left, self.requests.hardware_address, turn, slot))
        return [frame for frame in frames if frame]

    def record(self, received: Received, asked_at: float) -> None:
        """Record what has arrived since the previous slot."""
        for neighbour in self._asked:
            if neighbour.mac in self.neighbours.peers and not received.replies and not neighbour.is_restored:
                self.holders.note_miss(neighbour.mac, asked_at)
        for claim in (*received.others, *received.replies):
            self.neighbours.learn(claim, self.requests.can_ask)
            if HELLO in claim.marks:
                self._greetings.note_hello()
            if claim.is_probe and not claim.marks:
                self.holders.note_probe(claim, asked_at)

        has_failed = self.check.has_failed
        self.check.record(self._asked, received, self.requests)
        if has_failed and self.check.state is State.WORKING:
            self._greetings.note_recovery()
        if self._asked or self._asked_for:
            self._record_answers(received.replies, asked_at)

    def _record_answers(self, replies: Sequence[Claim], asked_at: float) -> None:
        """Pass the result of this slot's requests to the holder check."""
        for observed in self._asked_for:
            before = observed.state
            if self._may_ask(observed.address) and (replies or not self._needs_reply(observed)):
                self.holders.record(observed, replies, asked_at)
            if (before, observed.state) == (Answer.MISSED_TWICE, Answer.DOWN):
                self._suspect_next(observed.holder, asked_at)
        self._got_reply = bool(replies)
        if not replies and self.check.reaches_others:  # a client replies, but the peers still do not
            self.holders.confirmed_at = asked_at

    def _suspect_next(self, holder: bytes | None, at: float) -> None:
        """Suspect the next address of a holder that has lost one, so that it does not wait for its turn.

        After that holder's last address comes one of another holder, because the loss of a quorum takes all down.
        """
        unsuspected = (Answer.UNKNOWN, Answer.ANSWERED)
        if observed := next(self._find(lambda it: it.holder == holder and it.state in unsuspected), None):
            observed.state = Answer.MISSED_ONCE
            observed.missed_at = at
        elif observed := next(self._find(lambda it: it.state in unsuspected), None):
            observed.state = Answer.MISSED_ONCE  # without `missed_at`, the nodes take turns to ask

    def _needs_reply(self, observed: Observed) -> bool:
        """Return whether some machine has to reply before a second miss counts, because this link may be dead."""
        return observed.state is Answer.MISSED_ONCE and not self._got_reply

    def _may_greet(self, turn: Turn, extras: int) -> bool:
        """Return whether a greeting may have a frame of this slot."""
        if self.check.state in _URGENT_NEEDS and not self._greetings.has_changed(self.requests, turn):
            return False  # the link check needs all frames
        if extras:
            return True
        # A node that has just started uses its turn. Otherwise all nodes would ask the first that has greeted.
        return self.check.state is State.SEARCHING or (self._listening_slots > 0 and self._got_reply)

    def _may_use_turn(self, observed: Observed) -> bool:
        """Return whether the request for an address may replace that of the link check."""
        return observed.state in SUSPECTED and not self._needs_reply(observed)

    def _greet(self, mark: bytes, turn: Turn) -> bytes:
        self._greetings.note_sent(self.requests, turn)
        unheard_gateway = None if self.neighbours.heard_gateway else self.neighbours.gateway
        return self.requests.greet(mark, turn, unheard_gateway)

    def _ask(self, neighbour: Neighbour) -> bytes:
        """Return a request to a neighbour; if possible, for the next of its virtual IPs."""
        if neighbour in self._asked and neighbour.mac in self.neighbours.peers:
            self._asked.append(neighbour)  # the first request counts twice, because the peer's frames are limited too
            return b""
        held = self._find(lambda it: it.holder == neighbour.mac and it.state is not Answer.DOWN)
        if not self._asked_for and (observed := next(held, None)):
            frame = self._ask_for(observed, neighbour.mac)
        elif self.check.has_failed and self.requests.can_only_probe:  # a former holder, which asks for its successor
            probes = map(self.requests.ask_for_vip, filter(self._may_ask, self.holders.observed))
            frame = next(filter(None, probes), b"")
        else:
            frame = self.requests.ask_for(neighbour.address, neighbour.mac) or self.requests.ping(neighbour.mac)
        if frame:
            self._asked.append(neighbour)
        return frame

    def _ask_for(self, observed: Observed, holder: bytes | None) -> bytes:
        self._asked_for.append(observed)
        return self.requests.ask_for_vip(observed.address, holder or b"")

    def _find_unanswered(self, slot: int) -> Observed | None:
        """Return the next address that no peer answers for, a suspected one first."""
        if missed := next(self._find(lambda it: it.missed_at < math.inf and it.state in SUSPECTED), None):
            return missed  # this node has missed a reply itself, so it asks again at once
        alive = {peer.mac for peer in self.neighbours.list_alive()}
        # All nodes would ask the same machine, whose replies are limited too. So they take turns, by MAC address.
        place = sum(mac < self.requests.hardware_address for mac in alive)
        period = math.ceil((len(alive) + 1) / _MAX_ASKERS)
        if (slot // 2 + place) % period:
            return None
        unanswered = self._find(lambda it: it.holder not in alive or it.state is not Answer.ANSWERED)
        return next(self._find(lambda it: it.state in SUSPECTED), None) or next(unanswered, None)

    def _find(self, matches: Callable[[Observed], bool]) -> Iterator[Observed]:
        """Yield the matching addresses that this node can ask for now."""
        for observed in self.holders.observed.values() if self.check.state is State.WORKING else ():
            if matches(observed) and self._may_ask(observed.address) and self.requests.ask_for_vip(observed.address):
                yield observed
