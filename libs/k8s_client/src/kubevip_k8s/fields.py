"""Reads fields from Kubernetes objects in plain JSON, without raising errors.

A field that is missing or has the wrong type is treated as empty. For example, `text(service, "spec", "type")` returns
"" if the Service has no `spec`. So a malformed object cannot crash the plugin that reads it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

#: Namespace and name of an object.
Key = tuple[str, str]

_EMPTY: Mapping[str, object] = frozendict()


def as_mapping(value: object) -> Mapping[str, object]:
    """Return `value` if it is a JSON object, else an empty one."""
    return cast("Mapping[str, object]", value) if isinstance(value, Mapping) else _EMPTY


def as_sequence(value: object) -> Sequence[object]:
    """Return `value` if it is a JSON array, else an empty one."""
    return cast("Sequence[object]", value) if isinstance(value, list | tuple) else ()


def as_text(value: object) -> str:
    """Return `value` if it is a JSON string, else ""."""
    return value if isinstance(value, str) else ""


def inner(value: object, *path: str) -> Mapping[str, object]:
    """Return the mapping at `path`; an empty one where there is none."""
    return as_mapping(_at(value, path))


def text(value: object, *path: str) -> str:
    """Return the text at `path`; "" where there is none."""
    return as_text(_at(value, path))


def number(value: object, *path: str) -> int:
    """Return the whole number at `path`; 0 where there is none."""
    found = _at(value, path)
    return found if type(found) is int else 0


def objects(value: object, *path: str) -> list[Mapping[str, object]]:
    """Return the mappings of the list at `path`; skip its other items."""
    return [found for item in as_sequence(_at(value, path)) if (found := as_mapping(item)) is item]


def texts(value: object, *path: str) -> list[str]:
    """Return the texts of the list at `path`."""
    return [item for item in as_sequence(_at(value, path)) if isinstance(item, str)]


def key_of(value: object) -> Key:
    """Return namespace and name of an object."""
    return text(value, "metadata", "namespace"), text(value, "metadata", "name")


def version_of(value: object) -> str:
    """Return the resourceVersion of an object or a list; "" if it has none."""
    return text(value, "metadata", "resourceVersion")


def _at(value: object, path: Sequence[str]) -> object:
    for step in path:
        value = as_mapping(value).get(step)
    return value
