"""The kept fields of objects are enough for their readers, and no more."""

from __future__ import annotations

from typing import Any

from tests.support.k8s.objects import endpoint_slice, service

from kubevip_source_k8s._objects.kept import (
    EndpointIndex,
    EndpointList,
    kept_config_map,
    kept_endpoints,
    kept_service,
    kept_slice,
)
from kubevip_source_k8s._objects.service import Rules, request_of
from kubevip_source_k8s._objects.status import WRITTEN, clearing_patch

CLUTTER: dict[str, Any] = {
    "managedFields": [{"manager": "kubectl", "fieldsV1": {"f:spec": {}}}],
    "ownerReferences": [{"uid": "x"}],
}


def cluttered(value: dict[str, Any], **annotations: str) -> dict[str, Any]:
    metadata = {**value["metadata"], **CLUTTER, "resourceVersion": "7"}
    metadata["annotations"] = {**metadata.get("annotations", {}), "deploy/last": "x" * 1000, **annotations}
    return {**value, "metadata": metadata, "status": {"loadBalancer": {"ingress": [{"ip": "192.168.0.1"}]}, "x": 1}}


def test_kept_service_asks_for_the_same() -> None:
    annotations = {"loadbalancerIPs": "192.168.0.80,2001:db8::80", "serviceInterface": "eth1", "egress": "true"}
    whole = cluttered(service(annotations=annotations, policy="Local"), **{WRITTEN: "192.168.0.1 k8s"})
    whole["spec"] |= {"sessionAffinity": "ClientIP", "loadBalancerClass": "kube-vip.io/kube-vip-class"}
    kept = kept_service(whole)
    assert request_of(kept, Rules(balances=True)) == request_of(whole, Rules(balances=True)) is not None
    whole["spec"]["ipFamilies"] = ["IPv4"]
    of_kept, of_whole = request_of(kept_service(whole), Rules()), request_of(whole, Rules())
    assert of_kept is not None
    assert of_whole is not None
    assert of_kept.problems == of_whole.problems != ()  # the IPv6 address is refused
    assert clearing_patch(kept, "k8s") == clearing_patch(whole, "k8s") is not None


def test_kept_service_lacks_what_nobody_reads() -> None:
    whole = cluttered(service(annotations={"ignore": "false"}))
    whole["spec"] |= {"clusterIP": "10.0.0.1", "selector": {"app": "web"}}
    assert kept_service(whole) == {
        "metadata": {
            "namespace": "shop",
            "name": "web",
            "uid": "uid-shop-web",
            "resourceVersion": "7",
            "creationTimestamp": "2026-11-22T10:15:02Z",
            "annotations": {"kube-vip.io/ignore": "false"},
        },
        "spec": {
            "type": "LoadBalancer",
            "loadBalancerIP": "192.168.0.80",
            "externalTrafficPolicy": "Cluster",
            "ports": [{"name": "http", "port": 80, "protocol": "TCP"}],
        },
        "status": {"loadBalancer": {"ingress": [{"ip": "192.168.0.1"}]}},
    }


def test_kept_config_map_has_its_entries_only() -> None:
    metadata = {"namespace": "shop", "name": "plndr", "uid": "u", "resourceVersion": "1"}
    whole = {"metadata": {**metadata, **CLUTTER}, "data": {"plndr-services": "{}", "other": "x"}}
    assert kept_config_map(whole) == {"metadata": metadata, "data": {"plndr-services": "{}"}}


def test_nothing_is_kept_of_nonsense() -> None:
    nonsense: dict[str, Any] = {"metadata": {"name": "x"}, "spec": 1, "status": [], "data": "x", "endpoints": {}}
    assert kept_service(nonsense) == {"metadata": {"name": "x"}, "spec": {"ports": []}}
    assert kept_config_map(nonsense) == {"metadata": {"name": "x"}, "data": {}}
    assert kept_slice(nonsense) == EndpointList(service=("", ""), endpoints=())
    assert kept_endpoints(nonsense) == EndpointList(service=("", "x"), endpoints=())


def test_equal_texts_are_kept_once() -> None:
    one = kept_slice(endpoint_slice("web", "10.0.0.1", node="".join(("n", "1")))).endpoints[0]
    other = kept_slice(endpoint_slice("tls", "10.0.0.2", node="".join(("n", "1")))).endpoints[0]
    assert one.node is other.node


def test_slice_leaves_its_service_when_its_label_changes() -> None:
    backing = EndpointIndex()
    first, second = kept_slice(endpoint_slice("web", "10.0.0.1")), kept_slice(endpoint_slice("tls", "10.0.0.1"))
    assert backing.put(("shop", "x"), first) == (("shop", "web"),)
    assert set(backing.put(("shop", "x"), second, before=first)) == {("shop", "web"), ("shop", "tls")}
    assert backing.endpoints(("shop", "web")) == ()
    assert backing.endpoints(("shop", "tls")) == second.endpoints
    assert backing.put(("shop", "x"), second, before=second, is_gone=True) == (("shop", "tls"),)
    assert backing.endpoints(("shop", "tls")) == ()
