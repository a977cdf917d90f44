"""Re-exports the JSON status helpers of `kubevip.status`, for observers that import them from here."""

from kubevip.status import items, number, part, rows, text

__all__ = ["items", "number", "part", "rows", "text"]
