"""Nodes that have an address in different groups: never do two use it, and in the end one does."""

from __future__ import annotations

from collections import deque
from contextlib import asynccontextmanager
from random import Random

import pytest
from anyio import Event, create_task_group
from tests.plugins.election_etcd.nodes import opened
from tests.plugins.election_etcd.store import KEYS, Store
from tests.stages import two_quick
from tests.support.waiting import until

from kubevip import Following, Latest, Placement
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.values import Delete, Put
from kubevip_election_etcd._election.addresses import AddressKeys
from kubevip_election_etcd._election.keys import AddressSubject
from kubevip_election_etcd._election.participant import Join, Leave
from kubevip_election_etcd._election.table import GroupTable

pytestmark = pytest.mark.on_asyncio

GROUPS = ("web", "www", "db")
ADDRESSES = ("10.0.0.5", "fd00::5")


class Node:
    """One node, with the events and the writes that are still on their way."""

    def __init__(self, lease):
        self.table = GroupTable(f"n{lease}", KEYS)
        self.table.set_lease(lease)
        self.news = deque()
        self.writes = []
        self.file = {}
        self.up = set()

    def edit(self, file):
        self.up = {(group, address) for group, address in self.up if address in file.get(group, ())}
        for group in self.file.keys() - file.keys():
            self.table[group].withdraw()
        for group in file.keys() - self.file.keys():
            self.table[group].become_candidate(Placement(), 100, 0.0)
        self.file = file
        self.step()

    def step(self):
        for group in GROUPS:
            participant = self.table[group]
            match participant.decide(1.0):
                case Join():
                    self.writes.append(Put(key=participant.key, value=b"node", lease=self.table.lease))
                case Leave(created=created):
                    self.writes.append(Delete(key=participant.key, created=created))
            addresses = self.file.get(group, ())
            self.writes += self.table.addresses.decide(group, addresses, is_holder=bool(participant.created))
            self.up |= {(group, address) for address in self.table.addresses.list_permitted(group)}
        self.writes = sorted({*self.writes}, key=repr)


def play(seed):
    rng = Random(seed)
    store = Store()
    nodes = [Node(lease) for lease in (1, 2, 3)]

    def apply(write):
        if (change := store.write(write)) is not None:
            for node in nodes:
                node.news.append(change)

    def list_users(address):
        return [node for node in nodes if any(up == address for _, up in node.up)]

    for _ in range(1500):
        node = rng.choice(nodes)
        chance = rng.random()
        if chance < 0.03:
            file = {}
            for address in ADDRESSES:
                file.setdefault(rng.choice(GROUPS), []).append(address)
            node.edit(file)
        elif chance < 0.6 and node.news:
            node.table.change(node.news.popleft())
        elif chance < 0.85 and node.writes:
            apply(node.writes.pop(rng.randrange(len(node.writes))))
        else:
            node.step()
        assert all(len(list_users(address)) < 2 for address in ADDRESSES), "two nodes use an address"

    for node, group in zip(nodes, GROUPS, strict=True):
        node.edit({group: ADDRESSES})
    for _ in range(20):
        for node in nodes:
            while node.news:
                node.table.change(node.news.popleft())
            node.step()
        for node in nodes:
            while node.writes:
                apply(node.writes.pop())
    assert [len(list_users(address)) for address in ADDRESSES] == [1, 1]


@pytest.mark.parametrize("seed", two_quick(range(20)))
def test_one_node_uses_an_address_whatever_is_late(seed):
    play(seed)


def test_simulation_finds_a_node_that_ignores_rivals(monkeypatch):
    monkeypatch.setattr(AddressKeys, "_find_rivals", lambda *_: {})
    with pytest.raises(AssertionError, match="two nodes use an address"):
        play(0)


def test_key_of_an_address_has_no_candidate_form():
    subject = AddressSubject(address="fd00::5", group="a/b:move", lease=0x1F)
    assert KEYS.address(subject) == b"/kubevip/:address:fd00%3A%3A5:a%2Fb%3Amove:1f"
    assert KEYS.subject_of(KEYS.address(subject)) == subject


