"""Decides whether the virtual IPs that other nodes hold answer on one link, and since when they do not. No I/O.

The election only says which node may hold an address. So a standby node asks for the addresses itself, as a client
would, one after the other.

A reply counts as the holder's unless another node keeps probing for the address, which it does while a stranger has it.
A holder cannot be recognized by its marks alone, because keepalived and kube-vip take part in some elections.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from typing import TYPE_CHECKING

from attrs import define

from kubevip_announce_arp._address.watch.schedule import SLOT_SECONDS, Turn
from kubevip_netfilter.neighbours import INTERVAL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip import IPAddress
    from kubevip_netfilter.frames import Claim

_PROBED_SECONDS = 3.0  # longer than any pause between the probes of a node that waits for an address
_SAME_FAULT_SECONDS = 4.0  # machines that fall silent within this time are presumed to have failed together
#: An election's last contact with a holder can precede the fault by one heartbeat, so a reply may follow it.
_HEARTBEAT_SECONDS = 0.3


class Answer(Enum):
    """Whether the holder answers for an address. Its reply or announcement leads to ANSWERED from every state."""

    UNKNOWN = auto()
    ANSWERED = auto()
    MISSED_ONCE = auto()
    MISSED_TWICE = auto()
    DOWN = auto()


#: The state after a request without the holder's reply.
_AFTER_MISS = {
    Answer.UNKNOWN: Answer.MISSED_ONCE,
    Answer.ANSWERED: Answer.MISSED_ONCE,
    Answer.MISSED_ONCE: Answer.MISSED_TWICE,
    Answer.MISSED_TWICE: Answer.DOWN,
    Answer.DOWN: Answer.DOWN,
}
SUSPECTED = (Answer.MISSED_ONCE, Answer.MISSED_TWICE)


@define(eq=False)
class Observed:
    """Records the replies for one address. Machines are named by MAC address, and times are those of the requests."""

    address: IPAddress
    state: Answer = Answer.UNKNOWN
    holder: bytes | None = None
    is_member: bool = False
    """Whether `holder` has announced the address as a member of the election."""
    holder_since: float = -math.inf
    answered_at: float = -math.inf
    missed_at: float = math.inf
    """When the first request since `answered_at` was not answered by the holder."""
    stranger: bytes | None = None
    """The machine that replied to the last request instead of the holder."""
    prober: bytes | None = None
    probed_at: float = -math.inf

    @property
    def has_missed(self) -> bool:
        """Whether the holder has missed a request of this node since it last answered."""
        return self.missed_at < math.inf

    def is_probed(self, at: float) -> bool:
        """Return whether a node was probing for the address at that time, so that a stranger may have had it."""
        return at <= self.probed_at + _PROBED_SECONDS

    def has_new_holder(self, since: float) -> bool:
        """Return whether the holder that was elected at the time `since` has answered."""
        # The previous holder's last frames may be read late. Or this node has learned of the election late.
        return self.holder_since >= since or self.answered_at >= since + INTERVAL_SECONDS


class HolderCheck:
    """The addresses on one link. `changed` gets an address that is down, or was down until now."""

    def __init__(self, changed: Callable[[IPAddress], None]) -> None:
        self.observed: dict[IPAddress, Observed] = {}  # the next in turn first
        self.confirmed_at = -math.inf
        """When a silent machine last missed a further request, although this node's link passed frames."""
        self._changed = changed
        self._silent_since: dict[bytes | None, float] = {}  # by holder: the first request that it has missed

    def note_answer(self, observed: Observed, holder: bytes, at: float, *, is_member: bool) -> None:
        """Note that a holder has replied for an address, or has announced it."""
        was_down = observed.state is Answer.DOWN
        observed.state = Answer.ANSWERED
        observed.holder_since = observed.holder_since if observed.holder == holder else at
        observed.holder = holder
        observed.is_member = is_member
        observed.answered_at = at
        observed.missed_at = math.inf
        if self._silent_since.pop(holder, None) is not None:
            # A single miss of a holder that is still there was a lost frame, or a fault of this node's own link.
            for other in self.observed.values():
                if other.holder == holder and other.state is Answer.MISSED_ONCE:
                    other.missed_at = math.inf
        if was_down:
            self._changed(observed.address)

    def note_miss(self, machine: bytes, at: float) -> None:
        """Note that a machine has missed a request. If it holds addresses, their outage may have begun by then."""
        if any(observed.holder == machine for observed in self.observed.values()):
            self._silent_since[machine] = min(self._silent_since.get(machine, at), at)

    def note_probe(self, probe: Claim, at: float) -> None:
        """Note that a machine wants an address. Unless a member has it, the elected node may have met a stranger."""
        observed = self.observed.get(probe.address)
        if observed is not None:
            observed.prober = probe.hardware_address
            observed.probed_at = at
            if observed.state in (Answer.UNKNOWN, Answer.ANSWERED) and not observed.is_member:
                observed.state = Answer.MISSED_ONCE

    def note_reply(self, reply: Claim, at: float) -> None:
        """Take a holder's misses back when it replies, however late. A slow link still serves the clients."""
        observed = self.observed.get(reply.address)
        if observed is None or not observed.has_missed:
            return
        is_from_holder = reply.hardware_address == observed.holder if observed.is_member else not observed.is_probed(at)
        if is_from_holder:
            self.record(observed, [reply], at)

    def record(self, observed: Observed, replies: Sequence[Claim], asked_at: float) -> None:
        """Record the replies of a slot in which this node has asked for an address."""
        address = observed.address
        if self.observed.get(address) is not observed or observed.answered_at >= asked_at:  # changed meanwhile
            return
        repliers = [reply.hardware_address for reply in replies if reply.address.packed == address.packed]
        is_contested = observed.is_probed(asked_at) and repliers != [observed.prober]
        if observed.is_member and observed.holder in repliers:
            self.note_answer(observed, observed.holder, asked_at, is_member=True)
        elif repliers and not is_contested:
            self.note_answer(observed, repliers[0], asked_at, is_member=False)
        else:
            if observed.holder:
                self.note_miss(observed.holder, asked_at)
            if observed.state in SUSPECTED:
                self.confirmed_at = asked_at
            observed.state = _AFTER_MISS[observed.state]
            observed.missed_at = min(observed.missed_at, asked_at)
            observed.stranger = next(iter(repliers), None)
            self._changed(address)
        if observed.state not in SUSPECTED:
            self.observed[address] = self.observed.pop(address)

    def estimate_outage_start(self, observed: Observed, presumed: float | None, now: float, turn: Turn) -> float | None:
        """Return when an address stopped answering: `presumed`, unless the replies contradict it."""
        # With many addresses, the holder has probably missed the request for another one.
        silent_since = self._silent_since.get(observed.holder, math.inf)
        missed_at = min(observed.missed_at, silent_since if silent_since > observed.answered_at else math.inf)
        is_unconfirmed = self.confirmed_at < missed_at  # then the miss may have been a fault of this node's link
        if presumed is not None and presumed < observed.answered_at <= presumed + _HEARTBEAT_SECONDS:
            return observed.answered_at
        if presumed is not None and observed.answered_at <= presumed and (presumed <= missed_at or is_unconfirmed):
            return presumed
        if missed_at < math.inf and (observed.holder or presumed is not None):
            # Holders that fail together are asked one after another, so the first miss of any of them counts.
            earliest = max(observed.answered_at, missed_at - _SAME_FAULT_SECONDS)
            missed_at = min([missed_at, *(at for at in self._silent_since.values() if at > earliest)])
            return max(missed_at - turn.period * SLOT_SECONDS / 2, (observed.answered_at + missed_at) / 2)
        if presumed is None:
            return None
        return (observed.answered_at + now) / 2
