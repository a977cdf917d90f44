"""Routes by the server name of TLS, and clients behind another proxy; real sockets, time set by hand."""

from __future__ import annotations

from random import Random

import pytest
from tests.support.proxies.tcp_bench import Server
from tests.support.samples.client_hello import hello_for

from kubevip_daemon._cli.main import main
from kubevip_dataplane._tcp.routed import HELLO_SECONDS, MAX_BYTES, HelloReader
from kubevip_dataplane.tcp import TcpSettings
from kubevip_dataplane.worker import encode_header
from kubevip_proxy_tcp._config import Route, TcpOptions, wire_options

CLIENT, FRONT = ("192.0.2.7", 40000), ("192.0.2.1", 443)


def routed(make_bench, **options):
    servers = {name: Server() for name in ("shop.example.org", "*.example.org", "")}
    routes = [{"serverName": name, "backends": [it.target().key]} for name, it in servers.items() if name]
    return make_bench([*servers.values()], routes=routes, **options), servers


@pytest.mark.parametrize(
    ("name", "route"),
    [
        ("Shop.example.org", "shop.example.org"),
        ("a.b.example.org", "*.example.org"),
        ("example.org", ""),
        (None, ""),
    ],
)
def test_server_name_chooses_the_backend(make_bench, name, route):
    bench, servers = routed(make_bench)
    client, hello = bench.client(), hello_for(name)
    client.send(hello[:20])
    bench.settle()
    client.send(hello[20:])
    taken = bench.taken(servers[route])
    client.send(b"more")
    assert bench.read(taken, len(hello) + 4) == hello + b"more"
    taken.send(b"back")
    assert bench.read(client, 4) == b"back"
    bench.advance(HELLO_SECONDS)
    assert all(bench.is_quiet(server.listening) for server in servers.values())


def test_other_protocols_go_to_backends_without_a_route(make_bench):
    bench, servers = routed(make_bench)
    bench.client().send(b"SSH-2.0\r\n")
    assert bench.read(bench.taken(servers[""]), 9) == b"SSH-2.0\r\n"
    bench.client()  # it waits for the server to speak first
    bench.until(lambda: bench.connections() == 2)
    bench.advance(HELLO_SECONDS)
    bench.taken(servers[""])


def test_client_that_leaves_within_its_hello_is_forgotten(make_bench):
    bench, _ = routed(make_bench)
    (client := bench.client()).send(hello_for("shop.example.org")[:20])
    bench.until(lambda: bench.connections() == 1)
    client.close()
    bench.until(lambda: bench.connections() == 0)
    bench.advance(HELLO_SECONDS)


def test_hello_is_read_in_any_records_and_pieces():
    message = hello_for("shop.example.org")[5:]
    records = b"".join(b"\x16\x03\x01\0\1" + message[at : at + 1] for at in range(len(message)))
    reader = HelloReader()
    said = [reader.feed(records[at : at + 1]) for at in range(len(records))]
    assert said == [None] * (len(records) - 1) + ["shop.example.org"]


def test_no_hello_breaks_the_reader_or_has_no_end():
    rng, hello = Random(3), hello_for("shop.example.org")
    for _ in range(2000):
        changed = bytearray(hello)
        for _ in range(3):
            changed[rng.randrange(200)] = rng.randrange(256)
        assert HelloReader().feed(bytes(changed) + b"\x16" * MAX_BYTES) is not None


def test_routes_that_cannot_work_are_refused():
    with pytest.raises(ValueError, match="expected a name like"):
        Route(server_name="shop.example.org:443", backends=("a:1",))
    with pytest.raises(ValueError, match="a has 2 routes"):
        TcpOptions(routes=tuple(Route(server_name=name, backends=("a:1",)) for name in "aA"))


def test_source_ranges_judge_the_client_of_a_proxy(make_bench):
    server = Server()
    for ranges, is_served in ((["192.0.2.0/24"], True), (["127.0.0.0/8"], False)):
        bench = make_bench([server], sourceRanges=ranges, proxyProtocolFrom=["127.0.0.0/8"])
        (client := bench.client()).send(encode_header("v1", CLIENT, FRONT))
        assert bench.taken(server) if is_served else bench.end_of(client) == "RST"


