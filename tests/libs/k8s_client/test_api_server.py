"""The behaviour that the plugins rely on, tested on a real API server and on the fake one, which must agree."""

from __future__ import annotations

from typing import Any

import pytest
from tests.libs.k8s_client.both_servers import APPLY, JSON_PATCH, MERGE, STRATEGIC, Client, refusal, service

from kubevip_k8s import (
    CONFIG_MAPS,
    ENDPOINT_SLICES,
    ENDPOINTS,
    EVENTS,
    LEASES,
    NODES,
    SERVICES,
    AlreadyExists,
    Conflict,
    Invalid,
    NotFound,
    Refused,
    Resource,
)

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # aiohttp runs on nothing else


# -- objects


@pytest.mark.process
async def test_server_creates_an_object_once(client: Client) -> None:
    created = await client.create(CONFIG_MAPS, "a", data={"x": "1"})
    assert {"uid", "resourceVersion", "creationTimestamp"} <= created["metadata"].keys()
    assert (created["kind"], created["apiVersion"], created["data"]) == ("ConfigMap", "v1", {"x": "1"})
    assert await client.get(CONFIG_MAPS, "a") == created
    assert await refusal(AlreadyExists, client.create(CONFIG_MAPS, "a")) == (409, "AlreadyExists")


async def test_server_names_the_object_in_a_refusal(client: Client) -> None:
    with pytest.raises(NotFound, match=r'leases\.coordination\.k8s\.io "a" not found'):
        await client.get(LEASES, "a")
    await client.create(CONFIG_MAPS, "a")
    with pytest.raises(AlreadyExists, match='configmaps "a" already exists'):
        await client.create(CONFIG_MAPS, "a")


async def test_server_creates_nothing_in_a_missing_namespace(client: Client) -> None:
    path = CONFIG_MAPS.path("nowhere")
    with pytest.raises(NotFound, match='namespaces "nowhere" not found'):
        await client.ask("POST", path, {"metadata": {"name": "a"}})


async def test_server_answers_404_for_an_unknown_resource(client: Client) -> None:
    path = Resource(group="nobody.example", plural="things", kind="Thing").path()
    assert (await refusal(NotFound, client.ask("GET", path)))[0] == 404


async def test_server_makes_a_name_of_a_prefix(client: Client) -> None:
    made = await client.ask("POST", client.path(CONFIG_MAPS), {"metadata": {"generateName": "web-"}})
    assert made["metadata"]["name"].startswith("web-")
    assert len(made["metadata"]["name"]) == len("web-") + 5


async def test_server_refuses_a_stale_update(client: Client) -> None:
    old = await client.create(CONFIG_MAPS, "a", data={"x": "1"})
    new = await client.put(CONFIG_MAPS, old | {"data": {"x": "2"}})
    assert int(new["metadata"]["resourceVersion"]) > int(old["metadata"]["resourceVersion"])
    assert await refusal(Conflict, client.put(CONFIG_MAPS, old | {"data": {"x": "3"}})) == (409, "Conflict")


async def test_server_keeps_the_version_when_nothing_changes(client: Client) -> None:
    old = await client.create(CONFIG_MAPS, "a", data={"x": "1"})
    assert await client.put(CONFIG_MAPS, old) == old
    assert await client.patch(CONFIG_MAPS, "a", MERGE, {"data": {"x": "1"}}) == old


