"""Maintains the flows of direct server return (DSR): the kernel's records of which backend has each connection.

About once a second, a *round* reads all flows from the kernel. It counts them, deletes those whose backend is gone, and
replicates the rest: the node that holds the virtual IP publishes its flows as `kubevip.Notes`, and each standby node
copies them into its own kernel. So a connection keeps its backend after a failover, even if the set of backends has
changed since it was opened.

A flow is a byte string that starts with the transport protocol, and ends with the four-byte number of its backend. When
a TCP flow is deleted, its client gets a "tickle" ACK, which makes the client send a packet and notice the loss at once.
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
    from kubevip_proxy_nft._kernel.tickles import SendTickles

log = logging.getLogger("kubevip.nft")

TOPIC = "flows"
#: How often the flows are read. With many flows, the pause is ROUND_PAUSE times as long as the last round took.
ROUND_SECONDS = 1.0
ROUND_PAUSE = 70
#: The approximate event loop time that each listener needs in a round.
_OWNER_SECONDS = 20e-6
#: By the version of IP, how long a flow is.
_FLOW_BYTES = {4: 21, 6: 45}


class FlowPolicy(NamedTuple):
    """Tells the node which flows of a listener to keep, and whether to share them."""

    numbers: Collection[bytes]
    """The ids of the backends whose connections stay open."""
    is_listening: bool
    is_source: bool
    """Whether this node's flows are authoritative, because it holds the virtual IP or held it a moment ago."""


class FlowOwner(Protocol):
    """A listener with DSR."""

    def get_flow_policy(self) -> FlowPolicy:
        """Return which of the listener's flows to keep."""
        ...

    def count(self, counts: Mapping[bytes, Counted]) -> None:
        """Record its counts, by the numbers of backends."""


class _Round(NamedTuple):
    """The result of one round."""

    own: frozenset[bytes]
    """The flows that this node publishes."""
    ended: list[bytes]
    """The addresses and ports of the TCP connections whose backend is gone."""
    counts: Mapping[bytes, Mapping[bytes, Counted]]
    """By the listener's key and the backend's number."""
    seconds: float
    """The CPU time that the round took."""


class Flows:
    """Periodically reconciles the kernel's flows with the policies of the listeners in `owners`."""

    def __init__(self, tables: Mapping[int, DirectTable], notes: Notes, send_tickles: SendTickles) -> None:
        self._tables = tables
        self._notes = notes
        self._send_tickles = send_tickles
        self.owners: dict[bytes, FlowOwner] = {}
        """The listeners (balanced ports), by their keys."""
        self._wake = Event()
        self._requested = 0  # counts the calls of `request_round`
        self._done = Latest(0)  # the value of `_requested` when the last finished round began

    def request_round(self) -> None:
        """Begin the next round now."""
        self._requested += 1
        self._wake.set()

    async def settle(self) -> None:
        """Return after a round that began later than this call."""
        self.request_round()
        requested = self._requested
        await self._done.wait_until(lambda done: done >= requested)

    async def run(self) -> None:
        """Make rounds until cancelled."""
        limiter = CapacityLimiter(1)
        last = _Round(frozenset(), [], {}, 0.0)
        repairs = 0
        took = 0.0
        while True:
            with move_on_after(max(ROUND_SECONDS, ROUND_PAUSE * took) if self.owners or last.own else None):
                await self._wake.wait()
            self._wake = Event()
            requested = self._requested
            policies = {key: it.get_flow_policy() async for key, it in in_turns(tuple(self.owners.items()))}
            for table in self._tables.values():
                await table.settle()  # otherwise a tickled client would get its old backend again
            # A table that was repaired since the last round is empty, so this node's flows must be added again.
            repaired = sum(table.repairs.value for table in self._tables.values())
            lost = last.own if repaired != repairs else frozenset[bytes]()
            try:
                last = await in_background(
                    partial(self._reconcile_flows, policies, self._notes.read(TOPIC), lost), limiter
                )
            except OSError as error:  # while a table is made again
                log.debug("flows cannot be read: %s", error)
            else:
                if repaired == sum(table.repairs.value for table in self._tables.values()):
                    repairs = repaired
                self._notes.write(TOPIC, last.own)
                await self._send_tickles(last.ended, ())
                async for key, owner in in_turns(tuple(self.owners.items())):
                    owner.count(last.counts.get(key, {}))
            took = last.seconds + _OWNER_SECONDS * len(policies)
            self._done.set(requested)

    def _reconcile_flows(
        self, policies: Mapping[bytes, FlowPolicy], received: frozenset[bytes], lost: frozenset[bytes]
    ) -> _Round:
        """Add and delete flows in the kernel.

        :param received: the flows that other nodes have published.
        :param lost: this node's flows from before another program replaced its table.
        """
        began = time.thread_time()
        own = list[bytes]()
        ended = list[bytes]()
        counts: defaultdict[bytes, defaultdict[bytes, Counted]] = defaultdict(lambda: defaultdict(Counted))
        for version, table in self._tables.items():
            if not table.is_installed:
                continue
            present = table.read_flows()
            gone = list[bytes]()
            open_flows = Counter[tuple[bytes, bytes]]()
            missing = [it for it in (received | lost) - present if len(it) == _FLOW_BYTES[version]]
            for flow in chain(present, lost.intersection(missing)):
                key = listener_of(flow)
                backend_number = flow[-4:]
                policy = policies.get(key)
                if policy is None and table.has_listener(key):  # the listener is new, or still the previous version's
                    continue
                if policy is None or backend_number not in policy.numbers:  # the listener or the backend is gone
                    gone.append(flow)
                    if policy is not None and policy.is_listening and flow[0] == TRANSPORTS["tcp"]:
                        address, own_port, client, port = split_flow(flow)
                        ended.append(address + client + own_port + port)
                elif policy.is_source:
                    own.append(flow)
                    open_flows[key, backend_number] += 1
                elif flow not in received:  # a copy of a flow that its source no longer publishes
                    gone.append(flow)
            wanted = (it for it in missing if _is_wanted(it, policies.get(listener_of(it)), was_own=it in lost))
            with suppress(PermissionError):  # without CAP_NET_RAW; the listeners report that
                table.change_flows(gone, is_added=False)
                table.change_flows(wanted, is_added=True)
            for (key, number), count in open_flows.items():
                counts[key][number].connections = count
            for key, accepted in table.read_counts():
                counts[key[:-4]][key[-4:]].accepted = accepted
        return _Round(frozenset(islice(own, Notes.MOST_RECORDS)), ended, counts, time.thread_time() - began)


def _is_wanted(flow: bytes, policy: FlowPolicy | None, *, was_own: bool) -> bool:
    """Return whether to add a flow. A holder ignores the flows of other nodes, which could revive closed flows."""
    return policy is not None and flow[-4:] in policy.numbers and (was_own or not policy.is_listening)
