"""A request is followed through the other load balancers, and only the backend that closes a loop is down."""

import pytest
from attrs import evolve
from tests.support.proxies.every_proxy import every_proxy, open_rig
from tests.support.proxies.http_routes import get, read, serving
from tests.support.waiting import until

from kubevip import Backend, Section, structure
from kubevip.testing import make_host
from kubevip_dataplane.paths import Destination, Hop, find_way_back
from kubevip_proxy_http._rerouting import list_flows
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp._config import TcpOptions, wire_options

SHOP = {"host": "shop.test", "backends": ["server:1"]}
BLOG = {"host": "blog.test", "backends": ["front:1"]}
TO_SHOP = {"requestHeaders": {"set": {"Host": "shop.test"}}}
ON_BLOG = {"when": [{"of": "host", "is": ["blog.test"]}]}


def hop(*backends, spare=(), flows=None, url=None, **keys):
    """Return the routes and the backends of a load balancer. A backend "NAME:1" is the load balancer NAME.

    :param url: the host in the `https://` URL of the backends.
    """
    names = {*backends, *spare, *(it for route in keys.get("routes", ()) for it in route.get("backends", ()))}
    destinations = [Destination(it, it, it.partition(":")[0], 1, it in spare, tls_host=url) for it in names]
    return flows or list_flows(read(**keys)), destinations


def sni(*backends, **keys):
    """Return a `tcp` load balancer. `by_name` has the backend for each server name; None rejects the name."""
    routes = [
        ({} if name is None else {"serverName": name}) | ({"backends": [it]} if it else {"reject": True})
        for name, it in keys.pop("by_name").items()
    ]
    options = structure(Section(provider="tcp", data={"routes": routes, **keys}), TcpOptions)
    return hop(*backends, flows=wire_options(options, 1)["flows"], routes=routes)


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
        (sni("sites:1", by_name={"old.test": None}), hop(routes=[SHOP, BLOG])),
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
        (sni("server:1", by_name={"shop.test": "sites:1"}), hop("front:1")),
    ],
)
def test_backend_stays_if_its_requests_have_a_way_out(front, sites):
    assert find_loops(front=front, sites=sites) == set()


BY_NAME = {"Blog.test": "sites:1", "git.test": "server:1"}
FROM_HOST = {"backendTls": {"serverNameFromHost": True}}
AS_GIT = {"backendTls": {"serverName": "git.test"}}
AS_BLOG = {"backendTls": {"serverName": "blog.test"}}


@pytest.mark.parametrize(
    ("by_name", "sites", "loops"),
    [
        (BY_NAME, hop(routes=[SHOP, BLOG], url="blog.test"), True),
        (BY_NAME, hop("front:1", url="BLOG.test."), True),
        (BY_NAME, hop("front:1", spare=["server:1"], url="blog.test"), True),
        (BY_NAME, hop(routes=[BLOG], url="git.test", **AS_BLOG), True),
        (BY_NAME, hop(routes=[BLOG | AS_BLOG], url="git.test", **AS_GIT), True),
        (BY_NAME, hop(routes=[BLOG], url="git.test", **FROM_HOST), True),
        ({"*": "server:1", "*.test": "server:1", "*blog.test": "sites:1"}, hop("front:1", url="blog.test"), True),
        ({"*": "server:1", "": "sites:1"}, hop("front:1", url="192.0.2.1"), True),
        ({"*": "server:1", None: "sites:1"}, hop("front:1"), True),
        ({"blog.test": "sites:1", "git.test": None}, hop("front:1", url="git.test", **FROM_HOST), True),
        (BY_NAME, hop(routes=[BLOG], url="git.test"), False),
        (BY_NAME, hop(routes=[BLOG], url="other.test"), False),
        (BY_NAME, hop(routes=[BLOG]), False),
        (BY_NAME, hop(routes=[BLOG], url="blog.test", **AS_GIT), False),
        (BY_NAME, hop(routes=[BLOG | AS_GIT], url="blog.test"), False),
        (BY_NAME, hop("front:1", url="blog.test", **FROM_HOST), False),
        (BY_NAME, hop(routes=[BLOG | {"host": "*.test"}], url="blog.test", **FROM_HOST), False),
        (BY_NAME, hop(routes=[BLOG | {"requestHeaders": {"set": {"Host": "git.test"}}}], url="a", **FROM_HOST), False),
        ({"*.test": "sites:1", "blog.test": "server:1"}, hop("front:1", url="blog.test"), False),
        ({"*.test": "sites:1", "blog.test": None}, hop("front:1", url="blog.test"), False),
        ({"*": "sites:1", "": "server:1"}, hop("front:1", url="192.0.2.1"), False),
        ({"*": "sites:1", None: "server:1"}, hop("front:1"), False),
    ],
)
def test_server_name_of_the_backend_chooses_the_tcp_route(by_name, sites, loops):
    assert find_loops(front=sni(by_name=by_name), sites=sites) == ({"sites>front"} if loops else set())


def test_name_is_unknown_if_backends_with_one_address_differ():
    other = {"host": "git.test", "backends": ["front:2"], **AS_GIT}
    flows, destinations = hop(routes=[BLOG, other], url="blog.test")
    sites = flows, [it._replace(key="front:1") for it in destinations]
    assert find_loops(front=sni(by_name=BY_NAME), sites=sites) == set()


def test_tcp_route_is_a_loop_if_its_connections_come_back_unchanged():
    assert find_loops(front=sni(by_name=BY_NAME), sites=sni("front:1", by_name={})) == {"front>sites"}
    assert find_loops(front=sni(by_name=BY_NAME), sites=sni("front:1", by_name={"blog.test": "server:1"})) == set()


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
