"""How long core, announcers and TCP proxy take from "you lead" to "announced", and back to "withdrawn".

Runs in a network namespace of its own, on one node, with an election that the benchmark decides: what is left of a
takeover when the election is taken away. The longest wait is that of somebody else who wants a turn every millisecond
meanwhile, as an election does that has to renew. `make bench-takeover`; needs root.

"announce" ends when a neighbour has the first gratuitous ARP of every address: clients wait for that. "raise" and
"withdraw" end when observers have heard of every address, which the core does afterwards and with pauses.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from ipaddress import IPv4Address
from pathlib import Path

import anyio
from attrs import frozen
from report import Row, arguments, enter_network_namespace, publish, row

from kubevip import Backend, Desired, Event, Group, Host, Instance, Kind, LoadBalancer, Provider, Section, VirtualIP
from kubevip.abc import Election, Observer
from kubevip.testing import ManualElection, running_app
from kubevip_announce_arp.plugin import ADDRESS, ARP
from kubevip_daemon._process.node import SWITCH_SECONDS
from kubevip_daemon._process.scheduling.garbage import GarbageCollection
from kubevip_lab._programs.kernel_time import ANCILLARY_BYTES, ask_for_stamps, received_at, wall_clock_ahead
from kubevip_proxy_tcp.plugin import TCP

GROUP = "g"
EVERY_SECONDS = 0.001
ETH_P_ARP = 0x0806
SO_RCVBUFFORCE = 33


@frozen
class NoConfig:
    pass


def desired(addresses: int) -> Desired:
    vips = tuple(
        VirtualIP(name=f"v{number}", address=IPv4Address("10.99.1.0") + number, group=GROUP, interface="v0")
        for number in range(1, addresses + 1)
    )
    backends = (Backend(address="10.99.0.2", port=80),)
    balancer = LoadBalancer(name="b", protocol="tcp", proxy="tcp", port=80, bind_to=("v1",), backends=backends)
    counting = Instance(kind=Kind.OBSERVER, name="counting", section=Section(provider="counting"))
    return Desired(
        instances=(counting,),
        groups=(Group(name=GROUP, election="manual"),),
        vips=vips,
        load_balancers=(balancer,),
    )


class Counter:
    """Counts announcements and withdrawals as they happen; polling the status would take turns from the work itself."""

    def __init__(self) -> None:
        self.held = 0
        self.changed = anyio.Event()

    def notify(self, event: Event) -> None:
        self.held += {"announced": 1, "withdrawn": -1}.get(event.name, 0)
        self.changed.set()
        self.changed = anyio.Event()


class Bystander:
    """Wants a turn of the event loop every millisecond, and tells how long it waited for one."""

    def __init__(self) -> None:
        self.longest_wait = 0.0

    async def run(self) -> None:
        while True:
            began = time.perf_counter()
            await anyio.sleep(EVERY_SECONDS)
            self.longest_wait = max(self.longest_wait, time.perf_counter() - began - EVERY_SECONDS)


class Neighbour:
    """Receives ARP at the other end of the link; the kernel notes the time, so nobody has to read meanwhile."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        self._socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
        ask_for_stamps(self._socket)
        self._socket.bind(("v1", ETH_P_ARP))

    def read_announcements(self, since: float) -> list[float]:
        """Return for each address how long after `since`, a monotonic time, it was first announced."""
        first = dict[bytes, float]()
        ahead = wall_clock_ahead()
        with suppress(BlockingIOError):
            while True:
                frame, ancillary, *_ = self._socket.recvmsg(64, ANCILLARY_BYTES)
                sender = frame[28:32]
                target = frame[38:42]
                at = received_at(ancillary, ahead)
                if sender == target and at >= since:
                    first.setdefault(sender, at - since)
        return list(first.values())

    def close(self) -> None:
        self._socket.close()


async def measure(addresses: int, rounds: int, state_dir: Path, neighbour: Neighbour) -> list[Row]:
    election = ManualElection()

    @asynccontextmanager
    async def open_manual(config: NoConfig, host: Host) -> AsyncGenerator[Election]:
        yield election

    manual = Provider(name="manual", summary="Decided by the benchmark", config=NoConfig, open=open_manual)
    counter = Counter()

    @asynccontextmanager
    async def open_counter(config: NoConfig, host: Host) -> AsyncGenerator[Observer]:
        yield counter

    counting = Provider(name="counting", summary="Counts", config=NoConfig, open=open_counter)
    took: dict[str, list[float]] = {"announce": [], "raise": [], "withdraw": []}
    waited: list[float] = []
    bystander = Bystander()
    async with (
        running_app(
            desired(addresses),
            state_dir=state_dir,
            elections=[manual],
            announcers=[ADDRESS, ARP],
            proxies=[TCP],
            observers=[counting],
        ),
        anyio.create_task_group() as tg,
    ):
        while GROUP not in election.candidacies:
            await anyio.sleep(0.05)
        GarbageCollection().collect_all()  # as a node does when it is ready
        sys.setswitchinterval(SWITCH_SECONDS)
        tg.start_soon(bystander.run)
        for number in range(rounds + 1):
            for what, held in (("raise", addresses), ("withdraw", 0)):
                bystander.longest_wait = 0.0
                started = time.monotonic()
                if held:
                    election.lead(GROUP, 300)
                else:
                    election.follow(GROUP, "n2")
                while counter.held != held:
                    await counter.changed.wait()
                if number:  # the first takeover probes the addresses and opens what stays open
                    took[what].append((time.monotonic() - started) * 1000)
                await anyio.sleep(0.05)
                if number:
                    waited.append(bystander.longest_wait * 1000)
                announced = neighbour.read_announcements(started)
                if number and held:
                    assert len(announced) == addresses, f"{len(announced)} of {addresses} were announced"
                    took["announce"].append(max(announced) * 1000)
                await anyio.sleep(0.01)  # the bystander waited for that reading
        tg.cancel_scope.cancel()
    rows = [row(f"{what} {addresses} address(es) and a listener", values, "ms") for what, values in took.items()]
    return [*rows, row(f"longest wait of others meanwhile, {addresses} address(es)", waited, "ms")]


def main(rounds: int) -> Sequence[Row]:
    for command in (
        "ip link set lo up",
        "ip link add v0 type veth peer name v1",
        "ip link set v0 up",
        "ip link set v1 up",
        "ip address add 10.99.0.1/16 dev v0",
    ):
        subprocess.run(command.split(), check=True)
    rows: list[Row] = []
    for addresses in (1, 100, 500, 2000):
        with tempfile.TemporaryDirectory() as state_dir, closing(Neighbour()) as neighbour:
            rows += anyio.run(measure, addresses, max(rounds * 100 // (100 + addresses), 3), Path(state_dir), neighbour)
    return rows


if __name__ == "__main__":
    options = arguments(__doc__, rounds=50)
    enter_network_namespace()
    publish(main(options.rounds), options.json)
    sys.exit(0)
