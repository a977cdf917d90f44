"""A key means the same in every proxy that offers it: one suite of behaviour, with real processes and sockets.

The kernel path runs in a network namespace of its own.
"""

from __future__ import annotations

import http.client
import resource
import socket
import ssl
import threading  # noqa: TID251 -- servers beside clients that block
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from importlib.util import find_spec
from ipaddress import ip_network
from itertools import product

import anyio
import pytest
from attrs import evolve
from tests.support.certificates import Authority
from tests.support.waiting import until

from kubevip import Backend, BackendCheck, Listener
from kubevip.testing import free_port, make_host
from kubevip_dataplane.options import BackendTls, Certificate, FrontTls, WorkerTls
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_proxy_envoy.plugin import ENVOY
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_nft.plugin import NFT
from kubevip_proxy_tcp.plugin import TCP

_needs_envoy = pytest.mark.skipif(find_spec("envoy") is None, reason="there is no Envoy for this machine")
_OWN, _ENVOY = [pytest.param(it, id=it.name) for it in (TCP, HTTP)], pytest.param(ENVOY, id="envoy", marks=_needs_envoy)

every_proxy = pytest.mark.parametrize("provider", [*_OWN, _ENVOY, pytest.param(NFT, id="nft", marks=pytest.mark.netns)])
every_http_proxy = pytest.mark.parametrize("provider", [_OWN[1], _ENVOY])

QUICKLY = {"interval": 0.2, "timeout": 0.2, "rise": 1, "fall": 1}
CARELESS = {
    b"/lf": b"HTTP/1.0 200 OK\nA: b\n\nok",
    b"/folded": b"HTTP/1.0 200 OK\r\nA: b\r\n c\r\n\r\nok",
}