async def test_server_overwrites_without_a_version_except_a_lease(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a", data={"x": "1"})
    assert (await client.put(CONFIG_MAPS, {"metadata": {"name": "a"}, "data": {"x": "2"}}))["data"] == {"x": "2"}
    await client.create(LEASES, "a", spec={"holderIdentity": "n1"})
    asked = client.put(LEASES, {"metadata": {"name": "a"}, "spec": {"holderIdentity": "n2"}})
    assert await refusal(Invalid, asked) == (422, "Invalid")


@pytest.mark.parametrize(
    ("resource", "is_made"), [(CONFIG_MAPS, False), (LEASES, True), (ENDPOINTS, True), (ENDPOINT_SLICES, False)]
)
async def test_server_refuses_to_update_a_missing_object(client: Client, resource: Resource, is_made: bool) -> None:
    asked = client.put(resource, {"metadata": {"name": "a"}, "addressType": "IPv4"} | _empty(resource))
    if is_made:
        assert (await asked)["metadata"]["name"] == "a"
    else:
        assert await refusal(NotFound, asked) == (404, "NotFound")


def _empty(resource: Resource) -> dict[str, Any]:
    return {"endpoints": []} if resource == ENDPOINT_SLICES else {}


async def test_server_refuses_a_body_with_another_name(client: Client) -> None:
    old = await client.create(CONFIG_MAPS, "a")
    asked = client.ask("PUT", client.path(CONFIG_MAPS, "b"), old)
    assert await refusal(Invalid, asked) == (400, "BadRequest")


async def test_server_deletes_only_as_the_precondition_says(client: Client) -> None:
    old = await client.create(CONFIG_MAPS, "a")
    path = client.path(CONFIG_MAPS, "a")
    wrong = {"preconditions": {"resourceVersion": "1"}}
    assert await refusal(Conflict, client.ask("DELETE", path, wrong)) == (409, "Conflict")
    right = {"preconditions": {"uid": old["metadata"]["uid"]}}
    await client.ask("DELETE", path, right)
    assert await refusal(NotFound, client.get(CONFIG_MAPS, "a")) == (404, "NotFound")


async def test_server_deletes_an_object_after_its_finalizers(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a", metadata={"finalizers": ["example.com/x"]})
    await client.ask("DELETE", client.path(CONFIG_MAPS, "a"))
    assert "deletionTimestamp" in (await client.get(CONFIG_MAPS, "a"))["metadata"]
    await client.patch(CONFIG_MAPS, "a", MERGE, {"metadata": {"finalizers": None}})
    assert await refusal(NotFound, client.get(CONFIG_MAPS, "a")) == (404, "NotFound")


async def test_server_stores_nothing_in_a_dry_run(client: Client) -> None:
    body = {"metadata": {"name": "a"}}
    made = await client.ask("POST", client.path(CONFIG_MAPS), body, query={"dryRun": "All"})
    assert made["metadata"]["name"] == "a"
    assert await refusal(NotFound, client.get(CONFIG_MAPS, "a")) == (404, "NotFound")


# -- status


async def test_server_updates_status_separately(client: Client) -> None:
    status = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
    made = await client.create(SERVICES, "web", spec=service(), status=status)
    assert made["status"] == {"loadBalancer": {}}
    put = await client.put(SERVICES, made | {"status": status}, part="status")
    assert put["status"]["loadBalancer"]["ingress"] == [{"ip": "192.0.2.1", "ipMode": "VIP"}]
    kept = await client.put(SERVICES, put | {"status": {"loadBalancer": {}}, "spec": put["spec"] | service()})
    assert kept["status"] == put["status"]
    moved = await client.put(SERVICES, kept | {"spec": kept["spec"] | {"sessionAffinity": "ClientIP"}}, part="status")
    assert moved["spec"]["sessionAffinity"] == "None"


async def test_server_refuses_a_stale_status(client: Client) -> None:
    old = await client.create(SERVICES, "web", spec=service())
    await client.patch(SERVICES, "web", MERGE, {"metadata": {"labels": {"x": "1"}}})
    assert await refusal(Conflict, client.put(SERVICES, old, part="status")) == (409, "Conflict")


async def test_server_patches_status_with_a_version(client: Client) -> None:
    old = await client.create(SERVICES, "web", spec=service())
    patch = {
        "metadata": {"resourceVersion": old["metadata"]["resourceVersion"]},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ipMode": "Proxy"}]}},
    }
    new = await client.patch(SERVICES, "web", MERGE, patch, part="status")
    assert new["status"]["loadBalancer"]["ingress"] == [{"ip": "192.0.2.1", "ipMode": "Proxy"}]
    assert await refusal(Conflict, client.patch(SERVICES, "web", MERGE, patch, part="status")) == (409, "Conflict")


@pytest.mark.parametrize(
    "ingress", [{"ip": "nonsense"}, {"hostname": "x.example", "ipMode": "VIP"}, {"ip": "192.0.2.1", "ipMode": "Other"}]
)
async def test_server_refuses_a_wrong_ingress(client: Client, ingress: dict[str, str]) -> None:
    await client.create(SERVICES, "web", spec=service())
    patch = {"status": {"loadBalancer": {"ingress": [ingress]}}}
    asked = client.patch(SERVICES, "web", MERGE, patch, part="status")
    assert await refusal(Invalid, asked) == (422, "Invalid")


async def test_status_writer_may_annotate_but_not_change_the_spec(client: Client) -> None:
    await client.create(SERVICES, "web", spec=service(), metadata={"annotations": {"a": "b"}})
    patch = {"metadata": {"annotations": {"kubevip.io/x": "y"}}, "spec": {"loadBalancerIP": "192.0.2.1"}}
    new = await client.patch(SERVICES, "web", MERGE, patch, part="status")
    assert new["metadata"]["annotations"] == {"a": "b", "kubevip.io/x": "y"}
    assert "loadBalancerIP" not in new["spec"]


async def test_server_has_no_status_path_for_a_config_map(client: Client) -> None:
    old = await client.create(CONFIG_MAPS, "a")
    assert (await refusal(NotFound, client.put(CONFIG_MAPS, old, part="status")))[0] == 404


# -- patches


async def test_merge_patch_removes_null_fields(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a", data={"x": "1", "y": "2"})
    assert (await client.patch(CONFIG_MAPS, "a", MERGE, {"data": {"x": None, "z": "3"}}))["data"] == {
        "y": "2",
        "z": "3",
    }


async def test_json_patch_applies_as_a_whole(client: Client) -> None:
    await client.create(LEASES, "a", spec={"holderIdentity": "n1", "leaseTransitions": 3})
    patch = [
        {"op": "test", "path": "/spec/holderIdentity", "value": "n1"},
        {"op": "test", "path": "/spec/leaseTransitions", "value": 3},
        {"op": "replace", "path": "/spec/holderIdentity", "value": ""},
    ]
    assert (await client.patch(LEASES, "a", JSON_PATCH, patch))["spec"]["holderIdentity"] == ""
    assert await refusal(Invalid, client.patch(LEASES, "a", JSON_PATCH, patch)) == (422, "Invalid")


@pytest.mark.parametrize(
    "operation",
    [
        {"op": "remove", "path": "/data/nothing"},
        {"op": "add", "path": "/nothing/x", "value": "1"},
        {"op": "test", "path": "/data/x", "value": "2"},
    ],
)
async def test_server_refuses_a_json_patch_that_does_not_apply(client: Client, operation: dict[str, str]) -> None:
    await client.create(CONFIG_MAPS, "a", data={"x": "1"})
    asked = client.patch(CONFIG_MAPS, "a", JSON_PATCH, [operation])
    assert await refusal(Invalid, asked) == (422, "Invalid")


async def test_json_patch_replaces_a_missing_field(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a", data={"x": "1"})
    patch = [{"op": "replace", "path": "/data/y", "value": "2"}]
    assert (await client.patch(CONFIG_MAPS, "a", JSON_PATCH, patch))["data"] == {"x": "1", "y": "2"}


async def test_json_patch_adds_an_annotation_with_a_slash(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a", metadata={"annotations": {"b": "1"}})
    patch = [{"op": "add", "path": "/metadata/annotations/kube-vip.io~1vipHost", "value": "n1"}]
    annotations = (await client.patch(CONFIG_MAPS, "a", JSON_PATCH, patch))["metadata"]["annotations"]
    assert annotations == {"b": "1", "kube-vip.io/vipHost": "n1"}


async def test_server_refuses_a_patch_of_a_stale_version(client: Client) -> None:
    old = await client.create(CONFIG_MAPS, "a")
    await client.patch(CONFIG_MAPS, "a", MERGE, {"data": {"x": "1"}})
    version = old["metadata"]["resourceVersion"]
    asked = client.patch(CONFIG_MAPS, "a", MERGE, {"metadata": {"resourceVersion": version}, "data": {"x": "2"}})
    assert await refusal(Conflict, asked) == (409, "Conflict")


async def test_strategic_merge_patch_merges_ports_by_number(client: Client) -> None:
    await client.create(SERVICES, "web", spec=service(ports=[{"name": "a", "port": 80}]))
    patch = {"spec": {"ports": [{"name": "b", "port": 443}]}}
    ports = (await client.patch(SERVICES, "web", STRATEGIC, patch))["spec"]["ports"]
    assert {port["port"] for port in ports} == {80, 443}
    patch = {"spec": {"ports": [{"port": 80, "$patch": "delete"}]}}
    assert [port["port"] for port in (await client.patch(SERVICES, "web", STRATEGIC, patch))["spec"]["ports"]] == [443]


async def test_apply_creates_and_changes_an_object(client: Client) -> None:
    body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"x": "1"}}
    query = {"fieldManager": "test"}
    made = await client.patch(CONFIG_MAPS, "a", APPLY, body, query=query)
    changed = await client.patch(CONFIG_MAPS, "a", APPLY, body | {"data": {"x": "2"}}, query=query)
    assert (made["data"], changed["data"]) == ({"x": "1"}, {"x": "2"})
    assert made["metadata"]["uid"] == changed["metadata"]["uid"]


async def test_server_refuses_a_patch_of_an_unknown_type(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a")
    assert (await refusal(Refused, client.patch(CONFIG_MAPS, "a", "application/json", {"data": {}})))[0] == 415


# -- invalid objects


@pytest.mark.parametrize("digits", ["", ".5", ".123", ".1234567"])
async def test_server_refuses_a_micro_time_without_six_digits(client: Client, digits: str) -> None:
    asked = client.create(LEASES, "a", spec={"renewTime": f"2026-01-02T03:04:05{digits}Z"})
    assert await refusal(Invalid, asked) == (400, "BadRequest")


async def test_server_keeps_a_micro_time_of_six_digits(client: Client) -> None:
    spec = {"renewTime": "2026-01-02T03:04:05.000000Z", "acquireTime": "2026-01-02T03:04:05.000001Z"}
    assert (await client.create(LEASES, "a", spec=spec))["spec"] == spec


@pytest.mark.parametrize(
    ("spec", "status"),
    [
        ({"leaseDurationSeconds": 0}, 422),
        ({"leaseDurationSeconds": -1}, 422),
        ({"leaseTransitions": -1}, 422),
        ({"leaseDurationSeconds": "5"}, 400),
        ({"leaseDurationSeconds": 1.5}, 400),
        ({"holderIdentity": 5}, 400),
    ],
)
async def test_server_refuses_a_wrong_lease(client: Client, spec: dict[str, Any], status: int) -> None:
    assert (await refusal(Invalid, client.create(LEASES, "a", spec=spec)))[0] == status


@pytest.mark.parametrize(
    ("resource", "name", "fields", "status"),
    [
        (CONFIG_MAPS, "a", {"data": {"x": 1}}, 400),
        (CONFIG_MAPS, "a", {"data": {"x/y": "1"}}, 422),
        (CONFIG_MAPS, "A_b", {}, 422),
        (SERVICES, "web", {"spec": {"type": "LoadBalancer"}}, 422),
        (SERVICES, "web", {"spec": {"ports": [{"port": 0}]}}, 422),
        (SERVICES, "web", {"spec": {"ports": [{"port": 1}, {"port": 2}]}}, 422),
        (SERVICES, "web", {"spec": {"type": "Other", "ports": [{"port": 1}]}}, 422),
        (SERVICES, "a.web", {"spec": {"ports": [{"port": 1}]}}, 422),
        (ENDPOINTS, "web", {"subsets": [{"ports": [{"port": 1}]}]}, 422),
        (ENDPOINT_SLICES, "web", {"endpoints": []}, 422),
        (ENDPOINT_SLICES, "web", {"addressType": "IPv4", "endpoints": [{"addresses": []}]}, 422),
    ],
)
async def test_server_refuses_a_wrong_object(
    client: Client, resource: Resource, name: str, fields: dict[str, Any], status: int
) -> None:
    assert (await refusal(Invalid, client.create(resource, name, **fields)))[0] == status


async def test_server_refuses_to_change_a_load_balancer_class(client: Client) -> None:
    made = await client.create(SERVICES, "web", spec=service(loadBalancerClass="example.com/a"))
    asked = client.put(SERVICES, made | {"spec": made["spec"] | {"loadBalancerClass": "example.com/b"}})
    assert await refusal(Invalid, asked) == (422, "Invalid")


async def test_server_completes_a_service(client: Client) -> None:
    spec = (await client.create(SERVICES, "web", spec=service()))["spec"]
    assert spec.pop("clusterIP") == spec.pop("clusterIPs")[0]
    (port,) = spec.pop("ports")
    assert 30000 <= port.pop("nodePort") <= 32767
    assert port == {"port": 80, "protocol": "TCP", "targetPort": 80}
    assert spec == {
        "type": "LoadBalancer",
        "sessionAffinity": "None",
        "ipFamilies": ["IPv4"],
        "ipFamilyPolicy": "SingleStack",
        "internalTrafficPolicy": "Cluster",
        "externalTrafficPolicy": "Cluster",
        "allocateLoadBalancerNodePorts": True,
    }


async def test_server_stores_an_event(client: Client) -> None:
    event = {
        "regarding": {"kind": "Service", "apiVersion": "v1", "namespace": client.namespace, "name": "web"},
        "eventTime": "2026-01-02T03:04:05.000000Z",
        "reportingController": "kubevip",
        "reportingInstance": "n1",
        "action": "Announce",
        "reason": "Announced",
        "type": "Normal",
        "note": "the address is announced",
    }
    made = await client.create(EVENTS, "web.1", **event)
    assert {name: made[name] for name in event} == event


async def test_server_creates_a_node_with_its_status(client: Client) -> None:
    name = f"node-of-{client.namespace}"
    status = {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}
    made = await client.create(NODES, name, status=status)
    assert made["status"]["addresses"] == status["addresses"]
    kept = await client.put(NODES, made | {"status": {}})
    assert kept["status"]["addresses"] == status["addresses"]
