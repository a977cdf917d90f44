"""Decides whether the virtual IPs that other nodes hold answer on one link, and since when they do not. No I/O.

The election only says which node may hold an address. So a standby node asks for the addresses itself, as a client
would. Each round asks for the next in turn, however many there are, and for one that was not answered. A quiet round
also asks two other holders for one address each, so that the start of an outage is known to within a second.

A reply counts as the holder's unless another node keeps probing for the address, which it does while a stranger has it.
A holder cannot be recognized by its marks alone, because keepalived and kube-vip take part in some elections.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from attrs import define

from kubevip_netfilter.neighbours import INTERVAL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from kubevip import IPAddress
    from kubevip_netfilter.neighbours import Received

_MAX_MISSES = 3  # an address is down after this many requests without its holder's reply
_OTHER_HOLDERS = 2  # in one round
_PROBED_SECONDS = 3.0  # longer than any pause between the probes of a node that waits for an address


@define(eq=False)
class Observed:
    """Records the replies for one address. Times are those of the requests."""

    replier: bytes = b""
    """The MAC address of the machine that replied last, or announced the address."""
    is_member: bool = False
    """Whether `replier` has announced the address as a member of the election."""
    replier_since: float = -math.inf
    """Since when `replier` is that machine."""
    answered_at: float = -math.inf
    missed_at: float = math.inf
    """When the first request since `answered_at` was not answered by the holder."""
    misses: int = 0
    stranger: bytes = b""
    """The MAC address of the machine that replied to the last request instead of the holder."""
    probed_at: float = -math.inf
    prober: bytes = b""
    """The MAC address of the node that probed last."""

    @property
    def is_down(self) -> bool:
        """Whether no holder answers for the address."""
        return self.misses >= _MAX_MISSES

    @property
    def is_answered(self) -> bool:
        """Whether a holder has answered or announced the address, and has not missed a request since."""
        return bool(self.replier) and not self.misses


class HolderCheck:
    """The addresses on one link. `changed` gets an address that went down or came back, or got another stranger."""

    def __init__(self, changed: Callable[[IPAddress], None]) -> None:
        self.observed: dict[IPAddress, Observed] = {}  # the next in turn first
        self._changed = changed
        self._suspects: dict[IPAddress, None] = {}  # missed or probed for, but not down yet
        self._down: dict[IPAddress, None] = {}
        self._samples: dict[bytes, IPAddress] = {}  # by MAC address: the last answered address; the oldest answer first
        self._asked_at = -math.inf
        self._is_hurried = False  # whether rounds follow each other without a pause, which leaves no room for samples
        self._silent_since: dict[bytes, float] = {}  # by MAC address: the first request that a holder has missed

    @property
    def has_suspects(self) -> bool:
        """Whether the next round should begin at once."""
        return bool(self._suspects)

    def reset(self, address: IPAddress, observed: Observed | None) -> None:
        """Replace all that is known about an address; None stops the requests for it."""
        was_down = address in self._down
        self._suspects.pop(address, None)
        self._down.pop(address, None)
        if observed is None:
            self.observed.pop(address, None)
        else:
            self.observed[address] = observed
            self._silent_since.pop(observed.replier, None)
        if was_down:
            self._changed(address)

    def note_answer(self, address: IPAddress, replier: bytes, at: float, *, is_member: bool) -> None:
        """Note that a holder has replied for an address, or has announced it."""
        before = self.observed[address]
        since = before.replier_since if before.replier == replier else at
        answered = Observed(replier, is_member, since, answered_at=at, probed_at=before.probed_at, prober=before.prober)
        self.reset(address, answered)
        self._samples.pop(replier, None)
        self._samples[replier] = address

    def has_new_holder(self, address: IPAddress, since: float) -> bool:
        """Return whether the holder that was elected at the time `since` has answered for an address."""
        observed = self.observed[address]
        # The previous holder's last frames may be read late. Or this node has learned of the election late.
        return observed.replier_since >= since or observed.answered_at >= since + INTERVAL_SECONDS

    def dismiss(self, address: IPAddress) -> None:
        """Stop suspecting an address that this node has assigned, and keep the times for the outage's estimate."""
        self._suspects.pop(address, None)

    def choose(self) -> Iterator[tuple[IPAddress, Observed]]:
        """Yield the addresses to ask for in the next round."""
        in_turn = next(iter(self.observed), None)
        doubtful = next(iter(self._suspects or self._down), None)
        samples = self._list_samples(in_turn) if in_turn and not self._is_hurried and not self._suspects else ()
        for address in {in_turn, doubtful, *samples}:
            if address is not None:
                observed = self.observed[address] = self.observed.pop(address)
                yield address, observed

    def _list_samples(self, in_turn: IPAddress) -> list[IPAddress]:
        """Return an address of each of the holders that have not answered for longest, except the holder in turn."""
        for holder, address in tuple(self._samples.items()):
            observed = self.observed.get(address, Observed())
            if observed.replier != holder or not observed.is_answered:
                del self._samples[holder]
        asked_anyway = self.observed[in_turn].replier
        return [address for holder, address in self._samples.items() if holder != asked_anyway][:_OTHER_HOLDERS]

    def record(self, asked: Collection[tuple[IPAddress, Observed]], received: Received, asked_at: float) -> None:
        """Record the frames of the round that has asked for these addresses."""
        self._is_hurried = asked_at < self._asked_at + INTERVAL_SECONDS / 2
        self._asked_at = asked_at
        for claim in received.others:
            observed = self.observed.get(claim.address) if claim.is_probe and not claim.marks else None
            if observed is not None:
                observed.probed_at = asked_at
                observed.prober = claim.hardware_address
                if not observed.is_down and not observed.is_member and not self._suspects:
                    self._suspects[claim.address] = None
        for address, observed in asked:
            if self.observed.get(address) is not observed:  # it was announced meanwhile
                continue
            repliers = [reply.hardware_address for reply in received.replies if reply.address.packed == address.packed]
            is_member = observed.is_member and observed.replier in repliers
            is_contested = asked_at <= observed.probed_at + _PROBED_SECONDS and repliers != [observed.prober]
            if is_member or (repliers and not is_contested):
                replier = observed.replier if is_member else repliers[0]
                self.note_answer(address, replier, asked_at, is_member=is_member)
                continue
            if observed.replier:
                self._silent_since.setdefault(observed.replier, asked_at)
            if received.replies:  # otherwise the fault may be that of this node's own link
                observed.missed_at = min(observed.missed_at, asked_at)
                self._count_miss(address, observed, repliers[0] if repliers else b"")

    def _count_miss(self, address: IPAddress, observed: Observed, stranger: bytes) -> None:
        before = observed.is_down, observed.stranger
        observed.misses += 1
        observed.stranger = stranger
        if not observed.is_down:
            self._suspects[address] = None
            return
        self._suspects.pop(address, None)
        self._down.pop(address, None)
        self._down[address] = None
        if before != (True, stranger):
            self._changed(address)

    def estimate_outage_start(self, address: IPAddress, presumed: float | None, now: float) -> float | None:
        """Return when an address stopped answering: `presumed`, unless the replies contradict it."""
        observed = self.observed.get(address, Observed())
        # With many addresses, the holder has probably missed the request for another one.
        silent_since = self._silent_since.get(observed.replier, math.inf)
        missed_at = min(observed.missed_at, silent_since if silent_since > observed.answered_at else math.inf)
        if presumed is not None and observed.answered_at <= presumed <= missed_at:
            return presumed
        if missed_at < math.inf and (observed.replier or presumed is not None):
            return max(missed_at - INTERVAL_SECONDS / 2, (observed.answered_at + missed_at) / 2)
        if presumed is None:
            return None
        return min(observed.answered_at + INTERVAL_SECONDS / 2, (observed.answered_at + now) / 2)