@pytest.mark.anyio
@pytest.mark.etcd
async def test_renamed_group_waits_for_the_holder_of_the_old_name(etcd_server, tmp_path):
    many = [f"10.0.{number // 250}.{number % 250}" for number in range(1000)]
    async with opened(tmp_path, etcd_server.url, "n1", "n2") as (old, new), create_task_group() as tg:
        for node in (old, new):
            node.addresses.set(many)
        tg.start_soon(old.stand, "web")
        await until(lambda: old.leads("web") and len(old.permitted) == 1000)
        tg.start_soon(new.stand, "www")
        await until(lambda: "(and 999 more)" in str(new.election.status()))
        assert (new.now["www"], new.permitted) == (Following(leader="n1"), frozenset())
        assert "10.0.0.0 is in www on this node, and in web on n1" in new.election.status()["warnings"][0]

        old.addresses.set(many[1:])
        await until(lambda: new.leads("www"))
        assert new.permitted == {many[0]}
        old.stop("web")
        await until(lambda: len(new.permitted) == 1000)
        assert "warnings" not in new.election.status()
        tg.cancel_scope.cancel()


@pytest.mark.anyio
@pytest.mark.etcd
async def test_unedited_nodes_follow_the_node_that_serves(etcd_server, tmp_path):
    async with opened(tmp_path, etcd_server.url, "n1", "n2", "n3") as nodes, create_task_group() as tg:
        holder, second, third = nodes
        for node in nodes:
            node.addresses.set(["10.0.0.5"])
            tg.start_soon(node.stand, "web")
            await until(lambda node=node: "web" in node.now)
        await until(lambda: len(third.election._table["web"].queue) == 3)

        # The holder renames the group, and keeps the old one for a moment without its address.
        old_addresses = holder.addresses
        holder.addresses = Latest(["10.0.0.5"])
        old_addresses.set([])
        tg.start_soon(holder.stand, "www")
        await until(lambda: holder.leads("www"))
        holder.stop("web")
        await until(lambda: len(third.election._table["web"].queue) == 2)
        assert [node.now["web"] for node in (second, third)] == [Following(leader="n1")] * 2

        # It undoes the edit, so the address goes to the next holder of the old group.
        holder.addresses.set([])
        await until(lambda: second.leads("web") and third.now["web"] == Following(leader="n2"))
        assert [node.now["web"].cause.is_planned for node in (second, third)] == [True, True]
        tg.cancel_scope.cancel()


@pytest.mark.anyio
@pytest.mark.etcd
@pytest.mark.parametrize("kind", ["moved", "stopped"])
async def test_node_with_a_late_watch_knows_the_cause(etcd_server, tmp_path, monkeypatch, kind):
    """A watch that starts at a past revision gets all later revisions from etcd in one response."""
    may_watch = Event()
    watching = Connection.watching

    @asynccontextmanager
    async def watching_late(*arguments):
        await may_watch.wait()
        async with watching(*arguments) as next_changes:
            yield next_changes

    async with opened(tmp_path, etcd_server.url, "n1", "n2") as (holder, late), create_task_group() as tg:
        table = holder.election._table
        for node in (holder, late):
            node.addresses.set(["10.0.0.5"])
        tg.start_soon(holder.stand, "web")
        await until(lambda: holder.leads("web"))
        monkeypatch.setattr(Connection, "watching", watching_late)
        tg.start_soon(late.stand, "web")
        await until(lambda: "web" in late.now and len(table["web"].queue) == 2)

        if kind == "moved":
            tg.start_soon(holder.stand, "www")
            await until(lambda: holder.leads("www"))
        holder.stop("web")
        await until(lambda: len(table["web"].queue) == 1 and not table.move_keys)
        holder.addresses.set([])
        await until(lambda: not table.addresses.list_disputed_groups())

        may_watch.set()
        await until(lambda: late.leads("web"))
        assert late.now["web"].cause.kind == kind
        tg.cancel_scope.cancel()
