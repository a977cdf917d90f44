"""The rights that `kubevip manifest daemonset --services --pool` grants are enough for the cloud provider."""

import pytest
from anyio import sleep
from tests.plugins.cloud_provider.running import addresses, cluster_with, providing, put_service, service

from kubevip_control_plane._manifest.rights import SERVICE_RIGHTS, pool_rights, rules
from kubevip_k8s import CONFIG_MAPS, EVENTS, NODES, SERVICES
from kubevip_k8s.testing import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend(virtual_time):
    return virtual_time


async def test_cloud_provider_needs_no_more_rights_than_granted():
    """Scenario 158."""
    cluster = cluster_with(cidr_global="192.168.0.200/29")
    rights = (*SERVICE_RIGHTS, *pool_rights("plndr"))
    cluster.put(CLUSTER_ROLES, {"metadata": {"name": "r"}, "rules": list(rules(rights))})
    subject = {"kind": "ServiceAccount", "name": "kubevip", "namespace": "kube-system"}
    role = {"kind": "ClusterRole", "name": "r", "apiGroup": "rbac.authorization.k8s.io"}
    cluster.put(CLUSTER_ROLE_BINDINGS, {"metadata": {"name": "b"}, "roleRef": role, "subjects": [subject]})
    cluster.put(NODES, {"metadata": {"name": "n1"}})
    put_service(cluster, "shop/a")
    async with providing(cluster, api=cluster.api(cluster.service_account_token("kube-system", "kubevip"))) as agent:
        put_service(cluster, "shop/b")  # the second one changes the objects that the first one made
        await sleep(5)
        assert addresses(cluster, "shop/a", "shop/b") == ["192.168.0.200", "192.168.0.201"]
        assert cluster.get(CONFIG_MAPS, "shop", "plndr")["data"]["plndr-services"].count("192.168.0.20") == 2
        await cluster.api().request("DELETE", SERVICES.path("shop", "a"), timeout_seconds=1)
        await sleep(5)
        assert service(cluster, "shop/a") is None
        assert cluster.get(CONFIG_MAPS, "shop", "plndr")["data"]["plndr-services"].count("192.168.0.20") == 1
        assert len(cluster.list(EVENTS)) == 2
        assert agent.problem == ""
