"""Checks the BGP sessions of this node for `kubevip doctor`.

It never connects to a router, because a router counts a connection that closes without a BGP message as an error, and
delays the next one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Finding
from kubevip.errors import AnnounceError
from kubevip.status import read_status
from kubevip_announce_bgp._control.peers import make_session, try_to_listen

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import Outlook
    from kubevip_announce_bgp._config import BgpConfig, PeerConfig

_CONSEQUENCE = "this router sends the node no clients"


def examine_bgp(config: BgpConfig, outlook: Outlook) -> Iterator[Finding]:
    """Yield a finding for each peer: from the daemon if it runs, else from this machine's routes and files."""
    running = {it.name: it for it in read_status(outlook.status).peers}
    peers = config.peers_of(outlook.node_name)
    if not peers:
        fact = f"{outlook.node_name} has no BGP peer"
        yield Finding(fact=fact, consequence="it announces no route", remedy="check nodes and nodeSelector of peers")
    for name, peer in peers.items():
        if (row := running.get(name)) is None:
            yield _examine_peer(config, peer, outlook)
        elif not row.problem:  # the daemon's problems are findings already
            yield Finding(fact=f"BGP peer {name} is {row.state}, routes sent: {row.routes_sent}")


def _examine_peer(config: BgpConfig, peer: PeerConfig, outlook: Outlook) -> Finding:
    what = f"BGP peer {peer.title}"
    remedy = "correct the peer's settings, or this machine's network"
    if peer.address is None:
        device = outlook.machine.interface(peer.interface)
        if device is not None and device.is_up and any(it.is_link_local for it in device.addresses if it.version == 6):
            return Finding(fact=f"{what}: {peer.interface} is up, and has a link-local address")
        fact = f"{what}: {peer.interface} is missing, down or without IPv6"
        return Finding(fact=fact, consequence=_CONSEQUENCE, remedy=remedy)
    try:
        session = make_session(config, peer, peer.address, outlook.node_name, lambda: outlook.machine)
        if session.is_passive:
            try_to_listen(session)
    except AnnounceError as error:
        return Finding(fact=f"{what}: {error}", consequence=_CONSEQUENCE, remedy=remedy)
    return Finding(fact=f"{what}: the router has to expect {session.source} with AS {session.local_asn}")
