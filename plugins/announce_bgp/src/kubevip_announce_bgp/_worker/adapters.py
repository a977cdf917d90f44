"""Changes the behaviour of ExaBGP where its settings cannot.

These are private names of ExaBGP, so the plugin depends on the exact version that its tests run with.
"""

from __future__ import annotations

import os
import select
import socket
import stat
import time
from contextlib import suppress
from typing import Any

# RFC 4271 4.5, RFC 7313
_CEASE = 6
_ENHANCED_ROUTE_REFRESH = 70


class Poller:
    """A replacement for ExaBGP's poll object, which removes two delays from a failover.

    ExaBGP leaves Nagle's algorithm on, so an update can wait 40 ms for the router's acknowledgement. ExaBGP also leaves
    closed sockets registered, mistakes their events for a busy loop, and then sleeps in every iteration.
    """

    def __init__(self) -> None:
        self._poll = select.poll()
        self.unregister = self._poll.unregister

    def register(self, descriptor: int, events: int) -> None:
        """Watch a descriptor, and let a socket send at once."""
        self._poll.register(descriptor, events)
        if stat.S_ISSOCK(os.fstat(descriptor).st_mode):  # else the worker's pipe
            with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
                copy.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def poll(self, milliseconds: int) -> list[tuple[int, int]]:
        """Return the events of open descriptors, and forget the closed ones."""
        events = self._poll.poll(milliseconds)
        for descriptor, event in events:
            if event & select.POLLNVAL:
                self._poll.unregister(descriptor)
        return [(descriptor, event) for descriptor, event in events if not event & select.POLLNVAL]


def adapt_exabgp() -> None:
    """Import and change ExaBGP, in the process that runs nothing else."""
    # ExaBGP looks its own name up when it is imported, and never uses it. That takes seconds while DNS is away.
    socket.getfqdn = lambda name="": "localhost"
    # Its timers read the wall clock, so a step of that clock would end every session.
    time.time = time.monotonic  # noqa: TID251

    from exabgp.bgp.message import Notify
    from exabgp.bgp.message.open.capability import Capabilities
    from exabgp.bgp.neighbor import Neighbor
    from exabgp.configuration.configuration import Configuration
    from exabgp.configuration.neighbor import ParseNeighbor
    from exabgp.reactor.listener import Listener
    from exabgp.reactor.loop import Reactor
    from exabgp.reactor.network.error import NetworkError
    from exabgp.reactor.peer import Peer

    _leave_refresh_to_worker(ParseNeighbor, Capabilities)
    _send_cease_on_removal(Peer, Notify, NetworkError)
    _answer_with_highest_ttl(Listener)
    _keep_reloads_working(Configuration, Neighbor, Reactor)


def _leave_refresh_to_worker(parser: Any, capabilities: Any) -> None:  # Any, here and below: ExaBGP has no annotations
    """Offer route refresh, although ExaBGP has no copy of the routes.

    ExaBGP would switch its copy on, and send those outdated routes after a new connection. Enhanced route refresh is
    left out: ExaBGP would mark the end of the routes before the worker has sent any, and the router would drop them.
    """
    offer_both = capabilities._refresh

    def offer(offered: Any, neighbor: Any) -> None:
        offer_both(offered, neighbor)
        del offered[_ENHANCED_ROUTE_REFRESH]

    def keep_settings(parser: Any, neighbor: Any) -> None:
        pass

    capabilities._refresh = offer
    parser._post_capa_rr = keep_settings


def _send_cease_on_removal(peer_class: Any, notify: Any, network_error: Any) -> None:
    """Let the command `teardown` name the Cease that is sent when a reload removes the session.

    ExaBGP sends none on a removal, nor on a teardown with graceful restart; and after a teardown it connects again.
    """
    remove_silently = peer_class.remove

    def teardown(peer: Any, code: int) -> None:
        peer.cease = notify(_CEASE, code, "")

    def remove(peer: Any) -> None:
        if peer.cease is not None and peer.established():
            with suppress(network_error):
                next(peer.proto.new_notification(peer.cease))  # one try: a router that does not read gets none
        remove_silently(peer)

    peer_class.cease = None
    peer_class.teardown = teardown
    peer_class.remove = remove


def _keep_reloads_working(configuration_class: Any, neighbor_class: Any, reactor_class: Any) -> None:
    """Keep one session from blocking the changes of all others.

    Without these patches, ExaBGP's parser refuses every file after it has refused one. It refuses two passive sessions
    with the same router. And it skips reloads while it has a pending route for a router that is down.
    """
    reload = configuration_class.reload

    def reload_afresh(configuration: Any) -> object:
        configuration._cleanup()
        return reload(configuration)

    def is_sending(reactor: Any) -> bool:
        return any(reactor.neighbor(it).rib.outgoing.pending() for it in reactor.established_peers())

    configuration_class.reload = reload_afresh
    reactor_class._pending_adjribout = is_sending
    neighbor_class.index = neighbor_class.name


def _answer_with_highest_ttl(listener_class: Any) -> None:
    """Let a router with TTL security connect: ExaBGP sets the TTL only after the handshake (RFC 5082 3)."""
    make_socket = listener_class._new_socket

    def make(listener: Any, address: Any) -> socket.socket:
        made: socket.socket = make_socket(listener, address)
        if made.family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 255)
        else:
            made.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 255)
        return made

    listener_class._new_socket = make
