"""Raises the failures of the conformance checks for plugins.

A duty is one rule that `kubevip.abc` lays down for a plugin. A failure names the duty, and then what was observed.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from kubevip._runtime.supervise import causes

if TYPE_CHECKING:
    from collections.abc import Generator

#: The time that a check allows on top of every limit, because the machine that runs it may be busy.
SLACK_SECONDS = 0.5


def require(is_met: bool, duty: str, seen: str) -> None:
    """Raise unless `duty` is met; `seen` is the observation.

    :raises AssertionError: "duty: seen"; also under `python -O`.
    """
    if not is_met:
        raise AssertionError(f"{duty}: {seen}")


@contextmanager
def plain_failures() -> Generator[None]:
    """Unwrap an AssertionError from the ExceptionGroups of task groups, and raise it alone."""
    try:
        yield
    except BaseExceptionGroup as group:
        for cause in causes(group):
            if isinstance(cause, AssertionError):
                raise cause from None
        raise
