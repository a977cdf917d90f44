"""Converts values to plain JSON-compatible data and back, for frames and for the disk.

An attrs value becomes an object of its fields; a value of a union of several classes a list of its class and its
fields. Unknown fields are ignored, so that a later version may add some; everything else that is not as it should be
raises ShapeError and nothing else.
"""

from __future__ import annotations

import types
from collections import deque
from collections.abc import Callable, Mapping
from functools import cache, partial
from operator import attrgetter
from typing import Any, TypeVar, Union, get_args, get_origin, get_type_hints

import attrs

_LONGEST_NAME = 253
LONGEST_LIST = 8192
#: The items of a long list about groups are mostly alike, but for their `group`. So the other fields of so many recent
#: items are kept, to be written or parsed once.
_RECENT_ITEMS = 8

T = TypeVar("T")
Parser = Callable[[Any], Any]  # takes what JSON gave, which can be anything; hence Any


class ShapeError(ValueError):
    """Data that is not the value that it should be; the message says what is wrong with it."""


def to_plain(value: Any) -> Any:
    """Return a value as JSON-compatible data. Any: all types that messages are made of."""
    kind: type[Any] = value.__class__
    if kind in _PLAIN_PARSERS or value is None:
        return value
    if kind is tuple:
        if len(value) > _RECENT_ITEMS and hasattr(value[0], "group"):
            return _write_about_groups(value)
        return [to_plain(item) for item in value]
    if kind is dict:
        return {key: to_plain(item) for key, item in value.items()}
    fields = {name: write(getattr(value, name)) for name, write in writers(kind)}  # type: ignore[arg-type]
    for name in _left_out_when_empty(kind):  # type: ignore[arg-type]
        if not fields[name]:
            del fields[name]
    return fields


def _write_about_groups(items: tuple[Any, ...]) -> list[dict[str, Any]]:
    others_of = attrgetter(*[field.name for field in attrs.fields(items[0].__class__) if field.name != "group"])
    write = _remembering(to_plain)
    return [{**write(others_of(item), item), "group": item.group} for item in items]


def _parse_about_groups(cls: type[Any], value: Any) -> tuple[Any, ...]:
    read = _remembering(partial(parse_fields, cls))

    def parse_item(item: Any) -> Any:
        fields = read({**parse_dict(item, cls.__name__), "group": ""}, item)
        return build(cls, {**fields, "group": parse_name(item.get("group"))})

    return _parse_list(value, parse_item)


def _remembering(convert: Parser) -> Callable[[object, Any], dict[str, Any]]:
    """Return a function of a key and an item: it converts the item, unless a recent one had an equal key."""
    recent = deque[tuple[object, dict[str, Any]]](maxlen=_RECENT_ITEMS)

    def converted(key: object, item: Any) -> dict[str, Any]:
        for known, fields in recent:
            if known == key:
                return fields
        recent.appendleft((key, convert(item)))
        return recent[0][1]

    return converted


def parse(cls: type[T], data: Any) -> T:
    """Return the value of `cls` that `data` is.

    :raises ShapeError: when it is none.
    """
    return build(cls, parse_fields(cls, data))


def parse_name(value: Any) -> str:
    """Return a short string.

    :raises ShapeError: when it is none.
    """
    if isinstance(value, str) and len(value) <= _LONGEST_NAME:
        return value
    raise ShapeError("expected a short string")


def parse_dict(value: Any, what: str) -> dict[str, Any]:
    """Return an object; `what` it is, for the message.

    :raises ShapeError: when it is none.
    """
    if not isinstance(value, dict):
        raise ShapeError(f"{what}: expected an object")
    fields: dict[str, Any] = value  # pyright: ignore[reportUnknownVariableType]  -- JSON has no other keys
    return fields


def _parse_int(value: Any) -> int:
    if type(value) is int:  # and not bool
        return value
    raise ShapeError("expected an integer")


