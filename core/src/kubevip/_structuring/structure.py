"""Converts a plugin's section of the configuration into its configuration class, and reports all problems.

cattrs does the conversion, and calls it "structuring". It raises a tree of exceptions. Most of this module turns that
tree into messages that name the file, the line and the key, and that never repeat a secret.

Keys are camelCase, so that a problem shows the path as the user wrote it. A configuration class may use str, int,
float, bool, Port, Duration, pathlib.Path, IPv4Address, IPv6Address, their networks, enums, Literal, tuple[X, ...],
Mapping[str, X], other attrs classes, `X | Y`, `X | None`, the types of `_contract/roles.py`, and object for "anything".
A key that is not the camelCase of its field is given as `field(metadata={"key": "virtualIPs"})`. An optional key
that was renamed keeps its former spelling as `metadata={"old_key": "mostVoters"}`; a section may have either spelling.
The status reports members that differ in a key with `metadata={"is_compared": True}`.

A validator of a field sees only the value (its `instance` is None) and is reported at the field; relations between
fields are checked in `__attrs_post_init__`, whose ValueError is reported at the object, or at the key that it begins
with ("members: two cannot fail over").
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar, cast

import attrs
from cattrs import (
    AttributeValidationNote,
    BaseValidationError,
    ForbiddenExtraKeysError,
    IterableValidationError,
    IterableValidationNote,
)

from kubevip._contract.roles import Role
from kubevip._structuring.conversion import new_converter
from kubevip._structuring.hints import explain_unknown_key, guess_key
from kubevip._structuring.roles import roles_in
from kubevip._structuring.scalars import Unexpected, key_of, old_key_of
from kubevip.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip._contract.desired import Section
    from kubevip._contract.places import Path, Problem

T = TypeVar("T")

_converter = cache(new_converter)


def structure(section: Section, cls: type[T]) -> T:
    """Convert the settings in `section` into an object of the configuration class `cls`.

    :raises ConfigError: if the section is invalid. The error lists every problem with its place, in file order.
    """
    try:
        return _converter().structure(section.data, cls)
    except (BaseValidationError, ValueError) as error:  # a group holds the errors of the class's own checks
        problems: list[Problem] = []
        for path, message in _walk(error, (), section.data, cls):
            key_path, key_message = _at_its_key(section.data, path, message)
            problems.append(section.places.problem(key_message, *key_path))
        raise ConfigError(in_file_order(problems)) from None


def in_file_order(problems: Iterable[Problem]) -> list[Problem]:
    """Sort problems by file and line, each once; files and equal lines keep the order in which they came."""
    once = list(dict.fromkeys(problems))
    files = {problem.place.file: None for problem in once}
    file_order = {file: position for position, file in enumerate(files)}
    return sorted(once, key=lambda problem: (file_order[problem.place.file], problem.place.line))


def _walk(error: BaseException, path: Path, data: object, form: Any) -> Iterator[tuple[Path, str]]:  # Any: a type form
    """Yield the path and the message of each single error in a tree of cattrs errors.

    :param data: the value at `path`.
    :param form: the type of the innermost field on `path`, which says whether the value may contain a secret.
    """
    has_secret = Role.SECRET in roles_in(form)
    if isinstance(error, BaseValidationError):
        mistyped = _mistyped(error)
        for inner in error.exceptions:
            if isinstance(inner, KeyError) and inner.args[0] in mistyped:
                continue  # the key is there with a typo, which is reported
            step, inner_form = _step(inner, error.cl, form, data)
            value = _value_at(data, step)
            # In a mapping of secrets, a key without a value may be "NAME=secret", or the end of `{NAME: sec,ret}`.
            may_leak_secret = has_secret and value is None and isinstance(error, IterableValidationError)
            yield from _walk(inner, path if may_leak_secret else path + step, value, inner_form)
    elif isinstance(error, ForbiddenExtraKeysError):
        yield from _explain_unknown_keys(error, path, cast("Mapping[object, object]", data))
    elif isinstance(error, KeyError):  # cattrs' generated functions raise it for a missing key
        yield path[:-1], f'missing required key "{path[-1]}"' if path else f"missing {error}"
    elif isinstance(error, Unexpected) and has_secret:
        yield path, error.without_value
    elif isinstance(error, ValueError | TypeError) and str(error):
        yield path, str(error)
    else:
        yield path, f"{type(error).__name__}: {error}"


def _explain_unknown_keys(
    error: ForbiddenExtraKeysError, path: Path, given: Mapping[object, object]
) -> Iterator[tuple[Path, str]]:
    """Yield the path and a helpful message for each unknown key of the mapping `given`."""
    known = [key_of(field) for field in attrs.fields(error.cl) if field.init]
    has_secret = any(Role.SECRET in roles_in(field.type) for field in attrs.fields(error.cl))
    advice: Mapping[str, str] = getattr(error.cl, "advice_for_unknown_keys", {})  # keys that people expect it to have
    for key in sorted(map(str, error.extra_fields)):
        start = key.partition(":")[0]
        if start in known:
            yield (*path, start), f'a space is missing after "{start}:"'
        elif key in advice:
            yield (*path, key), f"unknown key; {advice[key]}"
        elif has_secret and given.get(key) is None:  # `{password abc}`, or the end of `{password: ab,c}`
            yield path, 'an unknown key has no value; write "key: value", and quote a value that has a comma'
        else:
            yield (*path, key), explain_unknown_key(key, known, given)


def _mistyped(error: BaseValidationError) -> set[str]:
    """Return the known keys that the unknown ones of an object were probably meant to be."""
    unknown = [inner for inner in error.exceptions if isinstance(inner, ForbiddenExtraKeysError)]
    return {
        guess_key(str(key).partition(":")[0], [key_of(field) for field in attrs.fields(inner.cl) if field.init])
        for inner in unknown
        for key in inner.extra_fields
    }


def _value_at(data: object, path: Path) -> object:
    if not path:
        return data
    step = path[0]
    if isinstance(data, Mapping):
        return _value_at(cast("Mapping[object, object]", data).get(step), path[1:])
    if isinstance(data, list | tuple) and isinstance(step, int):
        return _value_at(cast("Sequence[object]", data)[step], path[1:])
    return None


def _at_its_key(data: object, path: Path, message: str) -> tuple[Path, str]:
    """Place a message of the form "KEY: ..." at that key, if the section has the key."""
    data = _value_at(data, path)
    key, colon, rest = message.partition(": ")
    return ((*path, key), rest) if colon and isinstance(data, Mapping) and key in data else (path, message)


def _step(error: BaseException, cls: Any, form: Any, data: object) -> tuple[Path, Any]:  # Any: type forms
    """Return the step from `cls` to the place of `error`, as `data` spells it, and the type of the field there."""
    for note in getattr(error, "__notes__", ()):
        if isinstance(note, AttributeValidationNote):
            field = getattr(attrs.fields(attrs.resolve_types(cls)), note.name)
            old_key = old_key_of(field)
            if old_key and isinstance(data, Mapping) and old_key in data:
                return (old_key,), field.type
            return (key_of(field),), field.type
        if isinstance(note, IterableValidationNote):
            return (note.index,), form
    return (), form
