"""Several nodes and a store, with everything late that can be: never do two hold a group, and the best one gets it."""

from __future__ import annotations

from collections import deque
from random import Random

import pytest
from tests.plugins.election_etcd.store import KEYS, Store
from tests.stages import two_quick

from kubevip import Placement
from kubevip_election_etcd._client.values import Change, Delete, Put, Write
from kubevip_election_etcd._election.keys import write_value
from kubevip_election_etcd._election.participant import HandOver, Join, Leave
from kubevip_election_etcd._election.table import GroupTable

NODES = ("n1", "n2", "n3", "n4")


class Node:
    """One node, with the events and the writes that are still on their way."""

    def __init__(self, name: str, lease: int, placement: Placement) -> None:
        self.name, self.lease, self.table = name, lease, GroupTable(name, KEYS)
        self.news: deque[Change] = deque()
        self.writes: list[Write] = []
        self.fitness = 100
        self.table.set_lease(lease)
        self.table["api"].become_candidate(placement, self.fitness, 0.0)

    @property
    def holds(self) -> bool:
        return bool(self.table["api"].created)

    def step(self, now: float) -> None:
        participant = self.table["api"]
        participant.fitness = self.fitness
        match participant.decide(now):
            case Join():
                value = write_value(self.name, self.fitness)
                self.writes.append(Put(key=participant.key, value=value, lease=self.lease))
            case Leave(created=created):
                self.writes.append(Delete(key=participant.key, created=created))
            case HandOver():
                participant.let_go()


def run(seed: int, placement: Placement) -> tuple[list[Node], Store, float]:
    """Let chance choose each next step; in the end all messages arrive. Fails when two nodes hold."""
    rng, store, now = Random(seed), Store(), 0.0
    nodes = [Node(name, lease, placement) for lease, name in enumerate(NODES, 1)]

    def happen(node: Node) -> None:
        what = rng.randrange(4)
        if what == 0 and node.news:
            node.table.change(node.news.popleft())
        elif what == 1 and node.writes:  # in any order, and some of them twice
            write = node.writes[rng.randrange(len(node.writes))]
            if rng.random() < 0.8:
                node.writes.remove(write)
            if (change := store.write(write)) is not None:
                for each in nodes:
                    each.news.append(change)
        elif what == 2 and rng.random() < 0.02:
            node.fitness = rng.choice((0, 25, 100))
        else:
            node.step(now)
        assert sum(each.holds for each in nodes) < 2

    for _ in range(1500):
        now += rng.random() * 0.05
        happen(rng.choice(nodes))
    for node in nodes:
        node.fitness = 0 if node.name == "n1" else 100
        node.writes.clear()
    for _ in range(400):
        now += 0.1
        for node in nodes:
            node.step(now)
            for write in node.writes:
                if (change := store.write(write)) is not None:
                    for each in nodes:
                        each.news.append(change)
            node.writes.clear()
            for each in nodes:
                while each.news:
                    each.table.change(each.news.popleft())
            assert sum(each.holds for each in nodes) < 2
    return nodes, store, now


@pytest.mark.parametrize("seed", two_quick(range(60)))
def test_one_fit_node_holds_whatever_is_late(seed: int) -> None:
    nodes, store, _ = run(seed, Placement())
    assert [node.fitness for node in nodes if node.holds] == [100]
    assert len(store.keys) == len(nodes)


@pytest.mark.parametrize("seed", two_quick(range(60)))
def test_preferred_node_holds_in_the_end(seed: int) -> None:
    nodes, _, _ = run(seed, Placement(prefer=("n1", "n3"), fail_back_seconds=5.0))
    assert [node.name for node in nodes if node.holds] == ["n3"]
