"""Reads MetalLB's BGPPeer, BFDProfile and BGPAdvertisement, and translates them into settings of kubevip's BGP plugin.

Each value is checked here with the plugin's own checks, because settings that the plugin refuses would end all BGP
sessions. A `Spec` is the `spec` of one object, with methods that read its fields and name a field that is invalid.
"""

from __future__ import annotations

import base64
import re
from typing import TYPE_CHECKING

from kubevip_k8s.pools._named import read_interface
from kubevip_k8s.pools._pools import Peer, Route
from kubevip_netfilter import bgp_options

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_k8s.pools._spec import Spec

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
        "interval": f"{spec.number('transmitInterval', *bgp_options.BFD_INTERVAL_MS, default=300)}ms",
        "receiveInterval": f"{spec.number('receiveInterval', *bgp_options.BFD_INTERVAL_MS, default=300)}ms",
        "multiplier": spec.number("detectMultiplier", *bgp_options.BFD_MULTIPLIER, default=3),
        "passive": spec.flag("passiveMode"),
        "minimumTtl": spec.number("minimumTtl", *bgp_options.BFD_MINIMUM_TTL, default=1),
    }


def read_peer(name: str, spec: Spec, profiles: Mapping[str, object], secrets: Mapping[str, str]) -> Peer:
    """Translate the BGPPeer `name` into the settings of one BGP session, and the nodes that open it.

    :param profiles: the result of `read_bfd_profile` for each BFDProfile, by name.
    :param secrets: the key `password` of each Secret, in base64.
    :raises InvalidField: when a field is invalid, or names an object that does not exist.
    """
    my_asn = _read_asn(spec, "myASN")
    section: dict[str, object] = {
        "name": name,
        **_read_connection(spec),
        "localAsn": _read_asn(spec, "localASN", default=my_asn),
        "asn": _read_dynamic_asn(spec) or _read_asn(spec, "peerASN"),
        "port": spec.number("peerPort", 1, 65535, default=179),
        "holdTime": f"{_read_hold_seconds(spec)}s",
    }

    router_id = spec.text("routerID")
    if router_id:
        section["routerId"] = str(spec.convert("routerID", router_id, bgp_options.read_router_id))

    password = _read_password(spec, secrets)
    if password:
        section["password"] = password

    profile = spec.text("bfdProfile")
    if profile:
        if profile not in profiles:
            raise spec.refuse("bfdProfile", f'there is no BFDProfile "{profile[:80]}"')
        section["bfd"] = profiles[profile]

    if spec.flag("enableGracefulRestart"):
        section["gracefulRestart"] = f"{_RESTART_SECONDS}s"
    if spec.flag("dualStackAddressFamily"):
        section["families"] = ["ipv4", "ipv6"]
    spec.flag("disableMP")  # accepted without effect, because one family for each BGP session is the default
    return Peer(name=name, nodes=spec.selectors("nodeSelectors"), section=section)


def _read_connection(spec: Spec) -> dict[str, object]:
    """Return the keys that say how the router is reached."""
    keys: dict[str, object] = {}
    for name in ("vrf", "interface"):
        interface = spec.text(name)
        if interface:
            keys["interface"] = spec.convert(name, interface, read_interface)

    version = 6  # an unnumbered session runs between link-local IPv6 addresses
    if not spec.text("interface"):
        address = spec.convert("peerAddress", spec.text("peerAddress"), bgp_options.read_peer_address)
        keys["address"] = str(address)
        version = address.version
        if spec.flag("ebgpMultiHop"):
            keys["multihop"] = _MULTIHOP

    source = spec.text("sourceAddress")
    if source:
        if spec.convert("sourceAddress", source, bgp_options.read_peer_address).version != version:
            raise spec.refuse("sourceAddress", f"expected an IPv{version} address, as the peer has")
        keys["source"] = source
    return keys


def _read_asn(spec: Spec, name: str, *, default: int = 0) -> int:
    number = spec.number(name, 1, bgp_options.MAX_UINT32, default=default)
    return spec.convert(name, number, bgp_options.read_asn)


def _read_dynamic_asn(spec: Spec) -> str:
    text = spec.text("dynamicASN")
    if text not in ("", "internal", "external"):
        raise spec.refuse("dynamicASN", "expected internal or external")
    return text


def _read_hold_seconds(spec: Spec) -> int:
    """Return the BGP hold time: `holdTime`, else three times `keepaliveTime`, else MetalLB's default."""
    hold, keepalive = (spec.convert(it, spec.text(it), _read_seconds) for it in ("holdTime", "keepaliveTime"))
    seconds = round(hold or 3 * keepalive or _HOLD_SECONDS)
    minimum, maximum = bgp_options.HOLD_SECONDS
    if not minimum <= seconds <= maximum:
        raise spec.refuse("holdTime", f"expected {minimum}s to {maximum}s, got {seconds}s")
    if keepalive and round(3 * keepalive) != seconds:
        spec.report("keepaliveTime", "has no effect in kubevip: keepalives take a third of holdTime")
    return seconds


def _read_seconds(text: str) -> float:
    """Parse a Go duration such as "1m30s". An empty text gives 0."""
    if _DURATION.sub("", text) not in ("", "0"):
        raise ValueError(f'expected a duration such as 1m30s, got "{text[:40]}"')
    return sum(float(number) * _UNITS[unit] for number, unit in _DURATION.findall(text))


def _read_password(spec: Spec, secrets: Mapping[str, str]) -> str:
    """Return the password from the Secret that the peer names, else from its field `password`, else ""."""
    reference = spec.inner("passwordSecret")
    reference.text("namespace")  # accepted without effect: MetalLB also reads Secrets only in its own namespace
    name = "password"
    password = spec.text("password")
    secret = reference.text("name")
    if secret:
        name = "passwordSecret"
        try:
            password = base64.b64decode(secrets[secret], validate=True).decode()
        except KeyError, ValueError:
            message = f'found no Secret "{secret[:80]}" of the type kubernetes.io/basic-auth with the key password'
            raise spec.refuse(name, message) from None
    spec.convert(name, password, bgp_options.check_password)
    return password


def read_route(spec: Spec, aliases: Mapping[str, str]) -> Route:
    """Return the attributes of a BGPAdvertisement.

    :param aliases: the communities that have names.
    :raises InvalidField: when a field is invalid.
    """
    communities = [aliases.get(it, it) for it in spec.texts("communities")]
    return Route(
        communities=spec.convert("communities", communities, bgp_options.read_communities),
        local_preference=spec.number("localPref", 0, bgp_options.MAX_UINT32),
        lengths=(
            spec.number("aggregationLength", 1, 32, default=32),
            spec.number("aggregationLengthV6", 1, 128, default=128),
        ),
        peers=spec.texts("peers"),
    )
