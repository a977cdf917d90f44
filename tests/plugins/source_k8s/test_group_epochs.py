"""The agent `k8s-group` keeps the record of the epoch. The test plays the election."""

from contextlib import ExitStack, closing

import pytest
from anyio import sleep
from tests.plugins.source_k8s.group_rig import (
    ADDRESSES,
    SECRET,
    Election,
    Node,
    make_cluster,
    record,
    running,
    write_files_without_threads,
)
from tests.support.waiting import until

from kubevip import Health
from kubevip_k8s import EVENTS, MERGE_PATCH, NODES
from kubevip_k8s.testing import SECRETS, Fail
from kubevip_source_k8s._group import files
from kubevip_source_k8s._group.rules.epoch import EPOCH_STEP, EpochRecord, EpochRules, MemberReport, Nodes
from kubevip_source_k8s._group.rules.group import RECORD, record_patch
from kubevip_source_k8s._objects.node import DELETION_TAINTS, OUT_OF_SERVICE_TAINT, read_node

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture
def cluster(monkeypatch):
    write_files_without_threads(monkeypatch)
    return make_cluster()


async def record_voters(node):
    election = Election(node)
    election.report(has_leader=True)
    await until(lambda: node.file["voters"] == [*ADDRESSES])
    return election


async def taint(cluster, name):
    change = {"spec": {"taints": [{"key": OUT_OF_SERVICE_TAINT, "effect": "NoExecute"}]}}
    path = NODES.path(name=name)
    await cluster.api().request("PATCH", path, body=change, content_type=MERGE_PATCH, timeout_seconds=1)


