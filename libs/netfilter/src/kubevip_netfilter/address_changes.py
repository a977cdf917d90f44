"""Lets a task sleep until this machine's addresses change, so that an idle node does not have to poll them."""

from __future__ import annotations

import socket

from anyio import wait_readable

from kubevip_netfilter.devices import ADDRESS_EVENTS, NETLINK_ROUTE
from kubevip_netfilter.netlink_socket import NetlinkSocket


class AddressChanges(NetlinkSocket):
    """Notices that an address is added, removed or renewed. Open it before you read the addresses.

    :raises OSError: where netlink does not work.
    """

    def __init__(self) -> None:
        super().__init__(NETLINK_ROUTE, groups=ADDRESS_EVENTS, timeout_seconds=0)
        # With the smallest buffer, the kernel drops nearly all events of a large failover. One is enough.
        self.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 0)

    async def wait(self) -> None:
        """Wait until there has been a change since the last call.

        Pause before you read the addresses. The kernel updates its routes only after the event, and a failover may be
        in progress.
        """
        await wait_readable(self)
        self.discard_waiting()
