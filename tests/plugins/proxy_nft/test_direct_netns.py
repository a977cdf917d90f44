"""Direct return in a real kernel: the node passes packets on, and backends answer their clients themselves."""

import json
import socket
from contextlib import asynccontextmanager
from ipaddress import ip_network
from pathlib import Path

import anyio
import pytest
from anyio.to_thread import run_sync
from attrs import evolve
from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.proxies.nft_hosts import (
    PORT,
    VIPS,
    address_of,
    ask,
    ignore,
    listener,
    play,
    run,
    say,
    say_soon,
    scene,
    until_reset,
    until_used,
    who,
)
from tests.support.waiting import until

from kubevip import BackendCheck, Duration, Handover
from kubevip._plugins.machine import read_machine
from kubevip.errors import ProxyError
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._address.fence.fence import Fence
from kubevip_announce_arp._address.fence.tables import key_of, table_name
from kubevip_lab._network import sandbox
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket
from kubevip_netfilter.segments import SYN, RawSender, segment
from kubevip_proxy_nft._config import NftConfig, NftOptions
from kubevip_proxy_nft._direct.listener import DirectListener
from kubevip_proxy_nft._kernel.kept_table import KeptTable
from kubevip_proxy_nft._rules import direct as rules
from kubevip_proxy_nft.plugin import NFT

pytestmark = pytest.mark.netns

DIRECT = NftOptions(direct=True)
#: No stall of the machine makes a backend fail it.
PATIENT = BackendCheck(type="tcp", port=9000, interval=Duration(600), timeout=Duration(600))
FORMS = [("tcp", 4), ("tcp", 6), ("udp", 4), ("udp", 6)]


def direct(protocol, version, *backends, **more):
    return listener(protocol, version, *backends, **{"options": DIRECT, "health_check": PATIENT, **more})


def connect_many(at, protocol, version, count=20):
    """Return new connections, each with the answer that names its backend."""
    return {client: say(client) for client in [at.connect(protocol, version) for _ in range(count)]}


@pytest.mark.parametrize(("protocol", "version"), FORMS)
def test_connections_keep_their_backend_through_edits(protocol, version):
    """The backend sees the client. The node forwards nothing, tracks nothing, and makes no transaction for a client."""

    async def act(at, proxy):
        run("sysctl", "-w", "net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=0", "net.ipv4.conf.all.rp_filter=1")
        a, b = (at.return_directly(name, version) for name in "ab")
        reports, wanted = [], direct(protocol, version, a)
        async with proxy.serve(wanted, reports.append) as serving:
            await until_used(at, protocol, version, "a")
            with NftablesSocket() as netlink:
                before, kept = netlink.generation(), connect_many(at, protocol, version)
                assert netlink.generation() == before
            assert {*kept.values()} == {f"a {address_of(at.client, version)}"}
            for backends, used in (((a, b), "ab"), ((evolve(a, weight=0), b), "b")):
                assert serving.edit(evolve(wanted, backends=backends))
                await until_used(at, protocol, version, *used)
                assert {it: say(it) for it in kept} == kept
            await until(lambda: reports[-1].backends[0].connections >= len(kept) <= reports[-1].accepted, True)
            assert not serving.edit(evolve(wanted, options=NftOptions()))
        return run("nft", "list", "map", f"ip{'6' * (version == 6)}", "kubevip_balance_test", "listeners")

    assert "goto" not in play(act)


