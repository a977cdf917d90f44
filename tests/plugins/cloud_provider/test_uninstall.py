"""kubevip's fields in others' objects, as the real API server records their writers; `kubevip uninstall`."""

import json
from datetime import UTC, datetime
from random import Random

import pytest
from anyio import create_task_group, fail_after, run, sleep
from tests.support.k8s import api_servers

from kubevip_cloud_provider._allocation.claim import ADDRESSES, FINALIZER, INTERFACE
from kubevip_cloud_provider._cluster.agent import CloudProvider
from kubevip_cloud_provider._config import CloudProviderConfig
from kubevip_cloud_provider._removal.traces import STATUS_WRITTEN
from kubevip_daemon._cli.main import main
from kubevip_k8s import CONFIG_MAPS, LEASES, NAMESPACES, SERVICES, open_api
from kubevip_k8s.leases import micro_time
from kubevip_k8s.pools import ALLOCATED, LEASED, OF_NODES
from kubevip_source_k8s._objects.status import WRITTEN

pytestmark = [pytest.mark.apiserver, pytest.mark.slow, pytest.mark.long]

AS_KUBEVIP = "?fieldManager=kubevip"
ADDRESS = "192.168.0.200"
OTHER_CONDITION = {
    "type": "Other",
    "status": "True",
    "reason": "A",
    "message": "",
    "lastTransitionTime": "2026-01-01T00:00:00Z",
}


@pytest.fixture(scope="module")
def own_server(tmp_path_factory):
    """The command changes the whole cluster, so no other test shares it."""
    with api_servers.real_server(tmp_path_factory.mktemp("apiserver")) as server:
        server.ask("POST", NAMESPACES.path(), {"metadata": {"name": "shop"}})
        yield server


@pytest.fixture
def server(own_server):
    yield own_server
    for it in own_server.ask("GET", SERVICES.path("shop"))["items"]:
        path = SERVICES.path("shop", it["metadata"]["name"])
        own_server.ask("PUT", path, it | {"metadata": it["metadata"] | {"finalizers": []}})
        own_server.ask("DELETE", path)


def get(server, name):
    return server.ask("GET", SERVICES.path("shop", name))


def put_served(server, name, port=80, *, annotations=None, finalizers=()):
    """Make a Service with its user's annotations and finalizers, and write what earlier releases wrote."""
    metadata = {"name": name, "annotations": annotations or {}, "finalizers": list(finalizers)}
    spec = {"type": "LoadBalancer", "ports": [{"port": port}]}
    made = server.ask("POST", SERVICES.path("shop"), {"metadata": metadata, "spec": spec})
    made["spec"]["loadBalancerIP"] = ADDRESS
    made["metadata"]["finalizers"] = list(dict.fromkeys([*finalizers, FINALIZER]))
    notes = {ADDRESSES: ADDRESS, INTERFACE: "eth1", WRITTEN: f"{ADDRESS} kube-system/plndr-svcs-lock"}
    made["metadata"]["annotations"] = notes | (annotations or {})
    made = server.ask("PUT", SERVICES.path("shop", name) + AS_KUBEVIP, made)
    given = OTHER_CONDITION | {"type": ALLOCATED, "message": ADDRESS}
    made["status"] = {
        "loadBalancer": {"ingress": [{"ip": ADDRESS, "ipMode": "Proxy"}]},
        "conditions": [given, OTHER_CONDITION],
    }
    server.ask("PUT", SERVICES.path("shop", name, "status") + AS_KUBEVIP, made)


def uninstall(server, capsys, *options):
    status = main(["uninstall", f"--kubeconfig={server.kubeconfig}", *options])
    printed = capsys.readouterr()
    return status, (printed.out + printed.err).splitlines()


def test_provider_takes_its_earlier_fields_off_a_service(server):
    """Another provider's finalizer stays, and so does the user's annotation."""
    put_served(server, "ours")
    put_served(server, "theirs", 81, annotations={ADDRESSES: ADDRESS}, finalizers=[FINALIZER])

    async def provide():
        async with open_api(server.access) as api, create_task_group() as tg:
            agent = CloudProvider(api, CloudProviderConfig(entries=False, annotate=False), node="n1", rng=Random(1))
            tg.start_soon(agent.run, lambda health: None)
            with fail_after(120):
                while "finalizers" in get(server, "ours")["metadata"]:
                    await sleep(0.1)
            tg.cancel_scope.cancel()

    run(provide)
    ours, theirs = get(server, "ours"), get(server, "theirs")
    assert (ADDRESSES in ours["metadata"]["annotations"], ours["status"]["conditions"][0]["message"]) == (
        False,
        ADDRESS,
    )
    assert (theirs["metadata"]["annotations"][ADDRESSES], theirs["metadata"]["finalizers"]) == (ADDRESS, [FINALIZER])


