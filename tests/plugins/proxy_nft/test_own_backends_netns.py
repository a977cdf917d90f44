"""A backend on the node itself that exists only as a rule for destination NAT, as a published port does."""

import socket
from contextlib import ExitStack, suppress
from ipaddress import ip_address

import pytest
from anyio import sleep
from attrs import evolve
from tests.support.proxies.nft_hosts import KINDS, PORT, VIPS, listener, play, run, say_soon, who
from tests.support.waiting import until

from kubevip import Backend, BackendCheck, Secret
from kubevip_lab._network import sandbox
from kubevip_netfilter.sock_diag import list_listening
from kubevip_proxy_nft import _own_backends
from kubevip_proxy_nft._config import NftOptions
from kubevip_proxy_nft._kernel import settings
from kubevip_proxy_nft._own_backends import NO_SOCKET, LocalSockets, OwnBackends

pytestmark = pytest.mark.netns

IPPROTO_MPTCP = 262  # some builds of Python lack the name
CHECK = BackendCheck(type="tcp", interval=0.1, timeout=5, rise=1, fall=1)
UDP_CHECK = evolve(CHECK, type="udp", send=Secret("who"), timeout=0.1)

#: The content of /proc/net/ip_vs when the module is loaded, and has no service.
IPVS_HEADER = """IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port Forward Weight ActiveConn InActConn
"""


@pytest.fixture
def ipvs_table(monkeypatch, tmp_path):
    """A file instead of /proc/net/ip_vs, because many kernels for tests lack IPVS."""
    monkeypatch.setattr(settings, "_IPVS_TABLE", tmp_path / "ip_vs")
    return tmp_path / "ip_vs"


@pytest.fixture(autouse=True)
def poll_often(monkeypatch):
    monkeypatch.setattr(_own_backends, "POLL_SECONDS", 0.05)


def publish(scene, version=4, ports="8080"):
    """Lead ports of the node to the backend b; return the first as a backend."""
    own = scene.node.address if version == 4 else scene.node.ipv6_address
    ip = "ip" if version == 4 else "ip6"
    run("nft", f"add table {ip} published")
    for hook in ("prerouting", "output"):
        run("nft", f"add chain {ip} published {hook} {{ type nat hook {hook} priority -100; }}")
        match = f"{ip} daddr {own} meta l4proto {{ tcp, udp }} th dport {ports}"
        run("nft", f"add rule {ip} published {hook} {match} dnat to {scene.backend('b', version)}")
    return Backend(address=str(own), port=8080)


def ask(scene, protocol, version=4):
    """Return the backend's name and more, or "". Waits for a moment only, because the proxy waits meanwhile."""
    with scene.client.entered():
        client = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, KINDS[protocol])
    with client, suppress(ConnectionRefusedError, TimeoutError):
        client.settimeout(0.2)
        client.connect((str(VIPS[version]), PORT))
        return say_soon(client)
    return ""


def all_reach(scene, name, protocol, version=4):
    return all(ask(scene, protocol, version).startswith(f"{name} ") for _ in range(30))


def reasons(reports):
    return [it.reason for it in reports[-1].backends]


@pytest.mark.parametrize(("protocol", "check"), [("tcp", CHECK), ("tcp", None), ("udp", CHECK), ("udp", None)])
@pytest.mark.parametrize("version", [4, 6])
def test_others_serve_until_a_socket_listens(protocol, check, version):
    async def act(scene, proxy):
        own = publish(scene, version)
        reports = []
        balanced = listener(protocol, version, own, scene.backend("a", version), health_check=check)
        async with proxy.serve(balanced, reports.append):
            await until(lambda: reasons(reports), [NO_SOCKET, ""])
            await until(lambda: all_reach(scene, "a", protocol, version))
            scene.backends["own"] = scene.node
            scene.start("own", 8080, own.address if version == 6 else f"::ffff:{own.address}")
            await until(lambda: sorted(who([ask(scene, protocol, version) for _ in range(30)])), ["a", "own"])
        return [str(it) for it in reports if it.problem or it.warning or it.is_unusable or it.shortfall]

    assert play(act) == []


@pytest.mark.parametrize("ipvs", [None, IPVS_HEADER])
def test_last_backend_stays_and_is_named(ipvs, ipvs_table):
    if ipvs:
        ipvs_table.write_text(ipvs)

    async def act(scene, proxy):
        own = publish(scene)
        reports = []
        spare = evolve(scene.backend("a"), is_backup=True)
        async with proxy.serve(listener("tcp", 4, own, spare, health_check=CHECK), reports.append):
            await until(lambda: all_reach(scene, "a", "tcp"))
            scene.stop("a")
            await until(lambda: str(own) in reports[-1].problem)
            assert [it.is_up for it in reports[-1].backends] == [True, False]
            scene.start("a")
            await until(lambda: (reasons(reports), reports[-1].problem), ([NO_SOCKET, ""], ""))
        return any(it.is_unusable or it.shortfall or it.is_broken for it in reports)

    assert not play(act)


def test_last_backend_is_not_named_while_ipvs_may_serve_it(ipvs_table):
    async def act(scene, proxy):
        reports = []
        async with proxy.serve(listener("udp", 4, publish(scene)), reports.append):
            await until(lambda: bool(reports[-1].problem))
            ipvs_table.write_text(IPVS_HEADER + "TCP  0A600001:01BB rr \n")
            await until(lambda: reports[-1].problem, "")

    play(act)