@pytest.mark.parametrize("version", [4, 6])
def test_idle_clients_are_told_when_their_backend_goes(version):
    """A removed backend keeps them for the drain; a removed listener does, too."""

    async def act(at, proxy):
        a, b = (at.return_directly(name, version) for name in "ab")
        wanted = direct("tcp", version, a, b, drain_seconds=600)
        async with proxy.serve(wanted, ignore) as serving:
            await until_used(at, "tcp", version, "a", "b")
            kept = connect_many(at, "tcp", version, 40)
            serving.set_backends([b])
            await until_used(at, "tcp", version, "b")
            assert {it: say(it) for it in kept} == kept
            serving.edit(evolve(wanted, backends=(a, b), drain_seconds=0))
            serving.set_backends([b])
            await until_reset(it for it in kept if kept[it][0] == "a")
            rest = [it for it in kept if kept[it][0] == "b"]
            assert [say(it) for it in rest] == [kept[it] for it in rest]
            serving.set_drain(0.3)
        await until_reset(rest)

    play(act)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(("protocol", "version"), [("tcp", 4), ("udp", 6)])
def test_status_names_a_backend_that_lacks_the_address(protocol, version):
    """It gets no clients until it has the address. When its machine dies, its clients are told."""

    async def act(at, proxy):
        a, b = at.return_directly("a", version), at.return_directly("b", version, has_address=False)
        reports = []
        async with proxy.serve(direct(protocol, version, a, b), reports.append):
            lacks = f"it does not answer for {VIPS[version]}: put that on its lo, as `kubevip plan` shows"
            await until(lambda: [it.reason for it in reports[-1].backends], ["", lacks])
            await until_used(at, protocol, version, "a")
            kept = connect_many(at, protocol, version)
            at.stop("b")
            at.start("b")
            at.return_directly("b", version)
            await until_used(at, protocol, version, "a", "b")
            with at.backends["a"].entered():
                run("ip", "link", "set", "e0", "down")
            await until(lambda: [it.reason for it in reports[-1].backends], ["it stopped responding", ""])
            await until_used(at, protocol, version, "b")
            if protocol == "tcp":
                await until_reset(kept)
            else:
                assert who([say(it) for it in kept]).keys() == {"b"}

    play(act)


@pytest.mark.long
def test_backend_with_a_full_queue_keeps_its_connections():
    """It ignores every SYN, but it is there."""

    async def act(at, proxy):
        a = evolve(at.return_directly("a"), port=6000)
        with at.backends["a"].entered():
            server = socket.create_server(("", 6000), backlog=1)
        async with proxy.serve(evolve(direct("tcp", 4, a), port=6000), ignore):
            await until(lambda: {it.answer for it in proxy._direct.probes._results.values()}, {"accepted"})
            with at.client.entered():
                _queued = [server, *(socket.create_connection((a.address, 6000), 30) for _ in range(2))]
            results = proxy._direct.probes._results
            await until(lambda: {(it.answer, it.timeouts) for it in results.values()}, {("reached", 0)})

    play(act)


def test_connections_outlive_the_isolation_of_their_node():
    """No backend answers a probe or a check. Meanwhile a connection that the node does not know is not reset."""

    async def act(at, proxy):
        a, reports = at.return_directly("a"), []
        wanted = direct("tcp", 4, a, health_check=evolve(PATIENT, interval=Duration(0.2), timeout=Duration(2), fall=1))
        async with proxy.serve(wanted, reports.append) as serving:
            await until_used(at, "tcp", 4, "a")
            results = proxy._direct.probes
            await until(lambda: {it.answer for it in results._results.values()}, {"accepted"})
            kept = connect_many(at, "tcp", 4, 4)
            run("nft", "table ip cut { chain out { type filter hook output priority 0; oif e0 drop; }; }")
            first = max(it.probed_in for it in results._results.values())
            await until(lambda: max(it.probed_in for it in results._results.values()) > first + 4, True)
            await until(lambda: reports[-1].backends[0].is_up, False)
            await serving.settle()
            run("nft", "delete table ip cut; flush set ip kubevip_balance_test flows_tcp")
            return {it: await run_sync(say_patiently, it) for it in kept} == kept

    assert play(act)


def say_patiently(client):
    client.settimeout(60)
    return say(client)


