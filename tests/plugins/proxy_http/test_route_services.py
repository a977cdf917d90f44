"""A route guards, matches, answers, and is a service of its own: as users write it, through the whole proxy."""

import socket
import ssl
import time

import pytest
from anyio import to_thread
from attrs import evolve
from tests.support.certificates import Authority
from tests.support.proxies.every_proxy import ONCE, open_rig
from tests.support.proxies.http_bench import request_for
from tests.support.proxies.http_routes import get, read, serving
from tests.support.proxies.traffic import backend
from tests.support.waiting import until

from kubevip import Backend
from kubevip.errors import ConfigError
from kubevip.status import problems_of
from kubevip_proxy_http._config import wire_options
from kubevip_proxy_http._message.forwarding import Forwarding
from kubevip_proxy_http._message.grammar import Refused
from kubevip_proxy_http._relay.settings import HttpSettings
from kubevip_proxy_http.plugin import HTTP

pytestmark = pytest.mark.on_asyncio

OFFICE = {"sourceRanges": ["192.168.7.0/24"]}


def route_of(routes, target, lines=b"", *, host=b"shop.test", method=b"GET", source="10.0.0.1", order="written"):
    """Return the name of the route that takes a request, or the status of its refusal."""
    settings = HttpSettings(wire_options(read(routes=routes, routeOrder=order), 1))
    try:
        return settings.services[settings.routes.find(host, request_for(target, lines, method), source)[0]].name
    except Refused as refusal:
        return refusal.status


@pytest.mark.parametrize("order", ["specific", "written"])
@pytest.mark.parametrize(
    "rival", [{"path": "/admin"}, {"host": "shop.test"}, {"path": "/admin/users"}, {"host": "*.test", "path": "/admin"}]
)
@pytest.mark.parametrize(
    "target", [b"/admin/users", b"/%61dmin/users", b"/x/../admin/users", b"//admin/users", b"/admin;a/users"]
)
def test_guard_holds_whichever_route_wins(order, rival, target):
    routes = [{"name": "rival", "backends": ["a:1"], **rival}, {"path": "/admin", **OFFICE}]
    assert route_of(routes, target, order=order) == route_of(routes[::-1], target, order=order) == 403
    assert route_of(routes, b"/admin/users", source="192.168.7.1", order=order) == "rival"


def test_guard_holds_for_a_character_that_clients_send_raw():
    assert route_of([{"path": "/a|b", **OFFICE}], b"/a|b") == route_of([{"path": "/a|b", **OFFICE}], b"/a%7cb") == 403


@pytest.mark.parametrize(
    "keys",
    [
        *({"path": it} for it in ("/admin/*", "/admin*", "/^admin", "/admin$", "/a?b", "/a//b", "/a/../b", "/a b")),
        *({"host": it} for it in ("intra.test:8083", "https://intra.test", "*", "intra.*", "a.test,b.test")),
    ],
    ids=str,
)
def test_guard_that_would_miss_is_refused(keys):
    with pytest.raises(ConfigError, match=next(iter(keys))):
        read(routes=[keys | OFFICE])


@pytest.mark.parametrize(
    ("condition", "fits", "misses"),
    [
        ({"of": "path", "begins": ["/api"]}, {"target": b"/apix?a"}, {"target": b"/API"}),
        ({"of": "path", "begins": ["/Api"], "ignoreCase": True}, {"target": b"/aPI"}, {"target": b"/x/api"}),
        ({"of": "path", "is": ["/a", "/b"]}, {"target": b"/%62?c"}, {"target": b"/b/"}),
        ({"of": "path", "ends": [".css"]}, {"target": b"/a.css?v=1"}, {"target": b"/a?b.css"}),
        ({"of": "path", "begins": ["/a"], "negate": True}, {"target": b"/b"}, {"target": b"/a"}),
        ({"of": "query", "contains": ["debug"]}, {"target": b"/?debug=1"}, {"target": b"/debug"}),
        ({"of": "host", "ends": [":8443"]}, {"host": b"a.test:8443"}, {"host": b"a.test"}),
        ({"of": "host", "hasLabels": ["shop.test"]}, {"host": b"www.shop.test:80"}, {"host": b"myshop.test"}),
        ({"of": "method", "is": ["POST"]}, {"method": b"POST"}, {}),
        ({"of": "source", "is": ["192.0.2.1", "2001:DB8::1"]}, {"source": "192.0.2.1"}, {}),
        ({"of": "source", "is": ["192.0.2.0/255.255.255.0"]}, {"source": "192.0.2.1"}, {}),
        ({"of": "source", "is": ["10.0.0.0/8"], "negate": True}, {"source": "192.0.2.1"}, {}),
        (
            {"of": "field", "field": "connection", "is": ["upgrade"], "ignoreCase": True},
            {"lines": b"\r\nConnection: close\r\nConnection: keep-alive, Upgrade"},
            {"lines": b"\r\nX-Connection: upgrade"},
        ),
        ({"of": "field", "field": "A", "is": ["b"]}, {"lines": b'\r\nA: "x", b'}, {"lines": b'\r\nA: "x, b, y"'}),
        ({"of": "field", "field": "A", "begins": [""]}, {"lines": b"\r\nA:"}, {}),
    ],
)
def test_condition_fits_the_part_that_it_names(condition, fits, misses):
    routes = [{"name": "it", "when": [condition], "answer": {"status": 200}}]
    assert [route_of(routes, **{"target": b"/", **it}) for it in (fits, misses)] == ["it", "default"]


