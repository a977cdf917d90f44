"""A backend that is its own load balancer is down, unless its requests take another route the second time."""

import socket
from contextlib import closing
from http.client import HTTPConnection
from ipaddress import ip_address

import pytest
from anyio import to_thread
from attrs import evolve
from tests.support.certificates import Authority
from tests.support.proxies.every_proxy import ONCE, every_http_proxy, every_proxy, open_rig
from tests.support.proxies.http_routes import get, read, serving
from tests.support.proxies.nft_hosts import PORT, VIPS, ask, listener, open_proxy, play, run, who
from tests.support.waiting import until

from kubevip import Backend, BackendCheck
from kubevip.testing import make_host
from kubevip_dataplane.options import BackendTls
from kubevip_proxy_http._config import wire_options
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp._config import Route
from kubevip_proxy_tcp.plugin import TCP

pytestmark = pytest.mark.on_asyncio


@pytest.fixture
def dns(monkeypatch):
    """The addresses of names, which the test may change."""
    records, look_up = {}, socket.getaddrinfo

    def answer(name, *more, **options):
        if name not in records:
            return look_up(name, *more, **options)
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (it, 0)) for it in records[name]]

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    monkeypatch.setattr("kubevip_dataplane._control.names.REFRESH_SECONDS", 0.05)
    return records


def down(reports):
    """Return the backends that are down as loops."""
    rows = reports[-1].backends if reports else ()
    return [str(it.backend) for it in rows if not it.is_up and "itself" in it.reason]


@pytest.mark.process
@pytest.mark.anyio
@every_proxy
async def test_name_is_down_while_it_leads_to_the_listener(provider, dns, tmp_path):
    async with open_rig(provider, tmp_path) as rig:
        other = rig.backend("other")
        rig.backend("wiki", host="127.0.0.2", port=rig.port)
        wiki = Backend(address="wiki.example", port=rig.port)
        dns["wiki.example"] = ["127.0.0.1"]
        async with rig.serve(wiki, other):
            await until(lambda: down(rig.reports), [str(wiki)])
            await until(rig.who, {"other"})
            assert str(wiki) in rig.reports[-1].warning
            dns["wiki.example"] = ["127.0.0.1", "127.0.0.2"]
            await until(rig.who, {"other", "wiki"})
            assert down(rig.reports) == [str(wiki)]
            dns["wiki.example"] = ["127.0.0.2"]
            await until(lambda: (down(rig.reports), rig.problem), ([], ""))


@pytest.mark.process
@pytest.mark.anyio
@every_proxy
@pytest.mark.parametrize("address", ["0.0.0.0", "::ffff:127.0.0.1"])
async def test_other_spelling_is_down_and_keeps_the_fitness(provider, address, tmp_path):
    async with open_rig(provider, tmp_path) as rig:
        own = Backend(address=address, port=rig.port)
        async with rig.serve(own, check=ONCE):
            await until(lambda: down(rig.reports), [str(own)])
        assert not any(it.is_unusable for it in rig.reports)


@pytest.mark.process
@pytest.mark.anyio
@every_http_proxy
@pytest.mark.parametrize(("name", "loops"), [("shop.example", True), ("blog.example", False)])
async def test_backend_is_followed_by_its_server_name(provider, name, loops, dns, tmp_path):
    host = make_host(tmp_path)
    authority = Authority(tmp_path)
    dns["shop.example"] = dns["blog.example"] = ["127.0.0.1"]
    async with open_rig(provider, tmp_path, host) as sites, open_rig(TCP, tmp_path, host) as front:
        blog = front.backend("blog", context=authority.server("blog.example"))
        local = Backend(address="127.0.0.1", port=sites.port)
        routes = (
            Route(server_name="shop.example", backends=(str(local),)),
            Route(server_name="blog.example", backends=(str(blog),)),
        )
        listener = evolve(front.listener(local, blog, routes=routes, max_connections=20), name="front")
        public = Backend(address=name, port=front.port, url=f"https://{name}:{front.port}")
        tls = sites.tls(authority.issue("shop.example"))
        client = authority.client()
        async with (
            front.proxy.serve(listener, front.reports.append),
            sites.serve(public, tls=tls, backend_tls=BackendTls(verify=False)),
        ):
            await until(lambda: down(sites.reports), [str(public)] if loops else [])
            statuses = [
                await to_thread.run_sync(ask_for, it, front.port, client) for it in ("shop.example", "blog.example")
            ]
            assert statuses == [503 if loops else 200, 200]
            assert down(front.reports) == []


