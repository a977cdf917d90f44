"""Clients that only wait learn that their connection is gone: from the node that leaves, or from the next holder."""

import socket
from contextlib import asynccontextmanager
from ipaddress import ip_address

import anyio
import pytest
from anyio.to_thread import run_sync
from attrs import evolve
from tests.support.networks.ipv6 import wait_for_local_routes
from tests.support.proxies.nft_hosts import (
    PORT,
    VIPS,
    address_of,
    ignore,
    is_reset,
    listener,
    play,
    run,
    say,
    scene,
    until_reset,
)
from tests.support.waiting import until

from kubevip import Notes, VirtualIP
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._address import clients
from kubevip_announce_arp._config import AddressConfig
from kubevip_announce_arp.plugin import ADDRESS
from kubevip_lab._network import sandbox
from kubevip_netfilter.open_connections import list_connections
from kubevip_netfilter.segments import ACK, FIN, SYN, tickle

pytestmark = pytest.mark.netns


def ends_of(client):
    """Return a client's connection as a holder lists it."""
    (own, own_port, *_), (peer, port, *_) = client.getsockname(), client.getpeername()
    return ip_address(peer).packed + ip_address(own).packed + port.to_bytes(2) + own_port.to_bytes(2)


def in_scene(act):
    def body():
        with scene() as at:
            return anyio.run(act, at)

    return sandbox.call(body)


@asynccontextmanager
async def open_announcer(folder, version, **config):
    """Yield the announcer, its notes and a virtual IP that the node does not have yet."""
    run("ip", "address", "del", f"{VIPS[version]}/{VIPS[version].max_prefixlen}", "dev", "e0")
    host = make_host(folder)
    host.notes.carriers.add("raft")
    async with ADDRESS.open(AddressConfig(probes=0, **config), host) as announcer:
        yield announcer, host.notes, VirtualIP(name="web", address=VIPS[version], group="web", interface="e0")


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("others", [0, 1000])
def test_holder_lists_servers_and_translations(version, others):
    async def act(at, proxy):
        addresses = {VIPS[version].packed, *((VIPS[version] + 1000 + it).packed for it in range(others))}
        server = socket.create_server(("", 22), family=socket.AF_INET6, dualstack_ipv6=True)
        async with proxy.serve(listener("tcp", version, at.backend("a", version)), ignore):
            with at.client.entered():
                served = socket.create_connection((str(VIPS[version]), 22))
                elsewhere = socket.create_connection((str(address_of(at.node, version)), 22))
            _kept = server.accept(), server.accept(), elsewhere
            translated = at.connect("tcp", version)
            assert say(translated)[0] == "a"
            listed = list_connections(addresses, 100)
            return listed == {ends_of(served), ends_of(translated)}, len(list_connections(addresses, 1))

    assert play(act) == [True, 1]


@pytest.mark.parametrize("version", [4, 6])
def test_tickle_harms_no_connection_and_bars_no_port(version):
    """The node must not track a tickle as its own connection: a client that takes the port again would be refused."""

    async def act(at, proxy):
        async with proxy.serve(listener("tcp", version, at.backend("a", version)), ignore):
            living = at.connect("tcp", version)
            ends = ends_of(living)
            tickle([ends, ends[:-2] + (999).to_bytes(2)])
            with at.client.entered():
                again = socket.create_connection((str(VIPS[version]), PORT), 30, source_address=("", 999))
            return say(living)[0], say(again)[0]

    assert play(act) == ["a", "a"]


@pytest.mark.parametrize("version", [4, 6])
def test_translating_listener_tells_its_backend(version):
    async def act(at, proxy):
        with at.backends["a"].entered():
            server = socket.create_server(("", 6000), family=socket.AF_INET6, dualstack_ipv6=True)
        run("nft", "table inet wall { chain input { type filter hook input priority 0; iif e0 ct state new drop; }; }")
        backend = evolve(at.backend("a", version), port=6000)
        async with proxy.serve(listener("tcp", version, backend), ignore):
            client = at.connect("tcp", version)
            client.send(b"?")
            while (accepted := server.accept()[0]) and is_a_check(accepted):
                pass
        await until_reset([accepted])

    play(act)


def is_a_check(accepted):
    try:
        return accepted.recv(1) != b"?"
    except ConnectionResetError:
        return True


@pytest.mark.parametrize("version", [4, 6])
def test_node_resets_its_clients_in_a_planned_move(version, tmp_path):
    """No other node has the address here, so only a reset from this one can reach the client."""

    async def act(at):
        server = socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
        async with open_announcer(tmp_path, version) as (announcer, notes, vip):
            async with announcer.announce(vip, tenure := make_tenure(group="web", seconds=3600), ignore):
                await run_sync(wait_for_local_routes)
                client = await run_sync(at.connect, "tcp", version)
                _kept = server.accept()
                await until(lambda: notes.own.value.get("connections"), {ends_of(client)})
                assert await announcer.silence_all([tenure])
            await until_reset([client])

    in_scene(act)


@pytest.mark.anyio
@pytest.mark.parametrize(("has_parked", "sent"), [(False, {SYN | ACK, FIN | ACK}), (True, {SYN | ACK})])
async def test_connection_that_may_live_gets_no_fin(has_parked, sent, monkeypatch):
    seen, notes = set(), Notes()
    monkeypatch.setattr(clients, "tickle", lambda connections, kinds: seen.update(kinds))
    monkeypatch.setattr(clients, "REPEAT_SECONDS", (0.01,))
    notes.heard["n2"] = {"connections": {VIPS[4].packed + bytes(8)}}
    await clients.ClientList(notes, list, bool, lambda: has_parked)._tickle_clients({VIPS[4].packed: make_tenure()})
    assert seen == sent


@pytest.mark.parametrize(("version", "tells"), [(4, True), (6, True), (4, False)])
def test_next_holder_tells_the_listed_clients(version, tells, tmp_path):
    """Backend "a" was the holder, and has lost its power. Records of any other shape are ignored."""

    async def act(at):
        async with open_announcer(tmp_path, version, tell_clients=tells) as (announcer, notes, vip):
            with at.backends["a"].entered():
                run("ip", "address", "add", str(vip.address), "dev", "e0", *["nodad"] * (version == 6))
                wait_for_local_routes()
            at.start("a", PORT)
            client = at.connect("tcp", version)
            assert say(client)[0] == "a"
            with at.backends["a"].entered():
                run("ip", "link", "set", "e0", "down")
            with at.client.entered():
                run("ip", "neighbour", "replace", str(vip.address), "lladdr", at.node.mac, "dev", "e0")
            notes.heard["n2"] = {"connections": {ends_of(client), b"", vip.address.packed}}
            async with announcer.announce(vip, make_tenure(group="web", seconds=3600), ignore):
                await (until_reset([client]) if tells else anyio.sleep(1.5))
                return tells or not (is_reset(client) or notes.own.value)

    assert in_scene(act)
