"""TLS in front of the proxy and behind it, with real certificates; real sockets, time set by hand."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.support.certificates import Authority
from tests.support.proxies.bench import Server, is_readable, reset
from tests.support.proxies.http_bench import GET, OK, HttpBench
from tests.support.proxies.tls_bench import TlsPeer, ask_site, encrypted, serve_sites

from kubevip_proxy_http._config import BackendTls, Certificate, FrontTls

Make = Callable[..., HttpBench]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("keys"))


def exchange(bench: HttpBench, client: TlsPeer, server: Server) -> bytes:
    """Send and answer a request; return the request as the backend gets it."""
    client.send(GET)
    taken = bench.taken(server)
    request = bench.receive(taken, b"\r\n\r\n")
    taken.send(OK)
    assert client.receive(b"ok") == OK
    return request


def test_client_gets_the_certificate_that_it_asks_for(make_bench: Make, authority: Authority) -> None:
    files = [Certificate(cert_file=authority.issue(name)) for name in ("a.example.org", "*.example.net")]
    server = Server()
    bench = make_bench([server], tls=FrontTls(certificates=tuple(files)))
    for name, shown in (
        ("a.example.org", "a.example.org"),
        ("B.example.net", "*.example.net"),
        ("other.example.com", "a.example.org"),
    ):
        context = authority.client()
        context.check_hostname = False
        client = TlsPeer(bench, bench.client(), context, name)
        client.shake()
        found = client.tls.getpeercert()
        assert found is not None
        assert found["subjectAltName"] == (("DNS", shown),)
    assert b"\r\nX-Forwarded-Proto: https\r\n" in exchange(bench, client, server)


def test_edit_gives_new_clients_the_new_certificate(make_bench: Make, authority: Authority) -> None:
    """A certificate whose file is missing costs the others nothing."""
    server = Server()
    bench = make_bench([server], tls=FrontTls(certificates=(Certificate(cert_file=authority.issue("old.example")),)))
    kept = TlsPeer(bench, bench.client(), authority.client(), "old.example")
    kept.shake()
    files = (Path("/nonexistent.pem"), authority.issue("new.example"))
    bench.edit(tls=FrontTls(certificates=tuple(Certificate(cert_file=file) for file in files)))
    TlsPeer(bench, bench.client(), authority.client(), "new.example").shake()
    exchange(bench, kept, server)


def test_client_without_certificate_is_turned_away(make_bench: Make, authority: Authority) -> None:
    server, file = Server(), authority.issue("a.example.org")
    tls = FrontTls(certificates=(Certificate(cert_file=file),), client_ca_file=authority.file)
    bench = make_bench([server], tls=tls)
    known = authority.client()
    known.load_cert_chain(authority.issue("client"))
    client = TlsPeer(bench, bench.client(), known, "a.example.org")
    client.shake()
    exchange(bench, client, server)
    stranger = TlsPeer(bench, bench.client(), authority.client(), "a.example.org")
    stranger.shake()
    with pytest.raises(ssl.SSLError):
        stranger.receive(b"ok")


@pytest.mark.parametrize("size", [2, 3_000_000])
def test_backend_with_a_certificate_is_verified(make_bench: Make, authority: Authority, size: int) -> None:
    bench = make_bench([], backend_tls=BackendTls(ca_file=authority.file))
    server = bench.server()
    bench.listener.set_backends([encrypted(server, "b.example.org")], 0.0)
    client = bench.client()
    client.send(GET)
    backend = TlsPeer(bench, bench.taken(server), authority.server("b.example.org"))
    backend.shake()
    assert backend.receive(b"\r\n\r\n").startswith(b"GET / ")
    body = os.urandom(size)
    backend.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
    bench.receive(client, b"\r\n\r\n")
    received = bytearray()
    for start in range(0, size, 50_000):
        piece = body[start : start + 50_000]
        backend.send(piece)
        received += bench.read(client, len(piece))
    assert received == body


@pytest.mark.parametrize("name", ["other.example.org", "b.example.org"])
def test_certificate_that_cannot_be_verified_gets_a_502(make_bench: Make, authority: Authority, name: str) -> None:
    """The name or the authority is wrong; the reported reason has the remedy."""
    trusted = authority.file if name.startswith("other") else None
    bench = make_bench([], backend_tls=BackendTls(ca_file=trusted))
    server = bench.server()
    bench.listener.set_backends([encrypted(server, "b.example.org")], 0.0)
    client = bench.client()
    client.send(GET)
    backend = TlsPeer(bench, bench.taken(server), authority.server(name))
    with pytest.raises(ssl.SSLError):
        backend.receive(b"\r\n\r\n")
    assert b"the backend's certificate cannot be verified" in bench.receive(client, b"\n")
    (reason,) = bench.listener.health()["down"].values()
    assert "caFile" in reason
    assert "verify: false" in reason


def test_certificate_is_not_looked_at_without_verify(make_bench: Make, authority: Authority) -> None:
    bench = make_bench([], backend_tls=BackendTls(verify=False))
    server = bench.server()
    bench.listener.set_backends([encrypted(server)], 0.0)
    client = bench.client()
    client.send(GET)
    backend = TlsPeer(bench, bench.taken(server), authority.server("whoever"))
    backend.receive(b"\r\n\r\n")
    backend.send(OK)
    assert bench.receive(client, b"ok") == OK


def test_broken_response_gets_no_clean_end_of_tls(make_bench: Make, authority: Authority) -> None:
    """Where nothing else says how long a body is, close_notify says that it is whole (RFC 9112 9.8)."""
    server, file = Server(), authority.issue("a.example.org")
    bench = make_bench([server], tls=FrontTls(certificates=(Certificate(cert_file=file),)))
    for end, is_clean in ((socket.socket.close, True), (reset, False)):
        client = TlsPeer(bench, sock := bench.client(), authority.client(), "a.example.org")
        client.shake()
        client.send(GET)
        bench.receive(taken := bench.taken(server), b"\r\n\r\n")
        taken.send(b"HTTP/1.1 200 OK\r\n\r\nhalf")
        client.receive(b"half")
        end(taken)
        assert client.do(client.tls.read) == b"" if is_clean else bench.end_of(sock) == "RST"


def test_site_without_responses_starts_no_probe(make_bench: Make, authority: Authority) -> None:
    bench, server = serve_sites(make_bench, ca_file=authority.file)
    for _ in range(3):
        client, _ = ask_site(bench, server, authority.server("a.test"), b"a.test")
        reset(server.taken[-1])
        assert bench.receive(client, b"\n").startswith(b"HTTP/1.1 502 ")
    assert bench.is_quiet(server.listening)


def test_many_sites_keep_few_idle_connections(make_bench: Make, authority: Authority) -> None:
    bench, server = serve_sites(make_bench, verify=False)
    context = authority.server("a.test")
    for number in range(34):
        client, backend = ask_site(bench, server, context, b"site%d" % number)
        backend.send(OK)
        bench.receive(client, b"ok")
    assert [is_readable(it) for it in server.taken] == [True] * 2 + [False] * 32