def ask_for(name, port, context):
    with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        connection.connect()
        connection.sock = context.wrap_socket(connection.sock, server_hostname=name)
        connection.request("GET", "/shop")
        return connection.getresponse().status


@pytest.mark.process
@pytest.mark.anyio
async def test_only_routes_that_change_requests_call_their_listener(dns, tmp_path):
    async with open_rig(HTTP, tmp_path) as rig:
        shop = rig.backend("shop")
        own = {name: Backend(address=f"{name}.example", port=rig.port) for name in ("wiki", "old", "v1")}
        dns |= {it.address: ["127.0.0.1"] for it in own.values()}
        routes = [
            {"host": "shop.test", "path": "/shop", "backends": [str(shop)]},
            {"host": "wiki.test", "backends": [str(own["wiki"])], "requestHeaders": {"set": {"Host": "Wiki.test:80"}}},
            {"host": "old.test", "backends": [str(own["old"])], "requestHeaders": {"set": {"Host": "shop.test"}}},
            {"path": "/v1", "backends": [str(own["v1"])], "replacePrefix": "/shop"},
            {"host": "intranet.test", "backends": [str(shop)], **INTERNAL},
        ]
        keys = {"routes": routes, "routeOrder": "written", "maxConnections": 50}
        async with serving(rig, shop, *own.values(), check=BackendCheck(type="tcp"), **keys):
            await until(lambda: down(rig.reports), [str(own["wiki"])])
            assert (await get(rig, Host="wiki.test"))[0] == 503
            answers = [await get(rig, Host="old.test"), await get(rig, "/v1"), await get(rig)]
            assert [it[:2] for it in answers] == [(200, "shop")] * 3
            assert [it.backends_up for it in rig.reports[-1].routes] == [1, 0, 1, 1, 1]
        assert not any(it.shortfall for it in rig.reports)


@pytest.mark.process
@pytest.mark.anyio
@pytest.mark.parametrize("has_url", [True, False])
async def test_default_backend_calls_its_listener_with_another_path(has_url, tmp_path):
    async with open_rig(HTTP, tmp_path) as rig:
        shop = rig.backend("shop")
        own = Backend(address="127.0.0.1", port=rig.port, url=f"http://127.0.0.1:{rig.port}/shop" if has_url else None)
        routes = [{"path": "/shop", "backends": [str(shop)]}]
        routes += [] if has_url else [{"path": "/old", "replacePrefix": "/shop"}]
        async with serving(rig, shop, own, routes=routes, maxConnections=50):
            assert (await get(rig, "/old"))[:2] == (200, "shop")


MARKED = {"when": [{"of": "field", "field": "X-Pass", "is": ["2"]}], "backends": ["a:1"]}
INTERNAL = {"when": [{"of": "source", "is": ["10.0.0.0/8"]}]}
WIKI = {"host": "wiki.example.org"}
SAME_HOST = {"requestHeaders": {"set": {"host": "Wiki.example.org"}}}


@pytest.mark.parametrize(
    ("first", "own", "shared", "expected"),
    [
        (MARKED, {}, {}, False),
        (MARKED, {"requestHeaders": {"add": {"x-pass": "2"}}}, {}, True),
        (MARKED, {"rewritePath": [{"pattern": "^/a", "to": "/b"}]}, {}, True),
        (MARKED, {}, {"requestHeaders": {"set": {"X-Pass": "2"}}}, True),
        (MARKED, {}, {"requestHeaders": {"clientAddress": ["X-Real-IP"]}}, False),
        (MARKED | {"when": [{"of": "field", "field": "X-Forwarded-For", "contains": ["."]}]}, {}, {}, True),
        (INTERNAL | {"backends": ["a:1"]}, {}, {}, True),
        (INTERNAL | {"answer": {"status": 403}}, {}, {}, False),
        (MARKED | {"host": "shop.example.org"}, WIKI | {"requestHeaders": {"set": {"X-Pass": "2"}}}, {}, False),
        (MARKED, WIKI | SAME_HOST, {}, False),
        (MARKED, WIKI, SAME_HOST, False),
        (MARKED, SAME_HOST, {}, True),
        (MARKED | {"when": [{"of": "host", "ends": [":8080"]}]}, WIKI | SAME_HOST, {}, True),
    ],
)
def test_route_reroutes_if_it_changes_what_a_route_tests(first, own, shared, expected):
    options = read(routes=[first, {"backends": ["b:1"], **own}], routeOrder="written", **shared)
    assert wire_options(options, 1)["routes"][1]["reroutes"] is expected


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ("wiki.example.org", "shop.example.org", False),
        ("wiki.example.org", "Wiki.example.org.", True),
        ("wiki.example.org", "", True),
        ("old.wiki.example.org", "*.example.org", True),
        ("example.org", "*.example.org", False),
        ("*.wiki.example.org", "*.example.org", True),
        ("*.wiki.example.org", "*.shop.example.org", False),
    ],
)
def test_source_test_counts_only_where_hosts_overlap(one, other, expected):
    for testing, own in ((one, other), (other, one)):
        routes = [INTERNAL | {"host": testing, "backends": ["a:1"]}, {"host": own, "backends": ["b:1"]}]
        wired = wire_options(read(routes=routes, routeOrder="written"), 1)
        assert [it["reroutes"] for it in (*wired["routes"], wired)] == [True, expected, True]


