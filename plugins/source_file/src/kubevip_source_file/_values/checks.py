"""Validates addresses, names and backend URLs in the configuration, beyond checking their types.

A function that takes `(_, attribute, value)` is an attrs validator, and raises `ValueError` with a message for the
user.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from kubevip import Backend, why_unusable

if TYPE_CHECKING:
    from attrs import Attribute

    from kubevip import IPAddress

#: The kernel allows 15 bytes without "/" or white space (dev_valid_name). This pattern is stricter, so that a name is
#: also safe in shell commands and firewall rules.
_INTERFACE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_LABEL = r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"  # RFC 1123 2.1, plus "_" for container names
_HOST_NAME = re.compile(rf"(?=.{{1,253}}$){_LABEL}(\.{_LABEL})*\.?")
_HAS_CREDENTIALS = re.compile(r"[^/]*@|[^/]*:(?!\d+/).*@")  # a password may contain a "/"
_BROADCAST = IPv4Address("255.255.255.255")
DEFAULT_PORTS = {"http": 80, "https": 443}


def why_not_one_host(address: IPAddress) -> str:
    """Return why `address` cannot identify a single host, or "" if it can."""
    if address.is_unspecified:
        return f"{address} means any address; name one"
    if address.is_multicast:
        return f"{address} is a multicast address"
    if address == _BROADCAST:
        return f"{address} is the broadcast address"
    return ""


def virtual_address(_: object, attribute: Attribute[Any], address: IPAddress) -> None:
    """Validate the address of a virtual IP."""
    why = why_unusable(address)
    if why:
        raise ValueError(f"{address} {why}")


def host_address(_: object, attribute: Attribute[Any], address: IPAddress | None) -> None:
    """Validate the address of a member or backend. It must identify a single host, which may be the local host."""
    if address is not None and (why := why_not_one_host(address)):
        raise ValueError(why)


def backend_host(_: object, attribute: Attribute[Any], host: IPAddress | str | None) -> None:
    """Validate the IP address or host name of a backend.

    A name whose last label starts with a digit is rejected, because such a name is usually a mistyped IP address.
    """
    if not isinstance(host, str):
        host_address(_, attribute, host)
    elif not _HOST_NAME.fullmatch(host) or re.search(r"^\d+$|\.\d[^.]*\.?$", host):
        hint = "; write the port once, like 192.168.0.81:8080" if re.fullmatch(r"[^:]+:\d+", host) else ""
        raise ValueError(f'expected an IPv4 or IPv6 address, or a host name, got "{host[:80]}"{hint}')


def interface_name(_: object, attribute: Attribute[Any], name: str) -> None:
    """Validate the name of a network interface. The value "auto" is also valid."""
    if not _INTERFACE.fullmatch(name):
        raise ValueError(
            f'expected the name of a network interface (1-15 of a-z, 0-9, ".", "_", "-"), got "{name[:40]}"'
        )


def object_name_problem(name: str) -> str:
    """Return why `name` is invalid for a virtual IP, group, member or provider instance, or "" if it is valid.

    These names are restricted because users type them in commands, tables show them, and peers receive them.
    """
    if _NAME.fullmatch(name):
        return ""
    return f'expected a name (1-63 of a-z, 0-9, ".", "_", "-"), got "{name[:80]}"'


def object_name(_: object, attribute: Attribute[Any], name: str) -> None:
    """Validate the name of a virtual IP, group, member or provider instance."""
    message = object_name_problem(name)
    if message:
        raise ValueError(message)


def free_text_problem(name: str) -> str:
    """Return why `name` is invalid for a load balancer, or "" if it is valid. Any short printable line is valid."""
    if name.strip() and name.isprintable() and len(name) <= 200:
        return ""
    return f"expected a name of up to 200 printable characters, got {name[:80]!r}"


def free_text(_: object, attribute: Attribute[Any], name: str) -> None:
    """Validate the name of a load balancer."""
    message = free_text_problem(name)
    if message:
        raise ValueError(message)


def backend_url(text: str, port_beside: int | None = None) -> Backend:
    """Parse the URL of a backend.

    :param port_beside: the backend's `port` key. It applies if the URL has no port. If both are missing, the scheme's
        default port applies.
    :raises ValueError: unless the URL has the form http(s)://HOST[:PORT][/PATH].
    """
    expected = "expected a URL like http://192.168.0.81:8080"
    if _HAS_CREDENTIALS.match(text.split("://", 1)[-1]):  # test first: urlsplit's errors would show a password
        raise ValueError(f"{expected}, without a user and password")
    try:
        url = urlsplit(text)
        host = url.hostname
        port = url.port
    except ValueError as error:
        raise ValueError(f'{expected}, got "{text[:80]}" ({error})') from None
    if url.scheme not in DEFAULT_PORTS or not host or not text.isascii() or any(character <= " " for character in text):
        raise ValueError(f'{expected}, got "{text[:80]}"')
    if url.query or url.fragment:
        raise ValueError(f'{expected}, without a query or fragment, got "{text[:80]}"')
    if port == 0:
        raise ValueError(f'{expected}, got "{text[:80]}" (port 0)')
    _check_host(host, text)
    return Backend(address=host, port=port or port_beside or DEFAULT_PORTS[url.scheme], url=text)


def _check_host(host: str, text: str) -> None:
    try:
        address: IPAddress = IPv6Address(host) if ":" in host else IPv4Address(host)
    except ValueError:
        if not _HOST_NAME.fullmatch(host) or host.replace(".", "").isdigit():
            raise ValueError(f'expected a host in the URL, got "{text[:80]}"') from None
        return
    why = why_not_one_host(address)
    if why:
        raise ValueError(why)