def test_new_node_waits_for_all_first_checks(monkeypatch):
    """With the quickest backend alone it would send the others' connections there, as under anycast."""
    monkeypatch.setattr("kubevip_proxy_nft._direct.listener.FIRST_CHECKS_SECONDS", 600)

    async def act(at, proxy):
        a, b = (at.return_directly(name) for name in "ab")
        with at.backends["b"].entered():
            run("nft", "table ip slow { chain in { type filter hook input priority 0; tcp dport 9000 drop; }; }")
        async with proxy.serve(direct("tcp", 4, a, b), ignore) as serving:
            await until(serving._watch.unchecked, {str(b)})
            before = serving._balanced.targets
            with at.backends["b"].entered():
                run("nft", "delete table ip slow")
            await until_used(at, "tcp", 4, "a", "b")
            return len(before)

    assert play(act) == 0


def test_status_names_each_backend_that_cannot_return():
    async def act(at, proxy):
        with at.backends["a"].entered():
            run("sysctl", "-w", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2")
            run("ip", "address", "add", str(VIPS[4]), "dev", "lo")
            server = socket.create_server((str(at.backends["a"].address), PORT))
        run("ip", "route", "add", "192.0.2.0/24", "via", str(at.client.address))
        a = evolve(at.backend("a"), port=PORT)
        backends, reports = (a, evolve(a, address="192.0.2.9"), at.backend("b")), []
        with server:
            async with proxy.serve(direct("tcp", 4, *backends), reports.append):
                await until(lambda: sum(not it.is_up for it in reports[-1].backends), 3)
                return [it.reason for it in reports[-1].backends]

    assert play(act) == [
        f"its server does not listen on {VIPS[4]}",
        "it is behind a router, and direct server return needs it on a segment of this node",
        f"direct server return keeps the port, {PORT}",
    ]


@pytest.mark.parametrize(("protocol", "version"), [("tcp", 6), ("udp", 4)])
def test_listener_refuses_strangers_and_keeps_a_client_together(protocol, version):
    async def act(at, proxy):
        a, b = (at.return_directly(name, version) for name in "ab")
        own = NftOptions(direct=True, client_affinity=True, source_ranges=(ip_network(address_of(at.client, version)),))
        wanted = direct(protocol, version, a, b, options=own, health_check=evolve(PATIENT, fall=100))
        async with proxy.serve(wanted, ignore) as serving:
            await until(lambda: len(serving._balanced.targets), 2)
            await serving.settle()
            seen = [len(who([ask(at, protocol, version) for _ in range(20)]))]
            for edit in ({"options": evolve(own, source_ranges=(ip_network("192.0.2.0/24"),))}, {"backends": ()}):
                serving.edit(evolve(wanted, **edit))
                await serving.settle()
                seen.append(ask(at, protocol, version))
        return seen

    assert play(act) == [1, "refused", "refused"]


@pytest.mark.parametrize("version", [4, 6])
def test_backend_learns_of_a_narrow_path(version):
    """The client is behind a router with a small MTU, which sends its errors to the virtual IP."""

    async def act(at, proxy):
        a, router, far = at.return_directly("a", version), at.client, at.backends["b"]
        gateway, client = ("192.0.2.1", "192.0.2.2") if version == 4 else ("2001:db8::1", "2001:db8::2")
        length, more = (24, ()) if version == 4 else (64, ("nodad",))
        with router.entered():
            run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
            run("ip", "link", "add", "near", "mtu", "1300", "up", "type", "veth", "peer", "far", "mtu", "1500")
            run("ip", "link", "set", "far", "netns", f"/proc/1/fd/{far.namespace}")
            run("ip", "address", "add", f"{gateway}/{length}", "dev", "near", *more)
        with far.entered():
            run("ip", "link", "set", "far", "up")
            run("ip", "address", "add", f"{client}/{length}", "dev", "far", *more)
            wait_for_local_routes()
            run("ip", "route", "add", str(VIPS[version]), "via", gateway)
        with at.backends["a"].entered():
            run("ip", "route", "add", client, "via", str(address_of(router, version)))
            server = socket.create_server(("", 6000), family=socket.AF_INET6, dualstack_ipv6=True)
        async with proxy.serve(evolve(direct("tcp", version, evolve(a, port=6000)), port=6000), ignore) as serving:
            await until(lambda: len(serving._balanced.targets), 1)
            await serving.settle()
            with far.entered():
                download = socket.create_connection((str(VIPS[version]), 6000), 30)
            server.accept()[0].sendall(bytes(5000))
            return len(download.makefile("rb").read(5000))

    assert play(act) == 5000


@pytest.mark.parametrize("version", [4, 6])
def test_datagram_in_fragments_reaches_its_backend(version):
    async def act(at, proxy):
        async with proxy.serve(direct("udp", version, at.return_directly("a", version)), ignore):
            await until_used(at, "udp", version, "a")
            with at.connect("udp", version) as client:
                client.send(bytes(4000))
                return client.recv(1).decode()

    assert play(act) == "a"


@pytest.mark.long
def test_clients_are_served_when_a_flood_fills_the_flows(monkeypatch):
    monkeypatch.setattr(rules, "MAX_FLOWS", 100)

    async def act(at, proxy):
        async with proxy.serve(direct("tcp", 4, *(at.return_directly(name) for name in "ab")), ignore):
            await until_used(at, "tcp", 4, "a", "b")
            with at.client.entered():
                sender = RawSender()
                for port in range(1, 500):
                    ends = bytes((192, 0, 2, 9)) + VIPS[4].packed + port.to_bytes(2) + PORT.to_bytes(2)
                    sender.send(segment(ends, SYN), VIPS[4].packed)
            kept = connect_many(at, "tcp", 4, 40)
            return who([*kept.values()]).keys() == {"a", "b"} and {it: say(it) for it in kept} == kept

    assert play(act)


@pytest.mark.parametrize("version", [4, 6])
def test_node_passes_nothing_on_behind_a_closed_fence(version):
    async def act(at, proxy):
        async with proxy.serve(direct("udp", version, at.return_directly("a", version)), ignore):
            await until_used(at, "udp", version, "a")
            with at.connect("udp", version) as client:
                before, fence = say(client)[0], Fence(WriterSocket(table_name("test")))
                fence.install()
                fence.add([("web", key_of(VIPS[version]))])
                return before, say_soon(client)

    assert play(act) == ["a", ""]


def test_kernel_without_dup_refuses_only_direct_return(monkeypatch):
    monkeypatch.setattr(rules.to, "duplicate", lambda word: rules.nft.expression("missing"))

    async def act(at, proxy):
        with pytest.raises(ProxyError, match=r"the kernel does not support direct server return .* nft_dup_ipv4"):
            async with proxy.serve(direct("tcp", 4, at.return_directly("a")), ignore):
                pass
        await until(lambda: proxy.status()["problem"], "")
        async with proxy.serve(listener("udp", 4, at.backend("b")), ignore):
            return ask(at, "udp", 4)[0]

    assert play(act) == "b"


def with_proxies(act, tmp_path: Path):
    """Return the result of `act(scene, open_proxy)`; that opens a proxy on the node, and yields its notes, too."""

    def body():
        with scene() as at:

            @asynccontextmanager
            async def open_proxy(**more):
                host = evolve(make_host(tmp_path), machine=read_machine, **more)
                async with NFT.open(NftConfig(), host) as proxy:
                    yield proxy, host.notes

            return anyio.run(act, at, open_proxy)

    return sandbox.call(body)


@pytest.mark.long
@pytest.mark.parametrize(("protocol", "version"), [("tcp", 6), ("udp", 4)])
def test_standby_keeps_the_flows_from_before_a_new_backend(protocol, version, tmp_path):
    """One machine plays both nodes in turn. The second has never seen the connections, and would choose another."""

    async def act(at, open_proxy):
        a, b = (at.return_directly(name, version) for name in "ab")
        async with open_proxy() as (holder, notes), holder.stand_by(direct(protocol, version, a), ignore) as first:
            first.listen(make_tenure())
            await until_used(at, protocol, version, "a")
            kept = connect_many(at, protocol, version)
            ports = {it.getsockname()[1].to_bytes(2) for it in kept}
            await until(lambda: ports <= {rules.split_flow(it)[3] for it in notes.own.value.get("flows", ())}, True)
            written = notes.own.value["flows"]
            await first.close()
        async with (
            open_proxy() as (standby, notes),
            standby.stand_by(direct(protocol, version, b, a), ignore) as second,
        ):
            notes.heard["n2"] = {"flows": written | {b"", b"junk", bytes(21), bytes(45)}}
            await until(lambda: written <= standby._direct.tables[version].read_flows(), True)
            second.listen(make_tenure())
            await until_used(at, protocol, version, "a", "b")
            return {it: say(it) for it in kept} == kept

    assert with_proxies(act, tmp_path)


def test_next_version_goes_on_with_the_flows(tmp_path):
    async def act(at, open_proxy):
        a, b = (at.return_directly(name) for name in "ab")
        with pytest.MonkeyPatch.context() as patch:  # a process that becomes the next one tidies nothing
            patch.setattr(KeptTable, "close", lambda self: None)
            patch.setattr(DirectListener, "leave", lambda self: anyio.lowlevel.checkpoint())
            async with open_proxy() as (old, _), old.serve(direct("tcp", 4, a), ignore) as serving:
                await until_used(at, "tcp", 4, "a")
                kept = connect_many(at, "tcp", 4)
                serving.set_backends([a, b])
                await until_used(at, "tcp", 4, "a", "b")
                await serving.settle()
                async with old.hand_over(10) as describe:
                    handover = await until(describe, ignoring=BlockingIOError)  # as the core does
                    state = json.loads(json.dumps(handover.state)) | {"workers": []}
        async with open_proxy(handed_over=Handover(state=state)) as (new, _):
            await new._direct.flows.settle()
            async with new.stand_by(direct("tcp", 4, a, b), ignore):
                await new._direct.flows.settle()
                is_whole = {it: say(it) for it in kept} == kept
        return is_whole, run("nft", "list", "tables")

    assert with_proxies(act, tmp_path) == [True, ""]


def test_flows_come_back_after_a_flush_of_the_firewall(tmp_path):
    async def act(at, open_proxy):
        a, b = (at.return_directly(name) for name in "ab")
        async with open_proxy() as (proxy, notes), proxy.serve(direct("tcp", 4, a), ignore) as serving:
            await until_used(at, "tcp", 4, "a")
            kept = connect_many(at, "tcp", 4)
            serving.set_backends([a, b])
            await until_used(at, "tcp", 4, "a", "b")
            await proxy._direct.flows.settle()
            table, written = proxy._direct.tables[4], notes.own.value["flows"]
            run("nft", "flush", "ruleset")
            await until(lambda: table.repairs.value, 1)
            await until(lambda: written <= table.read_flows(), True)
            return {it: say(it) for it in kept} == kept

    assert with_proxies(act, tmp_path)


@pytest.mark.parametrize("version", [4, 6])
def test_node_serves_as_a_backend_and_passes_nothing_twice(version):
    """A packet that another node has passed on stays here, whichever backend this node would choose."""

    async def act(at, proxy):
        at.backends["node"] = at.node
        at.start("node")
        at.start("node", PORT)
        backends = at.return_directly("a", version), evolve(at.backend("node", version), port=PORT)
        async with proxy.serve(direct("tcp", version, *backends), ignore):
            await until_used(at, "tcp", version, "a", "node")
            with at.client.entered():
                name = "net.ipv4.ip_default_ttl" if version == 4 else "net.ipv6.conf.e0.hop_limit"
                run("sysctl", "-w", f"{name}={rules.PASSED_HOPS - 1}")
            return who([ask(at, "tcp", version) for _ in range(30)])

    assert play(act) == {"node": 30}