class Site:
    """A backend that answers with its name and the head that it got. Some paths do more."""

    def __init__(self, host, name, context=None):
        self._listening, self._context = socket.create_server((host, 0), backlog=2048), context
        self.name, self.health, self.checks, self.streams = name, b"fine", [], []
        port = self._listening.getsockname()[1]
        self.backend = Backend(address=host, port=port, url=context and f"https://{host}:{port}")
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        with suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)
        for sock in (self._listening, *self.streams):
            sock.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listening.accept()[0],), daemon=True).start()

    def _serve(self, plain):
        with suppress(OSError), plain, self._context.wrap_socket(plain, True) if self._context else plain as sock:
            received, user = b"", b""
            while data := sock.recv(65536):
                head, found, rest = (received := received + data).partition(b"\r\n\r\n")
                if not found:
                    continue
                received, path = rest, head.split()[1]
                user = head.partition(b"NTLM ")[2].partition(b"\r")[0] or user
                if path == b"/drop":
                    return
                if path in CARELESS:
                    sock.sendall(CARELESS[path])
                    return
                if path == b"/stream":
                    sock.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")
                    self.streams.append(sock.dup())
                    return
                if path == b"/large":
                    sock.sendall(
                        b"HTTP/1.1 200 x\r\nA: %b\r\nContent-Length: 1\r\n\r\n"
                        % (b"a" * 50_000 + b"\r\nB: " + b"b" * 50_000)
                        + b"x"
                    )
                    continue
                if path == b"/health":
                    self.checks.append(head.lower())
                body = {
                    b"/health": self.health,
                    b"/user": user or b"nobody",
                    b"/port": b"%d" % sock.getpeername()[1],
                }.get(path, self.name.encode() + b" " + head.lower())
                status = b"404" if path == b"/missing" else b"200"
                sock.sendall(b"HTTP/1.1 %b x\r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body))


class Rig:
    """One open proxy, and at a time one of its load balancers."""

    def __init__(self, provider, proxy, host, stack):
        self._provider, self._proxy, self.host, self._stack = provider, proxy, host, stack
        self.port, self.reports = 0, []

    def site(self, name, context=None):
        site = Site(self.host, name, context)
        self._stack.callback(site.close)
        return site

    @asynccontextmanager
    async def serve(self, *backends, check=None, **options):
        self.port, self.reports = free_port(), []
        listener = Listener(
            name="x",
            protocol=self._provider.protocols[0],
            address=None,
            port=self.port,
            backends=backends,
            health_check=check,
            drain_seconds=0.2,
            options=self._provider.options(**options),
        )
        async with self._proxy.serve(listener, self.reports.append) as serving:
            yield serving
            serving.set_drain(0)

    def send(self, path="/", fields="", line="GET {} HTTP/1.1", host="shop.example"):
        sock = self._stack.enter_context(socket.create_connection((self.host, self.port), 20))
        sock.sendall(f"{line.format(path)}\r\nHost: {host}\r\n{fields}\r\n".encode())
        return sock

    def ask(self, *request, **more):
        """Return the body of a 200, else the status; "" if there is no response."""
        with suppress(OSError, http.client.HTTPException), self.send(*request, **more) as sock:
            with http.client.HTTPResponse(sock) as response:
                response.begin()
                return response.read().decode() if response.status == 200 else str(response.status)
        return ""

    def who(self, times=12):
        return Counter(self.ask().partition(" ")[0] for _ in range(times))

    def stream(self):
        sock, received = self.send("/stream"), b""
        while not received.endswith(b"x\r\n"):
            received += sock.recv(999) or pytest.fail(f"no stream: {received}")
        sock.setblocking(False)
        return sock

    def up(self):
        return [one.is_up for one in self.reports[-1].backends] if self.reports else []


def play(provider, folder, act, *, is_admin=False):
    async def main(host):
        with ExitStack() as stack:
            async with provider.open(provider.config(), make_host(folder)) as proxy:
                await act(Rig(provider, proxy, host, stack))

    def in_namespace():
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            anyio.run(main, str(SUBNET[11]))

    if provider is NFT or is_admin:  # there it has CAP_NET_ADMIN
        sandbox.call(in_namespace)
    else:
        anyio.run(main, "127.0.0.1")


async def until_seen(see, wanted=True):
    """Call `see` in a thread, because a client may wait for the event loop to pass on a check."""
    await until(lambda: anyio.to_thread.run_sync(see), wanted)


def has_ended(sock):
    try:
        return not sock.recv(999)
    except BlockingIOError:
        return False
    except OSError:
        return True


@pytest.mark.process
@every_proxy
def test_backup_serves_only_while_no_other_is_up(provider, tmp_path):
    """The check has a Host and an expected text."""

    async def act(rig):
        a, b, spare = rig.site("a"), rig.site("b"), rig.site("spare")
        check = BackendCheck(type="http", path="/health", host="checked.example", expect="fine", **QUICKLY)
        b.health = b"ill"
        async with rig.serve(a.backend, b.backend, evolve(spare.backend, is_backup=True), check=check):
            await until_seen(rig.up, [True, False, True])
            await until_seen(lambda: rig.who(30), {"a": 30})
            a.health = b"ill"
            await until_seen(rig.who, {"spare": 12})
        assert b"\r\nhost: checked.example\r\n" in a.checks[0]

    play(provider, tmp_path, act)


@pytest.mark.process
@every_proxy
def test_check_sends_and_expects_on_another_port(provider, tmp_path):
    async def act(rig):
        a, agent = rig.site("a"), rig.site("agent")
        sent = "GET /health HTTP/1.0\r\n\r\n"
        check = BackendCheck(type="tcp", port=agent.backend.port, send=sent, expect_hex=b"fine".hex(" "), **QUICKLY)
        async with rig.serve(a.backend, check=check):
            await until_seen(lambda: bool(agent.checks) and rig.who(1) == {"a": 1})
            agent.health = b"ill"
            await until_seen(rig.up, [False])
        assert not a.checks

    play(provider, tmp_path, act)


@pytest.mark.process
@every_proxy
def test_all_addresses_of_a_name_are_backends(provider, tmp_path, monkeypatch):
    async def act(rig):
        a = rig.site("a")
        addresses = [rig.host, "127.0.0.99"]  # nobody listens on the second one
        look_up = socket.getaddrinfo
        answer = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (it, 0)) for it in addresses]
        fake = lambda name, *more, **options: answer if name == "my_app" else look_up(name, *more, **options)  # noqa: E731
        monkeypatch.setattr(socket, "getaddrinfo", fake)
        check = BackendCheck(type="http", path="/health", **QUICKLY)
        async with rig.serve(evolve(a.backend, address="my_app"), check=check):
            await until_seen(lambda: a.checks and rig.up(), [True, False])
            await until_seen(rig.who, {"a": 12})
            assert [(it.backend.address, it.backend.host) for it in rig.reports[-1].backends] == [
                (address, "my_app") for address in addresses
            ]
        assert b"\r\nhost: my_app\r\n" in a.checks[0]

    play(provider, tmp_path, act)


