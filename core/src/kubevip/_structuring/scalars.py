"""Converts the plain values of YAML and JSON to the types of configuration classes, strictly.

A value is converted only if it has one meaning: "6443" is a port, as templates write it, but 1 is not true. Each type
has one phrase, so that every refusal reads "expected <phrase>, got <value>".
"""

from __future__ import annotations

import enum
import math
import re
import types
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import attrs
from cattrs import cols

from kubevip._contract.scalars import Duration, IPAddress, Port

#: Longest part of a value that a message repeats.
MAX_SHOWN_LENGTH = 60

SECONDS_PER_UNIT = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_HOST_NAME = re.compile(r"[a-zA-Z][a-zA-Z0-9.-]*")
_LEADING_ZERO = re.compile(r"(?:^|[:.])0[0-9]{1,2}\.[0-9.]+$|\.0[0-9]{1,2}$")  # in an IPv4 address
_DURATION = re.compile(r"(?:[0-9]{1,9}(?:\.[0-9]{1,9})?(?:us|ms|s|m|h))+")
_DURATION_PART = re.compile(r"([0-9.]+)(us|ms|s|m|h)")

#: The words that YAML 1.1 reads as true or false, each with the word that we suggest instead.
_BOOLEANS: Mapping[str, str] = {
    **dict.fromkeys(("yes", "on", "y", "true"), "true"),
    **dict.fromkeys(("no", "off", "n", "false"), "false"),
}

#: The phrase that follows "expected" for each type.
_PHRASES: Mapping[object, str] = {
    str: "a string",
    int: "an integer",
    float: "a number",
    bool: "true or false",
    type(None): "nothing",
    Port: "an integer 1-65535",
    Duration: "a duration like 150ms, 5s or 1m30s",
    IPv4Address: "an IPv4 address",
    IPv6Address: "an IPv6 address",
    IPAddress: "an IPv4 or IPv6 address",
    IPv4Network: "an IPv4 network without host bits",
    IPv6Network: "an IPv6 network without host bits",
    Path: "a path",
}


class Unexpected(ValueError):
    """A value of the wrong type; the message names the right one and the value. `without_value` is for a secret."""

    def __init__(self, expected: str, value: object, reason: str = "") -> None:
        super().__init__(f"expected {expected}, got {show_value(value)}" + (f" ({reason})" if reason else ""))
        remedy = " (quote it)" if isinstance(value, int | float) and "string" in expected else ""
        self.without_value = f"expected {expected}, got {_show_type(value)}{remedy}"


class NoMapping(Unexpected):
    """A value where a mapping is expected. The message hides a text: it may be a mistyped line with a password."""

    def __init__(self, value: object, required_keys: Sequence[str] = ()) -> None:
        example = ", ".join(f"{key}: ..." for key in required_keys)
        super().__init__(f"a mapping like {{{example}}}" if example else "a mapping", value)
        if isinstance(value, str):
            self.args = (self.without_value,)


def _show_type(value: object) -> str:
    if isinstance(value, str):
        return "a string"
    if isinstance(value, int | float):
        return "true or false" if isinstance(value, bool) else "a number"
    return show_value(value)


def key_of(attribute: attrs.Attribute[Any]) -> str:
    """Return the key under which users write a field of a configuration class in a configuration file.

    If the field's metadata has the entry "key", that entry is the key. Otherwise the key is the field's name in
    camelCase.
    """
    key = attribute.metadata.get("key")
    if key is not None:
        return str(key)
    head, *tail = attribute.name.strip("_").split("_")
    return head + "".join(word.capitalize() for word in tail)


def old_key_of(attribute: attrs.Attribute[Any]) -> str | None:
    """Return the former spelling of a field's key, which files may still use: its metadata "old_key"."""
    return attribute.metadata.get("old_key")


def show_value(value: object) -> str:
    """Show a value of the user's in a message, shortened."""
    if value is None:
        return "nothing"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return f'"{value[:MAX_SHOWN_LENGTH]}..."' if len(value) > MAX_SHOWN_LENGTH else f'"{value}"'
    if isinstance(value, int | float):
        return str(value)[:MAX_SHOWN_LENGTH]
    return "a mapping" if isinstance(value, Mapping) else "a list"


def phrase(wanted: Any) -> str:  # Any: a type form
    """Describe the type `wanted` for a message: "an integer 1-65535"."""
    if get_origin(wanted) is Annotated:
        return phrase(get_args(wanted)[0])
    known = _PHRASES.get(wanted)
    if known is not None:
        return known
    if is_union(wanted):
        members = [member for member in get_args(wanted) if member is not type(None)]
        if {IPv4Address, IPv6Address} <= set(members):
            members = [IPAddress, *(member for member in members if member not in (IPv4Address, IPv6Address))]
        return " or ".join(phrase(member) for member in members)
    if is_enum(wanted):
        return "one of " + ", ".join(str(member.value) for member in wanted)
    if is_literal(wanted):
        return "one of " + ", ".join(str(value) for value in get_args(wanted))
    if cols.is_mapping(wanted) or is_class(wanted):
        return "a mapping"
    return "a list" if get_origin(wanted) is tuple else "a value"


