"""Before its start `kubevip manager` checks the rights of its role, and the limit of its memory."""

import pytest
from tests.plugins.manager.variables import BGP, CONTROL_PLANE, IN_CLUSTER, SERVICES, written
from tests.support.k8s.objects import service

import kubevip_k8s
from kubevip_k8s.testing import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, Fail, FakeCluster
from kubevip_manager._command.memory import MIB, check_memory_limit, find_memory_limit
from kubevip_manager._command.rights import find_missing_rights

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

GROUPS = {"leases": "coordination.k8s.io", "endpointslices": "discovery.k8s.io"}
ELECT = ["get leases", "update leases", "create leases"]
FOLLOW_NODES = ["list nodes", "watch nodes"]
SERVE = ["list services", "watch services", "get services", "update services/status"]
EACH = {"svc_election": "true"}
LABELS = {"enable_node_labeling": "true"}
LOCAL = service(policy="Local")
EGRESS = service(annotations={"egress": "true"})


def cluster_with(rights, *services, in_shop=()):
    cluster = FakeCluster()
    for name in ("lb", "shop"):
        cluster.put(kubevip_k8s.NAMESPACES, {"metadata": {"name": name}})
    for roles, bindings, granted in ((CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS, rights), (ROLES, ROLE_BINDINGS, in_shop)):
        metadata = {"name": "r", **({"namespace": "shop"} if roles is ROLES else {})}
        pairs = [it.split() for it in granted]
        rules = [{"apiGroups": [GROUPS.get(it, "")], "resources": [it], "verbs": [verb]} for verb, it in pairs]
        cluster.put(roles, {"metadata": metadata, "rules": rules})
        subjects = [{"kind": "ServiceAccount", "name": "kube-vip", "namespace": "lb"}]
        role = {"kind": roles.kind, "name": "r", "apiGroup": "rbac.authorization.k8s.io"}
        cluster.put(bindings, {"metadata": metadata, "roleRef": role, "subjects": subjects})
    for each in services:
        cluster.put(kubevip_k8s.SERVICES, each)
    return cluster


async def missing(cluster, variables):
    api = cluster.api(cluster.service_account_token("lb", "kube-vip"))
    return " ".join(await find_missing_rights(api, written(IN_CLUSTER, cp_namespace="lb", **variables)))


@pytest.mark.parametrize(
    ("variables", "services", "rights"),
    [
        (CONTROL_PLANE, [], ELECT),
        (CONTROL_PLANE | BGP, [], []),
        (CONTROL_PLANE | {"lb_enable": "true"}, [], ELECT + FOLLOW_NODES),
        (CONTROL_PLANE | LABELS, [], [*ELECT, *FOLLOW_NODES, "patch nodes"]),
        (SERVICES, [], SERVE + ELECT),
        (SERVICES | EACH, [], SERVE + ELECT),
        (SERVICES | EACH, [service()], SERVE + ELECT),
        (SERVICES | EACH, [LOCAL], [*SERVE, *ELECT, "list endpoints", "watch endpoints"]),
        (SERVICES, [EGRESS], [*SERVE, *ELECT, "list endpoints", "watch endpoints"]),
        (SERVICES | BGP | {"disable_service_updates": "true"}, [service()], SERVE[:2]),
        (SERVICES | BGP | {"annotation": "bgp.example.com"}, [], SERVE + FOLLOW_NODES),
    ],
)
async def test_start_needs_just_the_rights_of_its_features(variables, services, rights):
    assert await missing(cluster_with(rights, *services), variables) == ""
    for right in rights:
        assert right in await missing(cluster_with(set(rights) - {right}, *services), variables)


async def test_start_takes_either_way_to_a_feature():
    rights = [*SERVE, *ELECT, *FOLLOW_NODES, "get nodes", "update nodes", "list endpointslices", "watch endpointslices"]
    cluster = cluster_with(rights, LOCAL)
    assert await missing(cluster, SERVICES | LABELS) == ""
    assert "list endpoints" in await missing(cluster, SERVICES | {"enable_endpoints": "true"})


async def test_role_may_be_bound_where_the_services_are():
    cluster = cluster_with(SERVE[:2], service(), in_shop=SERVE + ELECT)
    assert await missing(cluster, SERVICES | EACH) == ""
    cluster.put(kubevip_k8s.SERVICES, service("leased", ip="0.0.0.0"))
    assert "in namespace lb (for addresses by DHCP)" in await missing(cluster, SERVICES | EACH)


async def test_lease_that_is_there_need_not_be_created():
    cluster = cluster_with(ELECT[:2])
    cluster.put(kubevip_k8s.LEASES, {"metadata": {"namespace": "lb", "name": "plndr-cp-lock"}})
    assert await missing(cluster, CONTROL_PLANE) == ""


@pytest.mark.parametrize("status", [401, 403, 503])
async def test_server_that_does_not_tell_ends_no_start(status):
    cluster = cluster_with([])
    cluster.fail(Fail(status=status), when=lambda request: True)
    assert await missing(cluster, CONTROL_PLANE | SERVICES) == ""


@pytest.mark.parametrize(
    ("own", "files", "is_tight"),
    [
        ("0::/", {"memory.max": 64 * MIB}, True),
        ("0::/", {"memory.max": 128 * MIB}, False),
        ("0::/", {"memory.max": "max"}, False),
        ("0::/pod/one", {"pod/memory.max": 64 * MIB, "pod/one/memory.max": "max"}, True),
        ("5:cpu,cpuacct:/pod\n4:memory:/pod", {"memory/memory.limit_in_bytes": 64 * MIB}, True),
        ("", {}, False),
    ],
)
def test_start_warns_of_a_tight_memory_limit(tmp_path, own, files, is_tight):
    for name, content in {"own": own, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(content))
    warning = check_memory_limit(find_memory_limit(tmp_path, tmp_path / "own"), does_more=True)
    assert "limit of 64Mi" in warning if is_tight else not warning