@pytest.mark.netns
@every_proxy
def test_connections_end_only_when_a_key_says_so(provider, tmp_path):
    """Weight 0 ends none; `drain` those of a removed backend; `closeConnections` those of one that is down."""

    async def act(rig):
        a, b = rig.site("a"), rig.site("b")
        check = BackendCheck(
            type="http", path="/health", expect="fine", close_connections=True, interval=0.5, timeout=0.5
        )
        async with rig.serve(a.backend, check=check) as serving:
            await until_seen(rig.who, {"a": 12})
            first = rig.stream()
            serving.set_backends([evolve(a.backend, weight=0), b.backend])
            await until_seen(rig.who, {"b": 12})
            second = rig.stream()
            assert ([it.backend.weight for it in rig.reports[-1].backends], has_ended(first)) == ([0, 1], False)
            serving.set_backends([b.backend])
            await until_seen(lambda: has_ended(first))
            assert not has_ended(second)
            b.health = b"ill"
            await until_seen(lambda: has_ended(second))

    play(provider, tmp_path, act, is_admin=provider is ENVOY)


@pytest.mark.process
@every_http_proxy
def test_legal_requests_pass_and_forged_hops_do_not(provider, tmp_path):
    async def act(rig):
        a = rig.site("a")
        forged = "X-Forwarded-For: 198.51.100.7\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: forged\r\n"
        async with rig.serve(a.backend):
            await until_seen(rig.who, {"a": 12})
            assert "api_key: 1" in rig.ask("/", "api_key: 1\r\n" + "A: b\r\n" * 110)
            assert rig.ask(line="GET {} HTTP/1.0").startswith("a get / http/1.1")
            assert rig.ask(line="LIST {} HTTP/1.1").startswith("a list / ")
            for offer in ("TLS/1.2", "h2c", "web", "websockets", "x, y"):
                assert rig.ask("/", f"Connection: Upgrade\r\nUpgrade: {offer}\r\n").startswith("a get / "), offer
            for offer in ("WebSocket", "SPDY/3.1"):
                rig.ask("/health", f"Connection: Upgrade\r\nUpgrade: {offer}\r\n")
                assert f"upgrade: {offer.lower()}".encode() in a.checks.pop()
            seen = rig.ask("/", forged + "X_Forwarded_For: 198.51.100.7\r\nForwarded: for=198.51.100.7\r\n") + "\r\n"
            assert "x-forwarded-for: 127.0.0.1\r\n" in seen
            assert [it for it in ("198.51.100.7", "https", "forged") if it in seen] == []
        async with rig.serve(a.backend, trusted_proxies=(ip_network("127.0.0.0/8"),)):
            await until_seen(rig.who, {"a": 12})
            seen = rig.ask("/", forged).replace(", ", ",")
            assert [it for it in ("198.51.100.7,", "proto: https", "forged") if it not in seen] == []
            assert "\nforwarded:" not in seen
            for stated, scheme in (
                ('Forwarded: for=192.0.2.7;proto="https"', "https"),
                ('Forwarded: host="x;proto=https";proto=http', "http"),
                ('Forwarded: for="[::1]";host="x;proto=http";proto=https', "https"),
                ("X-Forwarded-Ssl: on", "https"),
                ("X-Forwarded-Proto: http\r\nForwarded: proto=https", "http"),
                ("A: b", "http"),
            ):
                assert f"x-forwarded-proto: {scheme}" in rig.ask("/", stated + "\r\n").splitlines(), stated
            assert {path: rig.ask(path.decode()) for path in CARELESS} == dict.fromkeys(CARELESS, "ok")

    play(provider, tmp_path, act)


