"""A proxy reports which of its backends no health check tests."""

import pytest
from attrs import evolve
from tests.support.proxies.every_proxy import ONCE, every_proxy, open_rig
from tests.support.proxies.http_routes import serving
from tests.support.waiting import until

from kubevip_proxy_http.plugin import HTTP

pytestmark = [pytest.mark.on_asyncio, pytest.mark.process, pytest.mark.anyio]


def list_checked(rig):
    return [it.is_checked for report in rig.reports[-1:] for it in report.backends]


@every_proxy
async def test_report_follows_an_edit_of_the_check(provider, tmp_path):
    async with open_rig(provider, tmp_path) as rig:
        backends = rig.backend("a"), evolve(rig.backend("b"), is_checked=False)
        async with rig.serve(*backends) as served:
            await until(lambda: list_checked(rig), [provider.name == "envoy", False])  # Envoy has a default check
            assert all(it.is_up for it in rig.reports[-1].backends)
            served.edit(rig.listener(*backends, check=ONCE))
            await until(lambda: list_checked(rig), [True, False])


async def test_check_of_a_route_covers_only_its_backends(tmp_path):
    async with open_rig(HTTP, tmp_path) as rig:
        first, second = rig.backend("a"), rig.backend("b")
        route = {"path": "/b", "backends": [str(second)], "healthCheck": {"type": "tcp"}}
        async with serving(rig, first, second, routes=[route]):
            await until(lambda: list_checked(rig), [False, True])
