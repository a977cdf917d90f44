"""Translates kube-vip's BGP and routing table settings into sections of a kubevip configuration.

The sections configure two announcers: `bgp` advertises the address to routers, and `route` adds it to a kernel routing
table.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_manager._translation.settings import BOOLEANS

if TYPE_CHECKING:
    from kubevip import Machine
    from kubevip_manager._translation.settings import Settings

Section = dict[str, object]

_MULTIHOP = 50  # as kube-vip has it
_ROUTE_TYPES = {0: "unicast", 1: "unicast", 2: "local", 6: "blackhole"}  # RTN_...
#: One item of `bgp_peers`: ADDRESS:AS[:PASSWORD[:MULTIHOP[:PORT[:MPBGP[:BFD]]]]], such as `192.168.0.1:65000::false`.
_PEER = re.compile(
    r"(?:\[(?P<six>[^]]+)\]|unnumbered:(?P<device>[^:]+)|(?P<four>[^:\[]+))"
    r"(?::(?P<asn>[0-9]{1,10})(?::(?P<password>[^:]*)(?::(?P<multihop>[^:]*)(?::(?P<port>[0-9]{0,5})"
    r"(?::(?P<families>[^:]*)(?::(?P<bfd>\w+;[0-9]{0,9};[0-9]{0,9};[0-9]{0,3})?)?)?)?)?)?)?"
)


def route_section(settings: Settings) -> Section:
    """Return the section of the announcer `route`.

    :raises ConfigError: naming the setting.
    """
    kind = _ROUTE_TYPES.get(settings.number("vip_routingtabletype"))
    if kind is None:
        raise settings.error("vip_routingtabletype", "expected 1 (unicast), 2 (local) or 6 (blackhole)")
    return {
        "table": settings.number("vip_routingtableid"),
        "protocol": settings.number("vip_routingprotocol"),
        "routeType": kind,
        "clean": settings.is_on("vip_cleanroutingtable"),
    }


def bgp_section(settings: Settings, machine: Machine) -> Section:
    """Return the section of the announcer `bgp`.

    :raises ConfigError: naming the setting, and never a password.
    """
    peers = [_read_peer(settings, at, text) for at, text in enumerate(settings.listed("bgp_peers"), 1)]
    text = settings.text("bgp_peeraddress")
    if text:
        single: Section = {"address": str(settings.read_address("bgp_peeraddress", text))}
        single |= {"asn": settings.number("bgp_peeras")}
        single |= _peer_options(settings.text("bgp_peerpass"), is_multihop=settings.is_on("bgp_multihop"))
        if all(it.get("address") != single["address"] for it in peers):  # kube-vip's manifests write both
            peers.append(single | _families(settings, {}))
    if not peers and not settings.text("annotation"):
        raise settings.error("bgp_peers", "name a router, such as 192.168.0.1:65000")
    for peer in peers:
        peer["holdTime"] = f"{settings.number('bgp_hold_time')}s"
        if "address" in peer:
            peer |= _source(settings, is_ipv6=":" in str(peer["address"]))
    router_id = settings.text("bgp_routerid")
    if not router_id and (name := settings.text("bgp_routerinterface")):
        device = machine.interface(name)
        router_id = next((str(it.ip) for it in (device.addresses if device else ()) if it.version == 4), "")
    return {"asn": settings.number("bgp_as"), **({"routerId": router_id} if router_id else {}), "peers": peers}


def _read_peer(settings: Settings, position: int, text: str) -> Section:
    found = _PEER.fullmatch(text)
    is_on, *bfd = ((found and found["bfd"]) or "false").split(";")
    multihop = (found and found["multihop"]) or "false"
    if found is None or not (found["asn"] or found["device"]) or not {is_on, multihop} <= BOOLEANS.keys():
        expected = "expected ADDRESS:AS[:PASSWORD[:MULTIHOP[:PORT[:MPBGP[:BFD]]]]], with an IPv6 address in brackets"
        raise settings.error("bgp_peers", f"peer {position}: {expected}")
    peer: Section = {"interface": found["device"]}
    if not found["device"]:
        peer = {"address": str(settings.read_address("bgp_peers", found["six"] or found["four"]))}
    peer["asn"] = int(found["asn"] or 0) or "external"
    peer |= _peer_options(found["password"], is_multihop=BOOLEANS[multihop])
    if found["port"]:
        peer["port"] = int(found["port"])
    if BOOLEANS[is_on]:
        receive, send, multiplier = bfd
        peer["bfd"] = {
            "receiveInterval": f"{receive or 300}ms",
            "interval": f"{send or 300}ms",
            "multiplier": int(multiplier or 3),
        }
    return peer | _families(settings, dict(re.findall(r"(\w+)=([^;]*)", found["families"] or "")))


def _peer_options(password: str | None, *, is_multihop: bool) -> Section:
    return {**({"password": password} if password else {}), **({"multihop": _MULTIHOP} if is_multihop else {})}


def _families(settings: Settings, own: dict[str, str]) -> Section:
    """Return the keys for announcing both IP families in one BGP session. `own` has the peer's MP-BGP settings."""
    mode, *hops = (own.get(name) or settings.text(name) for name in ("mpbgp_nexthop", "mpbgp_ipv4", "mpbgp_ipv6"))
    if not mode:
        return {}
    fixed = {"nextHops": list(filter(None, hops))} if mode == "fixed" else {}
    return {"families": ["ipv4", "ipv6"], **fixed}


def _source(settings: Settings, *, is_ipv6: bool) -> Section:
    """Return the key that sets a session's source address or interface. A source of the other family is ignored."""
    text = settings.text("bgp_sourceip")
    if text:
        source = settings.read_address("bgp_sourceip", text)
        return {"source": str(source)} if (source.version == 6) == is_ipv6 else {}
    return {"interface": device} if (device := settings.text("bgp_sourceif")) else {}
