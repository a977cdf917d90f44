"""Lists and deletes entries of the kernel's connection tracking. Blocks only while the kernel works.

A *listener* is one balanced port, which a `Balanced` describes; its *key* is its transport, address and port as bytes.
A connection is *translated* if destination NAT gave it a backend.
"""

from __future__ import annotations

import errno
from contextlib import suppress
from typing import TYPE_CHECKING

from kubevip_netfilter.conntrack import is_over, is_unanswered, request_for_all, request_for_unanswered
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import NETLINK_NETFILTER
from kubevip_proxy_nft._rules import connections as messages

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from kubevip_proxy_nft._rules.balanced import Balanced
    from kubevip_proxy_nft._rules.connections import Connection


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
        found = (messages.read(body) for body in listed if messages.read_keys(body) is not None)
        return [one for one in found if balanced.address in (None, one.listener[0])]

    def connections_of_many(
        self, listeners: Collection[bytes], *, is_translated: bool
    ) -> dict[bytes, list[Connection]]:
        """Return the connections of several listeners, by their keys, from one list.

        :param is_translated: which kind is wanted; an old kernel lists both.
        :raises OSError: when the kernel refuses.
        """
        return _group_by_listener(listeners, (it.body for it in self.ask(request_for_all(is_translated=is_translated))))

    def unanswered_connections(self, listeners: Collection[bytes]) -> dict[bytes, list[Connection]]:
        """Return the connections that never got a reply, by the keys of their listeners, from one list.

        :raises OSError: when the kernel refuses.
        """
        listed = (it.body for it in self.ask(request_for_unanswered()))
        return _group_by_listener(listeners, filter(is_unanswered, listed))

    def open_connections(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield listener and backend of each open connection that was given another destination, of all programs.

        :raises OSError: when the kernel refuses.
        """
        for _, _, body, _ in self.ask(request_for_all()):
            if (keys := messages.read_keys(body)) is not None and not is_over(body):
                yield keys

    def end(self, connections: Iterable[Connection]) -> None:
        """Delete connections in the kernel.

        :raises OSError: when the kernel refuses.
        """
        for one in connections:
            with suppress(FileNotFoundError):  # it ended by itself
                list(self.ask(messages.ending(one)))


def _group_by_listener(listeners: Collection[bytes], bodies: Iterable[bytes]) -> dict[bytes, list[Connection]]:
    """Decode those of the listed connections that belong to one of `listeners`."""
    found: dict[bytes, list[Connection]] = {key: [] for key in listeners}
    for body in bodies:
        keys = messages.read_keys(body)
        listener = None if keys is None else messages.listener_among(keys[0], found)
        if listener is not None:
            found[listener].append(messages.read(body))
    return found


def explain(error: OSError) -> str:
    """Describe an error and its remedy."""
    if error.errno in (errno.EPERM, errno.EACCES):
        return "no permission to end connections: give kubevip the capability CAP_NET_ADMIN"
    return f"conntrack: {(error.strerror or str(error)).lower()}"
