"""Parses the configuration key `listen` of the plugins that serve HTTP, such as "127.0.0.1:2112" or "[::1]:2112"."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address

from kubevip import Port, Socket


def split(listen: str) -> tuple[IPv4Address | IPv6Address, int]:
    """Split `listen` into its address and port.

    :raises ValueError: `listen` is not an IP address with a port.
    """
    host, _, port = listen.rpartition(":")
    is_in_brackets = host.startswith("[") and host.endswith("]")
    try:
        address = ip_address(host[1:-1] if is_in_brackets else host)
        number = int(port) if port.isascii() and port.isdigit() else 0
    except ValueError:
        address = None
        number = 0
    if address is None or not 0 < number < 1 << 16 or (address.version == 6) != is_in_brackets:
        raise ValueError(
            f'expected an address and a port such as "127.0.0.1:2112" or "[::1]:2112", got "{listen[:80]}"'
        )
    return address, number


def check_listen(_: object, __: object, listen: str) -> None:
    """Validate `listen`. This is an attrs validator."""
    split(listen)


def socket_of(listen: str) -> Socket:
    """Return the socket that `listen` describes, which a plugin declares to kubevip in `Provider.sockets`."""
    address, port = split(listen)
    return Socket(address=None if address.is_unspecified else address, port=Port(port))
