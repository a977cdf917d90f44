"""A TCP load balancer that terminates TLS; real sockets, time set by hand."""

import os
import socket
import ssl
from contextlib import suppress

import pytest
from tests.support.certificates import Authority
from tests.support.proxies.tcp_bench import Server, is_readable
from tests.support.proxies.tls_bench import TlsPeer

from kubevip_dataplane.options import Certificate, WorkerTls
from kubevip_dataplane.pem import key_of, read_pem
from kubevip_proxy_tcp._config import Route, TcpOptions, TcpTls, wire_options


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture
def keys(authority):
    certificates = tuple(Certificate(cert_file=authority.issue(it)) for it in ("a.example", "b.example"))
    pem = {key_of(it.files): read_pem(it.files) for it in certificates}
    return {"tls": WorkerTls(certificates=certificates).wire(), "pem": pem}


def connect(bench, authority, name="a.example"):
    sock = bench.client()
    client = TlsPeer(bench, sock, authority.client(), name)
    client.shake()
    return sock, client


def test_backend_of_the_server_name_gets_plain_bytes(make_bench, authority, keys):
    default, named = Server(), Server()
    routes = [{"serverName": "b.example", "backends": [named.target().key]}]
    bench = make_bench([default, named], routes=routes, proxyProtocol="v1", **keys)
    for name, server in (("a.example", default), ("b.example", named)):
        sock, client = connect(bench, authority, name)
        taken = bench.taken(server)
        taken.send(b"220 first\n")
        assert client.receive(b"\n") == b"220 first\n"
        client.send(b"hello")
        sent = f"PROXY TCP4 127.0.0.1 {bench.place[0]} {sock.getsockname()[1]} {bench.place[1]}\r\nhello".encode()
        assert bench.read(taken, len(sent)) == sent


def test_long_answer_follows_the_end_of_a_request(make_bench, authority, keys):
    """The client ends without close_notify, as many do."""
    server = Server()
    bench = make_bench([server], **keys)
    sock, client = connect(bench, authority)
    client.send(b"get")
    sock.shutdown(socket.SHUT_WR)
    taken = bench.taken(server)
    assert (bench.read(taken, 3), bench.end_of(taken)) == (b"get", "FIN")
    answer = os.urandom(4 << 20)
    unsent, received = memoryview(answer), bytearray()
    while len(received) < len(answer):
        with suppress(BlockingIOError):
            unsent = unsent[taken.send(unsent) :]
        received += client.do(lambda: client.tls.read(65536))
    taken.close()
    assert (received == answer, client.do(client.tls.read)) == (True, b"")
    bench.until(lambda: bench.connections() == 0)


def test_client_without_a_handshake_reaches_no_backend(make_bench, authority, keys):
    server = Server()
    bench = make_bench([server], **keys)
    silent, plain = bench.client(), bench.client()
    plain.send(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(bench, authority, "unknown.example")
    bench.advance(11)
    assert (bench.end_of(silent), bench.connections(), is_readable(server.listening)) == ("RST", 0, False)


@pytest.mark.parametrize(("alpn", "chosen"), [((), None), (("h2", "http/1.1"), "h2"), (("imap",), None)])
def test_client_gets_the_first_common_protocol(make_bench, authority, keys, alpn, chosen):
    certificates = tuple(Certificate(cert_file=authority.issue(it)) for it in ("a.example", "b.example"))
    bench = make_bench([Server()], tls=TcpTls(certificates=certificates, alpn=alpn).wire(), pem=keys["pem"])
    context = authority.client()
    context.set_alpn_protocols(["http/1.1", "h2"])
    client = TlsPeer(bench, bench.client(), context, "b.example")
    client.shake()
    assert client.tls.selected_alpn_protocol() == chosen


def test_options_accept_the_tls_class_of_the_library(make_bench, authority, keys):
    certificates = tuple(Certificate(cert_file=authority.issue(it)) for it in ("a.example", "b.example"))
    wire = wire_options(TcpOptions(tls=WorkerTls(certificates=certificates)), 1)
    bench = make_bench([server := Server()], tls=wire["tls"], pem=keys["pem"])
    connect(bench, authority, "b.example")
    assert bench.taken(server)


@pytest.mark.parametrize("name", ["", "h2,http/1.1", "x" * 256, "é"])
def test_invalid_protocol_is_refused(tmp_path, name):
    with pytest.raises(ValueError, match="alpn"):
        TcpTls(certificate_folder=tmp_path, alpn=(name,))


@pytest.mark.parametrize(("written", "asked"), [("b.example", "B.example."), ("B.example.", "b.example")])
def test_final_dot_changes_neither_certificate_nor_route(make_bench, authority, keys, written, asked):
    default, named = Server(), Server()
    route = Route(server_name=written, backends=(named.target().key,))
    bench = make_bench([default, named], routes=wire_options(TcpOptions(routes=(route,)), 1)["routes"], **keys)
    context = authority.client()
    context.check_hostname = False  # OpenSSL does not ignore the dot
    client = TlsPeer(bench, bench.client(), context, asked)
    client.shake()
    assert client.tls.getpeercert()["subjectAltName"] == (("DNS", "b.example"),)
    assert bench.taken(named)
