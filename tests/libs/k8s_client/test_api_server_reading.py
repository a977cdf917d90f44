"""Lists, watches, rights and kubectl, asked of a real API server and of the fake one."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING, Any

import anyio
import pytest
from tests.libs.k8s_client.both_servers import MERGE, SECONDS, Client, refusal, service
from tests.support.k8s.api_servers import ApiServer, find_kubectl

from kubevip_k8s import CONFIG_MAPS, LEASES, NODES, SERVICES, Forbidden, Invalid, Resource, Unauthorized, open_api
from kubevip_k8s.testing import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, SERVICE_ACCOUNTS

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # aiohttp runs on nothing else


# -- lists and watches


async def test_server_lists_pages_of_one_version(client: Client) -> None:
    for name in "abcde":
        await client.create(CONFIG_MAPS, name)
    names, versions, token = list[str](), set[str](), ""
    while True:
        query = {"limit": "2"} | ({"continue": token} if token else {})
        page = await client.ask("GET", client.path(CONFIG_MAPS), query=query)
        names += [item["metadata"]["name"] for item in page["items"]]
        versions.add(page["metadata"]["resourceVersion"])
        if not (token := page["metadata"].get("continue", "")):
            break
        await client.create(CONFIG_MAPS, f"f{len(names)}")
    assert [name for name in names if name in "abcde"] == list("abcde")
    assert not [name for name in names if name.startswith("f")]
    assert len(versions) == 1
    assert page["kind"] == "ConfigMapList"


async def test_server_refuses_a_wrong_continue_token(client: Client) -> None:
    asked = client.ask("GET", client.path(CONFIG_MAPS), query={"limit": "2", "continue": "nonsense"})
    assert (await refusal(Invalid, asked))[0] == 400


@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        ("x=1", "a"),
        ("x==1,y=2", "a"),
        ("x!=1", "bc"),
        ("x", "ab"),
        ("!x", "c"),
        ("x in (1, 2)", "ab"),
        ("x notin (1)", "bc"),
    ],
)
async def test_server_selects_by_labels(client: Client, selector: str, expected: str) -> None:
    await client.create(LEASES, "a", metadata={"labels": {"x": "1", "y": "2"}})
    await client.create(LEASES, "b", metadata={"labels": {"x": "2"}})
    await client.create(LEASES, "c")
    listed = await client.ask("GET", client.path(LEASES), query={"labelSelector": selector})
    assert "".join(item["metadata"]["name"] for item in listed["items"]) == expected


@pytest.mark.parametrize(("selector", "expected"), [("metadata.name=a", "a"), ("metadata.name!=a", "bc")])
async def test_server_selects_by_fields(client: Client, selector: str, expected: str) -> None:
    for name in "abc":
        await client.create(LEASES, name)
    listed = await client.ask("GET", client.path(LEASES), query={"fieldSelector": selector})
    assert "".join(item["metadata"]["name"] for item in listed["items"]) == expected


@pytest.mark.parametrize(
    "query", [{"fieldSelector": "spec.holderIdentity=n1"}, {"labelSelector": "x in"}, {"fieldSelector": "nonsense"}]
)
async def test_server_refuses_a_wrong_selector(client: Client, query: dict[str, str]) -> None:
    assert await refusal(Invalid, client.ask("GET", client.path(LEASES), query=query)) == (400, "BadRequest")


@pytest.mark.process
async def test_watch_tells_changes_since_a_version(client: Client) -> None:
    listed = await client.ask("GET", client.path(CONFIG_MAPS))
    await client.create(CONFIG_MAPS, "a")
    await client.patch(CONFIG_MAPS, "a", MERGE, {"data": {"x": "1"}})
    await client.ask("DELETE", client.path(CONFIG_MAPS, "a"))
    query = {"resourceVersion": listed["metadata"]["resourceVersion"]}
    events = await watched(client, CONFIG_MAPS, query)
    assert [event["type"] for event in events] == ["ADDED", "MODIFIED", "DELETED"]
    versions = [int(event["object"]["metadata"]["resourceVersion"]) for event in events]
    assert versions == sorted(set(versions))
    assert events[0]["object"]["kind"] == "ConfigMap"


async def watched(client: Client, resource: Resource, query: dict[str, str]) -> list[dict[str, Any]]:
    """Return the events of the first second; past events come at once."""
    query = {"timeoutSeconds": "1"} | query
    async with client.api.watch(client.path(resource), query=query, idle_seconds=SECONDS) as stream:
        return [dict(event) async for event in stream]


@pytest.mark.process
async def test_watch_tells_a_deletion_when_an_object_is_deselected(client: Client) -> None:
    made = await client.create(CONFIG_MAPS, "a", metadata={"labels": {"x": "1"}})
    for value in ("2", "1"):
        await client.patch(CONFIG_MAPS, "a", MERGE, {"metadata": {"labels": {"x": value}}})
    query = {"labelSelector": "x=1", "resourceVersion": made["metadata"]["resourceVersion"]}
    assert [event["type"] for event in await watched(client, CONFIG_MAPS, query)] == ["DELETED", "ADDED"]


@pytest.mark.process
async def test_watch_without_a_version_begins_with_all_objects(client: Client) -> None:
    await client.create(CONFIG_MAPS, "a")
    (event,) = await watched(client, CONFIG_MAPS, {"fieldSelector": "metadata.name=a"})
    assert (event["type"], event["object"]["metadata"]["name"]) == ("ADDED", "a")


@pytest.mark.process
async def test_watch_ends_at_its_timeout(client: Client) -> None:
    listed = await client.ask("GET", client.path(LEASES))
    query = {
        "resourceVersion": listed["metadata"]["resourceVersion"],
        "timeoutSeconds": "2",
        "allowWatchBookmarks": "true",
    }
    async with client.api.watch(client.path(LEASES), query=query, idle_seconds=SECONDS) as stream:
        with anyio.fail_after(SECONDS):
            kinds = {event["type"] async for event in stream}
    assert kinds <= {"BOOKMARK"}


# -- rights


async def account(client: Client, server: ApiServer, directory: Path) -> Any:
    await client.create(SERVICE_ACCOUNTS, "kubevip")
    token = await anyio.to_thread.run_sync(server.token, client.namespace, "kubevip")
    return server.access_of(token, directory)


@pytest.mark.process
async def test_role_grants_its_rights_and_no_others(client: Client, server: ApiServer, tmp_path: Path) -> None:
    access = await account(client, server, tmp_path)
    await client.create(LEASES, "a")
    rule = {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "resourceNames": ["a"], "verbs": ["get"]}
    await client.create(ROLES, "r", rules=[rule])
    subject = {"kind": "ServiceAccount", "name": "kubevip", "namespace": client.namespace}
    reference = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"}
    async with open_api(access) as api:
        mine = Client(api, client.namespace)
        expected = (
            rf'leases\.coordination\.k8s\.io "a" is forbidden: User "system:serviceaccount:{client.namespace}:kubevip" '
            rf'cannot get resource "leases" in API group "coordination\.k8s\.io" in the namespace "{client.namespace}"'
        )
        with pytest.raises(Forbidden, match=expected):
            await mine.get(LEASES, "a")
        await client.create(ROLE_BINDINGS, "b", roleRef=reference, subjects=[subject])
        await _until_permitted(mine)
        for asked in (
            mine.get(LEASES, "b"),
            mine.ask("GET", mine.path(LEASES)),
            mine.ask("GET", LEASES.path("default", "a")),
            mine.ask("DELETE", mine.path(LEASES, "a")),
            mine.get(CONFIG_MAPS, "a"),
            mine.ask("GET", NODES.path()),
        ):
            assert await refusal(Forbidden, asked) == (403, "Forbidden")


async def _until_permitted(mine: Client) -> None:
    """The real server learns of a binding by a watch of its own."""
    with anyio.fail_after(SECONDS):
        while True:
            try:
                await mine.get(LEASES, "a")
            except Forbidden:
                await anyio.sleep(0.05)
            else:
                return


@pytest.mark.process
async def test_status_and_cluster_need_rights_of_their_own(client: Client, server: ApiServer, tmp_path: Path) -> None:
    access = await account(client, server, tmp_path)
    made = await client.create(SERVICES, "web", spec=service())
    await client.create(LEASES, "a")
    name = f"role-of-{client.namespace}"
    rules = [
        {"apiGroups": [""], "resources": ["services/status"], "verbs": ["update"]},
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get"]},
    ]
    await client.create(CLUSTER_ROLES, name, rules=rules)
    subject = {"kind": "ServiceAccount", "name": "kubevip", "namespace": client.namespace}
    reference = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name}
    await client.create(CLUSTER_ROLE_BINDINGS, name, roleRef=reference, subjects=[subject])
    async with open_api(access) as api:
        mine = Client(api, client.namespace)
        await _until_permitted(mine)
        await mine.put(SERVICES, made, part="status")
        assert await refusal(Forbidden, mine.put(SERVICES, made)) == (403, "Forbidden")


async def test_server_answers_401_to_a_wrong_token(server: ApiServer, tmp_path: Path) -> None:
    async with open_api(server.access_of("nonsense", tmp_path)) as api:
        assert await refusal(Unauthorized, Client(api, "default").get(LEASES, "a")) == (401, "Unauthorized")


# -- kubectl


@pytest.mark.kubectl
async def test_kubectl_applies_gets_and_describes(client: Client, server: ApiServer, tmp_path: Path) -> None:
    manifest = tmp_path / "web.yaml"
    manifest.write_text(
        "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec:\n  type: LoadBalancer\n  ports: [{port: 80}]\n"
    )

    program = find_kubectl()
    assert program is not None  # the mark says so

    async def kubectl(*arguments: str) -> str:
        options = [
            "--kubeconfig",
            str(server.kubeconfig),
            "--namespace",
            client.namespace,
            "--cache-dir",
            str(tmp_path),
        ]
        with anyio.fail_after(60):
            ended = await anyio.run_process([program, *options, *arguments], check=False, stderr=subprocess.STDOUT)
        assert ended.returncode == 0, ended.stdout
        return ended.stdout.decode()

    assert "service/web created" in await kubectl("apply", "-f", str(manifest))
    assert "service/web unchanged" in await kubectl("apply", "-f", str(manifest))
    assert "web" in await kubectl("get", "services")
    assert "LoadBalancer" in await kubectl("describe", "service", "web")
    assert 'service "web" deleted' in await kubectl("delete", "service", "web")
