"""A request is followed through the other load balancers, and only the backend that closes a loop is down."""

import pytest
from attrs import evolve
from tests.support.proxies.every_proxy import every_proxy, open_rig
from tests.support.proxies.http_routes import get, read, serving
from tests.support.waiting import until

from kubevip import Backend
from kubevip.testing import make_host
from kubevip_dataplane.paths import Destination, Flow, Hop, find_way_back
from kubevip_proxy_http._rerouting import list_flows
from kubevip_proxy_http.plugin import HTTP

SHOP = {"host": "shop.test", "backends": ["server:1"]}
BLOG = {"host": "blog.test", "backends": ["front:1"]}
TO_SHOP = {"requestHeaders": {"set": {"Host": "shop.test"}}}
ON_BLOG = {"when": [{"of": "host", "is": ["blog.test"]}]}


def hop(*backends, spare=(), flows=None, **keys):
    """Return the routes and the backends of a load balancer. A backend "NAME:1" is the load balancer NAME."""
    names = {*backends, *spare, *(it for route in keys.get("routes", ()) for it in route.get("backends", ()))}
    destinations = [Destination(it, it, it.removesuffix(":1"), 1, it in spare) for it in names]
    return flows or list_flows(read(**keys)), destinations


def find_loops(**balancers):
    hops = {name: Hop(name, flows) for name, (flows, _) in balancers.items()}
    for name, (_, destinations) in balancers.items():
        hops[name].parts.append(destinations)
    return {
        f"{name}>{backend.address}"
        for name, (_, destinations) in balancers.items()
        for backend in destinations
        if find_way_back(hops[name], backend, lambda it: hops.get(it.address))
    }


@pytest.mark.parametrize(
    ("front", "sites"),
    [
        (hop("sites:1"), hop(routes=[SHOP, BLOG])),
        (hop("sites:1"), hop("front:1", routes=[SHOP])),
        (hop("sites:1"), hop(routes=[SHOP, {"path": "/blog", "backends": ["front:1"]}])),
        (hop("sites:1"), hop(routes=[SHOP, BLOG | {"host": "*.blog.test"}])),
        (hop("sites:1"), hop(routes=[ON_BLOG | {"backends": ["front:1"]}, SHOP], routeOrder="written")),
        (hop("sites:1"), hop(routes=[SHOP, BLOG | {"requestHeaders": {"set": {"Host": "Blog.test", "A": "b"}}}])),
        (hop("sites:1"), hop(routes=[SHOP, BLOG | {"replacePrefix": "/blog"}])),
        (hop("sites:1"), hop(routes=[SHOP, BLOG], redirectToHttps=True, trustedProxies=["127.0.0.1/32"])),
        (hop("sites:1", spare=["server:1"]), hop(routes=[SHOP, BLOG])),
        (hop("sites:1", routes=[{"path": "/static", "backends": ["server:1"]}]), hop(routes=[SHOP, BLOG])),
        (hop("middle:1"), hop(routes=[SHOP, BLOG])),
        (hop("sites:1", flows=[Flow(repeats=False)]), hop(routes=[SHOP, BLOG])),
    ],
)
def test_only_the_backend_that_closes_the_loop_is_found(front, sites):
    assert find_loops(front=front, middle=hop("sites:1"), sites=sites) == {"sites>front"}


@pytest.mark.parametrize(
    ("front", "sites"),
    [
        (hop("sites:1"), hop(routes=[SHOP])),
        (hop("sites:1"), hop(routes=[SHOP, BLOG | TO_SHOP])),
        (hop("sites:1", **TO_SHOP), hop(routes=[SHOP, BLOG])),
        (hop("sites:1"), hop(routes=[SHOP, BLOG, BLOG | TO_SHOP | {"host": "old.test"}])),
        (hop("sites:1"), hop(routes=[{"path": "/v2", "backends": ["server:1"]}, BLOG | {"replacePrefix": "/v2"}])),
        (hop("sites:1", routes=[BLOG | {"backends": ["server:1"]}]), hop(routes=[SHOP, BLOG])),
        (hop("sites:1", routes=[{"host": "*.test", "answer": {"status": 204}}]), hop(routes=[SHOP, BLOG])),
        (hop("sites:1", redirectToHttps=True), hop(routes=[SHOP, BLOG])),
        (hop("server:1", spare=["sites:1"]), hop("server:1", spare=["front:1"])),
        (hop("sites:1", "server:1", flows=[Flow(repeats=False)]), hop("front:1")),
    ],
)
def test_backend_stays_if_its_requests_have_a_way_out(front, sites):
    assert find_loops(front=front, sites=sites) == set()


def test_loop_without_routes_is_found_at_both_ends():
    assert find_loops(a=hop("b:1"), b=hop("a:1"), before=hop("a:1")) == {"a>b", "b>a"}


@pytest.mark.on_asyncio
@pytest.mark.process
@pytest.mark.anyio
@every_proxy
async def test_other_sites_keep_working_behind_any_proxy(provider, tmp_path):
    host = make_host(tmp_path)
    async with open_rig(HTTP, tmp_path, host) as sites, open_rig(provider, tmp_path, host) as front:
        shop = sites.backend("shop")
        blog = Backend(address="127.0.0.1", port=front.port)
        routes = [SHOP | {"backends": [str(shop)]}, BLOG | {"backends": [str(blog)]}]
        listener = evolve(front.listener(Backend(address="127.0.0.1", port=sites.port)), name="front")
        async with serving(sites, shop, blog, routes=routes, maxConnections=50):
            async with front.proxy.serve(listener, front.reports.append) as served:
                await until(lambda: [it.is_up for it in sites.reports[-1].backends], [True, False])
                assert str(blog) in sites.reports[-1].warning
                assert [(await get(front, Host=it))[0] for it in ("blog.test", "shop.test")] == [503, 200]
                for backends, is_up in (([shop], True), (listener.backends, False)):
                    served.set_backends(backends)
                    await until(lambda: sites.reports[-1].backends[1].is_up, is_up)
            await until(lambda: sites.reports[-1].warning, "")
