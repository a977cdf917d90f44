"""The rights of the manifests on a real API server: they suffice for all requests, and each is needed."""

from __future__ import annotations

from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError

import pytest
from anyio import fail_after, move_on_after, sleep
from tests.support.k8s.permissions import KINDS, PRINTED, Call, account_of, without_one

from kubevip_k8s import CONFIG_MAPS, LEASES, NAMESPACES, NODES, SERVICES, Api, open_api
from kubevip_k8s.testing import ROLES, SECRETS, SERVICE_ACCOUNTS

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence
    from pathlib import Path

    from tests.support.k8s.api_servers import ApiServer

pytestmark = [pytest.mark.anyio, pytest.mark.apiserver, pytest.mark.on_asyncio]  # aiohttp runs on nothing else

NAMESPACE = "shop"
#: The server's authorizer follows roles by watches of its own.
SECONDS = 20.0

NOT_GRANTED = (
    Call(verb="get", resource=SECRETS, namespace=NAMESPACE, name="any"),
    Call(verb="list", resource=SECRETS),
    Call(verb="create", resource=SECRETS, namespace=NAMESPACE),
    Call(verb="create", resource=CONFIG_MAPS, namespace=NAMESPACE),
    Call(verb="patch", resource=SERVICES, namespace=NAMESPACE, name="web"),
    Call(verb="list", resource=NODES),
    Call(verb="create", resource=SERVICES, namespace=NAMESPACE),
    Call(verb="update", resource=SERVICES, namespace=NAMESPACE, name="web"),
    Call(verb="update", resource=CONFIG_MAPS, namespace=NAMESPACE, name="plndr"),
    Call(verb="update", resource=LEASES, namespace="kube-system", name="kube-controller-manager"),
    Call(verb="create", resource=ROLES, namespace=NAMESPACE),
)


def path_of(it: dict[str, Any], *, named: bool) -> str:
    metadata = it["metadata"]
    return KINDS[it["kind"]].path(metadata.get("namespace"), metadata["name"] if named else None)


def put(server: ApiServer, it: dict[str, Any]) -> None:
    """Create or replace an object, without the rules that have no verb left."""
    if "rules" in it:
        it = {**it, "rules": [rule for rule in it["rules"] if rule["verbs"]]}
    try:
        server.ask("PUT", path_of(it, named=True), it)
    except HTTPError:
        server.ask("POST", path_of(it, named=False), it)


@contextmanager
def granted(server: ApiServer, objects: Sequence[dict[str, Any]]) -> Generator[None]:
    """Grant the rights among the objects, inside the block."""
    for path, name in ((NAMESPACES.path(), NAMESPACE), (SERVICE_ACCOUNTS.path(NAMESPACE), account_of(objects))):
        with suppress(HTTPError):  # it is there
            server.ask("POST", path, {"metadata": {"name": name}})
    rights = [it for it in objects if it["kind"] in KINDS]
    try:
        for it in rights:
            put(server, it)
        yield
    finally:
        for it in rights:
            with suppress(HTTPError):
                server.ask("DELETE", path_of(it, named=True))


async def refused(api: Api, calls: Sequence[Call]) -> list[Call]:
    """Return the requests that the server's authorizer would refuse."""
    return [call for call in calls if not await is_permitted(api, call)]


async def is_permitted(api: Api, call: Call) -> bool:
    asked = {
        "verb": call.verb,
        "group": call.resource.group,
        "resource": call.resource.plural,
        "subresource": call.subresource,
        "namespace": call.namespace or "",
        "name": call.name,
    }
    answer: Any = await api.request(
        "POST",
        "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
        body={"spec": {"resourceAttributes": asked}},
        timeout_seconds=SECONDS,
    )
    return bool(answer["status"]["allowed"])


@pytest.mark.parametrize("kind", list(PRINTED))
async def test_real_server_needs_each_right_of_a_manifest(kind: str, api_server: ApiServer, tmp_path: Path) -> None:
    objects, calls = PRINTED[kind]
    with granted(api_server, objects):
        token = api_server.token(NAMESPACE, account_of(objects))
        async with open_api(api_server.access_of(token, tmp_path)) as api:
            await until_all_are_permitted(api, calls)
            for call in calls:
                if call.verb != "watch":  # a quiet server answers a watch only with an event
                    await call.by(api)  # raises when it is forbidden
            forbidden = [call for call in NOT_GRANTED if call not in calls]
            assert await refused(api, forbidden) == forbidden
            unused: list[str] = []
            for right, less in without_one(objects):
                put(api_server, next(it for it, whole in zip(less, objects, strict=True) if it != whole))
                with move_on_after(SECONDS) as late:
                    while not await refused(api, calls):
                        await sleep(0.05)
                if late.cancelled_caught:
                    unused.append(right)
                put(api_server, next(it for it, other in zip(objects, less, strict=True) if it != other))
                await until_all_are_permitted(api, calls)
            assert unused == []


async def until_all_are_permitted(api: Api, calls: Sequence[Call]) -> None:
    with fail_after(SECONDS):
        while await refused(api, calls):
            await sleep(0.05)
