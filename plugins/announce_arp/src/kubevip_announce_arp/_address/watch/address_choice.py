"""Chooses the virtual IP that a standby asks for next on one link, and decides which misses count. No I/O.

An address is *answered* while a peer that is alive replies for it. It needs no frame of its own then, because the link
check asks that peer anyway. Every other address is *unanswered*: its holder is unknown, is no kubevip node, or has
missed a request. After three misses the address is down. Before that it is *suspected*, and so is an address that
probably fails together with another.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from kubevip_announce_arp._address.watch.holder_check import SUSPECTED, Answer
from kubevip_announce_arp._address.watch.link_check import State

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip import IPAddress
    from kubevip_announce_arp._address.watch.holder_check import HolderCheck, Observed
    from kubevip_announce_arp._address.watch.link_check import LinkCheck
    from kubevip_announce_arp._address.watch.neighbours import Neighbours
    from kubevip_netfilter.frames import Claim

_SLOTS_PER_SECOND = 2  # roughly
_MAX_NODES_PER_SECOND = 2  # that ask for an unanswered address


class AddressChoice:
    """The order of the requests for virtual IPs on one link.

    :param may_ask: returns whether this node stands by for an address.
    :param has_frame: returns whether the interface can send a request for an address.
    """

    def __init__(
        self,
        holders: HolderCheck,
        check: LinkCheck,
        neighbours: Neighbours,
        may_ask: Callable[[IPAddress], bool],
        has_frame: Callable[[IPAddress], bool],
    ) -> None:
        self.got_reply = False
        """Whether any machine replied in the last slot with requests."""
        self._holders = holders
        self._check = check
        self._neighbours = neighbours
        self._may_ask = may_ask
        self._has_frame = has_frame

    def find_held(self, holder: bytes) -> Observed | None:
        """Return the next address to ask a peer for."""
        return self._find(lambda it: it.holder == holder and it.state is not Answer.DOWN)

    def find_unanswered(self, own_mac: bytes, slot: int) -> Observed | None:
        """Return the unanswered address to ask for in a slot, a suspected one first."""
        if missed := self._find(lambda it: it.has_missed and it.state in SUSPECTED):
            return missed  # this node has missed a reply itself, so it asks again at once
        alive = {peer.mac for peer in self._neighbours.list_alive()}
        if not _is_own_second(own_mac, alive, slot):
            return None
        suspected = self._find(lambda it: it.state in SUSPECTED)
        return suspected or self._find(lambda it: it.holder not in alive or it.state is not Answer.ANSWERED)

    def needs_reply(self, observed: Observed) -> bool:
        """Return whether some machine has to reply before a second miss counts, because this link may be dead."""
        return observed.state is Answer.MISSED_ONCE and not self.got_reply

    def record(self, asked_for: Sequence[Observed], replies: Sequence[Claim], asked_at: float) -> None:
        """Pass the result of a slot with requests to the holder check."""
        for observed in asked_for:
            before = observed.state
            if self._may_ask(observed.address) and (replies or not self.needs_reply(observed)):
                self._holders.record(observed, replies, asked_at)
            if (before, observed.state) == (Answer.MISSED_TWICE, Answer.DOWN):
                self._suspect_next(observed.holder, asked_at)
        self.got_reply = bool(replies)
        # The peers are silent, but a client has replied in an earlier slot. So this node's link is not the cause of the
        # misses, and the holder check may take them as the start of an outage.
        if not replies and self._check.reaches_others:
            self._holders.confirmed_at = asked_at

    def _suspect_next(self, holder: bytes | None, at: float) -> None:
        """Suspect the next address of a holder that has lost one, so that it is asked for sooner.

        After that holder's last address comes one of another holder, because the loss of a quorum takes all down.
        """
        unsuspected = (Answer.UNKNOWN, Answer.ANSWERED)
        if observed := self._find(lambda it: it.holder == holder and it.state in unsuspected):
            observed.state = Answer.MISSED_ONCE
            observed.missed_at = at
        elif observed := self._find(lambda it: it.state in unsuspected):
            observed.state = Answer.MISSED_ONCE  # its holder has missed nothing, so the request can wait

    def _find(self, matches: Callable[[Observed], bool]) -> Observed | None:
        """Return the first matching address that this node can ask for now."""
        if self._check.state is not State.WORKING:  # a miss would prove nothing
            return None
        for observed in self._holders.observed.values():
            if matches(observed) and self._may_ask(observed.address) and self._has_frame(observed.address):
                return observed
        return None


def _is_own_second(own_mac: bytes, peers: set[bytes], slot: int) -> bool:
    """Return whether this node may ask for an unanswered address in a slot.

    All nodes would ask the same machine, whose replies are limited too. So they share the seconds, by MAC address.
    """
    place = sum(mac < own_mac for mac in peers)
    period_seconds = math.ceil((len(peers) + 1) / _MAX_NODES_PER_SECOND)
    return (slot // _SLOTS_PER_SECOND + place) % period_seconds == 0
