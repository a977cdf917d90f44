"""Converts values to JSON and back, for frames and for the disk.

An attrs value becomes an object of its fields; a value of a union of several classes a list of its class and its
fields. Unknown fields are ignored, so that a later version may add some; everything else that is not as it should be
raises ShapeError and nothing else.

The items of a long list are mostly alike but for a name, which their class marks as its key. Neighbours that differ in
nothing else are a run, and their other fields are written and parsed once. A packed run is one item with many keys.
"""

from __future__ import annotations

import json
import types
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from itertools import groupby, repeat
from json.encoder import encode_basestring_ascii as _quote
from operator import attrgetter
from typing import Any, TypeVar, Union, get_args, get_origin, get_type_hints

import attrs

_LONGEST_NAME = 253
LONGEST_LIST = 8192
#: So many recent items of a list or mapping are kept, so that equal ones are parsed once.
_RECENT_ITEMS = 8

T = TypeVar("T")
Parser = Callable[[Any], Any]  # takes what JSON gave, which can be anything; hence Any
_hints_of: Callable[[Any], dict[str, Any]] = cache(get_type_hints)


class ShapeError(ValueError):
    """Data that is not the value that it should be; the message says what is wrong with it."""


def to_plain(value: object) -> Any:
    """Return a value as JSON-compatible data."""
    return json.loads(to_json(value))


def to_json(value: Any, *, packs: bool = False) -> str:
    """Return a value as JSON. Any: all types that messages are made of.

    :param packs: pack runs; earlier releases cannot read that.
    """
    kind: type[Any] = value.__class__
    if (write := _PLAIN_WRITERS.get(kind)) is not None:
        return write(value)
    if kind is tuple:
        if len(value) > 1 and (key := _key_of(value[0].__class__)):
            return _write_runs(value, key, packs=packs)
        return f"[{','.join([to_json(item, packs=packs) for item in value])}]"
    if kind is dict:
        distinct = {id(item): item for item in value.values()}
        texts = {number: to_json(item, packs=packs) for number, item in distinct.items()}
        return join_fields([(name, texts[id(item)]) for name, item in value.items()])
    return write_fields(value, packs=packs)


def write_fields(value: Any, *, without: str = "", packs: bool = False) -> str:
    """Return an attrs value as a JSON object, `without` one of its fields."""
    optional = _left_out_when_empty(value.__class__)
    return join_fields(
        (name, write(getattr(value, name), packs=packs))
        for name, write in writers(value.__class__)
        if name != without and (name not in optional or getattr(value, name))
    )


def join_fields(fields: Iterable[tuple[str, str]]) -> str:
    """Return a JSON object, given each name with the JSON of its value."""
    return "{" + ",".join([f"{_quote(name)}:{text}" for name, text in fields]) + "}"


def _write_runs(items: tuple[Any, ...], key: str, *, packs: bool) -> str:
    others_of = attrgetter(*[name for name, _ in writers(items[0].__class__) if name != key])
    head, tails, texts = f'{{"{key}":', dict[object, str](), list[str]()
    for others, (*run,) in groupby(items, others_of):
        if (tail := tails.get(others)) is None:
            tail = tails[others] = "," + write_fields(run[0], without=key).removeprefix("{")
        names = [_quote(getattr(item, key)) for item in run]
        texts += [f"{head}[{','.join(names)}]{tail}"] if packs else [f"{head}{name}{tail}" for name in names]
    return f"[{','.join(texts)}]"


def _parse_runs(cls: type[Any], key: str, value: Any) -> tuple[Any, ...]:
    parse_others, items = _remembering(partial(parse_fields, cls)), list[Any]()
    for run in _check_list(value):
        if key not in parse_dict(run, cls.__name__):
            raise ShapeError(f"{cls.__name__}: {key} is missing")
        fields = parse_others({**run, key: ""})
        if type(run[key]) is list:
            names = [*map(parse_name, _check_list(run[key], LONGEST_LIST - len(items)))]
            items += _copy_for_each(build(cls, fields), key, names)
        else:
            items.append(build(cls, {**fields, key: parse_name(run[key])}))
    return tuple(_check_list(items))


