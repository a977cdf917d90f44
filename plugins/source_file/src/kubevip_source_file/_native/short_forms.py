"""Expands the short forms of list entries: a backend as "HOST:PORT" or a URL, and a virtual IP as a bare address."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import ip_address
from typing import cast

_HOST_AND_PORT = re.compile(r"(?:\[([0-9A-Fa-f:.]+)\]|([^:/,\s]+)):([0-9]{1,5})")


def expand_backends(balancer: Mapping[str, object]) -> Mapping[str, object]:
    """Return a load balancer whose `backends` are a list of mappings, as far as they have a known short form."""
    given = balancer.get("backends")
    if isinstance(given, str) and _HOST_AND_PORT.fullmatch(given):
        given = [given]
    if not isinstance(given, list):
        return balancer
    return {**balancer, "backends": [_expand_backend(entry) for entry in cast("list[object]", given)]}


def _expand_backend(entry: object) -> object:
    """Return an entry of `backends` with separate keys for its address and port. Other forms are not changed."""
    if isinstance(entry, str):
        return _expand_backend({"url" if "://" in entry else "address": entry})
    if not isinstance(entry, Mapping):
        return entry
    keys = cast("Mapping[str, object]", entry)
    address = keys.get("address")
    found = _HOST_AND_PORT.fullmatch(address) if isinstance(address, str) and "port" not in keys else None
    return keys if found is None else {**keys, "address": found[1] or found[2], "port": int(found[3])}


def expand_vip(entry: str | Mapping[str, object], index: int) -> Mapping[str, object]:
    """Return an entry of `virtualIPs` as a mapping. Without a name, the virtual IP is named after its address."""
    keys: Mapping[str, object] = {"address": entry} if isinstance(entry, str) else entry
    address = keys.get("address")
    if "name" in keys:
        return keys
    name = name_after(str(address).partition("/")[0].strip())
    return {**keys, "name": name or f"entry-{index}"}  # an invalid address gets its own error


def name_after(address: str) -> str:
    """Return the name of a virtual IP that has none: 192.0.2.75, or 2001-db8--75. Return "" for an invalid address."""
    try:
        return str(ip_address(address)).replace(":", "-")
    except ValueError:
        return ""
