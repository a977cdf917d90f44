from __future__ import annotations

import select
import socket
import struct
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from itertools import permutations
from typing import TYPE_CHECKING

import pytest
from tests.support.waiting import wait_until

from kubevip.errors import NotPermittedError
from kubevip_lab._network.network import SUBNET, Network, open_network
from kubevip_lab._network.sandbox import call
from kubevip_lab._watch.watch import packet_socket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from ipaddress import IPv4Address

pytestmark = pytest.mark.netns

ETH_P_IPV6 = 0x86DD
TRIES = 40  # of 0.1 s each; a restored link may not forward yet


@contextmanager
def four_hosts() -> Iterator[Network]:
    with open_network() as network:
        for number, name in enumerate(("n1", "n2", "n3", "client"), start=11):
            network.add_host(name, SUBNET[number])
        yield network


def who_reaches_whom(network: Network) -> list[str]:
    """Send datagrams both ways between all hosts, for long enough that a lost ARP request is repeated."""
    pairs = list(permutations(network.hosts, 2))
    arrived = set()
    with ExitStack() as stack:
        sockets = {}
        for name, host in network.hosts.items():
            with host.entered():
                sockets[name] = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            sockets[name].bind((str(host.address), 0))
        for _ in range(TRIES):
            for source, target in pairs:
                sockets[source].sendto(f"{source}-{target}".encode(), sockets[target].getsockname())
            while readable := select.select(sockets.values(), (), (), 0.1)[0]:
                arrived.update(each.recv(100).decode() for each in readable)
            if len(arrived) == len(pairs):
                break
    return [f"{a}-{b}" for a, b in pairs if a < b and {f"{a}-{b}", f"{b}-{a}"} <= arrived]


EVERYBODY = ["n1-n2", "n1-n3", "n2-n3", "client-n1", "client-n2", "client-n3"]


def reachable_after(*changes: Callable[[Network], None]) -> list[str]:
    def body() -> list[str]:
        with four_hosts() as network:
            for change in changes:
                change(network)
            return who_reaches_whom(network)

    return call(body)


def test_every_host_reaches_every_other() -> None:
    assert sorted(reachable_after()) == sorted(EVERYBODY)


def test_host_is_unreachable_when_its_link_is_cut() -> None:
    assert sorted(reachable_after(lambda network: network.cut("n1"))) == ["client-n2", "client-n3", "n2-n3"]


def test_parted_node_is_reached_by_clients_only() -> None:
    found = reachable_after(lambda network: network.partition("n1", ("n2", "n3")))

    assert sorted(found) == ["client-n1", "client-n2", "client-n3", "n2-n3"]


def test_second_partition_replaces_the_first() -> None:
    found = reachable_after(
        lambda network: network.partition("n1", ("n2", "n3")),
        lambda network: network.partition("n2", ("n1", "n3")),
    )

    assert sorted(found) == ["client-n1", "client-n2", "client-n3", "n1-n3"]


def test_one_way_partition_drops_one_direction_only() -> None:
    def body() -> list[bool]:
        with four_hosts() as network:
            network.partition("n1", ("n2",), is_one_way=True)
            return [passes(network, "n1", "n2"), passes(network, "n2", "n1"), passes(network, "n1", "n3")]

    assert call(body) == [False, True, True]


def passes(network: Network, source: str, target: str) -> bool:
    kind = 0x88B5  # IEEE 802: for local experiments
    with network.hosts[target].entered():
        receiver = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(kind))
    with network.hosts[source].entered():
        sender = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        sender.bind(("e0", kind))
    with receiver, sender:
        receiver.settimeout(0.1)
        mac = bytes.fromhex(network.hosts[source].mac.replace(":", ""))
        for _ in range(TRIES):
            sender.send(b"\xff" * 6 + mac + kind.to_bytes(2, "big") + b"hello")
            with suppress(TimeoutError):
                return receiver.recv(100)[14:19] == b"hello"
        return False


def test_spy_is_answered_when_the_link_of_its_host_is_cut() -> None:
    def body() -> list[bool]:
        with four_hosts() as network:
            network.add_spy("n1")
            network.cut("n1")
            with network.spy_socket("n1") as spy:
                spy.settimeout(0.1)
                return [is_held(spy, network.hosts[name].address) for name in ("n1", "n2")]

    assert call(body) == [True, False]


