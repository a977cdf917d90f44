"""Converts the configuration of MetalLB before 0.13, which was one YAML text, into MetalLB's current custom resources.

kubevip can then read the address pools and BGP peers of an old MetalLB with the same code as those of a new one.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import yaml

from kubevip_k8s import fields

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip_k8s._api import JsonObject

#: The parser takes about a second for this many characters.
MAX_TEXT_LENGTH = 256 * 1024

#: For each kind of entry: the old keys, with the names that they have in the custom resources.
_POOL = {"addresses": "addresses", "auto-assign": "autoAssign", "avoid-buggy-ips": "avoidBuggyIPs"}
_ADVERTISEMENT = {
    "aggregation-length": "aggregationLength",
    "aggregation-length-v6": "aggregationLengthV6",
    "localpref": "localPref",
    "communities": "communities",
}
_PEER = {
    "my-asn": "myASN",
    "peer-asn": "peerASN",
    "peer-address": "peerAddress",
    "peer-port": "peerPort",
    "source-address": "sourceAddress",
    "router-id": "routerID",
    "password": "password",
    "hold-time": "holdTime",
    "keepalive-time": "keepaliveTime",
    "bfd-profile": "bfdProfile",
    "ebgp-multihop": "ebgpMultiHop",
    "node-selectors": "nodeSelectors",
}
_SELECTOR = {"match-labels": "matchLabels", "match-expressions": "matchExpressions"}
_PROFILE = {
    "receive-interval": "receiveInterval",
    "transmit-interval": "transmitInterval",
    "echo-mode": "echoMode",
    "detect-multiplier": "detectMultiplier",
    "echo-interval": "echoInterval",
    "passive-mode": "passiveMode",
    "minimum-ttl": "minimumTtl",
}


def load_yaml(text: str) -> object:
    """Return the value of one YAML document.

    :raises ValueError: when the text is no YAML, or too long; the message quotes nothing, as the text may have
        passwords.
    """
    if len(text) > MAX_TEXT_LENGTH:
        raise ValueError(f"is longer than {MAX_TEXT_LENGTH // 1024} KiB")
    try:
        return yaml.load(text, Loader=yaml.SafeLoader)
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        mark = error.problem_mark if isinstance(error, yaml.MarkedYAMLError) else None
        raise ValueError("is not YAML" + (f": see its line {mark.line + 1}" if mark is not None else "")) from None


def is_legacy(text: str) -> bool:
    """Return whether a text has the old format's list of pools."""
    return "address-pools" in text


def convert_legacy(config: object, namespace: str) -> tuple[list[JsonObject], list[str]]:
    """Convert an old configuration to MetalLB objects. Also return the paths of its unknown keys.

    :raises ValueError: when a part has the wrong shape, or a pool lacks its name or protocol.
    """
    converter = _Converter(namespace)
    converter.rename(config, {}, "", "address-pools", "peers", "bgp-communities", "bfd-profiles")
    for index, pool in enumerate(_list(config, "address-pools")):
        converter.add_pool(pool, f"address-pools[{index}].")
    for index, peer in enumerate(_list(config, "peers")):
        path = f"peers[{index}]."
        spec = converter.rename(peer, _PEER, path)
        selectors = _list(peer, "node-selectors")
        if selectors:
            spec["nodeSelectors"] = [converter.rename(it, _SELECTOR, f"{path}node-selectors.") for it in selectors]
        converter.add("BGPPeer", f"peer{index + 1}", spec)
    for index, profile in enumerate(_list(config, "bfd-profiles")):
        spec = converter.rename(profile, _PROFILE, f"bfd-profiles[{index}].", "name")
        converter.add("BFDProfile", fields.text(profile, "name"), spec)
    aliases = fields.inner(config, "bgp-communities")
    if aliases:
        communities = [{"name": name, "value": value} for name, value in aliases.items()]
        converter.add("Community", "communities", {"communities": communities})
    return converter.objects, converter.unknown


def _list(value: object, key: str) -> list[object]:
    found = fields.as_mapping(value).get(key)
    if found is not None and fields.as_sequence(found) is not found:
        raise ValueError(f"{key}: expected a list")
    return list(fields.as_sequence(found))


class _Converter:
    """Collects the objects, and the unknown keys."""

    def __init__(self, namespace: str) -> None:
        self.objects: list[JsonObject] = []
        self.unknown: list[str] = []
        self._namespace = namespace

    def rename(self, value: object, names: Mapping[str, str], path: str, *others: str) -> dict[str, object]:
        """Return a mapping with today's keys; `others` are known keys that the caller reads."""
        found = fields.as_mapping(value)
        if found is not value:
            raise ValueError(f"{path.rstrip('.') or 'the configuration'}: expected a mapping")
        self.unknown += [f"{path}{str(key)[:80]}" for key in found if key not in names and key not in others]
        return {names[key]: it for key, it in found.items() if key in names}

    def add(self, kind: str, name: str, spec: Mapping[str, object]) -> None:
        """Add an object."""
        version = "metallb.io/v1beta2" if kind == "BGPPeer" else "metallb.io/v1beta1"
        metadata = {"name": name, "namespace": self._namespace}
        self.objects.append({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})

    def add_pool(self, pool: object, path: str) -> None:
        """Add a pool, and its advertisements."""
        spec = self.rename(pool, _POOL, path, "name", "protocol", "bgp-advertisements")
        name = fields.text(pool, "name")
        protocol = fields.text(pool, "protocol")
        if not re.fullmatch(r"\S{1,240}", name):
            raise ValueError(f"{path}name: expected a name without spaces, got {name!r:.60}")
        if protocol not in ("layer2", "bgp"):
            raise ValueError(f"{path}protocol: expected layer2 or bgp, got {protocol!r:.60}")
        self.add("IPAddressPool", name, spec)
        if protocol == "layer2":
            self.add("L2Advertisement", name, {"ipAddressPools": [name]})
            return
        for index, it in enumerate(_list(pool, "bgp-advertisements") or [dict[str, object]()]):
            spec = self.rename(it, _ADVERTISEMENT, f"{path}bgp-advertisements[{index}].")
            self.add("BGPAdvertisement", f"{name}-{index + 1}", {"ipAddressPools": [name], **spec})
