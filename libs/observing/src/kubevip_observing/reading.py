"""The readers of the JSON status under the names that observers know; they live in `kubevip.status`."""

from kubevip.status import items, number, part, rows, text

__all__ = ["items", "number", "part", "rows", "text"]
