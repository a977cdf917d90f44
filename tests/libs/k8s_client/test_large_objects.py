"""Objects as large as a real API server takes them, and many Events of one namespace, disturb no other object."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from urllib.error import HTTPError

import pytest
from anyio import create_task_group, fail_after
from tests.support.waiting import until

from kubevip_k8s import CONFIG_MAPS, EVENT_BURST, NAMESPACES, Notice, Reflector, open_api
from kubevip_k8s._events import EventLimit

pytestmark = pytest.mark.on_asyncio  # aiohttp runs on nothing else

#: etcd takes 1.5 MiB, and the server's JSON writes each of these characters as six bytes.
OWNER = {"apiVersion": "v1", "kind": "Note", "uid": "1", "name": "<" * 1_500_000}


@pytest.mark.anyio
@pytest.mark.apiserver
async def test_reflector_reads_the_largest_objects(api_server, tmp_path):
    """Three of them are too long for one page; another one comes by the watch."""

    def create(name, **metadata):
        api_server.ask("POST", CONFIG_MAPS.path("large"), {"metadata": {"name": name, **metadata}})

    with suppress(HTTPError):  # it is there
        api_server.ask("POST", NAMESPACES.path(), {"metadata": {"name": "large"}})
    try:
        for name in "abc":
            create(name, ownerReferences=[OWNER])
        async with open_api(api_server.access) as api, create_task_group() as tg:
            reflector = Reflector(api, CONFIG_MAPS, keep=lambda found: None, rng=Random(1), namespace="large")
            tg.start_soon(reflector.run, lambda changes: None)
            with fail_after(120):
                await reflector.synced.wait_until(bool)
                requests = reflector.requests
                create("d", ownerReferences=[OWNER])
                create("small")
                await until(lambda: ("large", "small") in reflector.objects)
            assert [name for _, name in reflector.objects] == [*"abcd", "small"]
            assert reflector.requests <= requests + 1  # the watch, and no new list
            tg.cancel_scope.cancel()
    finally:
        for name in (*"abcd", "small"):
            with suppress(HTTPError):
                api_server.ask("DELETE", CONFIG_MAPS.path("large", name))


def test_namespace_cannot_use_up_the_events_of_another():
    def notice(namespace, at):
        return Notice(
            about={"metadata": {"namespace": namespace, "name": "a"}}, kind="Service", reason="R", note=f"{at}"
        )

    limit = EventLimit()
    assert sum(limit.permits(notice("noisy", at), 0.0) for at in range(1000)) == EVENT_BURST
    assert limit.permits(notice("shop", 0), 0.0)
    assert sum(limit.permits(notice(f"n{at}", 0), 0.0) for at in range(1000)) < 4 * EVENT_BURST
