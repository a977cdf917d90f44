"""Reads MetalLB's BGPPeer, BFDProfile and BGPAdvertisement.

Each value is checked as the announcer `bgp` checks it: a section that the announcer refuses would end all BGP sessions.
"""

from __future__ import annotations

import base64
import re
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_k8s.pools._named import read_interface
from kubevip_k8s.pools._pools import Peer, Route

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import IPAddress
    from kubevip_k8s.pools._spec import Spec

_LARGEST = 2**32 - 1
_AS_TRANS = 23456
_LONGEST_PASSWORD = 80
_MAX_COMMUNITIES = 64
#: MetalLB's defaults: the hold time of its own speaker, and FRR's restart time and multihop.
_HOLD_SECONDS = 90
_RESTART_SECONDS = 120
_MULTIHOP = 255
_UNITS = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}
_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(ms|h|m|s)")


def read_bfd_profile(spec: Spec) -> Mapping[str, object]:
    """Return a profile as the key `bfd` of a peer.

    :raises InvalidField: when a field is invalid.
    """
    return {
        "interval": f"{spec.number('transmitInterval', 10, 60000, default=300)}ms",
        "receiveInterval": f"{spec.number('receiveInterval', 10, 60000, default=300)}ms",
        "multiplier": spec.number("detectMultiplier", 2, 255, default=3),
        "passive": spec.flag("passiveMode"),
        "minimumTtl": spec.number("minimumTtl", 1, 254, default=1),
    }


def read_peer(name: str, spec: Spec, profiles: Mapping[str, object], secrets: Mapping[str, str]) -> Peer:
    """Return a peer.

    :param secrets: the key `password` of each Secret, in base64.
    :raises InvalidField: when a field is invalid, or names an object that is not there.
    """
    own = _read_asn(spec, "myASN")
    section: dict[str, object] = {
        "name": name,
        **_read_connection(spec),
        "localAsn": _read_asn(spec, "localASN", default=own),
        "asn": _read_dynamic_asn(spec) or _read_asn(spec, "peerASN"),
        "port": spec.number("peerPort", 1, 65535, default=179),
        "holdTime": f"{_read_hold_seconds(spec)}s",
    }
    if text := spec.text("routerID"):
        if spec.convert("routerID", text, read_peer_address).version != 4:
            raise spec.refuse("routerID", "expected an IPv4 address")
        section["routerId"] = text
    if password := _read_password(spec, secrets):
        section["password"] = password
    if profile := spec.text("bfdProfile"):
        if profile not in profiles:
            raise spec.refuse("bfdProfile", f'there is no BFDProfile "{profile[:80]}"')
        section["bfd"] = profiles[profile]
    if spec.flag("enableGracefulRestart"):
        section["gracefulRestart"] = f"{_RESTART_SECONDS}s"
    if spec.flag("dualStackAddressFamily"):
        section["families"] = ["ipv4", "ipv6"]
    spec.flag("disableMP")  # one family for each BGP session is the default
    return Peer(name=name, nodes=spec.selectors("nodeSelectors"), section=section)


def _read_connection(spec: Spec) -> dict[str, object]:
    """Return the keys that say how the router is reached."""
    way: dict[str, object] = {}
    for name in ("vrf", "interface"):
        if text := spec.text(name):
            way["interface"] = spec.convert(name, text, read_interface)
    version = 6
    if not spec.text("interface"):
        address = spec.convert("peerAddress", spec.text("peerAddress"), read_peer_address)
        way["address"] = str(address)
        version = address.version
        if spec.flag("ebgpMultiHop"):
            way["multihop"] = _MULTIHOP
    if text := spec.text("sourceAddress"):
        if spec.convert("sourceAddress", text, read_peer_address).version != version:
            raise spec.refuse("sourceAddress", f"expected an IPv{version} address, as the peer has")
        way["source"] = text
    return way


