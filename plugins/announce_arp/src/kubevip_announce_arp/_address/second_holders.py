"""Ends a split brain that no election can end, because the two holders take part in different elections.

That happens when only some nodes have an edit of the election. The probes before a claim keep the latecomer waiting,
but in a network fault nothing answers them. So a holder keeps probing for an address that is *contested*: it has found
the address in use, another machine has asked to have it, or another kubevip has announced it.

A *rival* is another machine that claims a held address with marks (`_arp/marks.py`), and is no member of this node's
election. So a holder never yields to a printer with a duplicate address. This node first counts rounds in which the
rival answers, which leaves a VRRP pair the time to end a split brain by its advertisements. Then it probes for all its
addresses, and the rival's answers decide:

- A holder's probe tells its *rank* for that address. A latecomer, which had found the address in use, has the lower
  rank. Among equals, the lower MAC address has it. A holder answers a probe of a lower rank with a probe of its own,
  and yields only to a probe of a higher rank. So no loss of frames makes both yield.
- A rival that has sent no such probe runs 0.7.0 or earlier, and never yields. This node then counts more rounds, and
  yields to the rival's announcements. The rival's probes may only have been lost, so this node asks for those
  announcements without its rank, to which the rival might yield at the same moment.
"""

from __future__ import annotations

import logging
from itertools import batched
from typing import TYPE_CHECKING, NamedTuple

from anyio import create_task_group, current_time, sleep
from attrs import define

from kubevip import Latest
from kubevip_announce_arp._arp.marks import HOLDING, HOLDING_LATE, is_from_holder
from kubevip_announce_arp._sizes import CHUNK_SIZE
from kubevip_netfilter.frames import probe

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from anyio.abc import TaskGroup

    from kubevip import IPAddress
    from kubevip_announce_arp._arp.segment import Segment
    from kubevip_netfilter.frames import Claim

_logger = logging.getLogger("kubevip.address")

#: The time between two probes on one interface. A holder announces an address at most once a second for a probe.
ROUND_SECONDS = 1.0
#: The rounds in a row in which a rival has to answer, if it has told its rank, and if it has not.
_RANKED_ROUNDS = 3
_UNRANKED_ROUNDS = 6
_YIELD_ROUNDS = 2
#: How long an address stays contested. After a longer fault, the holders' repeated announcements reveal the rival.
CONTESTED_SECONDS = 600.0


class _Contested(NamedTuple):
    """Until when an address is contested, and whether this node has found it in use."""

    until: float
    is_latecomer: bool


@define(eq=False)
class _Conflict:
    """A conflict with the machine whose MAC address is `rival`. The probes for `address` stand for all addresses."""

    rival: bytes
    address: IPAddress
    has_answered: bool = False
    """Whether the rival has claimed `address` in this round."""
    is_ranked: bool = False
    """Whether the rival has told its rank."""
    is_due: bool = False
    """Whether all rounds are counted, so that this node may yield."""


