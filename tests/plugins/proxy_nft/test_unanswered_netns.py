"""A client that connects again from the same port, as an NFS client does, leaves a backend that is down."""

import socket

import pytest
from anyio import sleep
from attrs import evolve
from tests.support.proxies.nft_hosts import KINDS, PORT, VIPS, ask, listener, play, run, say
from tests.support.waiting import until

from kubevip import Backend, BackendCheck
from kubevip_netfilter import conntrack
from kubevip_proxy_nft._kernel import conntrack as kernel

pytestmark = pytest.mark.netns

#: It tests another port than that of the clients, so that the test decides when the backend is down.
CHECK = BackendCheck(type="tcp", port=9001, interval=0.1, timeout=5, rise=1, fall=1)


def drop_new_clients(host):
    with host.entered():
        run("nft", "add table inet t; add chain inet t in { type filter hook input priority 0; }")
        run("nft", "add rule inet t in tcp dport 9000 tcp flags syn drop")


def ask_from_one_port(scene, version, port=801):
    """Return the name of the backend; "" if none answers."""
    with scene.client.entered():
        client = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, KINDS["tcp"])
    with client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        client.bind(("", port))
        client.settimeout(0.2)
        try:
            client.connect((str(VIPS[version]), PORT))
            return say(client)[0]
        except TimeoutError:
            return ""


@pytest.mark.parametrize(("version", "is_bound", "filters"), [(4, True, True), (6, True, False), (6, False, True)])
def test_only_unanswered_connections_leave_a_dead_backend(version, is_bound, filters, monkeypatch):
    if not filters:  # as before Linux 5.18
        monkeypatch.setattr(kernel, "request_for_unanswered", conntrack.request_for_all)

    async def act(scene, proxy):
        for name in "ab":
            scene.start(name, 9001)
        a = scene.backend("a", version)
        b = evolve(scene.backend("b", version), is_backup=True)
        balanced = listener("tcp", version if is_bound else None, a, b, health_check=CHECK, drain_seconds=0)
        async with proxy.serve(balanced, lambda _: None) as serving:
            await until(lambda: ask_from_one_port(scene, version), "a")
            established = scene.connect("tcp", version)
            drop_new_clients(scene.backends["a"])
            assert ask_from_one_port(scene, version) == ""
            scene.stop("a")  # its open connections go on
            await until(lambda: ask_from_one_port(scene, version), "b")
            assert say(established)[0] == "a"
            serving.set_backends([b])
            await until(lambda: say(established), "reset")

    play(act)


@pytest.mark.parametrize(("closes", "expected"), [(False, ""), (True, "b")])
def test_open_connection_leaves_only_with_close_connections(closes, expected):
    async def act(scene, proxy):
        for name in "ab":
            scene.start(name, 9001)
        backends = (scene.backend("a"), evolve(scene.backend("b"), is_backup=True))
        balanced = listener("tcp", 4, *backends, health_check=evolve(CHECK, close_connections=closes))
        async with proxy.serve(balanced, lambda _: None):
            await until(lambda: ask_from_one_port(scene, 4), "a")
            with scene.client.entered():
                client = socket.create_connection((str(VIPS[4]), PORT), 5, ("", 801))
            with client:
                assert say(client)[0] == "a"
                drop_new_clients(scene.backends["a"])
                with scene.backends["a"].entered():
                    run("nft", "add rule inet t in tcp dport 9000 drop")
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 100)
                with pytest.raises(TimeoutError):  # the client's kernel gives up, and sends no reset
                    say(client)
            scene.stop("a")
            await until(lambda: ask_from_one_port(scene, 4, port=0), "b")
            await sleep(0.5)  # nothing shows that the connection was kept
            await until(lambda: ask_from_one_port(scene, 4), expected)

    play(act)


def test_connecting_client_waits_while_no_backend_is_up():
    async def act(scene, proxy):
        scene.start("a", 9001)
        reports = []
        balanced = listener("tcp", 4, scene.backend("a"), scene.backend("b"), health_check=CHECK)
        async with proxy.serve(balanced, reports.append):
            await until(lambda: ask_from_one_port(scene, 4), "a")
            drop_new_clients(scene.backends["a"])
            assert ask_from_one_port(scene, 4) == ""
            scene.stop("a")
            await until(lambda: reports[-1].is_unusable)
            await sleep(0.5)  # nothing shows that the connection was spared
            assert ask_from_one_port(scene, 4) == ""  # a new client is refused
            scene.start("b", 9001)
            await until(lambda: ask_from_one_port(scene, 4), "b")

    play(act)


@pytest.mark.slow
def test_thousand_dead_backends_share_a_few_listings(monkeypatch):
    listings = []
    request = kernel.request_for_unanswered
    monkeypatch.setattr(kernel, "request_for_unanswered", lambda: listings.append(1) or request())

    async def act(scene, proxy):
        run("ip", "route", "add", "10.200.0.0/16", "via", scene.backend("a").address)
        with scene.backends["a"].entered():
            run("ip", "route", "add", "local", "10.200.0.0/16", "dev", "lo")
        drop_new_clients(scene.backends["a"])
        many = [Backend(address=f"10.200.{it // 250}.{it % 250 + 1}", port=9000) for it in range(1000)]
        reports = []
        async with proxy.serve(listener("tcp", 4, *many, health_check=evolve(CHECK, port=9002)), reports.append) as it:
            await until(lambda: reports and not any(one.is_up for one in reports[-1].backends), True)
            assert not listings, "no client has had one of these backends"
            for name in "ab":
                scene.start(name, 9002)
            it.set_backends([*many, evolve(scene.backend("b"), is_backup=True)])
            await until(lambda: all(one.is_up for one in reports[-1].backends))
            await until(lambda: ask_from_one_port(scene, 4), "")
            scene.stop("a")
            await until(lambda: sum(one.is_up for one in reports[-1].backends), 1)
            await until(lambda: ask_from_one_port(scene, 4), "b")
            assert ask(scene, "tcp", 4)[0] == "b"
        return len(listings)

    assert 0 < play(act) < 100
