"""Nodes that elect in a real etcd: takeovers, moves, preferences, and who else may take part."""

from __future__ import annotations

from base64 import b64decode, b64encode
from pathlib import Path
from statistics import median
from typing import Any

import pytest
from anyio import create_task_group, current_time, fail_after, sleep, to_thread
from tests.plugins.election_etcd.nodes import opened, standing
from tests.support.servers.etcd_members import Member
from tests.support.waiting import until

from kubevip import Duration, Following, Leading, Placement
from kubevip.abc import SupportsFitness, SupportsMarks, SupportsPlacement, SupportsStatus
from kubevip.errors import ElectionError

pytestmark = [pytest.mark.anyio, pytest.mark.etcd, pytest.mark.on_asyncio]


@pytest.mark.timed
async def test_successor_waits_for_no_lease_after_a_release(etcd_server: Member, tmp_path: Path) -> None:
    took: list[float] = []
    async with standing(tmp_path, etcd_server.url, "n1", "n2") as nodes, create_task_group() as tg:
        for _ in range(10):
            holder, began = await nodes.holder(), current_time()
            holder.stop()
            await nodes.holder(but=holder)
            took.append(current_time() - began)
            tg.start_soon(holder.stand)
            await sleep(0.05)
        tg.cancel_scope.cancel()
    assert median(took) < 1  # of three; `kubevip lab failover` measures it


async def test_follower_knows_who_holds_the_group(etcd_server: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, etcd_server.url, "n1", "n2") as nodes:
        assert nodes["n2"].now["api"] == Following(leader="n1")
        nodes["n1"].stop()
        await nodes.holder(but=nodes["n1"])
        now = nodes["n2"].now["api"]
        assert isinstance(now, Leading)
        assert now.cause is not None
        assert (now.cause.why, now.cause.kind) == ("n1 stopped", "stopped")


async def test_every_node_tells_a_failback_from_a_crash(etcd_server, tmp_path):
    placement = Placement(prefer=("n3",), fail_back_seconds=0.5)
    async with standing(tmp_path, etcd_server.url, "n1", "n2", "n3", placement=placement) as nodes:
        await until(lambda: nodes["n3"].leads() and nodes["n2"].now["api"] == Following(leader="n3"))
        assert [nodes[name].now["api"].cause.kind for name in ("n2", "n3")] == ["preferred"] * 2
        await until(lambda: not nodes["n1"].election._table.move_keys)
        await nodes["n3"].election.revoke()  # as the keeper does
        await until(lambda: nodes["n1"].leads() or nodes["n2"].leads())
        assert next(node for node in nodes.all[:2] if node.leads()).now["api"].cause.kind == "lost"


async def test_node_is_moved_to_whom_somebody_names(etcd_server: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, etcd_server.url, "n1", "n2", "n3") as nodes:
        for asked, to in (("n1", "n3"), ("n2", "n1"), ("n2", "n2")):
            election = nodes[asked].election
            assert isinstance(election, SupportsPlacement)
            await election.move("api", to)
            assert await nodes.holder() is nodes[to]
            assert await nodes.watch(1) == {to}
        with pytest.raises(ElectionError, match="group 'api': n4 is not a candidate for it"):
            await nodes["n1"].election.move("api", "n4")


async def test_preferred_node_gets_its_group_back(etcd_server: Member, tmp_path: Path) -> None:
    placement = Placement(prefer=("n2", "n1"), fail_back_seconds=1.0)
    async with standing(tmp_path, etcd_server.url, "n3", "n1", "n2", placement=placement) as nodes:
        began = current_time()
        await until(nodes["n2"].leads, seconds=10)
        assert current_time() - began > 0.5
        assert await nodes.watch(2) == {"n2"}
        nodes["n2"].stop()
        assert await nodes.holder() is nodes["n1"]  # the next best was next in line


async def test_unfit_node_gives_its_group_away(etcd_server: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, etcd_server.url, "n1", "n2", "n3") as nodes:
        assert isinstance(nodes["n1"].election, SupportsFitness)
        nodes["n2"].fitness.set(0)
        await sleep(0.2)
        nodes["n1"].fitness.set(25)
        assert await nodes.holder(but=nodes["n1"]) is nodes["n3"]
        nodes["n3"].fitness.set(0)
        assert await nodes.holder(but=nodes["n3"]) is nodes["n1"]  # a part is more than nothing


