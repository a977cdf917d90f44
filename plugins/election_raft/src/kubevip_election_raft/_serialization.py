"""Converts values to JSON and back, for frames and for the disk.

An attrs value becomes an object of its fields. A value of a union type becomes a list of its class name and its fields.
Unknown fields are ignored, so that later versions can add fields. Any other invalid data raises ShapeError, and no
other exception. cattrs does the parsing, with hooks that never coerce types and that limit every length.

The items of a long list mostly differ only in one field, which their class marks as its key. Adjacent items that differ
only in the key form a *run*, whose other fields are written and parsed once. A *packed* run is written as one item with
a list of keys. For example, `{"group":["a","b"],"why":"moved"}` stands for two items that differ only in `group`.
"""

from __future__ import annotations

import json
import types
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from itertools import groupby, repeat
from json.encoder import encode_basestring_ascii as _quote
from operator import attrgetter
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

import attrs
from cattrs import Converter
from cattrs.gen import make_dict_structure_fn, override

from kubevip_election_raft._consensus.values.addresses import LONGEST_LINE, Line

_LONGEST_NAME = 253
LONGEST_LIST = 8192
#: This many recent items of a list or mapping are kept, so that equal ones are parsed once.
_RECENT_ITEMS = 8

#: The fields that have another name on the wire and on disk.
_WRITTEN_NAMES = {"disk_id": "birth", "successor": "heir", "successors": "heirs", "secret_hash": "seal"}

T = TypeVar("T")
Hook = Callable[[Any, Any], Any]  # of cattrs: takes any JSON value, and the type that it should be
_hints_of: Callable[[Any], dict[str, Any]] = cache(get_type_hints)


class ShapeError(ValueError):
    """Data that does not fit its type; the message names the fault."""


def written_name(field: str) -> str:
    """Return the key of a field in JSON."""
    return _WRITTEN_NAMES.get(field, field)


def to_plain(value: object) -> Any:
    """Return a value as JSON-compatible data."""
    return json.loads(to_json(value))


def to_json(value: Any, *, packs: bool = False) -> str:
    """Return a value as JSON. Any: all types that messages are made of.

    :param packs: pack runs; earlier releases cannot read that.
    """
    kind: type[Any] = value.__class__
    write = _PLAIN_WRITERS.get(kind)
    if write is not None:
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
        (written_name(name), write(getattr(value, name), packs=packs))
        for name, write in writers(value.__class__)
        if name != without and (name not in optional or getattr(value, name))
    )


def join_fields(fields: Iterable[tuple[str, str]]) -> str:
    """Return a JSON object, given each name with the JSON of its value."""
    return "{" + ",".join([f"{_quote(name)}:{text}" for name, text in fields]) + "}"


def _write_runs(items: tuple[Any, ...], key: str, *, packs: bool) -> str:
    others_of = attrgetter(*[name for name, _ in writers(items[0].__class__) if name != key])
    head = f'{{"{key}":'
    tails = dict[object, str]()
    texts = list[str]()
    for others, (*run,) in groupby(items, others_of):
        tail = tails.get(others)
        if tail is None:
            tail = tails[others] = "," + write_fields(run[0], without=key).removeprefix("{")
        names = [_quote(getattr(item, key)) for item in run]
        texts += [f"{head}[{','.join(names)}]{tail}"] if packs else [f"{head}{name}{tail}" for name in names]
    return f"[{','.join(texts)}]"


def _runs_hook(cls: type[Any], key: str) -> Hook:
    """Return the parser of a list of `cls`, whose items may be packed runs."""
    parse_model = _converter.get_structure_hook(cls)

    def parse_runs(value: Any, _: Any) -> tuple[Any, ...]:
        parse_once = _remembering(parse_model)
        runs = list[tuple[Any, list[str]]]()
        room = LONGEST_LIST
        for run in _check_list(value):
            if key not in parse_dict(run, cls.__name__):
                raise ShapeError(f"{cls.__name__}: {key} is missing")
            model = parse_once({**run, key: ""}, cls)
            names = _check_list(run[key] if type(run[key]) is list else [run[key]], room)
            if not runs or runs[-1][0] is not model:
                runs.append((model, []))
            runs[-1][1].extend(map(parse_name, names))
            room -= len(names)
        return tuple([copy for model, names in runs for copy in _copy_for_each(model, key, names)])

    return parse_runs


def _copy_for_each(model: Any, key: str, names: list[str]) -> list[Any]:
    """Return a copy of a frozen value for each name. Filling their slots skips the checks that `model` has passed."""
    cls = model.__class__
    copies: list[Any] = [object.__new__(cls) for _ in names]
    for field, _ in writers(cls):
        values = names if field == key else repeat(getattr(model, field))
        fill: Callable[[object, object], None] = getattr(cls, field).__set__
        deque(map(fill, copies, values, strict=False), maxlen=0)  # runs the map, and keeps nothing
    return copies


def _remembering(parse_item: Hook) -> Hook:
    """Return a parser that gives the same object again for data that equals that of a recent item."""
    recent = deque[tuple[object, object]](maxlen=_RECENT_ITEMS)

    def parse_once(data: object, cls: object) -> object:
        for known, item in recent:
            if known == data:
                return item
        recent.appendleft((data, parse_item(data, cls)))
        return recent[0][1]

    return parse_once


def parse(cls: type[T], data: Any) -> T:
    """Parse `data` as a value of `cls`.

    :raises ShapeError: when it is none.
    """
    return _converter.structure(data, cls)


def prepare(hint: Any) -> None:
    """Build the writers and parsers for all classes in a type hint now, so that the first message is not delayed."""
    if attrs.has(hint):
        writers(hint)
        _converter.get_structure_hook(hint)
    for part in _hints_of(hint).values() if attrs.has(hint) else get_args(hint):
        prepare(part)


