"""Converts the JSON of `kubevip status --json` into typed rows (the named tuples of `_rows.py`), and back.

A reader function is built once for each row type, from the annotations of its fields.

Plugins and other versions write that JSON, so the reader never fails: it skips unknown keys, and a value that is
missing or of the wrong type gets the field's default.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from types import NoneType, UnionType
from typing import Any, TypeVar, cast, get_args, get_origin

from kubevip.status._reading import LARGEST
from kubevip.status._rows import ElectionRow, Status

RowT = TypeVar("RowT", bound=tuple[object, ...])
_Reader = Callable[[Any], Any]  # takes any JSON value, and returns None for one that does not fit


def read_status(answer: object) -> Status:
    """Convert the JSON status from a daemon of any version to a `Status`.

    If `answer` is already a `Status`, the function returns it unchanged.
    """
    if isinstance(answer, Status):
        return answer
    status = read_row(Status, answer)
    return status._replace(elections=tuple(map(with_voters, status.elections)))


def read_row(row_type: type[RowT], value: object) -> RowT:
    """Convert the JSON `value` to one row of the status. `row_type` is the row's class, such as `VipRow`."""
    read = _reader(row_type)
    return cast("RowT", read(value) or read({}))


def with_voters(election: ElectionRow) -> ElectionRow:
    """Add the numbers of voters to an election that gives only the text `quorum`, as earlier versions do."""
    heard, _, voters = (election.quorum or "").partition("/")
    if election.voters is None and heard.isdecimal() and voters.isdecimal():
        return election._replace(voters=int(voters), voters_heard=int(heard))
    return election


def row_to_json(row: Any) -> dict[str, object]:
    """Return a row of the status as JSON-compatible values."""
    return {name.removesuffix("_"): _to_json(it) if _is(it, tuple) else it for name, it in row._asdict().items()}


def _to_json(value: Any) -> object:
    if hasattr(value, "_fields"):
        return row_to_json(value)
    return [_to_json(it) if _is(it, tuple) else it for it in value]


@cache
def _reader(kind: Any) -> _Reader:
    """Return the reader for the annotation of a field."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is UnionType:
        first, *others = [_reader(it) for it in arguments if it is not NoneType]
        if not others:
            return first
        return lambda value: first(value) or others[0](value)
    if origin is tuple:
        read = _reader(arguments[0])
        return lambda value: tuple(it for it in map(read, value) if it is not None) if _is(value, list, tuple) else None
    if origin is Mapping:
        read = _reader(arguments[1])
        return lambda value: _read_values(value, read) if _is(value, Mapping) else None
    return _SCALARS.get(kind) or _row_reader(kind)


def _row_reader(row_type: Any) -> _Reader:
    """Return the reader for a row type. A field without a default gets the empty value of its type."""
    defaults = row_type._field_defaults
    fields = [
        (name.removesuffix("_"), _reader(kind), defaults[name] if name in defaults else kind())
        for name, kind in row_type.__annotations__.items()
    ]

    def read_fields(value: Any) -> object:
        if not _is(value, dict, Mapping):
            return None
        return row_type(*[default if (it := read(value.get(key))) is None else it for key, read, default in fields])

    return read_fields


def _read_values(mapping: Mapping[object, object], read: _Reader) -> dict[str, object]:
    return {str(key): found for key, it in mapping.items() if (found := read(it)) is not None}


def _is(value: object, *types: type) -> bool:
    """Return `isinstance(value, types)`, without making type checkers narrow the value to unknown item types."""
    return isinstance(value, types)


_SCALARS: Mapping[type, _Reader] = {
    object: lambda value: value,
    str: lambda value: None if value is None else str(value),
    bool: lambda value: value if _is(value, bool) else None,
    int: lambda value: int(value) if _is(value, int, float) and abs(value) < LARGEST else None,
    float: lambda value: float(value) if _is(value, int, float) and abs(value) < LARGEST else None,
}
