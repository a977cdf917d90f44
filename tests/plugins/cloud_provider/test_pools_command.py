"""`kubevip pools`: its output and its errors."""

import json
from random import Random

import anyio
import pytest
from tests.support.k8s.cloud_provider import cluster_with, providing, put_pools, put_service, show

from kubevip_cloud_provider._allocation.allocator import Allocator
from kubevip_cloud_provider._allocation.overview import overview
from kubevip_cloud_provider._cluster.view import View
from kubevip_cloud_provider._commands.pools import as_json, as_lines
from kubevip_cloud_provider._config import CloudProviderConfig
from kubevip_daemon._cli.main import main
from kubevip_k8s import NODES

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def overview_of(cluster):
    allocator = Allocator()
    async with anyio.create_task_group() as tg:
        view = View(cluster.api(), CloudProviderConfig(entries=False), allocator, Random(1))
        tg.start_soon(view.run)
        await anyio.sleep(1)
        assert view.is_loaded
        tg.cancel_scope.cancel()
    return overview(allocator)


async def test_pools_show_their_use_and_their_services():
    cluster = cluster_with(cidr_shop="192.168.0.200/31", cidr_global="fd00::/64")
    for name in ("shop/a", "shop/b", "shop/c"):
        put_service(cluster, name)
    async with providing(cluster):
        put_pools(cluster, cidr_shop="192.168.0.201/32", cidr_global="fd00::/64", nonsense="1")
        await anyio.sleep(2)
    found = await overview_of(cluster)
    waits = "the pool cidr-shop has no free IPv4 address (192.168.0.201): enlarge it, or delete a Service"
    assert as_json(found) == {
        "pools": [
            {
                "key": "cidr-global",
                "namespace": "global",
                "ranges": ["fd00::-fd00::ffff:ffff:ffff:ffff"],
                "size": 2**64,
                "used": 0,
                "services": [],
            },
            {
                "key": "cidr-shop",
                "namespace": "shop",
                "ranges": ["192.168.0.201"],
                "size": 1,
                "used": 1,
                "services": [{"address": "192.168.0.201", "service": "shop/b", "ports": ["80/TCP"]}],
            },
        ],
        "outside": [{"address": "192.168.0.200", "service": "shop/a", "ports": ["80/TCP"]}],
        "others": [],
        "waiting": [{"service": "shop/c", "reason": waits}],
        "changes": [],
        "problems": [str(problem) for problem in found.problems],
        "differences": [],
    }
    assert json.loads(json.dumps(as_json(found))) == as_json(found)
    assert "\n".join(as_lines(found, "kube-system/plndr")) == "\n".join(
        [
            "POOL         USED  OF    ADDRESSES",
            "cidr-global  0     2^64  fd00::-fd00::ffff:ffff:ffff:ffff",
            "cidr-shop    1     1     192.168.0.201",
            "",
            "ADDRESS        SERVICE  POOL       PORTS",
            "192.168.0.201  shop/b   cidr-shop  80/TCP",
            "192.168.0.200  shop/a   outside    80/TCP",
            "",
            "WAITING  REASON",
            f"shop/c   {waits}",
            "",
            *found.problems,
        ]
    )


async def test_pools_show_what_nodes_and_others_use():
    """These addresses count as used, so a user will look for them."""
    cluster = cluster_with(cidr_shop="10.0.0.0/29")
    addresses = [{"type": "InternalIP", "address": "10.0.0.3"}, {"type": "ExternalIP", "address": "172.16.0.1"}]
    cluster.put(NODES, {"metadata": {"name": "n1"}, "status": {"addresses": addresses}})
    found = await overview_of(cluster)
    assert found.pools[0].taken == 1
    assert as_json(found)["others"] == [{"address": "10.0.0.3", "user": "node n1"}]
    assert list(as_lines(found, ""))[-2:] == ["ADDRESS   IN USE BY", "10.0.0.3  node n1"]


async def test_cluster_without_pools_is_told_how_to_make_one():
    said = " ".join(as_lines(await overview_of(cluster_with()), "kube-system/plndr"))
    assert all(word in said for word in ("cidr-global", "kube-system/plndr", "--namespace"))


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("--kubeconfig", "/nowhere"), "/nowhere"),
        (("--namespace", "Kube System"), "expected the name of a namespace"),
        (("--configmap", "../x"), "expected names of ConfigMaps"),
    ],
)
def test_pools_command_says_what_is_wrong(arguments, problem, capsys):
    assert main(["pools", *arguments]) == 1
    said = capsys.readouterr()
    assert said.out == ""
    assert said.err.startswith("kubevip pools: ")
    assert problem in said.err


async def test_pools_say_beforehand_which_addresses_would_change():
    cluster = cluster_with(cidr_global="192.168.0.200/29")
    put_service(cluster, "shop/kept")
    show(cluster, "shop/kept", "10.0.0.1")
    assert [*as_lines(await overview_of(cluster), "")][-1].endswith("load balancer: 1. Each keeps its address.")
    cluster.put(NODES, {"metadata": {"name": "n1"}, "status": {"addresses": [{"address": "192.168.0.70"}]}})
    put_service(cluster, "shop/k3s")
    show(cluster, "shop/k3s", "192.168.0.70")
    found = await overview_of(cluster)
    why = "192.168.0.70 is in use by node n1"
    assert as_json(found)["changes"] == [
        {"service": "shop/k3s", "from": ["192.168.0.70"], "to": ["192.168.0.200"], "reason": why}
    ]
    assert [*as_lines(found, "")][-1] == f"shop/k3s      192.168.0.70  192.168.0.200  {why}"


@pytest.mark.process
def test_pools_command_reads_the_kubeconfig_of_the_home(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("KUBECONFIG", "KUBERNETES_SERVICE_HOST"):
        monkeypatch.delenv(name, raising=False)
    assert main(["pools", "--metallb"]) == 1
    remedy = "name a file of kubectl's format with --kubeconfig or KUBECONFIG"
    assert capsys.readouterr().err == f"kubevip pools: there is no {tmp_path}/.kube/config: {remedy}\n"
    (tmp_path / ".kube").mkdir()
    (tmp_path / ".kube/config").write_text("current-context: lost")
    assert main(["pools"]) == 1
    assert f"{tmp_path}/.kube/config: it has no context 'lost'" in capsys.readouterr().err