@pytest.mark.netns
def test_listeners_of_one_load_balancer_do_not_call_each_other(dns):
    dns["www.example"] = [str(it) for it in VIPS.values()]

    async def act(scene, kernel):
        backends = (Backend(address="www.example", port=PORT), scene.backend("a"))
        reports = {4: [], 6: []}
        async with (
            open_proxy(TCP, kernel) as proxy,
            proxy.serve(listener("tcp", 4, *backends), reports[4].append),
        ):
            await until(lambda: len(reports[4][-1].backends), 3)  # the address of IPv6 may be another server
            async with proxy.serve(listener("tcp", 6, *backends), reports[6].append):
                for version in (4, 6):
                    seen = reports[version]
                    await until(lambda seen=seen: (len(seen[-1].backends), len(down(seen))), (2, 1))
                    await until(lambda version=version: who([ask(scene, "tcp", version)]), {"a": 1})

    play(act)


@pytest.mark.netns
@pytest.mark.parametrize("version", [4, 6])
def test_listener_on_all_addresses_follows_a_failover(version):
    address = (f"{VIPS[version]}/{VIPS[version].max_prefixlen}", "dev", "e0")

    async def act(scene, kernel):
        run("sysctl", "-w", f"net.ipv{version}.ip_nonlocal_bind=1")
        run("ip", "address", "del", *address)
        vip = Backend(address=str(VIPS[version]), port=PORT)
        loopback = Backend(address="127.0.0.1", port=PORT)
        others = [Backend(address=str(ip_address("198.18.0.1") + it), port=PORT) for it in range(1000)]
        reports = []
        async with open_proxy(TCP, kernel) as proxy:
            async with proxy.serve(listener("tcp", None, loopback, *others), reports.append) as served:
                assert down(reports) == [str(loopback)]
                served.set_backends([vip, *others])
                assert down(reports) == []
                run("ip", "address", "add", *address, *["nodad"] * (version == 6))
                await until(lambda: down(reports), [str(vip)])
                run("ip", "address", "del", *address)
                await until(lambda: down(reports), [])

    play(act)


@pytest.mark.netns
@pytest.mark.parametrize(("version", "first"), [(4, "198.18.0.1"), (6, "2001:db8:96::1")])
def test_addresses_of_kube_proxy_are_no_loops(version, first, tmp_path):
    addresses = [ip_address(first) + it for it in range(1001)]
    flags = "nodad" if version == 6 else ""
    batch = tmp_path / "batch"
    batch.write_text("".join(f"address add {it} dev kube-ipvs0 {flags}\n" for it in addresses[:-1]))

    async def act(scene, kernel):
        run("ip", "link", "add", "kube-ipvs0", "up", "type", "bridge")
        run("ip", "-batch", str(batch))
        backends = [Backend(address=str(it), port=PORT) for it in addresses]
        reports = []
        async with open_proxy(TCP, kernel) as proxy, proxy.serve(listener("tcp", None, *backends), reports.append):
            assert down(reports) == []
            run("ip", "address", "add", str(addresses[-1]), "dev", "lo")
            await until(lambda: down(reports), [str(backends[-1])])
            run("ip", "address", "add", str(addresses[-1]), "dev", "kube-ipvs0", *flags.split())
            await until(lambda: down(reports), [])

    play(act)
