"""Listens on each address of the machine, with one socket for each.

One socket for all addresses would be simpler. But the containerd of k3s and RKE2 listens on 127.0.0.1:10010, and beside
such a socket, whichever program starts second would fail.
"""

from __future__ import annotations

import errno
import selectors
import socket
import time
from contextlib import suppress
from ipaddress import IPv4Address, ip_address
from typing import TYPE_CHECKING, cast

import anyio.lowlevel
from anyio import CapacityLimiter, sleep, wait_readable

from kubevip import in_background
from kubevip_cluster._channel.connection import ChannelError, explain
from kubevip_netfilter.address_changes import AddressChanges
from kubevip_netfilter.devices import address_family, read_devices

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip import IPAddress

#: Where commands reach the daemon of their own machine.
LOCAL_ADDRESS = IPv4Address("127.0.0.2")
_CONTAINERD = (IPv4Address("127.0.0.1"), 10010)

#: A holder may have thousands of virtual IPs, and each socket takes a file descriptor from its load balancers.
MAX_SOCKETS = 256
#: The addresses are read at most this often, because each renewal of each virtual IP counts as a change. They are read
#: less often if that would take more than 1 / PAUSE_FACTOR of a CPU.
POLL_SECONDS = 1.0
PAUSE_FACTOR = 200


def list_addresses(port: int) -> list[IPAddress]:
    """Return the addresses on which the channel may listen, the machine's own first. Blocks."""
    _, entries = read_devices()
    ordered = sorted(entries, key=lambda it: (not it.has_own_subnet, it.is_marked))
    routable = [it.address for it in ordered if it.address.version == 4 or not it.address.is_link_local]
    return [address for address in (LOCAL_ADDRESS, *routable) if (address, port) != _CONTAINERD]


class Listeners:
    """The listening sockets of one port. There are none before the first `update`.

    :param list_preferred: returns the virtual IPs at which other machines ask.
    """

    def __init__(self, port: int, list_preferred: Callable[[], Collection[str]] = tuple) -> None:
        self._list_preferred = list_preferred
        self._port = port
        self._sockets: dict[IPAddress, socket.socket] = {}
        self._selector = selectors.DefaultSelector()  # so that one task can wait for all sockets
        self._thread = CapacityLimiter(1)
        self._pause_seconds = POLL_SECONDS

    async def update(self) -> bool:
        """Listen on the addresses that the machine has now, and on no others. Return whether none is left out.

        :raises ChannelError: when the port is taken.
        """
        addresses = await in_background(self._read_addresses, self._thread)
        wanted = set(addresses[:MAX_SOCKETS])
        for address in self._sockets.keys() - wanted:
            self._selector.unregister(self._sockets[address])
            self._sockets.pop(address).close()
            await anyio.lowlevel.checkpoint()
        for address in wanted - self._sockets.keys():
            self._open(address)
            await anyio.lowlevel.checkpoint()
        return len(self._sockets) == len(addresses)

    async def follow_addresses(self) -> None:
        """Repeat `update` whenever the addresses change, until cancelled."""
        with AddressChanges() as changes:
            while True:
                await sleep(self._pause_seconds)
                with suppress(OSError):  # the descriptors have run out
                    if await self.update():
                        await changes.wait()

    async def wait(self) -> list[socket.socket]:
        """Wait for a connection, and return the sockets that have one."""
        await wait_readable(self._selector.fileno())
        return [cast("socket.socket", key.fileobj) for key, _ in self._selector.select(0)]

    def close(self) -> None:
        """Close all sockets."""
        self._selector.close()
        for listener in self._sockets.values():
            listener.close()

    def _read_addresses(self) -> list[IPAddress]:
        began = time.thread_time()
        preferred = set(map(ip_address, self._list_preferred()))
        addresses = sorted(list_addresses(self._port), key=lambda address: address not in preferred)
        self._pause_seconds = max(POLL_SECONDS, (time.thread_time() - began) * PAUSE_FACTOR)
        return list(dict.fromkeys(addresses))

    def _open(self, address: IPAddress) -> None:
        try:
            listener = socket.create_server((str(address), self._port), family=address_family(address))
        except OSError as error:
            # The next `update` tries again. An IPv6 address is not available while it is checked for duplicates.
            if error.errno in (errno.EADDRNOTAVAIL, errno.EMFILE, errno.ENFILE):
                return
            raise ChannelError(
                f"cannot listen on port {self._port}: {explain(error)}; free it, or change `port`"
            ) from None
        listener.setblocking(False)
        self._sockets[address] = listener
        self._selector.register(listener, selectors.EVENT_READ)
