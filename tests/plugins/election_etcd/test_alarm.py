"""A real etcd that has raised the alarm NOSPACE."""

from __future__ import annotations

import logging

import pytest
from anyio import create_task_group, sleep
from anyio.lowlevel import checkpoint
from tests.plugins.election_etcd.nodes import opened, standing
from tests.support.servers.etcd_members import running
from tests.support.waiting import until

from kubevip import Placement
from kubevip.errors import ElectionError
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.errors import DisconnectedError, NoSpaceError
from kubevip_election_etcd._driver import alarm

pytestmark = [pytest.mark.anyio, pytest.mark.etcd, pytest.mark.on_asyncio]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with running(tmp_path_factory.mktemp("etcd")) as (member,):
        yield member


@pytest.fixture
def member(server, monkeypatch):
    monkeypatch.setattr(alarm, "CHECK_SECONDS", 3600.0)  # the nodes have to find out by themselves
    yield server
    set_alarm(server, "DEACTIVATE")


@pytest.fixture(params=["new etcd", "old etcd"])
def fill(request, member, monkeypatch):
    """Return a function that makes etcd full. Before 3.4.20 and 3.5.7, etcd then refuses every transaction."""
    send = Connection._request_once

    async def refuse_transactions(connection, method, *arguments):
        if method == "KV/Txn":
            await checkpoint()
            raise NoSpaceError("mvcc: database space exceeded")
        return await send(connection, method, *arguments)

    def fill():
        set_alarm(member, "ACTIVATE")
        if request.param == "old etcd":
            monkeypatch.setattr(Connection, "_request_once", refuse_transactions)

    return fill


def set_alarm(member, action):
    identifier = member.ask("maintenance/status", {})["header"]["member_id"]
    member.ask("maintenance/alarm", {"action": action, "memberID": identifier, "alarm": "NOSPACE"})


async def wait_for_queue(node, length):
    await until(lambda: len(node.election.marks("api")) == length)


def has_warning(node):
    return node.election.status().get("warnings") == [alarm.PROBLEM]


async def test_group_passes_unfit_nodes_and_stays_on_the_last(member, fill, tmp_path, caplog):
    async with standing(tmp_path, member.url, "n1", "n2", "n3") as nodes:
        await wait_for_queue(nodes["n1"], 3)
        fill()
        for name in ("n2", "n3", "n1"):
            nodes[name].fitness.set(0)
            await until(lambda name=name: has_warning(nodes[name]))
        await until(nodes["n3"].leads)
        assert await nodes.watch(0.5) == {"n3"}
        assert len([it for it in caplog.records if it.levelno >= logging.WARNING]) == 3
        assert nodes["n1"].election.status()["members"][0]["state"].startswith("in use")


async def test_stopping_holder_hands_over_before_its_lease_ends(member, fill, tmp_path):
    async with standing(tmp_path, member.url, "n1", "n2") as nodes:
        await wait_for_queue(nodes["n1"], 2)
        fill()
        nodes["n1"].stop()  # n1 goes on renewing its lease
        assert await nodes.holder() is nodes["n2"]


@pytest.mark.parametrize("fill", ["old etcd"], indirect=True)
async def test_deletion_is_repeated_after_the_connection_broke(member, fill, tmp_path, monkeypatch):
    send = Connection._request
    failures = [DisconnectedError("the connection broke")]

    async def fail_first_deletion(connection, method, *arguments):
        if method == "KV/DeleteRange" and failures:
            raise failures.pop()
        return await send(connection, method, *arguments)

    monkeypatch.setattr(Connection, "_request", fail_first_deletion)
    async with standing(tmp_path, member.url, "n1", "n2") as nodes:
        await wait_for_queue(nodes["n1"], 2)
        fill()
        nodes["n1"].fitness.set(0)
        await until(nodes["n2"].leads)
        assert not failures


async def test_failback_and_move_wait_for_the_end_of_the_alarm(member, tmp_path, monkeypatch):
    placement = Placement(prefer=("n2",), fail_back_seconds=1000.0)
    async with standing(tmp_path, member.url, "n1", "n2", placement=placement) as nodes:
        await wait_for_queue(nodes["n1"], 2)
        set_alarm(member, "ACTIVATE")
        with pytest.raises(ElectionError, match="NOSPACE"):
            await nodes["n2"].election.move("api", "n2")
        monkeypatch.setattr(alarm, "CHECK_SECONDS", 0.1)
        nodes["n1"].election._table["api"]._next_since -= 1000  # the delay of the failback has passed
        nodes["n1"].election._groups.review_groups(["api"])
        await until(lambda: has_warning(nodes["n1"]))
        assert await nodes.watch(0.5) == {"n1"}
        set_alarm(member, "DEACTIVATE")
        await until(nodes["n2"].leads)


async def test_node_without_a_lease_keeps_its_connection(member, tmp_path, caplog):
    """etcd disconnects a client that sends only pings, after three of them."""
    set_alarm(member, "ACTIVATE")
    async with opened(tmp_path, member.url, "n1") as (node,), create_task_group() as tg:
        tg.start_soon(node.stand)
        await sleep(4)
        tg.cancel_scope.cancel()
    assert [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING] == [alarm.PROBLEM]


async def test_nodes_notice_the_start_and_the_end_of_the_alarm(member, tmp_path, monkeypatch):
    monkeypatch.setattr(alarm, "CHECK_SECONDS", 0.1)
    async with standing(tmp_path, member.url, "n1", "n2") as nodes:
        await wait_for_queue(nodes["n1"], 2)
        set_alarm(member, "ACTIVATE")
        await until(lambda: all(map(has_warning, nodes.all)))
        nodes["n1"].fitness.set(0)
        await until(nodes["n2"].leads)
        async with opened(tmp_path, member.url, "n3") as (late,), create_task_group() as tg:
            tg.start_soon(late.stand)
            await until(lambda: alarm.PROBLEM in late.election.status().get("waiting", ""))
            assert late.election.status()["members"][0]["state"] == "in use, no lease"
            set_alarm(member, "DEACTIVATE")
            await wait_for_queue(nodes["n2"], 3)
            await until(lambda: not any(map(has_warning, nodes.all)))
            assert "waiting" not in late.election.status()
            tg.cancel_scope.cancel()