def _explain_bad_address(text: str) -> str:
    if _HOST_NAME.fullmatch(text):
        return "a host name is not allowed here; write its address, like 192.168.0.70"
    return "leading zeros are ambiguous" if _LEADING_ZERO.search(text) else ""


def parse_address(value: object, wanted: Any = IPAddress) -> Any:  # Any: a type form, and a value of that type
    """Read an IP address as people write it; no prefix, no zone, no leading zeros, not IPv4-mapped.

    :raises Unexpected: with the expected form, and the mistake in `value`.
    """
    if not isinstance(value, str):
        raise Unexpected(phrase(wanted), value)
    if "/" in value and "://" not in value:
        raise Unexpected(phrase(wanted), value, "without a prefix length")
    if "%" in value:
        raise Unexpected(phrase(wanted), value, "without a zone id")
    try:
        address = ip_address(value)
    except ValueError:
        raise Unexpected(phrase(wanted), value, _explain_bad_address(value)) from None
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        raise Unexpected(phrase(wanted), value, f"write it as {address.ipv4_mapped}")
    if not isinstance(address, wanted):
        raise Unexpected(phrase(wanted), value)
    return address


def parse_duration(value: object) -> Duration:
    """Read a time span ("150ms", "1m30s") as seconds.

    :raises Unexpected: for anything else, a bare number too: its unit would be a guess.
    """
    if not isinstance(value, str) or not _DURATION.fullmatch(value):
        raise Unexpected(_PHRASES[Duration], value)
    return Duration(sum(float(number) * SECONDS_PER_UNIT[unit] for number, unit in _DURATION_PART.findall(value)))


def parse_string(value: object) -> str:
    if not isinstance(value, str):
        raise Unexpected("a string", value, "quote it" if isinstance(value, bool | int | float) else "")
    return value


def parse_secret(value: object) -> str:
    """Read a password, which YAML takes for a number if it has only digits. `str` gives a number as it was written."""
    return str(value) if isinstance(value, int | float) and not isinstance(value, bool) else parse_string(value)


def parse_integer(value: object) -> int:
    number = _read_integer(value)
    if number is None:
        raise Unexpected("an integer", value)
    return number


def parse_number(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise Unexpected("a number", value)
    return float(value)


def parse_bool(value: object) -> bool:
    if not isinstance(value, bool):
        meant = _BOOLEANS.get(value.lower(), "") if isinstance(value, str) else ""
        raise Unexpected("true or false", value, f"write {meant}" if meant else "")
    return value


def parse_port(value: object) -> Port:
    number = _read_integer(value)
    if number is None or not 1 <= number <= 65535:
        raise Unexpected(_PHRASES[Port], value)
    return Port(number)


def _read_integer(value: object) -> int | None:
    if isinstance(value, str):
        return int(value) if re.fullmatch(r"-?[0-9]{1,18}", value) else None
    return int(value) if isinstance(value, int) and not isinstance(value, bool) else None


def parse_network(value: object, wanted: type) -> IPv4Network | IPv6Network:
    try:
        network = ip_network(parse_string(value))
    except ValueError:
        raise Unexpected(phrase(wanted), value) from None
    if not isinstance(network, wanted):
        raise Unexpected(phrase(wanted), value)
    return network


def parse_path(value: object) -> Path:
    text = parse_string(value)
    if not text or "\0" in text:
        raise Unexpected("a path", value)
    return Path(text)


def parse_enum(value: object, wanted: type[enum.Enum]) -> enum.Enum:
    for member in wanted:
        if type(member.value) is type(value) and member.value == value:
            return member
    raise Unexpected(phrase(wanted), value)


def parse_literal(value: object, wanted: Any) -> object:  # Any: a type form
    for allowed in get_args(wanted):
        # Quotes make no difference: `version: "2"` is 2, and `minVersion: 1.3` is "1.3".
        if isinstance(value, str | int | float) and str(allowed) == str(value):
            return allowed
    raise Unexpected(phrase(wanted), value)


def is_union(wanted: object) -> bool:
    return get_origin(wanted) in (Union, types.UnionType)


def is_enum(wanted: object) -> bool:
    return isinstance(wanted, type) and issubclass(wanted, enum.Enum)


def is_class(wanted: object) -> bool:
    return isinstance(wanted, type) and attrs.has(wanted)


def is_list(wanted: object) -> bool:
    return get_origin(wanted) is tuple and get_args(wanted)[-1] is Ellipsis


def is_literal(wanted: object) -> bool:
    return get_origin(wanted) is Literal
