"""Reads the kernel's counters: connections and bytes of each backend of each listener, and open connections.

A *listener* is one balanced port. The totals come from the counters of the set elements in the proxy's NAT table, whose
keys are the listener's key followed by the backend's key. The open connections come from connection tracking.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Mapping
from typing import TYPE_CHECKING

from attrs import define

from kubevip_netfilter import translation as to
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_proxy_nft._kernel.conntrack import Conntrack
from kubevip_proxy_nft._rules.connections import listener_among

if TYPE_CHECKING:
    from collections.abc import Collection


@define
class Counted:
    """The counters of one backend of one listener."""

    connections: int = 0
    accepted: int = 0
    transferred_bytes: int = 0


#: By the key of a listener and that of a backend, as the table has them.
Counts = Mapping[bytes, Mapping[bytes, Counted]]

#: A pseudo backend in `Counts`. Its `accepted` is the number of the listener's new connections that were forwarded.
FORWARDED = b""

#: How long the keys of listeners are: with an address of IPv4 or IPv6, or without one.
_KEY_SIZES = {"4_at": 12, "6_at": 24, "4_any": 8, "6_any": 8}


def read_counts(table: str, listeners: Collection[bytes]) -> tuple[Counts, float]:
    """Return the counters, and how many seconds of CPU it took to read them; blocks for so long.

    :raises OSError: when the kernel refuses.
    """
    began = time.thread_time()
    found: defaultdict[bytes, defaultdict[bytes, Counted]] = defaultdict(lambda: defaultdict(Counted))
    with NftablesSocket() as netlink:
        for scope, size in _KEY_SIZES.items():
            for elements in netlink.elements(INET, table, f"connections{scope}"):
                for key, packets, _ in to.counts_of(elements):
                    found[key[:size]][key[size:]].accepted = packets
            for elements in netlink.elements(INET, table, f"forwarded{scope}"):  # read second, so it never lags
                for key, packets, _ in to.counts_of(elements):
                    found[key][FORWARDED].accepted += packets
            for elements in netlink.elements(INET, table, f"bytes{scope}"):
                for key, _, total in to.counts_of(elements):
                    found[key[:size]][key[size:]].transferred_bytes = total
    with Conntrack() as conntrack:
        for key, backend in conntrack.open_connections():
            listener = listener_among(key, listeners)
            if listener is not None and backend in found[listener]:  # other programs translate the same ports
                found[listener][backend].connections += 1
    return found, time.thread_time() - began