def test_order_decides_between_routes_that_both_fit():
    routes = [{"name": "acme", "path": "/.well-known", "backends": ["a:1"]}, {"host": "shop.test", "backends": ["b:1"]}]
    assert [route_of(routes, b"/.well-known/x", order=it) for it in ("written", "specific")] == ["acme", "shop.test/"]


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ({"routes": [{"when": [{"of": "path", "ends": ["a"]}], "backends": ["a:1"]}]}, "routeOrder"),
        ({"routes": [{"when": [{"of": "path"}], "backends": ["a:1"]}]}, "expected one of is"),
        ({"routes": [{"answer": {"status": 302, "location": "/\r\nA: b"}}]}, "location"),
        ({"routes": [{"answer": {"status": 200}, "backends": ["a:1"]}]}, "excludes backends"),
        (
            {"routes": [{"backends": ["a:1"], "healthCheck": {"type": "tcp"}}, {"backends": ["a:1"]}]},
            "differ in healthCheck",
        ),
        ({"errorPages": [{"status": 418, "text": "a"}]}, "errorPages"),
    ],
)
def test_route_that_cannot_work_is_refused(keys, said):
    with pytest.raises(ConfigError, match=said):
        read(**keys)


@pytest.mark.process
@pytest.mark.anyio
async def test_routes_answer_by_themselves(tmp_path):
    (page := tmp_path / "503.html").write_text("<p>Gleich zurück</p>")
    routes = [
        {"path": "/ping", "answer": {"status": 200, "text": "pong"}},
        {"path": "/empty", "answer": {"status": 204}},
        {"path": "/old", "answer": {"status": 302, "location": "https://new.test/v2/", "keepPath": True}},
        {"path": "/secure", "answer": {"status": 307, "scheme": "https"}},
    ]
    keys = {"errorPages": [{"status": 503, "file": str(page)}], "responseHeaders": {"add": {"X-Site": "shop"}}}
    async with open_rig(HTTP, tmp_path) as rig, serving(rig, routes=routes, **keys):
        assert [(await get(rig, it))[:2] for it in ("/ping", "/empty", "/")] == [
            (200, "pong"),
            (204, ""),
            (503, page.read_text()),
        ]
        locations = [(await get(rig, it))[2]["Location"] for it in ("/old/a?b", "/secure?c")]
        assert locations == ["https://new.test/v2/old/a?b", "https://shop.test/secure?c"]
        assert ((await get(rig, "/ping"))[2]["X-Site"], rig.problem) == ("shop", "")


@pytest.mark.process
@pytest.mark.anyio
async def test_cookies_keep_a_browser_on_each_route(tmp_path):
    """Also at a backend that is drained, which gets no other client."""
    async with open_rig(HTTP, tmp_path) as rig:
        backends = [rig.backend(name) for name in ("web1", "web2", "api1", "api2")]
        routes, jar = [{"path": "/shop/api", "backends": [*map(str, backends[2:])]}], {}

        async def browse(path):
            _, name, fields = await get(rig, path, Cookie="; ".join(f"{key}={it}" for key, it in jar.items()))
            jar.update(it.partition(";")[0].split("=") for it in fields.get_all("Set-Cookie", ()))
            return name

        async with serving(rig, *backends, check=ONCE, cookieAffinity="server", routes=routes) as served:
            await until(lambda: len(rig.checks), 4)
            own = {await browse(path) for path in ("/shop", "/shop/api") * 4}
            assert len(own) == 2
            names = ("web1", "web2", "api1", "api2")
            served.set_backends(
                [evolve(it, weight=int(name not in own)) for it, name in zip(backends, names, strict=True)]
            )
            await until(rig.who, {"web1", "web2"} - own)
            assert {await browse(path) for path in ("/shop", "/shop/api") * 4} == own