async def test_etcds_own_candidates_take_part(etcd_server: Member, tmp_path: Path) -> None:
    """The server's Election service runs the same code as `etcdctl elect`."""

    async def ask(path: str, body: object) -> Any:
        return await to_thread.run_sync(etcd_server.ask, f"{path}", body)

    name = b64encode(f"/{tmp_path.name}/api".encode()).decode()
    async with standing(tmp_path, etcd_server.url, "n1", "n2") as nodes:
        holder = await ask("election/leader", {"name": name})
        assert b64decode(holder["kv"]["value"]) == b"n1"
        nodes["n2"].stop()
        lease = (await ask("lease/grant", {"TTL": 60}))["ID"]
        async with create_task_group() as tg:
            tg.start_soon(ask, "election/campaign", {"name": name, "lease": lease, "value": b64encode(b"me").decode()})
            await sleep(0.5)
            tg.start_soon(nodes["n2"].stand)
            assert await nodes.watch(0.5) == {"n1"}
            nodes["n1"].stop()
            await until(lambda: nodes["n2"].now["api"], Following(leader="me"), seconds=5)
            assert await nodes.watch(1) == set()
            await ask("lease/revoke", {"ID": lease})
            assert await nodes.holder() is nodes["n2"]
            tg.cancel_scope.cancel()


async def test_ttl_below_the_election_timeout_is_refused(etcd_server: Member, tmp_path: Path) -> None:
    async with opened(tmp_path, etcd_server.url, "n1", ttl=Duration(1)) as (node,), create_task_group() as tg:
        tg.start_soon(node.stand)
        await until(
            lambda: "ttl: 1 s is too short for this etcd" in str(node.election.status().get("waiting")), seconds=10
        )
        assert not node.leads()
        tg.cancel_scope.cancel()


async def test_connection_lasts_whatever_the_ttl(
    etcd_server: Member, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """etcd breaks off with clients that ping it too often."""
    async with standing(tmp_path, etcd_server.url, "n1", ttl=Duration(60)) as nodes:
        assert await nodes.watch(9) == {"n1"}
    assert "failed" not in caplog.text


async def test_nodes_know_each_other_by_their_leases(etcd_server: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, etcd_server.url, "n1", "n2") as nodes:
        first, second = (node.election for node in nodes.all)
        assert isinstance(first, SupportsMarks)
        await until(lambda: len(first.marks("api")) >= 2, seconds=10)
        own, other = first.marks("api")
        assert (own, other) == (first.status()["lease"], second.status()["lease"])
        assert second.marks("api") == (other, own)


async def test_status_shows_endpoint_lease_and_time_left(etcd_server: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, ["http://127.0.0.1:1", etcd_server.url], "n1") as nodes:
        election = nodes["n1"].election
        assert isinstance(election, SupportsStatus)
        status: Any = election.status()
        assert status["endpoint"] == etcd_server.url
        assert 0 < status["lease_seconds_left"] < 3
        assert "waiting" not in status
        refused, used = status["members"]
        assert (refused["state"], refused["problem"]) == ("unreachable", "Connection refused")
        assert used["state"] == f"in use, lease {status['lease']}"
        keys = await to_thread.run_sync(etcd_server.ask, "kv/lease/leases", {})
        assert int(status["lease"], 16) in [int(lease["ID"]) for lease in keys["leases"]]


async def revision(server: Member) -> int:
    """Return how many transactions there have been."""
    found = await to_thread.run_sync(server.ask, "kv/range", {"key": "AA=="})
    return int(found["header"]["revision"])


async def test_thousand_groups_hang_on_one_lease(etcd_server: Member, tmp_path: Path) -> None:
    groups = [f"g{number}" for number in range(1000)]
    async with opened(tmp_path, etcd_server.url, "n1", "n2") as nodes, create_task_group() as tg:
        for node in nodes:
            for group in groups:
                tg.start_soon(node.stand, group)
            await until(lambda: all(any(one.leads(group) for one in nodes) for group in groups))
        first, second = nodes
        assert all(first.leads(group) for group in groups)
        before = await revision(etcd_server)
        for group in groups:
            first.stop(group)
        await until(lambda: all(second.leads(group) for group in groups))
        assert await revision(etcd_server) - before < 100  # many keys go in one transaction
        tg.cancel_scope.cancel()


async def test_nodes_share_their_drained_backends(etcd_server: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, etcd_server.url, "n1", "n2") as nodes:
        one, other = (node.election._drained for node in nodes.all)
        with fail_after(15):
            one.change(["192.0.2.1:80"], is_drained=True)
            await other.text.wait_until(lambda _: other.names == {"192.0.2.1:80"})
    async with standing(tmp_path, etcd_server.url, "n3") as nodes:  # a new node learns it from etcd alone
        late = nodes["n3"].election._drained
        with fail_after(15):
            await late.text.wait_until(lambda _: late.names == {"192.0.2.1:80"})