def parse_name(value: Any) -> str:
    """Return a short string.

    :raises ShapeError: when it is none.
    """
    if isinstance(value, str) and len(value) <= _LONGEST_NAME:
        return value
    raise ShapeError("expected a short string")


def _parse_line(value: Any, _: Any) -> str:
    if isinstance(value, str) and len(value) <= LONGEST_LINE:
        return value
    raise ShapeError("expected a line of addresses")


def parse_dict(value: Any, what: str) -> dict[str, Any]:
    """Return a JSON object; `what` names it in the error.

    :raises ShapeError: when it is none.
    """
    if not isinstance(value, dict):
        raise ShapeError(f"{what}: expected an object")
    fields: dict[str, Any] = value  # pyright: ignore[reportUnknownVariableType]  -- JSON has no other keys
    return fields


def _check_list(value: Any, longest: int = LONGEST_LIST) -> list[Any]:
    if not isinstance(value, list):
        raise ShapeError("expected a list")
    items: list[Any] = value  # pyright: ignore[reportUnknownVariableType]
    if len(items) > longest:
        raise ShapeError("expected a shorter list")
    return items


def parse_given(cls: type[Any], data: Any) -> dict[str, Any]:
    """Return the fields of `cls` that `data` has; required ones may be missing.

    :raises ShapeError: when one is not of its type.
    """
    given = parse_dict(data, cls.__name__)
    return {
        name: parse(hint, given[key]) for name, hint in _hints_of(cls).items() if (key := written_name(name)) in given
    }


def _class_hook(cls: type[Any]) -> Hook:
    renamed: dict[str, Any] = {name: override(rename=key) for name, key in _WRITTEN_NAMES.items()}
    structure = make_dict_structure_fn(cls, _converter, **renamed)

    def parse_object(data: Any, _: Any) -> Any:
        try:
            return structure(parse_dict(data, cls.__name__), cls)
        except KeyError as error:
            raise ShapeError(f"{cls.__name__}: {error.args[0]} is missing") from None
        except ShapeError:
            raise
        except ValueError as error:  # of a validator
            raise ShapeError(f"{cls.__name__}: {error}") from None

    return parse_object


def _list_hook(hint: Any) -> Hook:
    cls = get_args(hint)[0]
    key = _key_of(cls)
    if key:
        return _runs_hook(cls, key)
    parse_item = _converter.get_structure_hook(cls)
    return lambda value, _: tuple([parse_item(item, cls) for item in _check_list(value)])


def _parse_mapping(value: Any, hint: Any) -> dict[str, Any]:
    cls = get_args(hint)[1]
    fields = parse_dict(value, "mapping")
    if len(fields) > LONGEST_LIST:
        raise ShapeError("expected fewer fields")
    parse_item = _remembering(_converter.get_structure_hook(cls))
    return {parse_name(key): parse_item(item, cls) for key, item in fields.items()}


def _parse_choice(value: Any, hint: Any) -> Any:
    items = _check_list(value)
    classes = {cls.__name__: cls for cls in get_args(hint)}
    if len(items) != 2 or not isinstance(items[0], str) or items[0] not in classes:
        raise ShapeError(f"expected one of {', '.join(classes)}")
    return parse(classes[items[0]], items[1])


def _parse_scalar(value: Any, cls: type[Any]) -> Any:
    if type(value) is cls is not float:  # so a bool is no int
        return value
    if cls is float and type(value) in (int, float) and -1e15 < value < 1e15:
        return float(value)
    raise ShapeError({int: "expected an integer", float: "expected a number", bool: "expected true or false"}[cls])


def _is_of(hint: object, container: object) -> bool:
    return get_origin(hint) is container


def _is_choice(hint: Any) -> bool:
    """Return whether a type is a union of several classes, and not just an optional one."""
    return isinstance(hint, types.UnionType) and types.NoneType not in get_args(hint)


def _write_kind(value: object, *, packs: bool) -> str:
    return f'["{type(value).__name__}",{to_json(value, packs=packs)}]'


@cache
def _key_of(cls: type[Any]) -> str:
    """Return the name of the field in which the items of a run differ; "" if `cls` has none."""
    fields = attrs.fields(cls) if attrs.has(cls) else ()
    return next((field.name for field in fields if "key" in field.metadata), "")


@cache
def writers(cls: type[Any]) -> tuple[tuple[str, Callable[..., str]], ...]:
    """Return each field with the function that writes it, which is called as `to_json` is."""
    hints = _hints_of(cls)
    return tuple((field.name, _write_kind if _is_choice(hints[field.name]) else to_json) for field in attrs.fields(cls))


@cache
def _left_out_when_empty(cls: type[Any]) -> tuple[str, ...]:
    """Return the fields that are not written while they say nothing: earlier releases do not know them."""
    return tuple(field.name for field in attrs.fields(cls) if "left_out_when_empty" in field.metadata)


_converter = Converter(detailed_validation=False)
_converter.register_structure_hook(str, lambda value, _: parse_name(value))
_converter.register_structure_hook(Line, _parse_line)
for _scalar in (int, float, bool):
    _converter.register_structure_hook(_scalar, _parse_scalar)
_converter.register_structure_hook_factory(attrs.has, _class_hook)
_converter.register_structure_hook_factory(lambda hint: _is_of(hint, tuple), _list_hook)
_converter.register_structure_hook_func(lambda hint: _is_of(hint, Mapping), _parse_mapping)
_converter.register_structure_hook_func(_is_choice, _parse_choice)


_PLAIN_WRITERS: Mapping[type, Callable[[Any], str]] = {
    str: _quote,
    int: str,
    float: json.dumps,
    bool: lambda value: "true" if value else "false",
    types.NoneType: lambda _: "null",
}
