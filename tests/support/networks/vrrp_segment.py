"""A segment in memory, for elections on virtual time. Nodes n1, n2 ... have 10.0.0.N on e0 and 10.0.1.N on e1."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager, contextmanager
from ipaddress import ip_address, ip_interface

from anyio import CancelScope, Event, create_task_group, current_time, sleep
from attrs import evolve

from kubevip import Candidacy, Interface, Latest, Leading, Machine, Placement, Section, VirtualIP, structure
from kubevip.testing import make_host
from kubevip_election_vrrp._config import VrrpConfig
from kubevip_election_vrrp._election import open_election
from kubevip_election_vrrp._port import Network
from kubevip_election_vrrp._protocol.advertisement import decode

VIP = VirtualIP(name="web", address=ip_address("10.0.0.100"), group="web")


def config_of(**keys) -> VrrpConfig:
    keys.setdefault("interval", "1s" if keys.get("version") == 2 else "100ms")
    return structure(Section(provider="vrrp", data=keys), VrrpConfig)


def machine_of(name: str) -> Machine:
    devices = (Interface(name=f"e{it}", addresses=(ip_interface(f"10.0.{it}.{name[1:]}/24"),)) for it in (0, 1))
    return Machine(interfaces=tuple(devices), default_device4="e0")


class Link:
    def __init__(self, segment: Segment, node: str, site) -> None:
        self.segment, self.node, self.site = segment, node, site
        self.packets, self.arrived = [], Event()
        self.has_bounced = False
        self.is_paused = False
        segment.links.append(self)

    def close(self) -> None:
        self.segment.links.remove(self)

    def has_carrier(self) -> bool:
        return (self.node, self.site.device) not in self.segment.cut

    def take_bounce(self) -> bool:
        has_bounced, self.has_bounced = self.has_bounced, False
        return has_bounced

    def send(self, packet) -> None:
        self.segment.sent.append((current_time(), self.node, decode(packet)))
        for link in self.segment.links:
            is_for_it = packet.destination.is_multicast or packet.destination == link.site.source
            is_reached = (self.node, link.node) not in self.segment.dropped and link.has_carrier()
            if link.node != self.node and link.site.device == self.site.device and is_for_it and is_reached:
                link.deliver(packet)

    def deliver(self, packet) -> None:
        self.packets.append(packet)
        if not self.is_paused:
            self.arrived.set()

    async def wait(self) -> None:
        if not self.packets:
            self.arrived = Event()
            await self.arrived.wait()

    def receive(self):
        packets, self.packets = self.packets[:256], self.packets[256:]
        return packets


class Node:
    """One candidacy, as the core would run it."""

    def __init__(self, name: str) -> None:
        self.name, self.reports, self.wills, self.vips = name, [], {}, [VIP]
        self.fitness, self.is_drained, self.scope = Latest(100), Latest(False), CancelScope()
        self.election, self.has_all_up = None, True

    @property
    def holds(self) -> bool:
        last = self.reports[-1] if self.reports and not self.scope.cancel_called else None
        return isinstance(last, Leading) and last.valid_until > current_time()

    @property
    def terms(self) -> set[int]:
        return {it.term for it in self.reports if isinstance(it, Leading)}

    @contextmanager
    def paused(self):
        """Stop the candidate as SIGSTOP would. Packets wait in its socket."""
        candidate = self.election._candidates["web"]
        links = [port._link for port in candidate.ports]
        for link in links:
            link.is_paused = True
        candidate.step = lambda: setattr(candidate.router, "due", math.inf)
        due = candidate.router.due
        yield
        for link in links:
            link.is_paused = False
        del candidate.step
        candidate.router.due = due
        candidate.wake()

    def problems(self) -> list[str]:
        return [it["message"] for it in self.election.status()["problem_details"]]


class Segment:
    """`dropped` has pairs of sender and receiver, `cut` pairs of node and device."""

    def __init__(self, folder, tasks=None) -> None:
        self.folder, self.tasks = folder, tasks
        self.forwards = Latest(False)  # whether frames other than advertisements arrive
        self.links, self.sent, self.dropped, self.cut, self.nodes = [], [], set(), set(), {}

    def open(self, name: str, config: VrrpConfig, **of_host):
        async def read_machine() -> Machine:
            return machine_of(name)

        async def wait_for_forwarding(site, asking) -> None:
            await self.forwards.wait_until(bool)

        network = Network(
            read_machine=read_machine,
            open_link=lambda site: Link(self, name, site),
            wait_for_forwarding=wait_for_forwarding,
        )
        return open_election(config, evolve(make_host(self.folder, node_name=name), **of_host), network)

    def start(self, name: str, config: VrrpConfig, *, handed_over=None, vips=(VIP,), **placement) -> Node:
        node = self.nodes[name] = Node(name)
        node.vips = list(vips)
        node.records = []
        candidacy = Candidacy(
            group="web",
            report=node.reports.append,
            fitness=node.fitness,
            is_drained=node.is_drained,
            placement=Placement(**placement),
            grace_seconds=1,
            vips=lambda: node.vips,
            has_all_up=lambda: node.has_all_up,
        )

        def will(order, function, payload) -> None:
            node.wills[order, function] = payload

        async def run() -> None:
            with node.scope:
                async with self.open(
                    name, config, will=will, record=node.records.append, handed_over=handed_over
                ) as node.election:
                    await node.election.campaign(candidacy)

        self.tasks.start_soon(run)
        return node

    def holders(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.holds]

    async def watch(self, seconds: float) -> list[list[str]]:
        """Return each set of holders that there is within some time."""
        seen, end = [self.holders()], current_time() + seconds
        while current_time() < end:
            await sleep(min(seconds / 500, 0.02))
            seen += [self.holders()] if self.holders() != seen[-1] else []
        return seen


@asynccontextmanager
async def open_segment(folder):
    async with create_task_group() as tg:
        yield Segment(folder, tg)
        tg.cancel_scope.cancel()
