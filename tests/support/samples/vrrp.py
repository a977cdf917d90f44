"""Sample advertisements of VRRP."""

from __future__ import annotations

from ipaddress import ip_address

from attrs import evolve

from kubevip_election_vrrp._protocol.advertisement import PASS, Advertisement

SOURCE, PEER, VIP, OTHER = (ip_address(f"10.0.0.{it}") for it in (1, 2, 100, 101))
V3 = Advertisement(version=3, router_id=51, priority=150, interval_seconds=0.1, addresses=(VIP.packed, OTHER.packed))
V2 = evolve(V3, version=2, interval_seconds=2.0)
SECRET = evolve(V2, authentication=PASS, password=b"abcde")