def _parse_float(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not -1e15 < value < 1e15:
        raise ShapeError("expected a number")
    return float(value)


def _parse_bool(value: Any) -> bool:
    if not isinstance(value, bool):
        raise ShapeError("expected true or false")
    return value


def _parse_list(value: Any, parse_item: Parser) -> tuple[Any, ...]:
    if not isinstance(value, list):
        raise ShapeError("expected a list")
    items: list[Any] = value  # pyright: ignore[reportUnknownVariableType]
    if len(items) > LONGEST_LIST:
        raise ShapeError("expected a shorter list")
    return tuple(map(parse_item, items))


def _parse_mapping(value: Any, parse_item: Parser) -> dict[str, Any]:
    fields = parse_dict(value, "mapping")
    if len(fields) > LONGEST_LIST:
        raise ShapeError("expected fewer fields")
    return {parse_name(key): parse_item(item) for key, item in fields.items()}


def parse_fields(cls: type[Any], data: Any) -> dict[str, Any]:
    """Return the fields of a value of `cls` that `data` is, not yet held against one another.

    :raises ShapeError: when one of them is missing, or not what it should be.
    """
    fields = parse_given(cls, data)
    for name, _, is_required in _field_parsers(cls):  # type: ignore[arg-type]
        if is_required and name not in fields:
            raise ShapeError(f"{cls.__name__}: {name} is missing")
    return fields


def parse_given(cls: type[Any], data: Any) -> dict[str, Any]:
    """Return the same of those fields that are there, whatever others a value needs.

    :raises ShapeError: when one is not what it should be.
    """
    given = parse_dict(data, cls.__name__)
    return {
        name: parse_field(given[name])
        for name, parse_field, _ in _field_parsers(cls)  # type: ignore[arg-type]
        if name in given
    }


def build(cls: type[T], fields: Mapping[str, Any]) -> T:
    """Return the value of `cls` that has these fields.

    :raises ShapeError: when one is out of range.
    """
    try:
        return cls(**fields)
    except ShapeError:
        raise
    except ValueError as error:  # of a validator
        raise ShapeError(f"{cls.__name__}: {error.args[0] if error.args else error}") from None


@cache
def _field_parsers(cls: type[Any]) -> tuple[tuple[str, Parser, bool], ...]:
    """Return name and parser of each field, and whether it has to be there."""
    hints = get_type_hints(cls)
    return tuple(
        (field.name, _parser(hints[field.name]), field.default is attrs.NOTHING)
        for field in attrs.fields(cls)
        if field.init
    )


def _parse_kind(value: Any, classes: Mapping[str, type[Any]]) -> Any:
    items = _parse_list(value, lambda item: item)
    if len(items) != 2 or not isinstance(items[0], str) or items[0] not in classes:
        raise ShapeError(f"expected one of {', '.join(classes)}")
    return parse(classes[items[0]], items[1])


def _write_kind(value: Any) -> list[Any]:
    return [type(value).__name__, to_plain(value)]


@cache
def writers(cls: type[Any]) -> tuple[tuple[str, Parser], ...]:
    """Return each field with what writes it."""
    hints = get_type_hints(cls)
    return tuple(
        (field.name, _write_kind if len(_classes_of(hints[field.name])) > 1 else to_plain)
        for field in attrs.fields(cls)
    )


@cache
def _left_out_when_empty(cls: type[Any]) -> tuple[str, ...]:
    """Return the fields that are not written while they say nothing: earlier releases do not know them."""
    return tuple(field.name for field in attrs.fields(cls) if "left_out_when_empty" in field.metadata)


def _parser(wanted: Any) -> Parser:
    origin = get_origin(wanted)
    if origin in (types.UnionType, Union):
        classes = _classes_of(wanted)
        if len(classes) > 1:
            by_name = {cls.__name__: cls for cls in classes}
            return lambda value: _parse_kind(value, by_name)
        inner = _parser(next(iter(classes)))
        return lambda value: None if value is None else inner(value)
    if origin is tuple:
        items: tuple[Any, ...] = get_args(wanted)
        if attrs.has(items[0]) and "group" in attrs.fields_dict(items[0]):
            return partial(_parse_about_groups, items[0])
        parse_item = _parser(items[0])
        return lambda value: _parse_list(value, parse_item)
    if origin is not None:  # Mapping[str, T] is the only other one
        parse_value = _parser(get_args(wanted)[1])
        return lambda value: _parse_mapping(value, parse_value)
    if attrs.has(wanted):
        return partial(parse, wanted)
    return _PLAIN_PARSERS[wanted]


def _classes_of(wanted: Any) -> tuple[Any, ...]:
    """Return what a union is made of, but for None; of anything else, itself."""
    if get_origin(wanted) not in (types.UnionType, Union):
        return (wanted,)
    return tuple(member for member in get_args(wanted) if member is not type(None))


_PLAIN_PARSERS: Mapping[type, Parser] = {
    str: parse_name,
    int: _parse_int,
    float: _parse_float,
    bool: _parse_bool,
}
