"""Reads the prefix length that the address of a virtual IP may have: 192.168.0.75/24."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Network, ip_address, ip_interface
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip import IPAddress

_NETMASK = re.compile(r"[0-9]+(\.[0-9]+){3}")


def split_prefix(data: Mapping[str, object], key: str) -> tuple[Mapping[str, object], str]:
    """Return `data` with the address at `key` alone, and the text behind its slash, "" if there is none."""
    value = data.get(key)
    if not isinstance(value, str) or "/" not in value:
        return data, ""
    address, _, prefix = value.partition("/")
    try:
        ip_address(address.strip())
    except ValueError:  # a URL, or anything else that is refused as a whole
        return data, ""
    return {**data, key: address.strip()}, prefix.strip() or "nothing"


def prefix_length(address: IPAddress, text: str) -> int | None:
    """Return the length that `text` says, None for an address that stands for itself alone.

    :raises ValueError: when `text` is no prefix length, or makes the address the subnet's own or its broadcast address.
    """
    if not text:
        return None
    longest = address.max_prefixlen
    if not (text.isascii() and text.isdigit() and len(text) <= 3 and 1 <= int(text) <= longest):
        raise ValueError(f'expected a prefix length of 1-{longest} behind the "/", got "{text[:40]}"{_meant(text)}')
    length = int(text)
    if length >= longest - 1:
        return None if length == longest else length
    network = ip_interface((address.packed, length)).network
    if address == network.network_address:
        raise ValueError(f"{address} is the address of the subnet {network} itself: name one that is in it")
    if isinstance(network, IPv4Network) and address == network.broadcast_address:
        raise ValueError(f"{address} is the broadcast address of {network}: no machine can have it")
    return length


def prefix_in(variable: str, address: IPAddress) -> str:
    """Return the prefix length for `address` in a variable of kube-vip: "24", "32,128" (IPv4 and IPv6) or "auto"."""
    parts = [part.strip().removeprefix("/") for part in variable.split(",")]
    said = parts[-1] if address.version == 6 else parts[0]
    is_default = said == "auto" or (address.version == 6 and parts == ["32"])
    return "" if is_default else said


def _meant(text: str) -> str:
    """Name the prefix length that a netmask stands for."""
    if not _NETMASK.fullmatch(text):
        return ""
    try:
        return f" (write /{IPv4Network(f'0.0.0.0/{text}').prefixlen})"
    except ValueError:
        return ""
