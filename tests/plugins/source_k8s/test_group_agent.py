"""The agent by which the nodes of a cluster find one another, against a cluster in memory."""

from __future__ import annotations

from base64 import b64decode
from pathlib import Path

import pytest
from anyio import sleep
from tests.plugins.source_k8s.group_rig import ADDRESSES, EMPTY, SECRET, Node, cluster_of, running
from tests.support.waiting import until_thread_is_done

from kubevip import Health, Level
from kubevip_k8s import MERGE_PATCH, NODES
from kubevip_k8s.testing import SECRETS, Delay, Fail

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def test_one_node_fills_the_empty_secret_of_the_manifest(tmp_path: Path) -> None:
    """No node may create Secrets, and the answers are slow enough for all nodes to find the Secret empty."""
    cluster = cluster_of(*ADDRESSES)
    cluster.put(SECRETS, {"metadata": {"namespace": "kube-system", "name": "kubevip-services"}})
    cluster.fail(Fail(status=403, reason="Forbidden"), when=lambda it: it.method == "POST")
    cluster.fail(Delay(seconds=1), when=lambda it: it.method == "PATCH")
    nodes = [Node(cluster, tmp_path, name) for name in ADDRESSES]
    async with running(*nodes):
        assert len({node.key for node in nodes}) == 1
        assert sum(node.file["first"] for node in nodes) == 1
        cluster.delete(SECRETS, "kube-system", "kubevip-services")
        await until_thread_is_done(lambda: "is missing; apply the manifest again" in nodes[0].reports[-1].reason)


async def test_one_of_several_nodes_founds_the_group(tmp_path: Path) -> None:
    """All nodes look at the same moment, and find no Secret."""
    cluster = cluster_of("n1", "n2", "n3")
    cluster.fail(Delay(seconds=0.1), when=lambda request: request.method == "POST", times=3)
    nodes = [Node(cluster, tmp_path, name) for name in ADDRESSES]
    async with running(*nodes):
        assert sorted(node.file["first"] for node in nodes) == [False, False, True]
        assert {node.key for node in nodes} == {nodes[0].key}
        assert nodes[0].file["join"] == ["192.168.0.71", "192.168.0.72"]
        assert nodes[0].file["address"] == "192.168.0.70"
        assert [(node.file["zone"], node.file["control_plane"]) for node in nodes[:2]] == [("east", True), ("", False)]
    assert (nodes[0].folder / "group.key").stat().st_mode & 0o777 == 0o600


async def test_node_goes_on_with_what_it_knows_while_the_api_is_away(tmp_path: Path) -> None:
    cluster = cluster_of("n1", "n2")
    async with running(Node(cluster, tmp_path, "n1")):
        pass
    before = Node(cluster, tmp_path, "n1").file
    cluster.fail(Fail(status=503), when=lambda request: True, times=1000)
    again = Node(cluster, tmp_path, "n1")
    async with running(again):
        assert again.file == before
        assert again.reports[-1].level is Level.DEGRADED


async def test_nodes_share_a_new_key_when_the_secret_is_gone(tmp_path: Path) -> None:
    cluster = cluster_of("n1", "n2")
    nodes = [Node(cluster, tmp_path, name) for name in ("n1", "n2")]
    async with running(*nodes):
        before = nodes[0].key
        cluster.delete(SECRETS, "kube-system", "kubevip-services")
        await until_thread_is_done(lambda: before != nodes[0].key == nodes[1].key)
        assert sorted(node.file["first"] for node in nodes) == [False, True]


def stored_key(cluster):
    return b64decode(
        cluster.get(SECRETS, "kube-system", "kubevip-services").get("data", {}).get("group.key", "")
    ).decode()


async def with_group(folder):
    """Return a cluster whose node n1 has founded a group and is stopped, and the group's key."""
    cluster = cluster_of("n1", "n2")
    cluster.put(SECRETS, EMPTY)
    async with running(node := Node(cluster, folder, "n1")):
        return cluster, node.key