@pytest.mark.process
@pytest.mark.anyio
async def test_route_has_its_own_check_tls_and_line(tmp_path):
    authority = Authority(tmp_path)
    async with open_rig(HTTP, tmp_path) as rig:
        web, dead = rig.backend("web"), rig.backend("dead", passes=("/primary",))
        api = rig.backend("api", passes=("/api",), context=authority.server("api.example"))
        check = {"type": "http", "path": "/api", "interval": "1h", "timeout": "20s"}
        tls = {"caFile": str(authority.file), "serverName": "api.example"}
        routes = [
            {"name": "api", "path": "/shop/api", "backends": [str(api)], "healthCheck": check, "backendTls": tls},
            {"host": "dead.test", "backends": [str(dead)], "healthCheck": check},
        ]
        async with serving(rig, web, api, dead, check=ONCE, routes=routes):
            answers = [await get(rig), await get(rig, "/shop/api"), await get(rig, Host="dead.test")]
            assert [(status, body[:3]) for status, body, _ in answers] == [(200, "web"), (200, "api"), (503, "503")]

            def lines():
                return {
                    it.name: (it.backends_up, it.backends, sum(it.requests.by_class)) for it in rig.reports[-1].routes
                }

            await until(lines, {"api": (1, 1, 1), "dead.test/": (0, 1, 1), "default": (1, 1, 1)})


@pytest.mark.process
@pytest.mark.anyio
async def test_route_has_its_own_timeout_and_fields(tmp_path):
    def answer(head):
        time.sleep(1.5 if b"/slow" in head else 0)  # noqa: TID251
        return 200, head

    routes = [
        {"path": "/slow/brief", "responseTimeout": "200ms"},
        {"path": "/api", "requestHeaders": {"add": {"A": "route"}}, "responseHeaders": {"set": {"B": "route"}}},
    ]
    with backend(0, host="127.0.0.1", answer=answer) as port:
        one, keys = Backend(address="127.0.0.1", port=port), {"requestHeaders": {"set": {"A": "all"}}}
        async with open_rig(HTTP, tmp_path) as rig, serving(rig, one, routes=routes, **keys):
            assert [(await get(rig, it))[0] for it in ("/slow/brief", "/slow")] == [504, 200]
            kept = await rig.connect()
            for path, is_routed in (("/api", True), ("/", False), ("/api", True)):
                _, head, fields = await to_thread.run_sync(kept.ask, path)
                assert (b"A: all" in head, b"A: route" in head, "B" in fields) == (True, is_routed, is_routed)


@pytest.mark.parametrize(
    ("prefix", "location", "restored"),
    [
        ("/", b"/login?a", b"/app/login?a"),
        ("/", b"http://shop.test:80/", b"http://shop.test:80/app/"),
        ("/", b"http://Shop.test./", b"http://Shop.test./app/"),
        ("/", b"/app/login", b"/app/login"),
        ("/", b"https://other.test/login", b"https://other.test/login"),
        ("/", b"//other.test/login", b"//other.test/login"),
        ("/v2", b"/v2/login", b"/app/login"),
        ("/v2", b"/v22", b"/v22"),
        ("/app/v2", b"/app/v2", b"/app"),
    ],
)
def test_replaced_prefix_is_changed_back_in_location(prefix, location, restored):
    settings = HttpSettings(wire_options(read(routes=[{"path": "/app", "replacePrefix": prefix}]), 1))
    route, head = next(iter(settings.services)), b"HTTP/1.1 302 x\r\nlocation: %b\r\n\r\n"
    assert route.restore_location(head % location, b"shop.test", b"") == head % restored


@pytest.mark.process
@pytest.mark.anyio
async def test_only_the_first_backup_steps_in_if_told_so(tmp_path):
    async with open_rig(HTTP, tmp_path) as rig:
        main, *backups = rig.backend("main", passes=()), rig.backend("one"), rig.backend("two")
        async with serving(rig, main, *(evolve(it, is_backup=True) for it in backups), check=ONCE, backups="first"):
            await until(lambda: len(rig.checks), 3)
            assert await rig.who() == {"one"}


