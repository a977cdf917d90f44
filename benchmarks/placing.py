"""What it costs three members of a raft group to move many groups, in processor time of all of them together.

Real nodes write and read real frames and state files, in one thread and on virtual time; sockets, TLS, the wait for the
disk and the core are not in it. Two members hold half of the groups each. One of them is killed or stopped, and the
third one takes over: from a stopped one in parts, whose costs are added up.
A step is all that a member does for one event, or one save: so long its event loop would wait.

`make bench-placing`, or python benchmarks/placing.py [--json FILE] [--rounds N].
"""

from __future__ import annotations

import gc
import tempfile
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from random import Random

from report import Row, arguments, publish, row

from kubevip import Port
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._consensus.values.messages import Goodbye, Message, Offer, Process
from kubevip_election_raft._consensus.values.ready import Outgoing, Ready
from kubevip_election_raft._consensus.values.timing import QUICK
from kubevip_election_raft._disk.storage import Storage
from kubevip_election_raft._wire.codec import VERSIONS, Decoder
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint

NAMES = ("n1", "n2", "n3")
GROUPS = (1000, 3000)
YOUNG_OBJECTS = 10_000  # between two collections of garbage, as in a daemon


class Member:
    """One process, with its state file and its ends of the connections."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.process = Process(name=name, incarnation=1 + int(cluster.now))
        (cluster.folder / name).mkdir(exist_ok=True)
        self.storage = Storage(cluster.folder / name, cluster="c", member=name)
        saved = self.storage.open()
        own = Endpoint(address=ip_address("127.0.0.1"), port=Port(1))
        initial = InitialCluster(voters=tuple(MemberRecord(name=voter) for voter in NAMES))
        self.node = Node(
            process=self.process, initial=initial, timing=QUICK, saved=saved, rng=Random(name), now=cluster.now
        )
        self.identity = Identity(process=self.process, cluster="c", own=own, software="")
        self.offers = tuple(Offer(group=f"vip{number}") for number in range(cluster.groups))
        self.written: dict[tuple[Member, type], Message] = {}
        self.decoders = defaultdict[Process, Decoder](Decoder)

    def offer(self, *, is_leaving: bool = False) -> None:
        self.carry_out(self.node.offer(self.offers, self.cluster.now, is_leaving=is_leaving, request=int(is_leaving)))

    def tick(self) -> None:
        self.carry_out(self.node.tick(self.cluster.now))

    def read(self, sender: Process, data: bytes) -> None:
        said = [frame.message for frame in self.decoders[sender].feed(data)]
        self.receive(sender, [message for message in said if isinstance(message, Message)])

    def receive(self, sender: Process, messages: Sequence[Message]) -> None:
        self.carry_out(self.node.receive_messages(sender, messages, self.cluster.now))

    def release(self) -> None:
        if leaving := self.node.state.leaving:
            self.carry_out(self.node.release_leaving(leaving, self.cluster.now))

    def save(self, ready: Ready) -> None:
        self.storage.save(ready)

    def report_saved(self, ready: Ready) -> None:
        self.send(ready.messages)
        self.carry_out(self.node.saved(ready, self.cluster.now))

    def carry_out(self, ready: Ready) -> None:
        self.send(ready.early if ready.needs_disk else ready.early + ready.messages)
        if ready.needs_disk:
            self.cluster.steps.extendleft((partial(self.report_saved, ready), partial(self.save, ready)))
        if self.node.state.leaving:
            self.cluster.steps.append(self.release)

    def send(self, messages: Sequence[Outgoing]) -> None:
        for name, peer in self.cluster.members.items():
            if data := b"".join([self.encode(peer, message) for to, message in messages if to == name]):
                self.cluster.steps.append(partial(peer.read, self.process, data))

    def encode(self, peer: Member, message: Message) -> bytes:
        before = self.written.get((peer, type(message)))
        self.written[peer, type(message)] = message
        return self.identity.encode(message, VERSIONS[-1], before)


class Cluster:
    """The members that run, and the processor time of their steps in milliseconds."""

    def __init__(self, groups: int, folder: Path) -> None:
        self.groups = groups
        self.folder = folder
        self.now = 0.0
        self.members: dict[str, Member] = {}
        self.steps = deque[Callable[[], None]]()
        self.costs: list[float] = []

    def step(self) -> None:
        if not self.steps:
            due = min(self.members.values(), key=lambda member: member.node.deadline)
            self.now = max(self.now, due.node.deadline)
            self.steps.append(due.tick)
        began = time.thread_time()
        self.steps.popleft()()
        self.costs.append((time.thread_time() - began) * 1e3)

    def start(self, *names: str) -> None:
        for name in names:
            self.members[name] = Member(self, name)
            self.steps.append(self.members[name].offer)
        self.rest()

    def rest(self) -> None:
        until = self.now + 1.0
        while self.steps or self.now < until:
            self.step()
        gc.freeze()

    def replace(self, name: str, *, is_killed: bool) -> float:
        """End a member and start it again; return what it cost until the others held all groups."""
        others = [member for other, member in self.members.items() if other != name]
        first = len(self.costs)
        if is_killed:
            dead = self.members.pop(name).process
            self.steps.extend(partial(other.receive, dead, [Goodbye()]) for other in others)
        else:
            self.steps.append(partial(self.members[name].offer, is_leaving=True))
        while sum(len(other.node.state.holdings) for other in others) < self.groups:
            self.step()
        cost = sum(self.costs[first:])
        self.rest()
        self.start(name)
        return cost

    def find_holder(self, *, leads: bool) -> str:
        """Return a member that holds, and that leads or does not; leadership moves on until there is one."""
        while True:
            for name, member in self.members.items():
                if member.node.state.holdings and (member.node.state.leader == name) == leads:
                    return name
            for member in self.members.values():
                member.carry_out(member.node.resign(self.now))
            self.rest()


def measure(groups: int, rounds: int) -> Iterator[Row]:
    costs = defaultdict[str, list[float]](list)
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as folder:
            cluster = Cluster(groups, Path(folder))
            cluster.start(*NAMES)
            cluster.replace("n3", is_killed=True)
            for fault in ("killed", "stopped"):
                for role in ("leader", "follower"):
                    name = cluster.find_holder(leads=role == "leader")
                    costs[f"{role} {fault}"].append(cluster.replace(name, is_killed=fault == "killed"))
            costs["longest step, starts included"].append(max(cluster.costs))
    return (row(f"{groups:,} groups: {case}", values, "ms") for case, values in costs.items())


if __name__ == "__main__":
    options = arguments(__doc__, rounds=5)
    gc.set_threshold(YOUNG_OBJECTS)
    publish([each for groups in GROUPS for each in measure(groups, options.rounds)], options.json)
