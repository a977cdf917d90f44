"""Parses the optional prefix length in the address of a virtual IP, such as 24 in 192.168.0.75/24."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Network, ip_address, ip_interface
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip import IPAddress

_NETMASK = re.compile(r"[0-9]+(\.[0-9]+){3}")


def split_prefix(data: Mapping[str, object], key: str) -> tuple[Mapping[str, object], str]:
    """Split the prefix length off `data[key]`.

    Return `data` with the bare address under `key`, and the text after the slash. That text is "" if there is no slash.
    """
    value = data.get(key)
    if not isinstance(value, str) or "/" not in value:
        return data, ""
    address, _, prefix = value.partition("/")
    try:
        ip_address(address.strip())
    except ValueError:  # not an IP address, such as a URL; validation later rejects the whole value
        return data, ""
    return {**data, key: address.strip()}, prefix.strip() or "nothing"


def prefix_length(address: IPAddress, text: str) -> int | None:
    """Parse `text` as the prefix length of `address`. Return None if `text` is empty or is a host prefix (32 or 128).

    :raises ValueError: if `text` is not a valid prefix length, or if `address` would be the network address or the
        broadcast address of the subnet.
    """
    if not text:
        return None
    max_length = address.max_prefixlen
    if not (text.isascii() and text.isdigit() and len(text) <= 3 and 1 <= int(text) <= max_length):
        raise ValueError(
            f'expected a prefix length of 1-{max_length} after the "/", got "{text[:40]}"{_netmask_hint(text)}'
        )
    length = int(text)
    if length >= max_length - 1:
        return None if length == max_length else length
    network = ip_interface((address.packed, length)).network
    if address == network.network_address:
        raise ValueError(f"{address} is the address of the subnet {network} itself: name one that is in it")
    if isinstance(network, IPv4Network) and address == network.broadcast_address:
        raise ValueError(f"{address} is the broadcast address of {network}: no machine can use it")
    return length


def prefix_in(variable: str, address: IPAddress) -> str:
    """Return the prefix length that a kube-vip environment variable gives for `address`, or "" for the default.

    :param variable: the variable's value, such as "24", "32,128" (for IPv4 and IPv6) or "auto".
    """
    parts = [part.strip().removeprefix("/") for part in variable.split(",")]
    prefix = parts[-1] if address.version == 6 else parts[0]
    is_default = prefix == "auto" or (address.version == 6 and parts == ["32"])
    return "" if is_default else prefix


def _netmask_hint(text: str) -> str:
    """If `text` is a netmask, return a hint with the equivalent prefix length. Otherwise return ""."""
    if not _NETMASK.fullmatch(text):
        return ""
    try:
        return f" (write /{IPv4Network(f'0.0.0.0/{text}').prefixlen})"
    except ValueError:
        return ""
