"""Re-exports the functions of `kubevip.status` that read typed values from the JSON status of a node.

Released plugins import them from here. `part` returns a nested object, and `rows` a list of objects.
"""

from kubevip.status import items, number, part, rows, text

__all__ = ["items", "number", "part", "rows", "text"]