def test_option_keeps_the_backend_and_lists_no_sockets(monkeypatch):
    asked = []
    monkeypatch.setattr(_own_backends, "list_listening", lambda it: asked.append(it) or list_listening(it))

    async def act(scene, proxy):
        reports = []
        default = listener("udp", 4, publish(scene), scene.backend("a"))
        without_rule = evolve(default, options=NftOptions(require_local_socket=False))
        async with proxy.serve(without_rule, reports.append) as serving:
            await sleep(0.3)  # nothing shows that no list was made
            assert (reasons(reports), asked) == (["", ""], [])
            assert serving.edit(default)
            await until(lambda: reasons(reports), [NO_SOCKET, ""])
            assert serving.edit(without_rule)
            assert reasons(reports) == ["", ""]

    play(act)


def test_backend_without_a_check_is_kept():
    async def act(scene, proxy):
        own = publish(scene, ports="8080-8081")
        reports = []
        backends = (own, evolve(own, port=8081, is_checked=False), scene.backend("a"))
        async with proxy.serve(listener("udp", 4, *backends), reports.append):
            await until(lambda: reasons(reports), [NO_SOCKET, "", ""])

    play(act)


@pytest.mark.parametrize(
    ("protocol", "check", "reason"),
    [
        ("udp", None, ""),
        ("udp", CHECK, ""),
        ("udp", evolve(UDP_CHECK, port=8081), ""),
        ("tcp", evolve(CHECK, port=8081), ""),
        ("udp", UDP_CHECK, NO_SOCKET),
        ("tcp", evolve(CHECK, port=8080), NO_SOCKET),
        ("tcp", None, NO_SOCKET),
    ],
)
def test_sticky_backend_may_open_an_unchecked_port_later(protocol, check, reason):
    """A server for passive FTP or for media opens a port only after the client has asked for it on another one."""

    async def act(scene, proxy):
        own = publish(scene, ports="8080-8081")
        reports = []
        other = evolve(scene.backend("a"), is_checked=False)
        sticky = listener(protocol, 4, own, other, health_check=check, options=NftOptions(client_affinity=True))
        async with proxy.serve(sticky, reports.append):
            await until(lambda: reasons(reports), [reason, ""])
            await sleep(0.3)  # nothing shows that no list was made
            return reasons(reports)

    assert play(act) == [reason, ""]


def test_thousand_own_backends_follow_edits():
    async def act(scene, proxy):
        own = publish(scene, ports="8080-9999")
        reports = []
        async with proxy.serve(listener("udp", 4, scene.backend("a")), reports.append) as serving:
            for first in (8080, 8580):
                serving.set_backends([scene.backend("a"), *(evolve(own, port=first + it) for it in range(1000))])
                await until(lambda: reasons(reports), ["", *[NO_SOCKET] * 1000])
                await until(lambda: all_reach(scene, "a", "udp"))

    play(act)


def test_all_are_used_if_the_kernel_lists_no_sockets(monkeypatch):
    asked = []

    def refuse(transport):
        asked.append(transport)
        raise FileNotFoundError

    monkeypatch.setattr(_own_backends, "list_listening", refuse)

    async def act(scene, proxy):
        reports = []
        async with proxy.serve(listener("udp", 4, publish(scene), scene.backend("a")), reports.append):
            await until(lambda: len(asked) > 1)
            return reasons(reports)

    assert play(act) == ["", ""]


@pytest.mark.anyio
async def test_server_that_stops_is_left_to_its_check():
    end = (ip_address("192.0.2.1"), 80)
    own = OwnBackends(LocalSockets(), socket.IPPROTO_TCP, lambda _: None)
    own.set_backends({end}, BackendCheck(type="tcp", interval=10, timeout=1, fall=3))
    seen = []
    for now, has_socket in ((0, False), (1, True), (35, False), (40, False), (41, True)):
        own.observe({end: has_socket}, now)
        seen.append(end in own.without_socket)
    assert seen == [True, False, False, True, False]


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_kernel_lists_the_sockets_that_get_new_clients(kind):
    def body():
        run("ip", "link", "set", "lo", "up")
        with ExitStack() as stack:

            def serve(address, port, *, is_v6_only=False, protocol=0):
                family = socket.AF_INET6 if ":" in address else socket.AF_INET
                server = stack.enter_context(socket.socket(family, kind, protocol))
                if ":" in address:
                    server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, is_v6_only)
                server.bind((address, port))
                if kind == socket.SOCK_STREAM:
                    server.listen()
                return server

            serve("127.0.0.1", 2001).setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
            serve("::", 2002)
            serve("::", 2003, is_v6_only=True)
            serve("::ffff:127.0.0.2", 2004)
            try:
                serve("0.0.0.0", 2005, protocol=IPPROTO_MPTCP)  # the default of servers in Go
            except OSError:
                serve("0.0.0.0", 2005)
            with suppress(OSError):
                stack.enter_context(socket.socket(type=kind)).connect(("127.0.0.1", 2001))
            transport = socket.IPPROTO_TCP if kind == socket.SOCK_STREAM else socket.IPPROTO_UDP
            return sorted(f"{port} {address}" for address, port in list_listening(transport))

    expected = ["2001 127.0.0.1", "2002 0.0.0.0", "2002 ::", "2003 ::", "2004 127.0.0.2", "2005 0.0.0.0"]
    assert sandbox.call(body) == expected
