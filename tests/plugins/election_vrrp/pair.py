"""Two members on a segment in memory, and the advertisements of a third router."""

from __future__ import annotations

from ipaddress import ip_address

from anyio import sleep
from tests.support.networks.vrrp_segment import VIP, config_of

from kubevip_election_vrrp._protocol.advertisement import Advertisement, Packet

MEMBERS = [{"name": "n1", "priority": 150}, {"name": "n2", "priority": 100}]
PAIR = config_of(id=51, members=MEMBERS)
STRANGER = ip_address("10.0.0.9")
ADVERT = Advertisement(version=3, router_id=51, priority=200, interval_seconds=0.1, addresses=(VIP.address.packed,))


async def start_pair(segment, config=PAIR, **placement):
    """Return both nodes when the first one holds."""
    first = segment.start("n1", config, **placement)
    await sleep(4 * config.interval_seconds + 1)
    second = segment.start("n2", config, **placement)
    await sleep(2 * config.interval_seconds)
    assert segment.holders() == ["n1"]
    return first, second


def deliver(segment, node: str, packet: Packet) -> None:
    next(link for link in segment.links if link.node == node).deliver(packet)
