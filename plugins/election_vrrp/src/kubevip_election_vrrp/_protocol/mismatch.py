"""Finds differences between a peer's VRRP advertisement and this node's settings.

They matter because keepalived drops an advertisement with any difference, and then becomes a second master. `_port.py`
calls `find_mismatch` for each received advertisement, and shows the result in the log and the status.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_election_vrrp._protocol.advertisement import HOPS, NO_AUTHENTICATION

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip import IPAddress
    from kubevip_election_vrrp._protocol.advertisement import Advertisement, Packet

_MAX_SHOWN = 4  # addresses in one message


@frozen(kw_only=True)
class Mismatch:
    """A field that differs between two routers: `key` is its name in the configuration.

    `theirs` and `ours` are empty for a secret. `is_obeyed` means that the advertisement is accepted despite the
    difference, so that a change can be rolled out one machine at a time.
    """

    key: str
    theirs: str = ""
    ours: str = ""
    is_obeyed: bool = False

    def explain(self, sender: str) -> str:
        """Return one line for people."""
        if not self.theirs:
            return f"`{self.key}` differs from that of {sender}"
        return f"`{self.key}` differs: {sender} has {self.theirs}, this node has {self.ours}"


def is_foreign(theirs: Advertisement, ours: Advertisement) -> bool:
    """Return whether an advertisement is from another virtual router: it shares neither the ID nor any address."""
    return theirs.router_id != ours.router_id and set(ours.addresses).isdisjoint(theirs.addresses)


def find_mismatch(
    packet: Packet, theirs: Advertisement, ours: Advertisement, peers: Collection[IPAddress]
) -> Mismatch | None:
    """Return the first difference between the advertisement in a packet and this node's own, or None.

    :param peers: the unicast peers of this node; empty with multicast.
    """
    if theirs.router_id != ours.router_id:
        return Mismatch(key="id", theirs=str(theirs.router_id), ours=str(ours.router_id))
    if packet.destination.is_multicast == bool(peers):
        their_mode, our_mode = ("multicast", "unicast") if peers else ("unicast", "multicast")
        return Mismatch(key="unicast", theirs=their_mode, ours=our_mode)
    if peers and packet.source not in peers:
        return Mismatch(key="peers", theirs=f"the source {packet.source}", ours=", ".join(map(str, peers)))
    if not peers and packet.hops != HOPS:  # RFC 9568 7.1; unicast may have passed routers
        return Mismatch(key="TTL", theirs=str(packet.hops), ours=str(HOPS))
    if theirs.version != ours.version:
        return Mismatch(key="version", theirs=str(theirs.version), ours=str(ours.version))
    if (theirs.authentication, theirs.password) != (ours.authentication, ours.password):
        if theirs.authentication == NO_AUTHENTICATION:
            return Mismatch(key="password", theirs="none", ours="one")
        if ours.authentication == NO_AUTHENTICATION:
            return Mismatch(key="password", theirs="one", ours="none")
        return Mismatch(key="password")
    if ours.version == 2 and theirs.interval_seconds != ours.interval_seconds:
        return Mismatch(key="interval", theirs=f"{theirs.interval_seconds:g} s", ours=f"{ours.interval_seconds:g} s")
    listed = set(theirs.addresses)
    own = set(ours.addresses)
    if listed != own:
        is_obeyed = not listed.isdisjoint(own)  # else another cluster uses the same ID
        return Mismatch(key="addresses", theirs=_show(listed, own), ours=_show(own, listed), is_obeyed=is_obeyed)
    if theirs.checksum != ours.checksum:
        return Mismatch(key="checksum", theirs=theirs.checksum, ours=ours.checksum, is_obeyed=True)
    return None


def _show(addresses: set[bytes], others: set[bytes]) -> str:
    """Name the addresses that the other side lacks; if it lacks none, the common ones."""
    shown = sorted(addresses - others or addresses)
    text = ", ".join(str(ip_address(it)) for it in shown[:_MAX_SHOWN]) + (" ..." if len(shown) > _MAX_SHOWN else "")
    if others and addresses > others:
        return f"also {text}"
    return text or "none"
