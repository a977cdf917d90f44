"""Reads the JSON status of a daemon: single values, and the problems that follow from it.

`kubevip status`, `doctor`, the status page and the probes all show `problems_of`; none of them decides by itself.
Only the standard library is imported, so that a readiness probe starts quickly.
"""

from kubevip.status._problems import ProblemDetail, problems_of
from kubevip.status._reading import items, number, part, rows, text
from kubevip.status._words import date, printable

__all__ = ["ProblemDetail", "date", "items", "number", "part", "printable", "problems_of", "rows", "text"]
