"""Decides whether one link of this node passes frames, from the replies of its neighbours. No I/O.

A link can have carrier and still be dead, as when a VLAN is missing on the switch. In each round, the node asks the
neighbour that replied last. After a missed reply it also asks the others. The link has failed if all stay silent.

The neighbours that count are the gateway and the *peers*, the other machines that run kubevip. The reply of any other
machine proves little, because that machine may be cut off together with this node, on the same hypervisor. But if there
is only one peer and no gateway, its silence may just mean that it is switched off. Other machines then decide.

A node whose link has failed is still better off if another machine replies. If the links of all its peers are dead, it
is the only node that can serve.

The check begins when a peer has replied. So a network that never lets nodes hear each other moves nothing. The
check also begins on a link that has a gateway, and on which this node has never heard any machine.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_announce_arp._arp.marks import HELLO, HERE
from kubevip_netfilter.neighbours import Rounds

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping

    from kubevip import IPAddress
    from kubevip_announce_arp._address.watch.requests import Requests
    from kubevip_netfilter.frames import Claim
    from kubevip_netfilter.neighbours import Received

_MAX_MISSES = 4  # 1.6 to 2.6 s after the fault
_MAX_KNOWN = 3  # peers, and as many other machines
#: The further neighbours that one round asks. Switches with ARP inspection allow a port only 15 requests a second.
_ASKED_AT_ONCE = 2
_SEARCH_ROUNDS = 5  # every fifth round looks for the peers and the gateway that have not replied yet


class LinkCheck:
    """The neighbours on one link, and the results of asking them. Neighbours are keyed by their MAC address.

    :param vips: the virtual IPs, which move and so identify no neighbour.
    """

    def __init__(self, vips: Container[IPAddress]) -> None:
        self.rounds = Rounds(_MAX_MISSES)
        self.rounds_of_anybody = Rounds(_MAX_MISSES)
        """Like `rounds`, but the reply of any machine counts."""
        self.has_begun = False
        self.gateway: IPAddress | None = None
        self.peers: dict[bytes, IPAddress | None] = {}
        """The address of each peer if it is known, the most recently heard last."""
        self._others: dict[bytes, IPAddress | None] = {}
        self._vips = vips
        self._gateway_mac = b""
        self._last_replier = b""
        self._turn = 0
        self._owes_greeting = False

    def restore(self, peers: Mapping[bytes, IPAddress | None]) -> None:
        """Continue the check with the peers that were known before this process started, if it had begun."""
        self.peers = dict(peers)
        self.has_begun = bool(peers)
        self._last_replier = next(iter(peers), b"")

    def make_requests(self, requests: Requests) -> Iterator[bytes]:
        """Yield the frames of the next round."""
        turn = self._turn
        is_searching = turn % _SEARCH_ROUNDS == 0
        if self.rounds.misses % 2 or turn == 0 or (is_searching and not self.has_begun):
            yield requests.greet(HELLO)
        elif self._owes_greeting:
            yield requests.greet(HERE)
        self._owes_greeting = False

        known = self.peers | (self._others if self._needs_others else {})
        asks = {mac: _ask(requests, mac, address) for mac, address in known.items()}
        if self.gateway is not None:
            asks[self._gateway_mac] = requests.ask_for(self.gateway)  # a broadcast, because its MAC address may change
        if not self.has_begun:
            yield from (frame for mac, frame in asks.items() if mac in self.peers or not mac)
            return
        yield asks.pop(self._last_replier, b"")
        if self.rounds.misses:
            further = [*asks.values()]
            start = (self.rounds.misses - 1) * _ASKED_AT_ONCE % max(len(further), 1)
            yield from (further[start:] + further[:start])[:_ASKED_AT_ONCE]
            if self._others and not self._needs_others and not self.rounds.misses % 2:  # a round without a greeting
                yield _ask(requests, *self._choose_other())
        elif is_searching or turn < _SEARCH_ROUNDS:
            yield from (frame for mac, frame in asks.items() if not mac or (mac in self.peers and not self.peers[mac]))

    def _choose_other(self) -> tuple[bytes, IPAddress | None]:
        """Return the other machine that was heard last. While no machine replies, return each in turn."""
        newest_first = [*reversed(self._others.items())]
        unanswered = max(self.rounds_of_anybody.misses // 2 - 1, 0)
        return newest_first[unanswered % len(newest_first)]

    def record(self, received: Received) -> None:
        """Record the frames that a round has received."""
        for claim in (*received.others, *received.replies):
            self._learn(claim)
        repliers = [reply.hardware_address for reply in received.replies]
        self._gateway_mac = next(
            (reply.hardware_address for reply in received.replies if reply.address == self.gateway), self._gateway_mac
        )
        peers = [mac for mac in repliers if mac in self.peers]
        is_cut_off = self.gateway is not None and not (self._gateway_mac or self.peers or self._others)
        self.has_begun |= bool(peers) or (is_cut_off and self._turn >= _SEARCH_ROUNDS)
        self._turn += 1
        self.rounds_of_anybody.record(is_answered=bool(repliers))
        if not self._needs_others:
            repliers = [mac for mac in repliers if mac in self.peers or mac == self._gateway_mac]
        best = peers or repliers
        if best and self._last_replier not in best:
            self._last_replier = best[-1]

        self.rounds.record(is_answered=bool(repliers) or not self.has_begun)
        hears_others = any(claim.hardware_address not in self.peers for claim in received.others)
        if self._needs_others and hears_others and not self.rounds.has_failed:  # some machines ask, but never reply
            self.rounds.misses = min(self.rounds.misses, 1)

    @property
    def _needs_others(self) -> bool:
        """Whether the failure of a single machine would silence all neighbours that count."""
        return len(set(filter(None, self.peers.values()))) + bool(self._gateway_mac) < 2

    def _learn(self, claim: Claim) -> None:
        """Remember the sender of a frame. If too many are known, forget one whose address is unknown, or the oldest."""
        sender = claim.hardware_address
        is_greeting = HELLO in claim.marks or HERE in claim.marks
        self._owes_greeting |= HELLO in claim.marks
        known = self.peers if claim.marks or sender in self.peers else self._others
        address = known.pop(sender, None) or self._others.pop(sender, None)
        is_own_address = not claim.is_probe and claim.address not in self._vips and (is_greeting or not claim.marks)
        if is_own_address and (is_greeting or address is None or known is self._others):
            address = claim.address
        known[sender] = address
        if len(known) > _MAX_KNOWN:
            del known[min((mac for mac in known if mac != self._last_replier), key=lambda mac: bool(known[mac]))]


def _ask(requests: Requests, mac: bytes, address: IPAddress | None) -> bytes:
    return requests.ping(mac) if address is None else requests.ask_for(address, mac)