@pytest.mark.process
@every_http_proxy
def test_no_client_changes_what_others_get(provider, tmp_path):
    """Neither by requests that the backend drops, nor by signing in, nor by more than 1,024 open streams."""

    async def act(rig):
        a, spare = rig.site("a"), rig.site("spare")
        async with rig.serve(a.backend, evolve(spare.backend, is_backup=True)):
            await until_seen(rig.who, {"a": 12})
            for _ in range(6):
                rig.ask("/drop")
                assert rig.who(2) == {"a": 2}
            assert rig.ask("/user", "Authorization: NTLM alice\r\n") == "alice"
            assert {rig.ask("/user") for _ in range(6)} == {"nobody"}
            for _ in range(1100):
                rig.send("/stream")
            await until_seen(lambda: len(a.streams), 1100)
            assert rig.who(1) == {"a": 1}

    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    try:
        play(provider, tmp_path, act)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.process
@every_http_proxy
def test_backup_steps_in_before_a_check_has_noticed(provider, tmp_path):
    async def act(rig):
        a, spare = rig.site("a"), rig.site("spare")
        check = BackendCheck(type="http", path="/health", interval=600, timeout=10)
        async with rig.serve(a.backend, evolve(spare.backend, is_backup=True), check=check):
            await until_seen(lambda: bool(a.checks))
            a.close()
            assert await anyio.to_thread.run_sync(rig.who, 3) == {"spare": 3}

    play(provider, tmp_path, act)


@pytest.mark.process
@every_http_proxy
def test_check_meets_a_backend_as_requests_do(provider, tmp_path):
    """The backend has TLS 1.3 alone, and wants its server name and a client certificate."""
    authority = Authority(tmp_path)
    context = authority.server("api.example")
    context.minimum_version, context.verify_mode = ssl.TLSVersion.TLSv1_3, ssl.CERT_REQUIRED
    context.load_verify_locations(authority.file)
    context.sni_callback = lambda _, name, __: (
        None if name == "api.example" else ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
    )
    tls = BackendTls(ca_file=authority.file, server_name="api.example", cert_file=authority.issue("balancer.example"))

    async def act(rig):
        for more in ({"type": "http"}, {"type": "https"}, {"type": "https", "ca_file": authority.file}):
            a, check = rig.site("a", context), BackendCheck(path="/health", interval=10, timeout=10, **more)
            async with rig.serve(a.backend, check=check, backend_tls=tls, connect_timeout=10):
                await until_seen(lambda a=a: bool(a.checks) and rig.who(1) == {"a": 1})
                assert b"\r\nhost: api.example\r\n" in a.checks[0]
                assert rig.up() == [True]

    play(provider, tmp_path, act)


@pytest.mark.process
@every_http_proxy
def test_responses_are_counted_for_each_backend(provider, tmp_path):
    async def act(rig):
        async with rig.serve(rig.site("a").backend, tries=1):
            assert [rig.ask(path)[:1] for path in ("/", "/", "/missing", "/drop")] == ["a", "a", "4", "5"]
            await until_seen(lambda: rig.reports[-1].requests.by_class, (0, 2, 0, 1, 1))
            own = rig.reports[-1].backends[0].requests
            assert (own.by_class, sum(own.by_latency)) == ((0, 2, 0, 1, 0), 3)
            assert 0 < own.sum_seconds < 60

    play(provider, tmp_path, act)


@pytest.mark.process
@every_http_proxy
def test_keys_raise_the_header_limit_and_end_reuse(provider, tmp_path):
    async def act(rig):
        a, url = rig.site("a"), "/" + "u" * 100_000
        async with rig.serve(a.backend):
            await until_seen(rig.who, {"a": 12})
            assert rig.ask(url) in ("414", "431", "")  # Envoy may reset the rest of the request
            assert rig.ask("/large") == "502"
            assert len({rig.ask("/port") for _ in range(4)}) == 1
        async with rig.serve(a.backend, max_header_bytes=128 << 10, reuse_connections=False):
            await until_seen(rig.who, {"a": 12})
            assert rig.ask(url).startswith(f"a get {url} ")
            assert rig.ask("/large") == "x"
            assert len({rig.ask("/port") for _ in range(4)}) == 4

    play(provider, tmp_path, act)


