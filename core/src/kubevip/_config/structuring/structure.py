"""Structures a provider's section into its configuration class, and reports all its problems.

Keys are camelCase, so that a problem shows the path as the user wrote it. A configuration class may use str, int,
float, bool, Port, Duration, pathlib.Path, IPv4Address, IPv6Address, their networks, enums, Literal, tuple[X, ...],
Mapping[str, X], other attrs classes, `X | Y`, `X | None`, and object for "anything". A key that is not the camelCase of
its field is given as `field(metadata={"key": "virtualIPs"})`. A validator of a field sees only the value (its
`instance` is None) and is reported at the field; relations between fields are checked in `__attrs_post_init__`, whose
ValueError is reported at the object, or at the key that it begins with ("members: two cannot fail over").
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar, cast

import attrs
from cattrs import AttributeValidationNote, BaseValidationError, ForbiddenExtraKeysError, IterableValidationNote

from kubevip._config.structuring.conversion import key_of, new_converter
from kubevip._plugins.spelling import did_you_mean, nearest
from kubevip.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip._contract.desired import Section
    from kubevip._contract.places import Path, Problem

T = TypeVar("T")

_converter = cache(new_converter)


def structure(section: Section, cls: type[T]) -> T:
    """Return the value of class `cls` that `section` describes.

    :raises ConfigError: with every problem of the section, each at its place, in file order.
    """
    try:
        return _converter().structure(section.data, cls)
    except (BaseValidationError, ValueError) as error:  # a group holds the errors of the class's own checks
        found = (_at_its_key(section.data, path, message) for path, message in _walk(error, ()))
        problems = [section.places.problem(message, *path) for path, message in found]
        raise ConfigError(in_file_order(problems)) from None


def in_file_order(problems: Iterable[Problem]) -> list[Problem]:
    """Sort problems by file and line, each once; files and equal lines keep the order in which they came."""
    once = list(dict.fromkeys(problems))
    files = {problem.place.file: None for problem in once}
    rank = {file: position for position, file in enumerate(files)}
    return sorted(once, key=lambda problem: (rank[problem.place.file], problem.place.line))


def _walk(error: BaseException, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield each leaf of a group of validation errors with the path that its notes spell."""
    if isinstance(error, BaseValidationError):
        mistyped = _mistyped(error)
        for inner in error.exceptions:
            if isinstance(inner, KeyError) and inner.args[0] in mistyped:
                continue  # the key is there with a typo, which is reported
            yield from _walk(inner, path + _step(inner, error.cl))
    elif isinstance(error, ForbiddenExtraKeysError):
        known = [key_of(field) for field in attrs.fields(error.cl) if field.init]
        for key in sorted(map(str, error.extra_fields)):
            if (start := key.partition(":")[0]) in known:
                yield (*path, start), f'a space is missing behind "{start}:"'
            else:
                yield (*path, key), f"unknown key{did_you_mean(key, known)}"
    elif isinstance(error, KeyError):  # cattrs' generated functions raise it for a missing key
        yield path[:-1], f'missing required key "{path[-1]}"' if path else f"missing {error}"
    elif isinstance(error, ValueError | TypeError) and str(error):
        yield path, str(error)
    else:
        yield path, f"{type(error).__name__}: {error}"


def _mistyped(error: BaseValidationError) -> set[str]:
    """Return the known keys that the unknown ones of an object were probably meant to be."""
    unknown = [inner for inner in error.exceptions if isinstance(inner, ForbiddenExtraKeysError)]
    return {
        nearest(str(key).partition(":")[0], [key_of(field) for field in attrs.fields(inner.cl) if field.init])
        for inner in unknown
        for key in inner.extra_fields
    }


def _at_its_key(data: object, path: Path, message: str) -> tuple[Path, str]:
    """Place a message of the form "KEY: ..." at that key, if the section has the key."""
    for step in path:
        if isinstance(data, Mapping):
            data = cast("Mapping[object, object]", data).get(step)
        elif isinstance(data, list | tuple) and isinstance(step, int):
            data = cast("Sequence[object]", data)[step]
    key, colon, rest = message.partition(": ")
    return ((*path, key), rest) if colon and isinstance(data, Mapping) and key in data else (path, message)


def _step(error: BaseException, cls: Any) -> Path:  # Any: a type form
    for note in getattr(error, "__notes__", ()):
        if isinstance(note, AttributeValidationNote):
            return (key_of(getattr(attrs.fields(attrs.resolve_types(cls)), note.name)),)
        if isinstance(note, IterableValidationNote):
            return (note.index,)
    return ()