async def test_voter_starts_an_epoch_only_on_evidence(cluster, tmp_path):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        election = await record_voters(node)
        election.report(has_leader=False)
        await until(lambda: node.reports[-1].reason)
        assert f"kubectl taint node n2 n3 {OUT_OF_SERVICE_TAINT}=" in node.reports[-1].reason
        assert (record(cluster).leaderless, node.file["suspended"]) == ({"n1"}, False)
        await sleep(1)
        events = await cluster.api().request("GET", EVENTS.path(), timeout_seconds=1)
        assert [event["note"] for event in events["items"]] == [node.reports[-1].reason]

        await taint(cluster, "n2")
        await until(lambda: node.file["suspended"])
        await sleep(2)
        assert (record(cluster).stopped, record(cluster).epoch) == (set(), 0)  # its election still runs
        election.close()
        await until(lambda: node.file["epoch"])
        assert (node.file["epoch"] // EPOCH_STEP, node.file["first"], node.file["suspended"]) == (1, True, False)


async def test_short_leader_election_is_not_a_lost_quorum(cluster, tmp_path):
    """While there is a leader, the agent's rounds are far apart. That time must not count as time without a leader."""
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        election = await record_voters(node)
        await taint(cluster, "n2")
        await sleep(10)
        election.report(has_leader=False)
        await sleep(1.5)
        assert (record(cluster).leaderless, node.file["suspended"]) == (set(), False)
        assert not any(it.reason for it in node.reports)
        election.close()


async def test_stopped_voter_needs_the_api_to_start_again(cluster, tmp_path):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        (await record_voters(node)).close()
    await node.agent.record_stop()
    assert (record(cluster).stopped, node.file["suspended"]) == ({"n1"}, True)
    cluster.fail(Fail(status=503), when=lambda request: request.method == "PATCH", times=2)
    async with running(again := Node(cluster, tmp_path, "n1")):
        assert again.file["suspended"]
        await until(lambda: not again.file["suspended"])
    assert record(cluster).stopped == set()


@pytest.mark.parametrize("obstacle", ["the API is away", "the election runs on"])
async def test_stop_is_not_recorded_unless_it_is_safe(cluster, tmp_path, obstacle):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        election = await record_voters(node)
    if obstacle == "the API is away":
        election.close()
        cluster.fail(Fail(status=503), when=lambda request: True, times=100)
    await node.agent.record_stop()
    election.close()
    assert (record(cluster).stopped, node.file["suspended"]) == (set(), False)


async def test_stop_is_not_recorded_if_the_election_opens_again(cluster, tmp_path, monkeypatch):
    """It reads the group file just before the agent publishes `suspended`."""
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        (await record_voters(node)).close()
    suspend = files.GroupFiles.suspend
    with ExitStack() as stack:

        async def open_and_suspend(group_files):
            stack.enter_context(closing(Election(node)))
            await suspend(group_files)

        monkeypatch.setattr(files.GroupFiles, "suspend", open_and_suspend)
        await node.agent.record_stop()
    assert (record(cluster).stopped, node.file["suspended"]) == (set(), True)


async def test_deleted_node_that_still_runs_finds_an_epoch_at_once(cluster, tmp_path):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        with closing(await record_voters(node)):
            cluster.delete(NODES, "", "n1")
            await sleep(2)
            secret = cluster.get(SECRETS, "kube-system", "kubevip-services")
            patch = record_patch(secret, EpochRecord(epoch=EPOCH_STEP, voters=frozenset({"n3"})))
            await cluster.api().request("PATCH", SECRET, body=patch, content_type=MERGE_PATCH, timeout_seconds=1)
            await sleep(0.6)
            assert node.file["epoch"] == EPOCH_STEP


@pytest.mark.parametrize(("stopped", "count"), [({"n1", "n2"}, 0), ({"n1", "n2", "n3"}, 1)])
def test_epoch_needs_every_node_if_no_voters_are_recorded(stopped, count):
    """Any one of them may be the only voter."""
    before = EpochRecord(stopped=frozenset(stopped))
    nodes = Nodes(names=frozenset(ADDRESSES))
    decision = EpochRules("n1", 0.0).decide(before, MemberReport(), nodes, is_suspended=False, now=60.0, chance=0.0)
    assert decision.record.epoch // EPOCH_STEP == count


@pytest.mark.parametrize(("deleted", "count"), [(2, 0), (3, 1)])
def test_epoch_needs_more_than_half_of_the_voters(deleted, count):
    """If the record is one change behind, the other two of four can be a quorum of three voters."""
    voters = ["n1", "n2", "n3", "n4"]
    before = EpochRecord(index=7, voters=frozenset(voters))
    nodes = Nodes(names=frozenset(voters[:-deleted]))
    decision = EpochRules("n1", 0.0).decide(before, MemberReport(), nodes, is_suspended=False, now=60.0, chance=0.0)
    assert decision.record.epoch // EPOCH_STEP == count


async def test_record_is_cleared_after_an_earlier_release_ran(cluster, tmp_path):
    """After a rollback the record still says that the nodes have stopped, although they run."""
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        (await record_voters(node)).close()
    await node.agent.record_stop()
    second = Node(cluster, tmp_path, "n2")
    (second.folder / "group.json").write_text('{"address": "192.168.0.71"}')
    async with running(second):
        assert (record(cluster).voters, record(cluster).stopped, record(cluster).index) == (set(), set(), 7)


async def test_stop_is_taken_back_for_a_node_that_was_rolled_back(cluster, tmp_path):
    first = Node(cluster, tmp_path, "n1")
    async with running(first):
        (await record_voters(first)).close()
    await first.agent.record_stop()
    second = Node(cluster, tmp_path, "n2")
    async with running(second):
        election = Election(second)
        election.report(has_leader=True)
        await sleep(1)
        assert record(cluster).stopped == {"n1"}
        election.report(has_leader=True, older_members=["n1"])
        await sleep(1)
        assert record(cluster).stopped == set()


async def test_node_that_runs_with_the_taint_says_so(cluster, tmp_path):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        await record_voters(node)
        await taint(cluster, "n1")
        await sleep(1)
        assert record(cluster).running == {"n1"}
        assert node.reports[-1].reason.endswith(f"Run: kubectl taint node n1 {OUT_OF_SERVICE_TAINT}-")
        path = NODES.path(name="n1")
        await cluster.api().request("PATCH", path, body={"spec": None}, content_type=MERGE_PATCH, timeout_seconds=1)
        await sleep(1)
        assert (record(cluster).running, node.reports[-1]) == (set(), Health())


async def test_election_needs_no_record_without_the_right_to_it(cluster, tmp_path):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        cluster.fail(Fail(status=403, reason="Forbidden"), when=lambda request: request.method == "PATCH", times=100)
        election = Election(node)
        election.report(has_leader=True)
        await until(lambda: not node.file["needs_record"])
        election.close()
        assert node.reports[-1] == Health()


@pytest.mark.parametrize("text", ["{", '{"key": "another"}'])
async def test_damaged_record_is_written_again(cluster, tmp_path, text):
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        election = await record_voters(node)
        change = {"metadata": {"annotations": {RECORD: text}}}
        await cluster.api().request("PATCH", SECRET, body=change, content_type=MERGE_PATCH, timeout_seconds=1)
        await sleep(16)
        assert record(cluster).voters == {*ADDRESSES}
        election.close()


@pytest.mark.parametrize(
    "node",
    [
        {"spec": {"unschedulable": True}},
        {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}},
        *({"spec": {"taints": [{"key": key}]}} for key in sorted(DELETION_TAINTS)),
    ],
)
def test_node_that_is_about_to_go_is_draining(node):
    assert read_node(node).is_leaving
    assert not read_node({"spec": {"taints": [{"key": "dedicated"}]}}).is_leaving