def test_uninstall_removes_every_trace_and_nothing_else(server, capsys):
    assert STATUS_WRITTEN == WRITTEN
    put_served(server, "plain")
    put_served(server, "pinned", annotations={ADDRESSES: ADDRESS, "a": "b"}, finalizers=["example.com/other"])
    put_served(server, "hung")
    server.ask("DELETE", SERVICES.path("shop", "hung"))
    for name, holder, query in (
        ("plndr-svcs-lock-10.0.0.1", "kubevip-raft", ""),
        ("plunder-lock", "n1_1-0123456789", AS_KUBEVIP),
        ("plndr-svcs-lock", "n1", ""),  # kube-vip's
        ("plndr-cp-lock", "n1_1-0123456789", AS_KUBEVIP),  # a static Pod's
    ):
        server.ask(
            "POST", LEASES.path("shop") + query, {"metadata": {"name": name}, "spec": {"holderIdentity": holder}}
        )
    listed = {"plndr-services": json.dumps({"services": [{"vip": ADDRESS, "uid": "1"}]})}
    server.ask("POST", CONFIG_MAPS.path("shop") + AS_KUBEVIP, {"metadata": {"name": "plndr"}, "data": listed})
    pools = server.ask("POST", CONFIG_MAPS.path("default"), {"metadata": {"name": "plndr"}, "data": {"cidr-a": "b"}})
    server.ask("PUT", CONFIG_MAPS.path("default", "plndr") + AS_KUBEVIP, pools | {"data": pools["data"] | listed})

    before = get(server, "plain")
    _, foreseen = uninstall(server, capsys, "--dry-run")
    assert get(server, "plain") == before
    assert uninstall(server, capsys) == (0, [it.replace("would be ", "") for it in foreseen])
    assert uninstall(server, capsys) == (0, ["the cluster has no trace of kubevip"])

    pinned, plain = server.ask("GET", SERVICES.path("shop"))["items"]
    assert not plain["metadata"].keys() & {"annotations", "finalizers"}
    assert "loadBalancerIP" not in plain["spec"]
    assert plain["status"] == pinned["status"] == {"loadBalancer": {}, "conditions": [OTHER_CONDITION]}
    assert pinned["metadata"]["annotations"] == {ADDRESSES: ADDRESS, "a": "b"}
    assert pinned["metadata"]["finalizers"] == ["example.com/other"]
    leases = [it["metadata"]["name"] for it in server.ask("GET", LEASES.path("shop"))["items"]]
    assert leases == ["plndr-cp-lock", "plndr-svcs-lock"]
    lists = server.ask("GET", CONFIG_MAPS.path() + "?fieldSelector=metadata.name=plndr")["items"]
    assert [it["data"] for it in lists] == [{"cidr-a": "b"}]


def test_uninstall_leaves_the_addresses_to_a_successor(server, capsys):
    put_served(server, "web")
    web = get(server, "web")
    del web["spec"]["loadBalancerIP"], web["metadata"]["annotations"][ADDRESSES]
    server.ask("PUT", SERVICES.path("shop", "web"), web)
    assert uninstall(server, capsys, "--keep-addresses") == (0, ["Service shop/web: cleaned"])
    web = get(server, "web")
    assert web["metadata"]["annotations"] == {ADDRESSES: ADDRESS, INTERFACE: "eth1"}
    assert web["status"]["loadBalancer"] == {"ingress": [{"ip": ADDRESS, "ipMode": "VIP"}]}


def test_uninstall_refuses_while_kubevip_is_installed(server, capsys):
    path = "/apis/rbac.authorization.k8s.io/v1/clusterroles"
    server.ask("POST", path, {"metadata": {"name": "kubevip:a", "labels": {"app.kubernetes.io/name": "kubevip"}}})
    put_served(server, "web")
    status, (line,) = uninstall(server, capsys)
    server.ask("DELETE", f"{path}/kubevip:a")
    assert (status, "ClusterRole kubevip:a is still there" in line) == (1, True)
    assert get(server, "web")["metadata"]["finalizers"] == [FINALIZER]


def test_uninstall_refuses_while_a_manager_renews_its_lease(server, capsys):
    spec = {"holderIdentity": "n1", "leaseDurationSeconds": 3600, "renewTime": micro_time(datetime.now(UTC))}
    server.ask("POST", LEASES.path("default") + AS_KUBEVIP, {"metadata": {"name": "plndr-svcs-lock"}, "spec": spec})
    status, (line,) = uninstall(server, capsys)
    server.ask("DELETE", LEASES.path("default", "plndr-svcs-lock"))
    assert (status, "Lease default/plndr-svcs-lock is held by a kubevip" in line) == (1, True)


def test_uninstall_leaves_a_lease_of_dhcp_to_kube_vip(server, capsys):
    put_served(server, "web", annotations={ADDRESSES: "0.0.0.0"})
    web, lease = get(server, "web"), {"address": ADDRESS, "hardwareAddress": "02:00:00:00:00:07"}
    web["metadata"]["annotations"]["kube-vip.io/vipHost"] = "n1"
    web["status"]["conditions"] = [
        OTHER_CONDITION | {"type": it, "message": json.dumps(lease)} for it in (LEASED, OF_NODES)
    ]
    server.ask("PUT", SERVICES.path("shop", "web", "status") + AS_KUBEVIP, web)
    assert uninstall(server, capsys, "--keep-addresses")[0] == 0
    web = get(server, "web")
    assert "conditions" not in web["status"]
    assert web["metadata"]["annotations"] == {
        ADDRESSES: "0.0.0.0",
        INTERFACE: "eth1",
        "kube-vip.io/hwaddr": "02:00:00:00:00:07",
        "kube-vip.io/requestedIP": ADDRESS,
    }
