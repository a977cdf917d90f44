"""Records which nodes answer ARP for each virtual IP, so that `kubevip lab` can detect outages and split brain.

The monitor probes on the test network's switch (the "wire"), and on an extra "spy" interface of each node. No fault
affects a spy interface, so a split brain is visible even while a node's main link is down. A `Stretch` is a period in
which one node answered, and an `Overlap` is a period in which two nodes did.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip.errors import KubevipError
from kubevip_lab._network.host import SECOND_DEVICE
from kubevip_lab._programs.record import ANSWERED, LATE
from kubevip_lab._watch.measure import Overlap, Stretch, Tracker, overlaps
from kubevip_lab._watch.watch import ProbeSpec, Watch, arp_socket, start_probers

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence
    from ipaddress import IPv4Address

    from kubevip_lab._network.lab import Lab

INTERVAL_SECONDS = 0.002
_SPY_EVERY = 2  # a spy interface is probed in every second interval
_COLLECT_SECONDS = 0.25
_STEADY_SECONDS = 0.3
_STEADY_PROBES = 3
_WIRE_TOLERANCE_SECONDS = 0.005  # a reply may be queued this long in the switch; spy interfaces bypass it


@define
class ArpMonitor:
    """Collects the nodes' ARP replies for each address. Created by `open_arp_monitor`.

    `held` tracks the replies on the spy interfaces, and `wire` the replies on the switch. `own` tracks the replies for
    each node's own address, which kubevip never blocks. `late_seconds` is the longest delay of the prober itself.
    `senders` maps each prober's name to its kind ("wire", "spy", "own"), node and address. `second_vips` are probed
    only on the second switch.
    """

    lab: Lab
    vips: tuple[IPv4Address, ...]
    watch: Watch
    senders: dict[str, tuple[str, str, str]]
    second_vips: tuple[IPv4Address, ...] = ()
    held: Tracker = field(factory=Tracker)
    own: Tracker = field(factory=Tracker)
    wire: Tracker = field(factory=Tracker)
    late_seconds: float = 0.0
    on_collect: Callable[[], None] = field(default=lambda: None)  # called several times a second
    # The time of the latest reply on the switch, by (address, host).
    _latest: dict[tuple[str, str], float] = field(factory=dict[tuple[str, str], float])
    _collected_at: float = 0.0

    def watch_holders(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Collect replies for `seconds`, or until `until()` is true. Return whether it became true."""
        end = monotonic() + seconds
        while True:
            self.watch.pump(min(max(end - monotonic(), 0.0), _COLLECT_SECONDS))
            self._collect()
            is_done = until()
            if is_done or monotonic() >= end:
                return is_done

    def wait_until_ready(self, seconds: float) -> None:
        """Watch until each address has one holder and all nodes are ready.

        :raises KubevipError: that takes longer than `seconds`.
        """
        if not self.watch_holders(seconds, lambda: not self.missing()):
            raise KubevipError(f"the nodes were not ready within {seconds:.0f} s: {self.missing()}")

    def begin(self) -> None:
        """Forget all answers so far."""
        self._collect()
        self.held = Tracker()
        self.own = Tracker()
        self.wire = Tracker()
        self.late_seconds = 0.0

    def missing(self) -> str:
        """Return why the nodes are not ready, or "" if each address has one holder and all nodes are ready."""
        for vip in self.vips:
            holders = self.find_holders(vip)
            if len(holders) != 1:
                return f"{len(holders)} nodes answer for {vip}"
        return self.lab.subject.trouble()

    def find_holders(self, vip: IPv4Address | str) -> list[str]:
        """Return the hosts that answered for an address on the switch in the last 0.3 s or three probes."""
        start = self._collected_at - max(_STEADY_SECONDS, _STEADY_PROBES * self.watch.interval)
        return [host for (address, host), at in self._latest.items() if address == str(vip) and at > start]

    def find_last_answer(self, vip: str) -> float:
        """Return when a node last answered for an address on the switch; infinity if none ever has."""
        times = (at for (address, host), at in self._latest.items() if address == vip and host in self.lab.nodes)
        return max(times, default=math.inf)

    def overlaps(self) -> list[Overlap]:
        """Return all instants at which two nodes held an address."""
        return [*overlaps(self.held.stretches()), *overlaps(self.wire.stretches(), _WIRE_TOLERANCE_SECONDS)]

    def stretches(self) -> list[Stretch]:
        """Return which node held which address when, by the nodes' own answers."""
        return self.held.stretches()

    def _collect(self) -> None:
        """Move the probers' new records into the trackers."""
        self._collected_at = monotonic()
        self.on_collect()
        trackers = {"spy": self.held, "own": self.own, "wire": self.wire}
        for name, (kind, node, address) in self.senders.items():
            prober = self.watch.probers[name]
            for answer in prober.records[ANSWERED]:
                host = (self.lab.node_of(answer.by) or answer.by) if kind == "wire" else node
                trackers[kind].add(address, host, answer)
                if kind == "wire":
                    self._latest[address, host] = answer.received
            for late in prober.records[LATE]:
                self.late_seconds = max(self.late_seconds, late.received - late.sent)
            for records in prober.records.values():
                records.clear()


@contextmanager
def open_arp_monitor(
    lab: Lab,
    vips: Sequence[IPv4Address],
    *,
    second_vips: Sequence[IPv4Address] = (),
    probes_own_address: bool = False,
    interval: float = INTERVAL_SECONDS,
) -> Generator[ArpMonitor]:
    """Give every node a spy interface, and probe the addresses during the block.

    :param second_vips: the addresses on the second switch.
    :param probes_own_address: also probe each node's own address, on the same path and at the same time.
    :param interval: seconds between two probes on the switch.
    """
    watch = Watch(client=lab.client, address=vips[0], port=0, interval=interval)
    specs = list[ProbeSpec]()
    senders = dict[str, tuple[str, str, str]]()

    def add_prober(kind: str, node: str, address: IPv4Address) -> None:
        sender, every = (lab.network.spy_socket(node), _SPY_EVERY) if node else (arp_socket(lab.arp_probe_host), 1)
        specs.append(ProbeSpec(f"{kind} {node} {address}", "arp", sender, every, address))
        senders[specs[-1].name] = kind, node, str(address)

    for vip in vips:
        add_prober("wire", "", vip)
    for vip in second_vips:
        specs.append(ProbeSpec(f"wire {vip}", "arp", arp_socket(lab.arp_probe_host, SECOND_DEVICE), _SPY_EVERY, vip))
        senders[specs[-1].name] = "wire", "", str(vip)
    for node in lab.nodes:
        lab.network.add_spy(node)
        for vip in vips:
            add_prober("spy", node, vip)
        if probes_own_address:
            add_prober("own", node, lab.network.hosts[node].address)
    with start_probers(watch, specs):
        yield ArpMonitor(lab=lab, vips=tuple(vips), watch=watch, senders=senders, second_vips=tuple(second_vips))