@pytest.mark.process
@pytest.mark.anyio
async def test_folder_version_and_ciphers_apply_to_clients(tmp_path):
    authority, folder = Authority(tmp_path), tmp_path / "certificates"
    folder.mkdir()
    certificate, _, key = authority.issue("a.test").read_text().partition("-----BEGIN PRIVATE")
    (folder / "a.crt").write_text(certificate)
    (folder / "a.key").write_text("-----BEGIN PRIVATE" + key)

    async def shake(name, newest=ssl.TLSVersion.TLSv1_3):
        def connect():
            context = authority.client()
            context.maximum_version = newest
            try:
                with (
                    socket.create_connection(("127.0.0.1", rig.port), 20) as plain,
                    context.wrap_socket(plain, server_hostname=name) as sock,
                ):
                    return sock.cipher()[0]
            except OSError:
                return ""

        return await to_thread.run_sync(connect)

    cipher = "ECDHE-ECDSA-CHACHA20-POLY1305"
    async with open_rig(HTTP, tmp_path) as rig:
        async with serving(rig, tls={"certificateFolder": str(folder), "ciphers": cipher}):
            assert (await shake("a.test", ssl.TLSVersion.TLSv1_2), await shake("b.test")) == (cipher, "")
            (folder / "b.pem").write_text(authority.issue("b.test").read_text())
            await until(lambda: shake("b.test"), await shake("a.test"))
        (folder / "0.pem").write_text("broken")
        async with serving(rig, tls={"certificateFolder": str(folder), "leastVersion": "1.3"}):
            assert (bool(await shake("b.test")), await shake("b.test", ssl.TLSVersion.TLSv1_2)) == (True, "")
            await until(lambda: "0.pem cannot be used" in rig.reports[-1].warning)


@pytest.mark.process
@pytest.mark.anyio
async def test_early_answer_reaches_an_upload_by_tls(tmp_path):
    authority = Authority(tmp_path)
    tls, context = {"certificates": [{"certFile": str(authority.issue("127.0.0.1"))}]}, authority.client()
    with backend(0, host="127.0.0.1", answer=lambda head: (413, b"too large")) as port:
        async with open_rig(HTTP, tmp_path) as rig, serving(rig, Backend(address="127.0.0.1", port=port), tls=tls):
            for _ in range(5):
                assert (await get(rig, method="POST", body=bytes(8 << 20), context=context))[:2] == (413, "too large")


def test_dark_route_is_urgent_and_a_broken_file_is_not():
    routes = [
        {"name": "api", "backends": 2, "backends_up": 0},
        {"name": "ping"},
        {"name": "web", "backends": 2, "backends_up": 1},
    ]
    listener = {"name": "shop", "on": "*:80", "is_listening": True, "routes": routes, "warning": "a.pem cannot be used"}
    found = [(it.kind, it.objects, it.is_urgent) for it in problems_of({"listeners": [listener]})]
    assert found == [("listener-at-risk", ("shop",), False), ("route-down", ("shop", "api"), True)]


@pytest.mark.parametrize(
    ("target", "result"),
    [
        (b"/v1/a?x=/v1/b", b"/api/1/a?x=/v1/b"),
        (b"/%761/a.htm", b"/api/1/a.html"),
        (b"/V2/a", b"/V2/a"),
        (b"/v1/../b", "default"),
        (b"/files../secret", 400),
        (b"/v1//a/..%2Fb", 400),
        (b"/slow" + b"a" * 100 + b"!", 400),
    ],
)
def test_patterns_choose_a_route_and_rewrite_its_path(target, result):
    rewrites = [{"pattern": r"^/v(\d)(/.*)", "to": r"/api/\1\2"}, {"pattern": r"(.*)\.htm$", "to": r"\1.html"}]
    routes = [
        {"when": [{"of": "path", "matches": [r"^/v\d/"], "ignoreCase": True}], "rewritePath": rewrites},
        {"when": [{"of": "path", "begins": ["/files"]}], "rewritePath": [{"pattern": "^/files(.*)", "to": r"/pub/\1"}]},
        {"when": [{"of": "path", "matches": ["^/slow(a+)+$"]}], "answer": {"status": 200}},
    ]
    settings = HttpSettings(wire_options(read(routes=routes, routeOrder="written"), 1))
    try:
        route, found, _ = settings.routes.direct(request_for(target), Forwarding("10.0.0.1", b"http"))
    except Refused as refusal:
        route, found = None, refusal.status
    assert ("default" if route is settings.routes.default else found) == result


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ({"when": [{"of": "path", "matches": ["("]}], "backends": ["a:1"]}, "expected a regular expression"),
        ({"rewritePath": [{"pattern": "(a)", "to": r"/\2"}]}, "names a group that the pattern lacks"),
        ({"rewritePath": [{"pattern": "a", "to": "/b c"}]}, "expected a path without a query"),
        ({"rewritePath": [{"pattern": "a", "to": "/b"}], "replacePrefix": "/"}, "keep one of them"),
        ({"responseHeaders": {"clientAddress": ["X-Real-IP"]}}, "clientAddress"),
        ({"requestHeaders": {"clientAddress": ["Content-Length"]}}, "cannot be changed"),
    ],
)
def test_bad_pattern_or_header_of_a_route_is_refused(route, message):
    with pytest.raises(ConfigError, match=message):
        read(routes=[route], routeOrder="written")
