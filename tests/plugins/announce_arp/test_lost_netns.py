"""Programs on a machine that an address leaves learn at once that their connections to it are gone."""

from __future__ import annotations

import os
import signal
import socket
import struct
import subprocess
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any, NoReturn

import pytest
from anyio import sleep
from anyio.to_thread import run_sync
from tests.plugins.announce_arp.connections import Server, is_ended

from kubevip import Listener, VirtualIP
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._config import AddressConfig
from kubevip_announce_arp.plugin import ADDRESS
from kubevip_dataplane._control.listening import open_sockets
from kubevip_netfilter.sock_diag import end_connections, end_time_waits

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.netns

VIP4 = VirtualIP(name="api4", address=ip_address("10.9.0.100"), group="api")
VIP6 = VirtualIP(name="api6", address=ip_address("2001:db8:9::100"), group="api")
QUIET = AddressConfig(probes=0)
Shell = Any  # the function `run` of conftest
Wire = Any  # the class of conftest


def test_both_ends_on_this_machine_are_told(wire: Wire, shell: Shell) -> None:
    shell("ip address add 10.9.0.100/32 dev e0; ip address add 2001:db8:9::100/128 dev e0 nodad")
    server = Server()
    lost = [server.connect("10.9.0.100"), server.connect("10.9.0.100", "10.9.0.1"), server.connect("2001:db8:9::100")]
    kept = [server.connect("10.9.0.1"), server.connect("2001:db8:9::1")]
    shell("ip address del 10.9.0.100/32 dev e0; ip address del 2001:db8:9::100/128 dev e0")
    assert end_connections([VIP4.address, VIP6.address, ip_address("10.9.0.77")]) == 6
    assert all(is_ended(end) for ends in lost for end in ends)
    assert not any(is_ended(end) for ends in kept for end in ends)
    assert server.connect("10.9.0.1")  # it listens still


def test_connections_of_many_addresses_end_at_once(wire: Wire, shell: Shell) -> None:
    addresses = [VIP4.address + number for number in range(100)]
    commands = "".join(f"address add {address}/32 dev e0\\n" for address in addresses)
    shell(f"printf '{commands}' | ip -batch -")
    server = Server()
    ends = [server.connect(str(address)) for address in addresses]
    shell(f"printf '{commands.replace('address add', 'address del')}' | ip -batch -")
    assert end_connections(addresses) == 200
    assert all(is_ended(end) for pair in ends for end in pair)


def test_time_wait_ends_only_at_the_lost_address(wire: Wire, shell: Shell) -> None:
    shell("ip address add 10.9.0.100/32 dev e0")
    server = Server()
    for address in ("10.9.0.100", "10.9.0.1"):
        client, accepted = server.connect(address, "10.9.0.1")
        accepted.close()
        assert not client.recv(1)
        client.close()
    while shell("ss -Htn state time-wait").count(":6443") < 2:
        pass
    with suppress(OSError):  # an older kernel cannot
        end_time_waits([VIP4.address])
        left = shell("ss -Htn state time-wait")
        assert (left.count(":6443"), "10.9.0.100" in left) == (1, False)


def accept_elsewhere(ready: int, go: int) -> NoReturn:
    """Be another machine, at e1, that has the address."""
    os.unshare(os.CLONE_NEWNET)
    os.write(ready, b".")
    os.read(go, 1)
    for command in ("address add 10.9.0.100/24 dev e1", "link set e1 up"):
        subprocess.run(["ip", *command.split()], check=True)
    with socket.create_server(("10.9.0.100", 6443)) as server:
        os.write(ready, b".")
        end, _ = server.accept()
        os.read(go, 1)
        end.close()
    os._exit(0)


def test_connections_to_the_new_holder_stay(wire: Wire, shell: Shell) -> None:
    """They begin as soon as the address has left, perhaps before the old ones are ended."""
    (readable, ready), (go, writable) = os.pipe(), os.pipe()
    if (other := os.fork()) == 0:
        accept_elsewhere(ready, go)
    try:
        os.read(readable, 1)
        shell(f"ip link set e1 netns {other}")
        os.write(writable, b".")
        os.read(readable, 1)
        with socket.create_connection(("10.9.0.100", 6443), 5) as client:
            assert end_connections([VIP4.address]) == 0
            assert not is_ended(client)
    finally:
        os.kill(other, signal.SIGKILL)
        os.waitpid(other, 0)


