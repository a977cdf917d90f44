"""Checks the values of BGP settings: AS numbers, addresses, communities, passwords and timers. Standard library only.

Users write these values in the configuration, in options of `kubevip manifest`, in MetalLB's objects and in annotations
of a Node. All of them end up in the settings of the BGP plugin, where one invalid value would end all BGP sessions. So
every place uses these checks. They raise ValueError with a message for users, to which the caller adds the key's name.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_UINT32 = 2**32 - 1
MAX_COMMUNITIES = 64
#: The limit of Linux for a TCP MD5 password (TCP_MD5SIG_MAXKEYLEN).
MAX_PASSWORD_BYTES = 80

# The minimum and the maximum of each number.
HOLD_SECONDS = (3, 65535)
MULTIHOP = (1, 255)
BFD_INTERVAL_MS = (10, 60_000)
BFD_MULTIPLIER = (2, 255)
BFD_MINIMUM_TTL = (1, 255)

_MAX_UINT16 = 2**16 - 1
#: Reserved: a router sends this number instead of a 4-byte AS number to a peer that knows only 2 bytes (RFC 6793).
_AS_TRANS = 23456
#: RFC 1997, RFC 7999, RFC 8326
_WELL_KNOWN_COMMUNITIES = {
    "graceful-shutdown": "65535:0",
    "blackhole": "65535:666",
    "no-export": "65535:65281",
    "no-advertise": "65535:65282",
    "no-export-subconfed": "65535:65283",
}


def read_asn(value: int | str) -> int:
    """Return an AS number, which may be given as decimal digits."""
    text = str(value)
    if not text.isdecimal() or not 0 < int(text) <= MAX_UINT32 or int(text) == _AS_TRANS:
        raise ValueError(f"expected the number of an AS (1 to {MAX_UINT32}, but not {_AS_TRANS}), got {value!r:.40}")
    return int(text)


def check_address(address: IPv4Address | IPv6Address) -> None:
    """Check an end of a BGP session, or a next hop. A link-local address passes, but needs an interface beside it."""
    if address.is_unspecified or address.is_multicast:
        raise ValueError(f"{address} is not a plain unicast address")
    if isinstance(address, IPv6Address) and address.scope_id:
        raise ValueError(f"{address!s:.60} is not a plain unicast address; name the interface separately")


def read_peer_address(text: str) -> IPv4Address | IPv6Address:
    """Return an end of a BGP session that is given without an interface, and therefore cannot be link-local."""
    try:
        address = ip_address(text)
    except ValueError:
        raise ValueError(f"expected an IPv4 or IPv6 address, got {text[:60]!r}") from None

    check_address(address)
    if address.version == 6 and address.is_link_local:
        raise ValueError(f"{address} is not a plain unicast address; name an unnumbered peer by its interface")
    return address


def read_router_id(value: IPv4Address | str) -> IPv4Address:
    """Return a router ID: any 32-bit number but 0 (RFC 6286), written as an IPv4 address."""
    try:
        router_id = IPv4Address(value)
    except ValueError:
        raise ValueError(f"expected an IPv4 address, got {value!r:.60}") from None

    if router_id.is_unspecified:
        raise ValueError("0.0.0.0 is not a valid router ID; leave it out")
    return router_id


def check_password(password: str) -> None:
    """Check a password for TCP MD5 (RFC 2385). No message repeats the password."""
    try:
        size = len(password.encode())
    except UnicodeEncodeError:
        raise ValueError("the password is not valid Unicode") from None

    if size > MAX_PASSWORD_BYTES:
        raise ValueError(f"the password is longer than {MAX_PASSWORD_BYTES} bytes")


def read_communities(texts: Sequence[str]) -> tuple[str, ...]:
    """Return the communities of a route as numbers, such as "65535:666" for "blackhole"."""
    if len(texts) > MAX_COMMUNITIES:
        raise ValueError(f"expected at most {MAX_COMMUNITIES} communities, got {len(texts)}")
    return tuple(map(_read_community, texts))


def _read_community(text: str) -> str:
    """Return two numbers for a standard community (RFC 1997), and three for a large community (RFC 8092)."""
    written = _WELL_KNOWN_COMMUNITIES.get(text, text).removeprefix("large:")  # MetalLB's prefix
    parts = written.split(":")
    if len(parts) in (2, 3) and all(re.fullmatch("0*[0-9]{1,10}", it) for it in parts):
        numbers = [int(it) for it in parts]
        if max(numbers) <= (MAX_UINT32 if len(numbers) == 3 else _MAX_UINT16):
            return ":".join(map(str, numbers))

    names = ", ".join(_WELL_KNOWN_COMMUNITIES)
    raise ValueError(f'expected "65000:100" (each at most 65535), "65000:1:2" or one of {names}, got "{text[:40]}"')
