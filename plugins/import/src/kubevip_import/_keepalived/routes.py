"""Converts keepalived's `virtual_routes`, which use the syntax of `ip route`, for `kubevip import`.

A `Statement` is one line of keepalived.conf, and a `Section` is a mapping of the YAML output.
`draft.remark_lost` reports a line that cannot be converted.
"""

from __future__ import annotations

import re
from ipaddress import ip_network
from typing import TYPE_CHECKING

from kubevip_import._draft import parse_address, without_empty

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

_TYPES = ("unicast", "blackhole", "unreachable", "prohibit")
#: The words that take one argument, with kubevip's key for it.
_KEYS = {
    "to": "to",
    "via": "via",
    "gw": "via",
    "dev": "interface",
    "src": "source",
    "table": "table",
    "metric": "metric",
    "preference": "metric",
    "priority": "metric",
    "scope": "scope",
}
_TABLES = {"main": 254, "default": 253}


def read_routes(block: Statement, aliases: Mapping[str, str], draft: Draft) -> Iterator[tuple[Section, bool]]:
    """Yield each route of an instance, and whether the instance tracks the route's interface.

    Each route is a line of `virtual_routes`, such as `10.1.0.0/16 via 10.0.0.1 dev eth0`.

    :param aliases: maps each virtual interface (`use_vmac`) to its real interface.
    """
    for entry in block.entries("virtual_routes"):
        try:
            route = _read_route(_read_words(entry))
        except ValueError:
            draft.remark_lost(entry, "a route has a destination, and one via, dev, src, metric and table by its number")
            continue
        if route.get("interface") in aliases:
            route["interface"] = aliases[route["interface"]]
        yield route, "interface" in route and "no_track" not in entry.words


def _read_words(entry: Statement) -> dict[str, str]:
    """Return the values of a line by kubevip's keys.

    For example, `10.1.0.0/16 dev eth0` gives `{"to": "10.1.0.0/16", "interface": "eth0"}`.

    :raises ValueError: when the line has a key twice, or an unknown word, which looks like a second destination.
    """
    arguments: dict[str, str] = {}
    words = (it for it in entry.words if it != "no_track")
    for word in words:
        key = _KEYS.get(word, "type" if word in _TYPES else "to")
        if key in arguments:
            raise ValueError(word)
        arguments[key] = next(words, "") if word in _KEYS else word
    return arguments


def _read_route(arguments: Mapping[str, str]) -> Section:
    """Return a route as the configuration has it.

    :raises ValueError: when kubevip cannot make this route.
    """
    addresses = {key: parse_address(arguments[key]) for key in ("via", "source") if key in arguments}
    is_ipv6 = arguments.get("to") == "default6" or any(it and it.version == 6 for it in addresses.values())
    default = "::/0" if is_ipv6 else "0.0.0.0/0"
    to = ip_network(
        default if arguments.get("to") in ("default", "default6") else arguments.get("to", ""), strict=False
    )
    kind = arguments.get("type", "unicast")
    interface = arguments.get("interface")
    table = arguments.get("table", "main")
    scopes = ("global", "universe") if "via" in arguments or interface is None else ("global", "universe", "link")
    if (
        any(it is None or it.version != to.version for it in addresses.values())
        or (kind == "unicast") != ("via" in arguments or interface is not None)
        or (interface is not None and not re.fullmatch(r"[\w.-]{1,15}", interface, re.ASCII))
        or arguments.get("scope", "global") not in scopes
    ):
        raise ValueError(to)
    return without_empty(
        {
            "to": str(to),
            **{key: str(it) for key, it in addresses.items()},
            "interface": interface,
            "table": None if table == "main" else _TABLES.get(table) or int(table),
            "metric": int(arguments.get("metric", 0)) or None,
            "type": None if kind == "unicast" else kind,
        }
    )