def test_proxy_header_is_passed_on_whole(make_bench):
    """With both addresses and ports, and in version 2 with its extensions; here together with a route."""
    plain, extension = encode_header("v2", CLIENT, FRONT), b"\x02\0\4shop"
    header, hello = plain[:15] + bytes([12 + len(extension)]) + plain[16:] + extension, hello_for("shop.example.org")
    for version, passed in (("v2", header), ("v1", b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 443\r\n")):
        bench, servers = routed(make_bench, proxyProtocol=version, proxyProtocolFrom=["127.0.0.0/8"])
        bench.client().send(header + hello)
        assert bench.read(bench.taken(servers["shop.example.org"]), len(passed + hello)) == passed + hello


@pytest.mark.parametrize("closes", [True, False])
def test_failed_check_ends_connections_only_if_asked(make_bench, closes):
    server = Server()
    bench = make_bench([server], closeConnections=closes)
    client, _ = bench.pair(server)
    bench.settle()
    ill = server.target()
    ill.illness = "it answered 503"
    bench.listener.set_backends([ill], 10.0)
    assert bench.end_of(client) == "RST" if closes else bench.is_quiet(client)


def test_longest_end_of_a_server_name_wins():
    names = ("*build.example.org", "*.example.org", "build.example.org")
    options = TcpOptions(routes=tuple(Route(server_name=name, backends=(name,)) for name in names))
    routes = TcpSettings(wire_options(options, 1)).routes
    asked = ("nightly-build.example.org", "a.b.example.org", "build.example.org", "example.org")
    assert [[*routes.find_backends(name)] for name in asked] == [*([name] for name in names), []]


def wire_routes(servers):
    """Return a route to the server of each `serverName`. A route without a server rejects its clients."""
    routes = [
        Route(server_name=name, backends=(it.target().key,) if it else (), reject=not it)
        for name, it in servers.items()
    ]
    return wire_options(TcpOptions(routes=tuple(routes)), 1)["routes"]


@pytest.mark.parametrize("names", [(None, "*", "*.test"), (None, "*", "", "*.test")])
def test_most_specific_route_gets_the_client(make_bench, names):
    servers = {name: Server() for name in names}
    bench = make_bench([*servers.values()], routes=wire_routes(servers))
    expected = {hello_for("a.test"): "*.test", hello_for("a.org"): "*", hello_for(None): "" if "" in names else "*"}
    expected |= {b"SSH-2.0\r\n": None, b"\x16\3\1\0\4\2\0\0\0": None}
    for sent, name in expected.items():
        bench.client().send(sent)
        assert bench.read(bench.taken(servers[name]), len(sent)) == sent


@pytest.mark.parametrize("size", [0, 20])
def test_client_without_a_whole_hello_is_no_tls_client(make_bench, size):
    server = Server()
    bench = make_bench([server], routes=wire_routes({"*": server, None: None}))
    (client := bench.client()).send(hello_for("a.test")[:size])
    bench.until(lambda: bench.connections() == 1)
    bench.advance(HELLO_SECONDS)
    assert (bench.end_of(client), bench.connections()) == ("RST", 0)
    assert bench.is_quiet(server.listening)


def test_edit_that_rejects_a_name_keeps_open_connections(make_bench):
    server, hello = Server(), hello_for("a.test")
    bench = make_bench([server], routes=wire_routes({"a.test": server, None: server}))
    (before := bench.client()).send(hello)
    taken = bench.taken(server)
    (during := bench.client()).send(hello[:20])
    bench.until(lambda: bench.connections() == 2)
    bench.listener.edit(bench.wire({"routes": wire_routes({"a.test": None})}))
    during.send(hello[20:])
    assert bench.end_of(during) == "RST"
    before.send(b"more")
    assert bench.read(taken, len(hello) + 4) == hello + b"more"
    bench.client().send(hello_for("b.test"))
    bench.taken(server)


@pytest.mark.parametrize(
    ("routes", "is_valid"),
    [
        ("{serverName: '*', reject: true}, {serverName: '', backends: ['a:1']}, {backends: ['a:1']}", True),
        ("{serverName: a}", False),
        ("{serverName: '**', reject: true}", False),
        ("{serverName: a, reject: true, backends: ['a:1']}", False),
        ("{serverName: a, reject: true, healthCheck: {type: tcp}}", False),
        ("{backends: ['a:1']}, {reject: true}", False),
        ("{backends: ['b:1']}", False),
    ],
)
def test_check_refuses_routes_that_contradict(tmp_path, capsys, routes, is_valid):
    balancer = "name: a, type: tcp, port: 8443, bindTo: 127.0.0.1, backends: [{address: a, port: 1}]"
    file = tmp_path / "config.yaml"
    file.write_text(f"apiVersion: kubevip/v1\nloadBalancers: [{{{balancer}, tcp: {{routes: [{routes}]}}}}]\n")
    assert main(["check", str(file)]) == (0 if is_valid else 78)
    assert is_valid or "loadBalancers[0].tcp" in "".join(capsys.readouterr())


def test_name_beyond_the_end_of_the_hello_does_not_count():
    hello = hello_for("shop.example.org")
    assert HelloReader().feed(hello) == "shop.example.org"
    assert HelloReader().feed(hello[:6] + (40).to_bytes(3) + hello[9:]) == ""