@pytest.mark.process
@every_proxy
def test_backend_without_check_serves_beside_failed_ones(provider, tmp_path):
    async def act(rig):
        a, exempt = rig.site("a"), rig.site("exempt")
        a.health = exempt.health = b"ill"
        check = BackendCheck(type="http", path="/health", expect="fine", **QUICKLY)
        async with rig.serve(a.backend, evolve(exempt.backend, is_checked=False), check=check):
            await until_seen(rig.up, [False, True])
            await until_seen(rig.who, {"exempt": 12})
            assert exempt.checks == []

    play(provider, tmp_path, act)


@pytest.mark.process
@pytest.mark.parametrize("provider", [*_OWN, _ENVOY])
def test_rsa_and_ecdsa_certificates_of_a_name_both_serve(provider, tmp_path):
    authority = Authority(tmp_path)
    files = [authority.issue(name, is_rsa=is_rsa) for name in ("a.example", "b.example") for is_rsa in (False, True)]
    tls = (FrontTls if provider is ENVOY else WorkerTls)(certificates=tuple(Certificate(cert_file=it) for it in files))

    def ask(rig, name, cipher):
        context = authority.client()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(cipher)
        with suppress(OSError), socket.create_connection((rig.host, rig.port), 20) as plain:
            with context.wrap_socket(plain, server_hostname=name) as sock:
                sock.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
                return sock.recv(12)

    async def act(rig):
        async with rig.serve(rig.site("a").backend, tls=tls):
            for name, key_type in product(("a.example", "b.example"), ("ECDSA", "RSA")):
                await until_seen(partial(ask, rig, name, f"ECDHE-{key_type}-AES128-GCM-SHA256"), b"HTTP/1.1 200")

    play(provider, tmp_path, act)


@pytest.mark.process
@every_http_proxy
def test_each_site_has_its_own_backend_connections(provider, tmp_path, caplog):
    authority = Authority(tmp_path)
    context = authority.server("default.example")
    sites = {name: authority.server(name) for name in ("shop.example", "blog.example")}
    context.sni_callback = lambda sock, name, _: setattr(sock, "context", sites.get(name, context))
    tls = BackendTls(ca_file=authority.file, server_name_from_host=True)
    check = BackendCheck(type="http", path="/health", host="blog.example", interval=10, timeout=10)

    async def act(rig):
        async with rig.serve(rig.site("a", context).backend, check=check, backend_tls=tls, connect_timeout=10):
            await until_seen(rig.who, {"a": 12})
            ports = [rig.ask("/port", host=name) for name in sites]
            assert len({it for it in ports if int(it) > 1024}) == 2
            for unknown in ("other.example", "192.0.2.1", "[::1]", ".a..b", "a." * 200 + "b"):
                assert rig.ask(host=unknown)[:2] in ("50", "40"), unknown
            assert [rig.ask("/port", host=f"{name}:8443") for name in sites] == ports
            if provider is not ENVOY:
                await until_seen(lambda: sum("other.example" in it for it in caplog.messages), 1)

    play(provider, tmp_path, act)


@pytest.mark.process
@every_http_proxy
def test_old_backend_is_reached_with_chosen_ciphers(provider, tmp_path):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(Authority(tmp_path).issue("old.example", is_rsa=True))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("AES256-SHA")
    check = BackendCheck(type="http", path="/health", interval=10, timeout=10)

    async def act(rig):
        for ciphers, answer in ((None, "503"), ("DEFAULT:@SECLEVEL=0", "a")):
            tls = BackendTls(verify=False, ciphers=ciphers)
            async with rig.serve(rig.site("a", context).backend, check=check, backend_tls=tls, connect_timeout=10):
                await until_seen(rig.who, {answer: 12})

    play(provider, tmp_path, act)


@pytest.mark.parametrize("ciphers", ["", "none-such", "DHE-RSA-AES128-SHA"])
def test_unknown_ciphers_are_refused(ciphers):
    with pytest.raises(ValueError, match="ciphers"):
        ENVOY.options(backend_tls=BackendTls(ciphers=ciphers))
