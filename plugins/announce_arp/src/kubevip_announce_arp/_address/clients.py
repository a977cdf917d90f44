"""Tells TCP clients after a failover that their connections are gone, even if the previous holder died.

The holder periodically lists the connections to its addresses. The election copies that list to the nodes that could
take over (`kubevip.Notes`). The next holder sends each listed client a "tickle": a TCP segment that makes the client
answer, so that the kernel resets the dead connection (`kubevip_netfilter.segments`). An outdated list is harmless,
because a live connection ignores a tickle. So a failover never waits for the list.
"""

from __future__ import annotations

import logging
import time
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from anyio import CapacityLimiter, Event, create_task_group, current_time, sleep

from kubevip import Notes, in_background
from kubevip_netfilter.open_connections import list_connections
from kubevip_netfilter.segments import FOR_CLIENTS, REPEAT_SECONDS, split_ends, tickle

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from kubevip import IPAddress, Tenure

_logger = logging.getLogger("kubevip.address")

TOPIC = "connections"
#: How often a holder lists its connections. The pause is at least LIST_PAUSE times as long as the last listing took.
#: That keeps listing and sending below 2 % of a CPU.
LIST_SECONDS = 1.0
LIST_PAUSE = 70
#: How long to keep the last list of an address that has moved, because the next holder may have to probe first.
LINGER_SECONDS = 10.0
#: The delay of the first tickles. It lets the announcement go first, and leaves the CPUs to the first new clients.
FIRST_SECONDS = 0.1


class ClientList:
    """Publishes the list of this node's connections, and tickles the clients that other nodes have listed.

    :param held: returns the addresses that this node holds.
    :param has_ipvs: returns whether kube-proxy may serve addresses by IPVS.
    :param has_parked: returns whether an address is on every node, so that its connections may outlive a move.
    """

    def __init__(
        self,
        notes: Notes,
        held: Callable[[], Iterable[IPAddress]],
        has_ipvs: Callable[[], bool],
        has_parked: Callable[[], bool],
    ) -> None:
        self._notes = notes
        self._held = held
        self._has_ipvs = has_ipvs
        self._has_parked = has_parked
        self._added: list[tuple[IPAddress, Tenure]] = []  # the addresses whose first tickles are due
        # The packed addresses that were already tickled in each tenure.
        self._tickled: WeakKeyDictionary[Tenure, set[bytes]] = WeakKeyDictionary()
        self._has_added = Event()
        self._limiter = CapacityLimiter(1)

    def count_heard(self) -> int:
        """Return how many connections other nodes have listed."""
        return sum(len(topics.get(TOPIC, ())) for topics in self._notes.heard.values())

    def note_added(self, address: IPAddress, tenure: Tenure) -> None:
        """Tickle the listed clients of an address soon, once each time that this node becomes its holder."""
        if self._notes.heard:
            self._added.append((address, tenure))
            self._has_added.set()

    async def run(self) -> None:
        """List and tickle, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._keep_listing)
            while True:
                await self._has_added.wait()
                await sleep(FIRST_SECONDS)
                noted = self._added
                self._added = []
                self._has_added = Event()
                tenures = {it.packed: tenure for it, tenure in noted if it.packed not in self._tickled.get(tenure, ())}
                for address, tenure in tenures.items():
                    self._tickled.setdefault(tenure, set()).add(address)
                if tenures:
                    tg.start_soon(self._tickle_clients, tenures)

    async def _keep_listing(self) -> None:
        """Publish the list of this node's connections periodically, until cancelled."""
        limiter = CapacityLimiter(1)
        took = 0.0
        listed = frozenset[bytes]()
        held_at: dict[bytes, float] = {}  # when this node last held each address
        while True:
            await sleep(max(LIST_SECONDS, LIST_PAUSE * took))
            now = current_time()
            held = {it.packed for it in self._held()} if self._notes.carriers else set[bytes]()
            held_at = {it: at for it, at in held_at.items() if now - at < LINGER_SECONDS} | dict.fromkeys(held, now)
            if held or listed:
                work = partial(_list, held, listed, held_at.keys() - held, has_ipvs=self._has_ipvs())
                listed, took = await in_background(work, limiter)
                self._notes.write(TOPIC, listed)

    async def _tickle_clients(self, tenures: Mapping[bytes, Tenure]) -> None:
        """Tickle the listed clients of these packed addresses several times, while this node still holds them."""
        listed = await in_background(partial(_select, self._notes.read(TOPIC), tenures), self._limiter)
        if not listed:
            return
        _logger.info("telling the clients of %d connections that their previous holder is gone", len(listed))
        offset = current_time() - time.monotonic()
        for pause in (0.0, *REPEAT_SECONDS):
            await sleep(pause)
            # FOR_CLIENTS has two kinds of tickle, and most clients answer the first. Lenient connection tracking would
            # treat the second kind as the end of a live connection.
            kinds = FOR_CLIENTS if pause and not self._has_parked() else FOR_CLIENTS[:1]
            due = (it for it in listed if tenures[split_ends(it)[0]].valid_until > time.monotonic() + offset)
            try:
                await in_background(partial(tickle, due, kinds), self._limiter)
            except OSError as error:
                _logger.warning("clients cannot be notified: %s (this process needs CAP_NET_RAW)", error.strerror)
                return


def _list(
    held: Collection[bytes], before: Iterable[bytes], lingering: Collection[bytes], *, has_ipvs: bool
) -> tuple[frozenset[bytes], float]:
    """Return the new list of connections, and the CPU time that listing took, in seconds.

    :param lingering: addresses that moved away recently. Their connections are copied from `before`, the last list.
    """
    began = time.thread_time()
    kept = _select(before, lingering) if lingering else []
    listed = list_connections(held, Notes.MOST_RECORDS - len(kept), has_ipvs=has_ipvs) if held else frozenset[bytes]()
    return listed.union(kept) if kept else listed, time.thread_time() - began


def _select(connections: Iterable[bytes], addresses: Collection[bytes]) -> list[bytes]:
    """Return the connections to `addresses`. A record has 12 bytes for IPv4 or 36 for IPv6; others are ignored."""
    return [it for it in connections if len(it) in (12, 36) and split_ends(it)[0] in addresses]
