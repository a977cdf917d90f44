"""Probes whether backends are set up for direct server return (DSR), which needs the virtual IP on each backend.

A health check cannot tell, because it uses a backend's own address. Listeners register their probes with `follow`, and
read the result with `evaluate`.

A probe is a SYN to the virtual IP, sent with the backend as the next hop, followed by a RST. The reply comes from the
virtual IP, so this node's stack would drop it; the nftables table records it instead. A second probe goes to the
backend's own address, to distinguish a missing virtual IP from a machine that is down. UDP backends get the same TCP
probes, and refuse them.

A server with a full accept queue ignores a SYN, but must not lose its connections for that. So each probe starts with
an ACK, to which the backend always replies with a RST.
"""

from __future__ import annotations

import logging
import struct
import time
from contextlib import closing
from functools import partial
from heapq import nsmallest
from ipaddress import ip_address
from typing import TYPE_CHECKING, NamedTuple

from anyio import CapacityLimiter, Event, sleep
from attrs import define

from kubevip import in_background, in_turns
from kubevip_netfilter.devices import find_route
from kubevip_netfilter.segments import ACK, RST, SYN, RawSender, segment
from kubevip_netfilter.translation import words
from kubevip_proxy_nft._rules.direct import ANSWER_SECONDS, ANSWERS, PASSED_HOPS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from kubevip_proxy_nft._direct.table import DirectTable

log = logging.getLogger("kubevip.nft")

#: A round of probes waits WAIT_SECONDS for the replies. The next round starts REST_SECONDS later.
WAIT_SECONDS = 0.5
REST_SECONDS = 0.6
#: If there are more probes than this, they are spread over several rounds.
PROBES_PER_ROUND = 100
#: The number of unanswered probes in a row after which a backend is down.
FALL = 3
#: Each probe of a round has a source port of its own, from this one on: below those that Linux gives to clients.
_FIRST_PORT = 2000

#: The destination address of a probe, its port, and the address of the backend that it is sent to.
Probe = tuple[bytes, int, bytes]


class Verdict(NamedTuple):
    """Why a backend cannot serve an address, and whether its open connections are lost, too."""

    reason: str
    ends_connections: bool = True


@define
class _Result:
    answer: str = ""  # the last one: one of `ANSWERS`, or "routed" for a backend that is no neighbour
    timeouts: int = 0  # unanswered probes since that answer
    probed_in: int = -1  # the number of the last round that sent this probe


