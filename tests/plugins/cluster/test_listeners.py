"""On which addresses the channel listens."""

import errno
import socket
from contextlib import closing
from ipaddress import ip_address
from unittest.mock import patch

import pytest

from kubevip.testing import free_port
from kubevip_cluster._channel import listeners
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.listeners import LOCAL_ADDRESS, MAX_SOCKETS, Listeners, list_addresses
from kubevip_netfilter.devices import AddressEvent

LOOPBACK = ip_address("127.0.0.1")


def entry(address, prefix_length):
    return AddressEvent(1, address, prefix_length, is_gone=False, is_permanent=True, protocol=0)


@pytest.fixture
def entries(monkeypatch):
    entries = [entry(LOOPBACK, 8), entry(ip_address("fe80::1%1"), 64)]
    monkeypatch.setattr(listeners, "read_devices", lambda: ((), entries))
    return entries


def test_only_containerds_socket_stays_free(entries):
    assert (list_addresses(10010), list_addresses(10011)) == ([LOCAL_ADDRESS], [LOCAL_ADDRESS, LOOPBACK])


@pytest.mark.anyio
async def test_own_address_comes_before_a_thousand_virtual_ones(entries):
    entries += [entry(LOOPBACK + 10 + number, 32) for number in range(1000)]
    entries.append(entry(LOOPBACK + 5000, 8))
    with closing(Listeners(free_port(), lambda: [str(LOOPBACK + 900)])) as opened:
        await opened.update()
        assert len(opened._sockets) == MAX_SOCKETS
        assert opened._sockets.keys() >= {LOOPBACK + 5000, LOOPBACK + 900}


@pytest.mark.anyio
async def test_lack_of_descriptors_only_delays_a_socket(entries):
    port = free_port()
    with closing(Listeners(port)) as opened:
        with patch.object(socket, "create_server", side_effect=OSError(errno.EMFILE, "")):
            await opened.update()
        await opened.update()
        socket.create_connection((str(LOOPBACK), port)).close()


@pytest.mark.anyio
async def test_sockets_follow_the_addresses(entries):
    place = ("127.0.0.9", free_port())
    with closing(Listeners(place[1])) as opened:
        await opened.update()
        entries += [entry(ip_address("192.0.2.1"), 24), entry(LOOPBACK + 8, 8)]  # the first one is gone again
        with socket.create_server(place), pytest.raises(ChannelError):
            await opened.update()
        await opened.update()
        with socket.create_connection(place):
            assert [listener.getsockname() for listener in await opened.wait()] == [place]
        entries.pop()
        await opened.update()
        socket.create_server(place).close()