def read_peer_address(text: str) -> IPAddress:
    """Return the address of either end of a BGP session.

    :raises ValueError: when the announcer would refuse it; the message is for people.
    """
    try:
        address = ip_address(text)
    except ValueError:
        raise ValueError(f"expected an address, got {text[:60]!r}") from None
    if (
        address.is_unspecified
        or address.is_multicast
        or "%" in text
        or (address.version == 6 and address.is_link_local)
    ):
        raise ValueError(f"{text[:60]} is no plain address of a machine")
    return address


def _read_asn(spec: Spec, name: str, *, default: int = 0) -> int:
    asn = spec.number(name, 1, _LARGEST, default=default)
    if asn in (0, _AS_TRANS):
        raise spec.refuse(name, "expected the number of an AS, such as 65000")
    return asn


def _read_dynamic_asn(spec: Spec) -> str:
    if (text := spec.text("dynamicASN")) not in ("", "internal", "external"):
        raise spec.refuse("dynamicASN", "expected internal or external")
    return text


def _read_hold_seconds(spec: Spec) -> int:
    hold, keepalive = (spec.convert(it, spec.text(it), _read_seconds) for it in ("holdTime", "keepaliveTime"))
    seconds = round(hold or 3 * keepalive or _HOLD_SECONDS)
    if not 3 <= seconds <= 65535:
        raise spec.refuse("holdTime", f"expected 3s to 65535s, got {seconds}s")
    if keepalive and round(3 * keepalive) != seconds:
        spec.report("keepaliveTime", "has no effect in kubevip: keepalives take a third of holdTime")
    return seconds


def _read_seconds(text: str) -> float:
    if _DURATION.sub("", text) not in ("", "0"):
        raise ValueError(f'expected a duration such as 1m30s, got "{text[:40]}"')
    return sum(float(number) * _UNITS[unit] for number, unit in _DURATION.findall(text))


def _read_password(spec: Spec, secrets: Mapping[str, str]) -> str:
    reference = spec.inner("passwordSecret")
    reference.text("namespace")  # MetalLB, too, reads only its own
    name = "password"
    password = spec.text("password")
    if secret := reference.text("name"):
        name = "passwordSecret"
        try:
            password = base64.b64decode(secrets[secret], validate=True).decode()
        except (KeyError, ValueError):
            message = f'found no Secret "{secret[:80]}" of the type kubernetes.io/basic-auth with the key password'
            raise spec.refuse(name, message) from None
    if len(password.encode(errors="replace")) > _LONGEST_PASSWORD:
        raise spec.refuse(name, f"the password is longer than {_LONGEST_PASSWORD} bytes")
    return password


def read_route(spec: Spec, aliases: Mapping[str, str]) -> Route:
    """Return the attributes of a BGPAdvertisement.

    :param aliases: the communities that have names.
    :raises InvalidField: when a field is invalid.
    """
    communities = [
        spec.convert("communities", aliases.get(it, it), _read_community) for it in spec.texts("communities")
    ]
    if len(communities) > _MAX_COMMUNITIES:
        raise spec.refuse("communities", f"expected at most {_MAX_COMMUNITIES}, got {len(communities)}")
    return Route(
        communities=tuple(communities),
        local_preference=spec.number("localPref", 0, _LARGEST),
        lengths=(
            spec.number("aggregationLength", 1, 32, default=32),
            spec.number("aggregationLengthV6", 1, 128, default=128),
        ),
        peers=spec.texts("peers"),
    )


def _read_community(text: str) -> str:
    numbers = text.removeprefix("large:")
    count, largest = (2, 0xFFFF) if numbers == text else (3, _LARGEST)
    parts = numbers.split(":")
    if len(parts) != count or not all(re.fullmatch("[0-9]{1,10}", it) and int(it) <= largest for it in parts):
        raise ValueError(f'expected 65000:100, large:65000:1:2, or a name from a Community, got "{text[:60]}"')
    return numbers