class Probes:
    """Sends the probes that listeners want, and keeps their results."""

    def __init__(self, tables: Mapping[int, DirectTable]) -> None:
        self._tables = tables
        self._wanted: dict[Callable[[], None], Collection[Probe]] = {}
        self._results: dict[Probe, _Result] = {}
        self._has_probes = Event()
        self.problem = ""
        """Why no probe can be sent."""

    def follow(self, changed: Callable[[], None], probes: Collection[Probe]) -> None:
        """Send `probes` from now on, and call `changed` when the result of `evaluate` may have changed."""
        self._wanted[changed] = {*probes, *((backend, port, backend) for _, port, backend in probes)}
        if not probes:
            del self._wanted[changed]
        self._has_probes.set()

    def evaluate(self, probe: Probe, *, is_tcp: bool) -> Verdict | None:
        """Return the fault of a backend; None while none is known."""
        address, port, backend = probe
        via_vip = self._results.get(probe) or _Result()
        via_own_address = self._results.get((backend, port, backend)) or _Result()
        is_machine_up = bool(via_own_address.answer) and via_own_address.timeouts < FALL
        if via_vip.answer == "routed":
            return Verdict("it is behind a router, and direct server return needs it on a segment of this node")
        if via_vip.timeouts >= FALL and is_machine_up:
            return Verdict(f"it does not answer for {ip_address(address)}: put that on its lo, as `kubevip plan` shows")
        if via_vip.timeouts >= FALL and via_vip.answer:
            return Verdict("it stopped responding")
        if is_tcp and is_machine_up and (via_vip.answer, via_own_address.answer) == ("refused", "accepted"):
            return Verdict(f"its server does not listen on {ip_address(address)}", ends_connections=False)
        return None

    async def run(self) -> None:
        """Probe until cancelled."""
        limiter = CapacityLimiter(1)
        number = 0
        while True:
            if not self._wanted:
                self._results = {}
                self._has_probes = Event()
                await self._has_probes.wait()
            await sleep(REST_SECONDS)
            number += 1
            await self._run_round(number, limiter)

    async def _run_round(self, number: int, limiter: CapacityLimiter) -> None:
        """Send the probes that are due, record the replies, and notify the listeners whose results have changed."""
        wanted = (probe for probes in self._wanted.values() for probe in probes)
        results = self._results = {probe: self._results.get(probe) or _Result() for probe in wanted}
        due = _choose_probes(results)
        began = time.monotonic()
        old_problem = self.problem
        try:
            answers = await in_background(partial(self._send, due), limiter)
            await sleep(WAIT_SECONDS)
            received = await in_background(partial(self._read, due), limiter)
            self.problem = ""
        except PermissionError:
            answers = {}
            received = {}
            self.problem = "backends are not probed: kubevip lacks CAP_NET_RAW"
        except OSError as error:  # while a table is made again
            log.debug("backends cannot be probed: %s", error)
            return

        # A missing reply proves nothing if the recorded replies have expired, or if no backend replied at all,
        # because this node may be cut off.
        is_conclusive = bool(received) and time.monotonic() - began < ANSWER_SECONDS
        answers = answers | received
        changed = {it for it in due if _record(results[it], answers.get(it, ""), number, counts_timeout=is_conclusive)}

        problem_changed = old_problem != self.problem
        callbacks = [it for it, probes in self._wanted.items() if problem_changed or not changed.isdisjoint(probes)]
        async for notify in in_turns(callbacks):
            notify()

    def _send(self, probes: Sequence[Probe]) -> dict[Probe, str]:
        """Send the probes; return the answers of those that need not be sent."""
        routes = {backend: find_route(backend) for backend in {backend for _, _, backend in probes}}
        answers: dict[Probe, str] = {}
        with closing(RawSender()) as sender:
            for own_port, probe in enumerate(probes, _FIRST_PORT):
                address, port, backend = probe
                route = routes[backend]
                if route is None:
                    continue
                if route.is_local or route.has_gateway:
                    answers[probe] = "accepted" if route.is_local else "routed"
                    continue
                ends = route.source + address + struct.pack("!HH", own_port, port)
                sequence = self._table_for(address).probe_sequence
                for flags in (ACK, SYN, RST):
                    sender.send(segment(ends, flags, sequence + (flags == RST), PASSED_HOPS), backend)
        return answers

    def _read(self, probes: Sequence[Probe]) -> dict[Probe, str]:
        """Return the replies that the nftables tables have recorded, by probe."""
        keys = {
            words(address, struct.pack("!H", port), struct.pack("!H", own_port)): (address, port, backend)
            for own_port, (address, port, backend) in enumerate(probes, _FIRST_PORT)
        }
        tables = {self._table_for(address) for address, _, _ in probes}
        found = ((key, name) for it in tables for name in ANSWERS for key in it.read_answers(name))
        return {keys[key]: name for key, name in found if key in keys}

    def _table_for(self, address: bytes) -> DirectTable:
        return self._tables[4 if len(address) == 4 else 6]


def _choose_probes(results: Mapping[Probe, _Result]) -> list[Probe]:
    """Return the probes of a round: recently failed ones first, then the oldest, plus probes of their own addresses."""
    paths = ((address, port, backend) for address, port, backend in results if address != backend)
    due = nsmallest(PROBES_PER_ROUND, paths, lambda it: (not 0 < results[it].timeouts < FALL, results[it].probed_in))
    return [*due, *{(backend, port, backend) for _, port, backend in due}]


def _record(result: _Result, answer: str, number: int, *, counts_timeout: bool) -> bool:
    """Record the reply to a probe ("" for none). Return whether a verdict may have changed."""
    before = (result.answer, result.timeouts == FALL)
    result.probed_in = number
    if answer:
        result.answer = answer
        result.timeouts = 0
    elif counts_timeout:
        result.timeouts = min(result.timeouts + 1, FALL)
    return before != (result.answer, result.timeouts == FALL)