class SecondHolders:
    """Finds rivals, and yields to them. In the event-loop thread only.

    :param is_own: returns whether a MAC address belongs to this machine, which may have two interfaces in one network.
    :param find_served: returns the segment of an address that this node serves now; None for any other address.
    :param list_held: returns the addresses that this node holds.
    :param give_up: withdraws an address, because of this claim of a rival.
    """

    def __init__(
        self,
        *,
        is_own: Callable[[bytes], object],
        find_served: Callable[[IPAddress], Segment | None],
        list_held: Callable[[], Iterable[IPAddress]],
        give_up: Callable[[Claim], None],
    ) -> None:
        self._is_own = is_own
        self._tasks: TaskGroup | None = None
        self._find_served = find_served
        self._list_held = list_held
        self._give_up = give_up
        self._contested: dict[IPAddress, _Contested] = {}  # the next to be probed first
        self._has_contested = Latest(False)
        self._conflicts: dict[Segment, _Conflict] = {}

    def note_in_use(self, address: IPAddress) -> None:
        """Note that another machine has answered a probe for an address that this node wants."""
        self._contest(address, is_latecomer=True)

    def note_claim(self, claim: Claim) -> None:
        """Handle a claim or a probe of a machine that is no member of this node's election."""
        address = claim.address
        segment = self._find_served(address)
        if segment is None or self._tasks is None or self._is_own(claim.hardware_address):
            return
        if claim.is_probe and not claim.marks:  # that machine waits for the address
            self._contest(address, is_latecomer=False)
            return
        has_rank = is_from_holder(claim)
        is_outranked = has_rank and self._is_outranked(segment, claim)
        if has_rank and not is_outranked:
            self._send_probe(segment, address)
        if segment not in self._conflicts and claim.marks:
            self._contest(address, is_latecomer=self._is_latecomer(address))
            self._conflicts[segment] = _Conflict(claim.hardware_address, address)
            self._tasks.start_soon(self._settle, segment)
        conflict = self._conflicts.get(segment)
        if conflict is None or conflict.rival != claim.hardware_address:
            return
        conflict.has_answered |= address == conflict.address
        conflict.is_ranked |= has_rank
        # The kernel of a hung node answers too, so only a frame with marks proves that the rival can serve.
        must_yield = is_outranked if conflict.is_ranked else bool(claim.marks)
        if conflict.is_due and must_yield:
            self._give_up(claim)

    async def run(self) -> None:
        """Look for rivals, and settle the conflicts with them, until cancelled."""
        try:
            async with create_task_group() as self._tasks:
                await self._probe_contested()
        finally:
            self._tasks = None

    async def _probe_contested(self) -> None:
        """Probe for one contested address on each interface in each round."""
        while True:
            await self._has_contested.wait_until(bool)
            await sleep(ROUND_SECONDS)
            now = current_time()
            self._contested = {address: it for address, it in self._contested.items() if it.until > now}
            self._has_contested.set(bool(self._contested))
            probed = set(self._conflicts)
            for address in tuple(self._contested):
                segment = self._find_served(address)
                if segment is not None and segment not in probed:
                    probed.add(segment)
                    self._contested[address] = self._contested.pop(address)
                    await self._probe(segment, [address])

    def _contest(self, address: IPAddress, *, is_latecomer: bool) -> None:
        self._contested[address] = _Contested(current_time() + CONTESTED_SECONDS, is_latecomer)
        self._has_contested.set(True)

    def _is_latecomer(self, address: IPAddress) -> bool:
        return address in self._contested and self._contested[address].is_latecomer

    def _is_outranked(self, segment: Segment, claim: Claim) -> bool:
        """Return whether the sender of a holder's probe has a higher rank than this node."""
        own_rank = (not self._is_latecomer(claim.address), segment.device.hardware_address)
        return (HOLDING in claim.marks, claim.hardware_address) > own_rank

    async def _settle(self, segment: Segment) -> None:
        """Count the rounds of a segment's conflict. If the rival has answered in all, ask it for every address."""
        conflict = self._conflicts[segment]
        rounds = 0
        try:
            while rounds < (_RANKED_ROUNDS if conflict.is_ranked else _UNRANKED_ROUNDS):
                conflict.has_answered = False
                await self._probe(segment, [conflict.address])
                await sleep(ROUND_SECONDS)
                await segment.catch_up()
                if not conflict.has_answered:
                    return
                rounds += 1
            conflict.is_due = True
            await self._probe(segment, [it for it in self._list_held() if self._find_served(it) is segment])
            await sleep(_YIELD_ROUNDS * ROUND_SECONDS)
            await segment.catch_up()
        finally:
            del self._conflicts[segment]

    async def _probe(self, segment: Segment, addresses: Sequence[IPAddress]) -> None:
        """Ask any other holder of these addresses to answer, within the interface's rate limit."""
        for chunk in batched(addresses, CHUNK_SIZE, strict=False):
            await sleep(segment.delay(len(chunk)))
            for address in filter(self._find_served, chunk):
                self._send_probe(segment, address)

    def _send_probe(self, segment: Segment, address: IPAddress) -> None:
        """Send one probe. It tells this node's rank, unless this node is about to yield whatever its rank."""
        mark = HOLDING_LATE if self._is_latecomer(address) else HOLDING
        conflict = self._conflicts.get(segment)
        if conflict is not None and conflict.is_due and not conflict.is_ranked:
            mark = b""
        try:
            segment.send(address, probe(address, segment.device.hardware_address, mark=mark))
        except OSError as error:  # harmless: the link is down, so no rival can answer
            _logger.debug("device=%s: cannot probe: %s", segment.device.name, error)