@pytest.mark.parametrize("is_newcomer_first", [False, True])
async def test_key_comes_back_when_a_tool_replaces_the_secret(tmp_path, is_newcomer_first):
    cluster, key = await with_group(tmp_path)
    await cluster.api().request("PUT", SECRET, body=EMPTY, timeout_seconds=1)
    old, new = (Node(cluster, tmp_path, name) for name in ("n1", "n2"))
    async with running(new if is_newcomer_first else old), running(old if is_newcomer_first else new):
        assert (old.key, old.file["first"], stored_key(cluster)) == (key, True, key)
        await until_thread_is_done(lambda: new.key == key)


async def test_key_of_an_earlier_release_is_marked_and_kept(tmp_path):
    cluster, key = await with_group(tmp_path)
    unmark = {"metadata": {"annotations": None}}
    await cluster.api().request("PATCH", SECRET, body=unmark, content_type=MERGE_PATCH, timeout_seconds=1)
    (tmp_path / "n1" / "group-secret.json").unlink()
    async with running(Node(cluster, tmp_path, "n1")):
        assert cluster.get(SECRETS, "kube-system", "kubevip-services")["metadata"]["annotations"]
        await cluster.api().request("PUT", SECRET, body=EMPTY, timeout_seconds=1)
        await until_thread_is_done(lambda: stored_key(cluster))
    assert stored_key(cluster) == key


@pytest.mark.parametrize("way", ["emptied", "installed anew"])
async def test_nodes_make_a_new_key_when_the_user_asks(tmp_path, way):
    cluster, key = await with_group(tmp_path)
    if way == "emptied":
        await cluster.api().request("PATCH", SECRET, body={"data": None}, content_type=MERGE_PATCH, timeout_seconds=1)
    else:
        cluster.delete(SECRETS, "kube-system", "kubevip-services")
        cluster.put(SECRETS, EMPTY)
    old, new = (Node(cluster, tmp_path, name) for name in ("n1", "n2"))
    async with running(new), running(old):
        assert key != old.key == new.key == stored_key(cluster)


async def test_node_learns_of_others_that_come_later(tmp_path: Path) -> None:
    cluster = cluster_of("n1")
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        assert node.file["join"] == []
        cluster.put(NODES, cluster_of("n2").get(NODES, "", "n2"))
        await until_thread_is_done(lambda: node.file["join"] == ["192.168.0.71"])


@pytest.mark.parametrize(
    ("names", "data", "complaint"),
    [
        (("n2",), None, "node n1 has no InternalIP in the cluster yet"),
        (("n1",), {"founder": "bjE="}, "group.key is missing in the Secret; remove all its data"),
        (("n1",), {"group.key": "!", "founder": "bjE="}, "group.key is missing in the Secret"),
    ],
)
async def test_node_says_what_is_wrong_in_the_cluster(
    tmp_path: Path, names: tuple[str, ...], data: dict[str, str] | None, complaint: str
) -> None:
    cluster = cluster_of(*names)
    if data is not None:
        cluster.put(SECRETS, {"metadata": {"namespace": "kube-system", "name": "kubevip-services"}, "data": data})
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        assert complaint in node.reports[-1].reason
    assert not (node.folder / "group.json").exists()


@pytest.mark.parametrize("name", ["n1", "n2"])
async def test_file_calls_a_node_deleted_until_it_is_back(tmp_path, name):
    cluster = cluster_of("n1", "n2")
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        assert node.file["deleted"] == []
        cluster.delete(NODES, "", name)
        await until_thread_is_done(lambda: node.file["deleted"])
    async with running(Node(cluster, tmp_path, "n1")):
        assert (node.file["deleted"], node.file["address"]) == ([name], ADDRESSES["n1"])
        cluster.put(NODES, cluster_of(name).get(NODES, "", name))
        await until_thread_is_done(lambda: not node.file["deleted"])


async def test_agent_lists_nodes_when_it_may_not_watch(tmp_path):
    cluster = cluster_of("n1", "n2")
    cluster.fail(Fail(status=403), when=lambda request: "watch" in request.query, times=1000)
    node = Node(cluster, tmp_path, "n1")
    async with running(node):
        await sleep(1)
        cluster.delete(NODES, "", "n2")
        await until_thread_is_done(lambda: node.file["deleted"] == ["n2"])
        assert node.reports[-1] == Health()