def is_held(spy: socket.socket, address: IPv4Address) -> bool:
    mac: bytes = spy.getsockname()[4]
    header = b"\xff" * 6 + mac + struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 1)
    for _ in range(TRIES):
        spy.send(header + mac + bytes((10, 77, 0, 200)) + bytes(6) + address.packed)
        with suppress(TimeoutError):
            while (frame := spy.recv(100))[20:22] != b"\0\2" or frame[28:32] != address.packed:
                pass
            return True
    return False


def test_host_forgets_addresses_it_was_built_without() -> None:
    def body() -> list[str]:
        with four_hosts() as network:
            add = ["ip", "address", "add", "10.77.0.100/32", "dev", "e0"]
            assert network.hosts["n1"].start(add).wait() == 0
            network.forget_addresses("n1")
            shown = network.hosts["n1"].start(["ip", "-4", "-o", "address"], output=subprocess.PIPE).communicate()[0]
            return [line.split()[3] for line in shown.decode().splitlines()]

    assert call(body) == ["127.0.0.1/8", "10.77.0.11/16"]


def test_network_can_be_built_again() -> None:
    def body() -> int:
        for _ in range(2):
            with four_hosts() as network:
                network.add_spy("n1")
                count = len(network.hosts)
        return count

    assert call(body) == 4


@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        (lambda network: network.cut("n1"), lambda network: network.restore("n1")),
        (lambda network: network.partition("n1", ("n2", "n3")), lambda network: network.heal()),
        (lambda network: network.heal(), lambda network: network.heal()),
    ],
    ids=["cut", "partition", "heal without a partition"],
)
def test_every_repair_restores_the_network(fault: Callable[[Network], None], repair: Callable[[Network], None]) -> None:
    assert sorted(reachable_after(fault, repair)) == sorted(EVERYBODY)


def test_process_sees_only_the_name_and_device_of_its_host() -> None:
    def body() -> str:
        with four_hosts() as network:
            process = network.hosts["n2"].start(["sh", "-c", "hostname; ls /sys/class/net"], output=subprocess.PIPE)
            return process.communicate()[0].decode()

    assert call(body).split() == ["n2", "e0", "lo"]


def test_host_is_known_by_its_hardware_address() -> None:
    def body() -> list[str | None]:
        with four_hosts() as network:
            process = network.hosts["n3"].start(["cat", "/sys/class/net/e0/address"], output=subprocess.PIPE)
            return [network.host_of(process.communicate()[0].decode().strip()), network.host_of("02:00:00:00:00:00")]

    assert call(body) == ["n3", None]


def test_network_is_refused_outside_a_sandbox() -> None:
    with pytest.raises(RuntimeError, match="inside a sandbox only"), open_network():
        pass


@pytest.mark.parametrize(("uses_br_netfilter", "trailer"), [(False, b"after the packet"), (True, b"")])
def test_br_netfilter_cuts_off_what_follows_a_packet(uses_br_netfilter: bool, trailer: bytes) -> None:
    packet = bytes.fromhex("6000000000003bff") + bytes(15) + b"\1" + bytes(15) + b"\2"  # IPv6 without a next header

    def body() -> str:
        with open_network(uses_br_netfilter=uses_br_netfilter) as network:
            source, target = (network.add_host(name, SUBNET[number]) for number, name in enumerate(("a", "b"), 11))
            with (
                packet_socket(source, ETH_P_IPV6) as sending,
                packet_socket(target, ETH_P_IPV6) as receiving,
            ):
                macs = bytes.fromhex((target.mac + source.mac).replace(":", ""))

                def exchange():
                    sending.send(macs + ETH_P_IPV6.to_bytes(2, "big") + packet + b"after the packet")
                    frame = receiving.recv(200, socket.MSG_DONTWAIT)
                    return frame.startswith(macs) and frame

                frame = wait_until(exchange, ignoring=BlockingIOError)
                return frame[14 + len(packet) :].hex()

    try:
        assert bytes.fromhex(call(body)) == trailer
    except NotPermittedError as error:
        pytest.skip(str(error))