def connect_from_elsewhere(address: str, ready: int, go: int) -> NoReturn:
    """Be a client at e1; ends with 0 if its connection is reset."""
    os.unshare(os.CLONE_NEWNET)
    os.write(ready, b".")
    os.read(go, 1)
    for command in ("address add 10.9.0.2/24 dev e1", "address add 2001:db8:9::2/64 dev e1 nodad", "link set e1 up"):
        subprocess.run(["ip", *command.split()], check=True)
    with socket.create_connection((address, 6443), 5) as client:
        os.write(ready, b".")
        try:
            client.recv(1)
        except ConnectionResetError:
            os._exit(0)
        finally:
            os._exit(1)


@pytest.mark.anyio
@pytest.mark.parametrize("vip", [VIP4, VIP6], ids=["ipv4", "ipv6"])
async def test_client_is_reset_after_the_address_left(wire: Wire, shell: Shell, vip: VirtualIP) -> None:
    """So a listener may close when the new holder answers already, and nobody is refused in between."""
    shell(f"ip address add {vip.address}/{vip.address.max_prefixlen} dev e0 nodad")
    listener = Listener(name="api", protocol="tcp", address=vip.address, port=6443)
    (listening,) = await open_sockets(listener, 1)
    listening.listen()
    listening.setblocking(True)
    (readable, ready), (go, writable) = os.pipe(), os.pipe()
    if (other := os.fork()) == 0:
        connect_from_elsewhere(str(vip.address), ready, go)
    os.read(readable, 1)
    shell(f"ip link set e1 netns {other}")
    os.write(writable, b".")
    os.read(readable, 1)
    connection, _ = listening.accept()
    shell(f"ip address del {vip.address}/{vip.address.max_prefixlen} dev e0")
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()
    _, status = await run_sync(os.waitpid, other, 0)
    assert os.waitstatus_to_exitcode(status) == 0


@pytest.mark.anyio
async def test_connection_ends_when_its_address_moves(
    wire: Wire, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "kubevip.address")
    server = Server()
    async with ADDRESS.open(QUIET, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.1)
            client, accepted = server.connect("10.9.0.100")
        assert await run_sync(is_ended, client, 5)
        assert await run_sync(is_ended, accepted, 5)
    told = "ended 2 connections on this machine: their address has left it, 10.9.0.100"
    assert [message for message in caplog.messages if message.startswith("ended")] == [told]


@pytest.mark.anyio
async def test_connection_survives_when_its_address_returns(wire: Wire, tmp_path: Path) -> None:
    server = Server()
    async with ADDRESS.open(QUIET, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.1)
            client, accepted = server.connect("10.9.0.100")
        async with announcer.announce(VIP4, make_tenure(group="api", term=2), lambda health: None):
            assert not await run_sync(is_ended, client, 1)
            client.send(b"!")
            assert await run_sync(accepted.recv, 1) == b"!"


@pytest.mark.anyio
async def test_connection_survives_when_the_machine_got_the_address(wire: Wire, shell: Shell, tmp_path: Path) -> None:
    server = Server()
    async with ADDRESS.open(QUIET, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            shell("ip address add 10.9.0.100/24 dev e0")
            await sleep(0.1)
            client, _ = server.connect("10.9.0.100")
        assert not await run_sync(is_ended, client, 1)
    assert not await run_sync(is_ended, client)


@pytest.mark.anyio
async def test_connection_ends_when_kubevip_stops(wire: Wire, tmp_path: Path) -> None:
    server = Server()
    async with ADDRESS.open(QUIET, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4, make_tenure(group="api"), lambda health: None):
            await sleep(0.1)
            client, _ = server.connect("10.9.0.100")
    assert await run_sync(is_ended, client)
