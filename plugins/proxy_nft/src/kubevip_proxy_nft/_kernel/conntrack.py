"""The connections that the kernel translates: lists and ends them. Blocks only while the kernel works."""

from __future__ import annotations

import contextlib
import errno
import socket
from typing import TYPE_CHECKING

from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import NETLINK_NETFILTER
from kubevip_proxy_nft._rules import connections as messages
from kubevip_proxy_nft._rules.connections import tickle_ack

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from kubevip_proxy_nft._rules.balanced import Balanced
    from kubevip_proxy_nft._rules.connections import Connection

_TCP = 6


class Conntrack(NetlinkSocket):
    """A socket for ctnetlink. Used by one thread at a time."""

    def __init__(self) -> None:
        """Open the socket.

        :raises OSError: where the kernel tracks no connections, or there is no right to ask it.
        """
        super().__init__(NETLINK_NETFILTER)

    def connections(self, balanced: Balanced) -> list[Connection]:
        """Return the connections to a listener, with or without a backend.

        :raises OSError: when the kernel refuses.
        """
        listed = (it.body for version in balanced.versions for it in self.ask(messages.request(balanced, version)))
        found = (messages.read(body) for body in listed if messages.place_of(body) is not None)
        return [one for one in found if balanced.address in (None, one.listener[0])]

    def connections_of_many(
        self, listeners: Collection[bytes], *, is_translated: bool
    ) -> dict[bytes, list[Connection]]:
        """Return the connections of several listeners, by their keys, from one list.

        :param is_translated: which kind is wanted; an old kernel lists both.
        :raises OSError: when the kernel refuses.
        """
        found: dict[bytes, list[Connection]] = {key: [] for key in listeners}
        for _, _, body, _ in self.ask(messages.request_for_all(is_translated=is_translated)):
            place = messages.place_of(body)
            listener = None if place is None else messages.listener_among(place[0], found)
            if listener is not None:
                found[listener].append(messages.read(body))
        return found

    def open_connections(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield listener and backend of each open connection that was given another destination, of all programs.

        :raises OSError: when the kernel refuses.
        """
        for _, _, body, _ in self.ask(messages.request_for_all()):
            if (place := messages.place_of(body)) is not None and not messages.is_over(body):
                yield place

    def end(self, connections: Iterable[Connection]) -> None:
        """Delete connections in the kernel, and let clients of TCP learn of their end.

        :raises OSError: when the kernel refuses.
        """
        for one in connections:
            try:
                list(self.ask(messages.ending(one)))
            except FileNotFoundError:
                continue  # it ended by itself
            if one.transport == _TCP and not one.is_over:
                _tickle(one)


def _tickle(connection: Connection) -> None:
    """Send the client a tickle ACK, so that it learns of the connection's end."""
    client = connection.client[0]
    family = socket.AF_INET6 if client.version == 6 else socket.AF_INET
    with contextlib.suppress(OSError):  # then the client learns of it with its next packet
        with socket.socket(family, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.IPPROTO_RAW) as raw:
            raw.setblocking(False)
            raw.sendto(tickle_ack(connection.listener, connection.client), (str(client), 0))


def explain(error: OSError) -> str:
    """Describe an error and its remedy."""
    if error.errno in (errno.EPERM, errno.EACCES):
        return "no right to end connections: give kubevip the capability CAP_NET_ADMIN"
    return f"conntrack: {(error.strerror or str(error)).lower()}"
