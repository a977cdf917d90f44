"""Sees which node holds which address: it asks every node by ARP, on its link and on a device that no fault touches."""

from __future__ import annotations

from contextlib import contextmanager
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip.errors import KubevipError
from kubevip_lab._programs.record import ANSWERED, LATE
from kubevip_lab._watch.measure import Overlap, Stretch, Tracker, overlaps
from kubevip_lab._watch.watch import Asking, Watch, arp_socket, start_askers

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence
    from ipaddress import IPv4Address

    from kubevip_lab._network.lab import Lab

INTERVAL_SECONDS = 0.002
_SPY_EVERY = 2
_COLLECT_SECONDS = 0.25
_STEADY_SECONDS = 0.3
_STEADY_PROBES = 3
_WIRE_TOLERANCE_SECONDS = 0.005  # so long an answer may wait in the switch; one to a spy has no such way


@define
class Witness:
    """Collects the nodes' answers about each address. Made by `open_witness`.

    `held` has the answers on the nodes' second devices, `own` those for a node's own address, which no fence guards,
    and `wire` those on the wire. `late_seconds` is the longest time for which this watcher was kept from
    asking. `askers` gives the kind ("wire", "spy", "own"), node and address of each prober, by its name.
    """

    lab: Lab
    vips: tuple[IPv4Address, ...]
    watch: Watch
    askers: dict[str, tuple[str, str, str]]
    held: Tracker = field(factory=Tracker)
    own: Tracker = field(factory=Tracker)
    wire: Tracker = field(factory=Tracker)
    late_seconds: float = 0.0
    _latest: dict[tuple[str, str], float] = field(factory=dict[tuple[str, str], float])
    _collected_at: float = 0.0

    def watch_holders(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Watch for some time, or until `until` holds, which is asked now and then; returns whether it did."""
        end = monotonic() + seconds
        while True:
            self.watch.pump(min(max(end - monotonic(), 0.0), _COLLECT_SECONDS))
            self._collect()
            if (is_done := until()) or monotonic() >= end:
                return is_done

    def wait_until_ready(self, seconds: float) -> None:
        """Watch until each address has one holder and all nodes take part.

        :raises KubevipError: that takes longer than `seconds`.
        """
        if not self.watch_holders(seconds, lambda: not self.missing()):
            raise KubevipError(f"the nodes were not ready within {seconds:.0f} s: {self.missing()}")

    def begin(self) -> None:
        """Forget all answers so far."""
        self._collect()
        self.held, self.own, self.wire, self.late_seconds = Tracker(), Tracker(), Tracker(), 0.0

    def missing(self) -> str:
        """Return the obstacle, or "" when one node answers for every address on the wire and all nodes take part."""
        for vip in self.vips:
            holders = self.find_holders(vip)
            if len(holders) != 1:
                return f"{len(holders)} nodes answer for {vip}"
        return self.lab.subject.trouble()

    def find_holders(self, vip: IPv4Address) -> list[str]:
        """Return the hosts that answered for an address on the wire in the last moments that were watched."""
        start = self._collected_at - max(_STEADY_SECONDS, _STEADY_PROBES * self.watch.interval)
        return [host for (about, host), at in self._latest.items() if about == str(vip) and at > start]

    def overlaps(self) -> list[Overlap]:
        """Return all instants at which two nodes held an address."""
        return [*overlaps(self.held.stretches()), *overlaps(self.wire.stretches(), _WIRE_TOLERANCE_SECONDS)]

    def stretches(self) -> list[Stretch]:
        """Return which node held which address when, by the nodes' own answers."""
        return self.held.stretches()

    def _collect(self) -> None:
        self._collected_at = monotonic()
        for name, (kind, node, about) in self.askers.items():
            prober = self.watch.probers[name]
            for answer in prober.records[ANSWERED]:
                host = self.lab.node_of(answer.by) or answer.by if kind == "wire" else node
                {"spy": self.held, "own": self.own, "wire": self.wire}[kind].add(about, host, answer)
                if kind == "wire":
                    self._latest[about, host] = answer.received
            for late in prober.records[LATE]:
                self.late_seconds = max(self.late_seconds, late.received - late.sent)
            for records in prober.records.values():
                records.clear()


@contextmanager
def open_witness(
    lab: Lab, vips: Sequence[IPv4Address], *, asks_own: bool = False, interval: float = INTERVAL_SECONDS
) -> Generator[Witness]:
    """Give every node a second device, and ask for the addresses inside the block.

    :param asks_own: ask each node for its own address as well, on the same way at the same time.
    :param interval: seconds between two probes on the wire.
    """
    watch = Watch(client=lab.client, address=vips[0], port=0, interval=interval)
    asking, askers = list[Asking](), dict[str, tuple[str, str, str]]()

    def ask(kind: str, node: str, address: IPv4Address) -> None:
        sender, every = (lab.network.spy_socket(node), _SPY_EVERY) if node else (arp_socket(lab.watcher), 1)
        asking.append(Asking(f"{kind} {node} {address}", "arp", sender, every, address))
        askers[asking[-1].name] = kind, node, str(address)

    for vip in vips:
        ask("wire", "", vip)
    for node in lab.nodes:
        lab.network.add_spy(node)
        for vip in vips:
            ask("spy", node, vip)
        if asks_own:
            ask("own", node, lab.network.hosts[node].address)
    with start_askers(watch, asking):
        yield Witness(lab=lab, vips=tuple(vips), watch=watch, askers=askers)
