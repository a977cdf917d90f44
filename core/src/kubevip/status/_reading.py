"""Reads single values of JSON that has no row type, such as a plugin's own keys. A wrong type counts as unknown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import cast

Row = Mapping[str, object]

LARGEST = 2.0**64  # no counter is larger


def items(table: Row, key: str) -> Sequence[object]:
    """Return the list at `key` in the JSON object `table`. Return an empty sequence if there is no such list."""
    found = table.get(key)
    return cast("Sequence[object]", found) if isinstance(found, list | tuple) else ()


def rows(table: Row, key: str) -> Sequence[Row]:
    """Return the objects in the list at `key` in the JSON object `table`, or an empty list if there are none."""
    return [cast("Row", row) for row in items(table, key) if isinstance(row, Mapping)]


def part(table: Row, key: str) -> Row:
    """Return the object at `key` in the JSON object `table`. Return an empty mapping if there is no such object."""
    found = table.get(key)
    return cast("Row", found) if isinstance(found, Mapping) else {}


def text(table: Row, key: str, unknown: str = "") -> str:
    """Return the value at `key` in the JSON object `table` as text, or `unknown` if the value is missing or empty."""
    found = table.get(key)
    return unknown if found is None else str(found) or unknown


def number(table: Row, key: str) -> float | None:
    """Return the number at `key` in the JSON object `table`, or None if the value is not a finite number."""
    found = table.get(key)
    return float(found) if isinstance(found, int | float) and abs(found) < LARGEST else None
