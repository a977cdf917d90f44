"""Helpers with which the fake Kubernetes API server reads JSON objects that may have any shape."""

from __future__ import annotations

from typing import Any, cast

#: A JSON object. Any: `validation` checks a client's input, which a type checker cannot.
Document = dict[str, Any]


def mapping(value: object) -> Document:
    """Return a JSON object as it is, and an empty one for any other value."""
    return cast("Document", value) if isinstance(value, dict) else {}


def items(value: object) -> list[Any]:
    """Return the items of a list, and no items for any other value."""
    return list(cast("list[object]", value)) if isinstance(value, list) else []


def at(document: Document, *path: str) -> Any:
    """Return the value at a path, None if there is no such path."""
    value: Any = document
    for step in path:
        value = mapping(value).get(step)
    return value


def metadata_of(document: Document) -> Document:
    """Return an object's metadata, made if there is none."""
    return cast("Document", document.setdefault("metadata", {}))