def _copy_for_each(model: Any, key: str, names: list[str]) -> list[Any]:
    """Return a copy of a frozen value for each name. Filling their slots skips the checks that `model` has passed."""
    cls = model.__class__
    copies: list[Any] = [object.__new__(cls) for _ in names]
    for field, _ in writers(cls):
        values = names if field == key else repeat(getattr(model, field))
        fill: Callable[[object, object], None] = getattr(cls, field).__set__
        deque(map(fill, copies, values), maxlen=0)  # runs the map, and keeps nothing
    return copies


def _remembering(parse_item: Parser) -> Parser:
    """Return a parser that gives the same object again for data that equals that of a recent item."""
    recent = deque[tuple[object, object]](maxlen=_RECENT_ITEMS)

    def parse_once(data: object) -> object:
        for known, item in recent:
            if known == data:
                return item
        recent.appendleft((data, parse_item(data)))
        return recent[0][1]

    return parse_once


def parse(cls: type[T], data: Any) -> T:
    """Return the value of `cls` that `data` is.

    :raises ShapeError: when it is none.
    """
    return build(cls, parse_fields(cls, data))


def prepare(hint: Any) -> None:
    """Make the writers and parsers of all classes in a type hint now; else the first value of each waits for that."""
    if attrs.has(hint):
        writers(hint)
        _field_parsers(hint)
    for part in _hints_of(hint).values() if attrs.has(hint) else get_args(hint):
        prepare(part)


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
    return tuple(map(parse_item, _check_list(value)))


def _check_list(value: Any, longest: int = LONGEST_LIST) -> list[Any]:
    if not isinstance(value, list):
        raise ShapeError("expected a list")
    items: list[Any] = value  # pyright: ignore[reportUnknownVariableType]
    if len(items) > longest:
        raise ShapeError("expected a shorter list")
    return items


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
    hints = _hints_of(cls)
    return tuple(
        (field.name, _parser(hints[field.name]), field.default is attrs.NOTHING)
        for field in attrs.fields(cls)
        if field.init
    )


def _parse_kind(value: Any, classes: Mapping[str, type[Any]]) -> Any:
    items = _check_list(value)
    if len(items) != 2 or not isinstance(items[0], str) or items[0] not in classes:
        raise ShapeError(f"expected one of {', '.join(classes)}")
    return parse(classes[items[0]], items[1])


def _write_kind(value: object, *, packs: bool) -> str:
    return f'["{type(value).__name__}",{to_json(value, packs=packs)}]'


@cache
def _key_of(cls: type[Any]) -> str:
    """Return the name of the field that tells the items of a run apart; "" if `cls` has none."""
    fields = attrs.fields(cls) if attrs.has(cls) else ()
    return next((field.name for field in fields if "key" in field.metadata), "")


@cache
def writers(cls: type[Any]) -> tuple[tuple[str, Callable[..., str]], ...]:
    """Return each field with the function that writes it, which is called as `to_json` is."""
    hints = _hints_of(cls)
    return tuple(
        (field.name, _write_kind if len(_classes_of(hints[field.name])) > 1 else to_json) for field in attrs.fields(cls)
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
        if key := _key_of(items[0]):
            return partial(_parse_runs, items[0], key)
        parse_item = _parser(items[0])
        return lambda value: _parse_list(value, parse_item)
    if origin is not None:  # Mapping[str, T] is the only other one
        parse_value = _parser(get_args(wanted)[1])
        return lambda value: _parse_mapping(value, _remembering(parse_value))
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

_PLAIN_WRITERS: Mapping[type, Callable[[Any], str]] = {
    str: _quote,
    int: str,
    float: json.dumps,
    bool: lambda value: "true" if value else "false",
    types.NoneType: lambda _: "null",
}
