"""Builds the list of a namespace's addresses, in the key `plndr-services` of its ConfigMap `plndr`. No I/O.

kube-vip's first cloud provider wrote this list, and kubevip reads it in `mode: configmap`: `{"services": [{"vip":
"192.168.0.80", "port": 80, "type": "TCP", "uid": "...", "serviceName": "web"}]}`. Consumers identify an entry by its
uid. The first entry of a Service has the Service's uid. Each further entry has that uid followed by the port.
"""

from __future__ import annotations

import json
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_k8s import as_mapping, as_sequence, as_text, fields

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip import IPAddress
    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_k8s import JsonObject

NAME = "plndr"
KEY = "plndr-services"
PROVIDER = {"provider": "plndr"}

#: An object of the API holds 1.5 MiB; consumers take this many entries.
MAX_ENTRIES = 5000


def addresses_in(config_map: JsonObject) -> dict[str, tuple[IPAddress, ...]]:
    """Return the addresses that a ConfigMap lists, by the uid of the Service.

    An earlier cloud provider gave these addresses, and wrote them nowhere else.
    """
    found: dict[str, dict[IPAddress, None]] = {}
    for entry in _entries(config_map):
        uid = as_text(entry.get("uid")).partition(":")[0]
        try:
            address = ip_address(as_text(entry.get("vip")))
        except ValueError:
            continue
        if uid:
            found.setdefault(uid, {})[address] = None
    return {uid: tuple(addresses) for uid, addresses in found.items()}


def entries_text(config_map: JsonObject, given: Iterable[tuple[Claim, tuple[IPAddress, ...]]]) -> str | None:
    """Return the new text of the key; None: the key is up to date, or there are no entries.

    Entries without a uid are no cloud provider's, but written by hand: they stay, in front.

    :param given: the Services of the namespace that have addresses, in a stable order.
    """
    entries = [*_by_hand(config_map), *(entry for claim, addresses in given for entry in _entries_of(claim, addresses))]
    text = json.dumps({"services": entries[:MAX_ENTRIES]}, separators=(",", ":"))
    before = fields.text(config_map, "data", KEY)
    if text == before or (not entries and not before):
        return None
    return text


def text_by_hand(config_map: JsonObject) -> str | None:
    """Return the text of the key without any cloud provider's entries; None if no others are left."""
    return json.dumps({"services": by_hand}) if (by_hand := _by_hand(config_map)) else None


def _by_hand(config_map: JsonObject) -> list[JsonObject]:
    return [entry for entry in _entries(config_map) if not as_text(entry.get("uid"))]


def _entries_of(claim: Claim, addresses: tuple[IPAddress, ...]) -> Iterator[Mapping[str, object]]:
    for at_address, address in enumerate(addresses):
        for at_port, (protocol, port) in enumerate(claim.ports):
            is_first = at_address == at_port == 0
            uid = claim.uid if is_first else f"{claim.uid}:{port}/{protocol}/{address.version}"
            yield {"vip": str(address), "port": port, "type": protocol, "uid": uid, "serviceName": claim.key[1]}


def _entries(config_map: JsonObject) -> list[JsonObject]:
    """Return the entries of a ConfigMap; text that is no such list has none."""
    try:
        found = json.loads(fields.text(config_map, "data", KEY) or "{}")
    except ValueError, RecursionError:
        return []
    return [as_mapping(entry) for entry in as_sequence(as_mapping(found).get("services"))]
