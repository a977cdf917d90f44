"""Follows the flows of direct return: counts them, ends those without a backend, and copies them between nodes.

A holder writes its flows as notes (`kubevip.Notes`), and each standby keeps its own equal to them. So a connection
keeps its backend through a takeover, although the backends have changed since it began.
"""

from __future__ import annotations

import logging
import time
from collections import Counter, defaultdict
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, NamedTuple, Protocol

from anyio import CapacityLimiter, Event, move_on_after

from kubevip import Latest, Notes, in_background, in_turns
from kubevip_proxy_nft._kernel.counters import Counted
from kubevip_proxy_nft._rules.balanced import TRANSPORTS
from kubevip_proxy_nft._rules.direct import listener_of, split_flow

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from kubevip_proxy_nft._direct.table import DirectTable
    from kubevip_proxy_nft._kernel.tickles import Tell

log = logging.getLogger("kubevip.nft")

TOPIC = "flows"
#: How often the flows are read. With many, the pause is so many times as long as that takes.
ROUND_SECONDS, ROUND_PAUSE = 1.0, 70
#: About so long each listener takes in the event loop.
_OWNER_SECONDS = 20e-6
#: By the version of IP, how long a flow is.
_FLOW_BYTES = {4: 21, 6: 45}


class Wish(NamedTuple):
    """Tells the node which flows of a listener to keep, and whether to share them."""

    numbers: Collection[bytes]
    """Of the backends whose connections go on."""
    is_listening: bool
    is_source: bool
    """Whether this node's flows count: it holds the address, or did a moment ago."""


class FlowOwner(Protocol):
    """A listener with direct return."""

    def state_wish(self) -> Wish:
        """Return what is to happen with its flows."""
        ...

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record its counts, by the numbers of backends."""


class _Round(NamedTuple):
    own: frozenset[bytes]
    ended: list[bytes]
    counts: Mapping[bytes, Mapping[bytes, Counted]]
    seconds: float


class Flows:
    """Goes through the flows of all `owners`, by their keys, again and again."""

    def __init__(self, tables: Mapping[int, DirectTable], notes: Notes, tell: Tell) -> None:
        self._tables, self._notes, self._tell = tables, notes, tell
        self.owners: dict[bytes, FlowOwner] = {}
        self._wake, self._asked, self._done = Event(), 0, Latest(0)

    def hurry(self) -> None:
        """Begin the next round now."""
        self._asked += 1
        self._wake.set()

    async def settle(self) -> None:
        """Return after a round that began later than this call."""
        self.hurry()
        asked = self._asked
        await self._done.wait_until(lambda done: done >= asked)

    async def run(self) -> None:
        """Make rounds until cancelled."""
        limiter, last, repairs = CapacityLimiter(1), _Round(frozenset(), [], {}, 0.0), 0
        took = 0.0
        while True:
            with move_on_after(max(ROUND_SECONDS, ROUND_PAUSE * took) if self.owners or last.own else None):
                await self._wake.wait()
            self._wake, asked = Event(), self._asked
            wishes = {key: it.state_wish() async for key, it in in_turns(tuple(self.owners.items()))}
            for table in self._tables.values():
                await table.settle()  # or a tickled client would meet its old backend again
            repaired = sum(table.repairs.value for table in self._tables.values())
            lost = last.own if repaired != repairs else frozenset[bytes]()
            try:
                last = await in_background(partial(self._go_round, wishes, self._notes.read(TOPIC), lost), limiter)
            except OSError as error:  # while a table is made anew
                log.debug("flows cannot be read: %s", error)
            else:
                if repaired == sum(table.repairs.value for table in self._tables.values()):
                    repairs = repaired
                self._notes.write(TOPIC, last.own)
                await self._tell(last.ended, ())
                async for key, owner in in_turns(tuple(self.owners.items())):
                    owner.count(last.counts.get(key, {}))
            took = last.seconds + _OWNER_SECONDS * len(wishes)
            self._done.set(asked)

    def _go_round(self, wishes: Mapping[bytes, Wish], heard: frozenset[bytes], lost: frozenset[bytes]) -> _Round:
        """Bring the kernel's flows in line. `lost` were this node's own before another program replaced its table."""
        began, own, ended = time.thread_time(), list[bytes](), list[bytes]()
        counts: defaultdict[bytes, defaultdict[bytes, Counted]] = defaultdict(lambda: defaultdict(Counted))
        for version, table in self._tables.items():
            if not table.is_installed:
                continue
            present, gone, open_flows = table.read_flows(), list[bytes](), Counter[tuple[bytes, bytes]]()
            missing = [it for it in (heard | lost) - present if len(it) == _FLOW_BYTES[version]]
            for flow in chain(present, lost.intersection(missing)):
                wish = wishes.get(key := listener_of(flow))
                if wish is None and table.has_listener(key):  # it is new, or still the previous version's
                    continue
                if wish is None or flow[-4:] not in wish.numbers:
                    gone.append(flow)
                    if wish is not None and wish.is_listening and flow[0] == TRANSPORTS["tcp"]:
                        address, own_port, client, port = split_flow(flow)
                        ended.append(address + client + own_port + port)
                elif wish.is_source:
                    own.append(flow)
                    open_flows[key, flow[-4:]] += 1
                elif flow not in heard:
                    gone.append(flow)
            wanted = (it for it in missing if _is_wanted(it, wishes.get(listener_of(it)), was_own=it in lost))
            with suppress(PermissionError):  # without CAP_NET_RAW; the listeners report that
                table.change_flows(gone, is_added=False)
                table.change_flows(wanted, is_added=True)
            for (key, number), count in open_flows.items():
                counts[key][number].connections = count
            for key, accepted in table.read_counts():
                counts[key[:-4]][key[-4:]].accepted = accepted
        return _Round(frozenset(islice(own, Notes.MOST_RECORDS)), ended, counts, time.thread_time() - began)


def _is_wanted(flow: bytes, wish: Wish | None, *, was_own: bool) -> bool:
    """Return whether to add a flow. A holder takes none from others: it would bring back those that have ended."""
    return wish is not None and flow[-4:] in wish.numbers and (was_own or not wish.is_listening)
