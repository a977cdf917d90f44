"""Builds the converter that turns plain YAML values into the configuration classes of plugins.

It is a cattrs converter (cattrs calls this "structuring") with strict hooks: unknown keys are errors, and no value is
guessed. `structure.py` uses the converter, and turns its errors into messages for the user.

A hook takes a value and the expected type. Each `_..._hook` function below makes the hook for one kind of type. Types
are annotated as Any, because Python has no annotation for a type expression.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import Path
from typing import Any, cast, get_args

import attrs
from cattrs import BaseValidationError, Converter, cols
from cattrs.gen import make_dict_structure_fn, override

from kubevip._contract.roles import CommandLine, Secret
from kubevip._contract.scalars import Duration, Port
from kubevip._structuring import hints, scalars
from kubevip._structuring.scalars import NoMapping, Unexpected, key_of, old_key_of, phrase

_Hook = Callable[[Any, Any], Any]


def _class_hook(wanted: Any, converter: Converter) -> _Hook:
    """Structure an attrs class: camelCase keys, no unknown ones, and each validator at the key of its own field."""

    def hook_of(field: attrs.Attribute[Any]) -> _Hook | None:
        check = field.validator
        if check is None:
            return None

        def hook(value: Any, expected: Any) -> Any:
            result = converter.structure(value, expected)
            check(None, field, result)
            return result

        return hook

    fields = [field for field in attrs.fields(attrs.resolve_types(wanted)) if field.init]
    overrides = {field.name: override(rename=key_of(field), struct_hook=hook_of(field)) for field in fields}
    required = [key_of(field) for field in fields if field.default is attrs.NOTHING]
    renamed = {old: key_of(field) for field in fields if (old := old_key_of(field))}
    # Type checkers take the overrides for the function's own options, with which they share the keyword arguments.
    make: Any = make_dict_structure_fn
    inner: _Hook = make(wanted, converter, **overrides)

    def hook(value: Any, expected: Any) -> Any:
        if not isinstance(value, Mapping):
            raise NoMapping(value, required)
        return inner(_with_current_keys(cast("Mapping[str, Any]", value), renamed), expected)

    return hook


def _with_current_keys(given: Mapping[str, Any], renamed: Mapping[str, str]) -> Mapping[str, Any]:
    """Return `given` with each old key replaced by its current spelling, which `renamed` has."""
    for old, current in renamed.items():
        if old in given and current in given:
            raise ValueError(f'{old}: this is the old name of "{current}", which is also set; remove one of the two')
    return {renamed.get(key, key): value for key, value in given.items()} if renamed else given


def _union_hook(wanted: Any, converter: Converter) -> _Hook:
    """Structure `A | B`: by the shape of the value where that decides, else by the first member that takes it."""
    members = [member for member in get_args(wanted) if member is not type(None)]
    is_optional = len(members) < len(get_args(wanted))

    def hook(value: Any, expected: Any) -> Any:
        if value is None and is_optional:
            return None
        shape = _describe_shape(value)
        fitting = [member for member in members if not shape or phrase(member) == shape]
        if len(fitting) == 1 and (shape or len(members) == 1):
            return converter.structure(value, fitting[0])  # its own message says more
        if isinstance(value, str) and set(members) == {IPv4Address, IPv6Address}:
            return scalars.parse_address(value)
        if isinstance(value, str) and str in members:  # where text is allowed, digits in quotes stay text
            fitting = [member for member in fitting if member not in (int, Port)]
        for member in fitting:
            try:
                return converter.structure(value, member)
            except BaseValidationError, ValueError, TypeError:
                continue  # the next member may take it
        raise Unexpected(phrase(expected), cast("object", value))

    return hook


def _describe_shape(value: object) -> str:
    """Return the result of `phrase` for the types that could hold `value`; "" for a scalar."""
    if isinstance(value, Mapping):
        return "a mapping"
    return "a list" if isinstance(value, list | tuple) else ""


def _list_hook(wanted: Any, converter: Converter) -> _Hook:
    """Structure `tuple[X, ...]`. For a single value instead of a list, the error proposes the list to write."""
    inner = cols.homogenous_tuple_structure_factory(wanted, converter)

    def hook(value: Any, expected: Any) -> Any:
        if not isinstance(value, list | tuple):
            alone = cast("object", value)
            proposal = next((it for it in hints.guess_lists(alone) if _is_valid(it, expected, inner)), None)
            raise Unexpected("a list", alone, hints.propose_list(proposal))
        return inner(value, expected)

    return hook


def _is_valid(value: object, expected: Any, hook: _Hook) -> bool:
    try:
        hook(value, expected)
    except BaseValidationError, ValueError, TypeError:
        return False
    return True


def _command_hook(wanted: Any, converter: Converter) -> _Hook:
    """Structure a command line, which must be a list. For a string, the error proposes the equivalent list."""

    def hook(value: object, expected: Any) -> Any:
        if isinstance(value, str):
            raise Unexpected("a list", value, hints.propose_list(hints.split_command(value)))
        return converter.structure(value, tuple[str, ...])

    return hook


def _mapping_hook(wanted: Any, converter: Converter) -> _Hook:
    inner: _Hook = cols.mapping_structure_factory(wanted, converter)  # pyright: ignore[reportUnknownMemberType]

    def hook(value: object, expected: Any) -> Any:
        if not isinstance(value, Mapping):
            raise NoMapping(value)
        return inner(value, expected)  # pyright: ignore[reportUnknownArgumentType] - its types are unknown

    return hook


def new_converter() -> Converter:
    """Return a converter with these rules and no others."""
    converter = Converter(forbid_extra_keys=True, detailed_validation=True)
    # Registered from the general to the special: the last one that fits is taken.
    converter.register_structure_hook_factory(scalars.is_class)(_class_hook)
    converter.register_structure_hook_factory(scalars.is_list)(_list_hook)
    converter.register_structure_hook_factory(cols.is_mapping)(_mapping_hook)
    converter.register_structure_hook_factory(scalars.is_union)(_union_hook)
    converter.register_structure_hook_factory(lambda wanted: wanted == CommandLine)(_command_hook)
    converter.register_structure_hook_func(scalars.is_enum, scalars.parse_enum)
    converter.register_structure_hook_func(scalars.is_literal, scalars.parse_literal)
    converter.register_structure_hook_func(lambda wanted: wanted is object, lambda value, _: value)
    # cattrs has converting hooks of its own for these classes, which only hooks of the same form replace.
    for cls, parse in _SCALARS.items():
        converter.register_structure_hook(cls, _scalar_hook(parse))
    converter.register_structure_hook_func(lambda wanted: wanted == Secret, _without_type(scalars.parse_secret))
    converter.register_structure_hook_func(lambda wanted: wanted is Port, _without_type(scalars.parse_port))
    converter.register_structure_hook_func(lambda wanted: wanted is Duration, _without_type(scalars.parse_duration))
    converter.register_structure_hook_func(lambda wanted: wanted in (IPv4Address, IPv6Address), scalars.parse_address)
    converter.register_structure_hook_func(lambda wanted: wanted in (IPv4Network, IPv6Network), scalars.parse_network)
    return converter


_SCALARS: Mapping[type, Callable[[object], object]] = {
    str: scalars.parse_string,
    int: scalars.parse_integer,
    float: scalars.parse_number,
    bool: scalars.parse_bool,
    Path: scalars.parse_path,
}


def _scalar_hook(parse: Callable[[object], object]) -> _Hook:
    """Use `parse` for the class itself; cattrs also calls a class's hook for its subclasses StrEnum and IntEnum."""
    return lambda value, expected: scalars.parse_enum(value, expected) if scalars.is_enum(expected) else parse(value)


def _without_type(parse: Callable[[object], object]) -> _Hook:
    return lambda value, _: parse(value)
