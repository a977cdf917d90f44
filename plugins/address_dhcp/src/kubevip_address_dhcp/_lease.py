"""A DHCP client's identity and its lease, and the functions that validate and serialize them. No I/O.

kubevip asks a DHCP server for the address of a virtual IP under an identity of its own. It stores the lease as JSON, in
a file or in the status of a Kubernetes Service, so that a restart or another node can continue the lease.
"""

from __future__ import annotations

import hashlib
import json
import math
import re
from ipaddress import IPv4Address

from attrs import frozen


@frozen(kw_only=True)
class Identity:
    """How the DHCP server identifies a virtual IP. All nodes use the same identity, so all get the same address.

    The hardware address appears only in the messages, and no interface has it. `interface` is a name, or "auto".
    `client_id` is the client identifier for a new lease (RFC 2132 9.14); "" means the hardware address. A server looks
    up a lease by this identifier first (RFC 2131 4.2), so a lease keeps the identifier that it was obtained with.
    """

    hardware_address: str
    host_name: str = ""
    interface: str = "auto"
    client_id: str = ""


@frozen(kw_only=True)
class Lease:
    """An address that `server` gave to the client `hardware_address`, until `ends_at` (seconds since 1970).

    `via` is the MAC address of the server, or of its relay. `client_id` is as in `Identity`.
    """

    address: IPv4Address
    ends_at: float
    hardware_address: str
    server: IPv4Address
    via: str
    client_id: str = ""


def make_hardware_address(seed: str) -> str:
    """Return a locally administered unicast MAC address that depends on `seed` alone."""
    return (b"\x02" + hashlib.sha256(seed.encode()).digest()[:5]).hex(":")


def read_hardware_address(text: str) -> str:
    """Return a unicast MAC address in lower case.

    :raises ValueError: when the text is not such an address.
    """
    if not re.fullmatch(r"[0-9a-f][02468ace](:[0-9a-f]{2}){5}", text.lower()):
        raise ValueError(f'expected a unicast MAC address such as 02:00:00:12:34:56, got "{text[:40]}"')
    return text.lower()


def read_host_name(text: str) -> str:
    """Return the first label of a host name: the server adds its own domain.

    :raises ValueError: when the text is no host name (RFC 1123).
    """
    label = text.partition(".")[0].lower()
    if not re.fullmatch(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?", label):
        raise ValueError(f'expected a host name (1-63 of a-z, 0-9, "-"), got "{text[:80]}"')
    return label


def read_client_id(text: str) -> str:
    """Return a host name as a client identifier: unchanged, since the server compares its bytes.

    :raises ValueError: when the text does not fit into the option.
    """
    if not re.fullmatch(r"[!-~]{0,255}", text):
        raise ValueError(f'expected a host name of at most 255 ASCII characters, got "{text[:80]}"')
    return text


def write_lease(lease: Lease) -> str:
    """Return a lease as JSON, for a file or the status of a Service."""
    names = {"hardwareAddress": lease.hardware_address, "server": str(lease.server), "via": lease.via}
    names |= {"clientId": lease.client_id} if lease.client_id else {}
    return json.dumps({"address": str(lease.address), "endsAt": int(lease.ends_at), **names})


def read_lease(text: str) -> Lease | None:
    """Return the lease that `write_lease` wrote; None for any other text."""
    try:
        found = json.loads(text)
        lease = Lease(
            address=IPv4Address(found["address"]),
            ends_at=float(found["endsAt"]),
            hardware_address=read_hardware_address(found["hardwareAddress"]),
            server=IPv4Address(found["server"]),
            via=read_hardware_address(found["via"]),
            client_id=read_client_id(found.get("clientId", "")),
        )
    except ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError:
        return None
    return lease if math.isfinite(lease.ends_at) else None
