"""Tools for the tests of the fence."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from kubevip_announce_arp._address.assigning.addresses import Placement
from kubevip_announce_arp._address.fence.fence import GATE_NAMES, Fence
from kubevip_announce_arp._address.fence.tables import table_name
from kubevip_netfilter.nftables_writer import WriterSocket

if TYPE_CHECKING:
    from collections.abc import Sequence


GATE = GATE_NAMES[0]
PACKED = {"10.9.0.100": socket.inet_aton("10.9.0.100"), "2001:db8:9::100": socket.inet_pton(10, "2001:db8:9::100")}


def make_fence(instance: str = "test", others: int = 0) -> Fence:
    fence = Fence(WriterSocket(table_name(instance)))
    fence.install()
    fence.add((f"other{n}", b"") for n in range(others))
    fence.add([("api", PACKED["10.9.0.100"]), ("api", PACKED["2001:db8:9::100"])])
    return fence


class Slow:
    """A clock, and a socket whose sends each take `seconds`."""

    def __init__(self) -> None:
        self.now, self.seconds = 100.0, 0.0
        self.error = 0
        self.sent: list[int] = []

    def clock(self) -> float:
        return self.now

    def add(self, places: Sequence[Placement], lifetime_seconds: int) -> list[int]:
        self.sent.append(len(places))
        self.now += self.seconds
        return [self.error] * len(places)

    renew = add

    def delete(self, places: Sequence[Placement]) -> list[int]:
        return [self.error] * len(places)
