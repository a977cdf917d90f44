"""The rights of the manifests, on an API server that knows RBAC: each is used, and nothing else is granted."""

from __future__ import annotations

from typing import Any

import pytest
from tests.support.k8s.permissions import KINDS, PRINTED, WANTED, Call, account_of, without_one

from kubevip_control_plane._manifest import objects as _objects
from kubevip_k8s import CONFIG_MAPS, LEASES, SERVICES, Api, Forbidden
from kubevip_k8s.testing import FakeCluster

pytestmark = pytest.mark.anyio


def cluster_with(objects: list[dict[str, Any]]) -> Api:
    cluster = FakeCluster()
    for it in objects:
        if it["kind"] in KINDS:
            cluster.put(KINDS[it["kind"]], it)
    return cluster.api(cluster.service_account_token("shop", account_of(objects)))


@pytest.mark.parametrize("kind", list(PRINTED))
async def test_manifest_grants_all_that_kubevip_does(kind: str) -> None:
    objects, calls = PRINTED[kind]
    api = cluster_with(objects)
    for call in calls:
        await call.by(api)


@pytest.mark.parametrize("kind", list(PRINTED))
async def test_manifest_grants_no_right_that_is_not_used(kind: str) -> None:
    objects, calls = PRINTED[kind]
    unused: list[str] = []
    for right, less in without_one(objects):
        api = cluster_with(less)
        refused = 0
        for call in calls:
            try:
                await call.by(api)
            except Forbidden:
                refused += 1
        if not refused:
            unused.append(right)
    assert unused == []


@pytest.mark.parametrize(
    "call",
    [
        Call(verb="update", resource=LEASES, namespace="shop", name="somebody-elses"),
        Call(verb="patch", resource=LEASES, namespace="kube-system", name="plunder-lock"),
        Call(verb="list", resource=CONFIG_MAPS, namespace="shop"),
        Call(verb="update", resource=CONFIG_MAPS, namespace="shop", name="plndr"),
        Call(verb="list", resource=SERVICES),
        Call(verb="patch", resource=SERVICES, namespace="shop", name="web"),
        Call(verb="patch", resource=SERVICES, namespace="elsewhere", name="web", subresource="status"),
    ],
    ids=str,
)
async def test_manifest_grants_nothing_on_other_objects(call: Call) -> None:
    with pytest.raises(Forbidden):
        await call.by(cluster_with(_objects.deployment(WANTED)))
