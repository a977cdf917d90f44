"""Checks whether a service has an optional ability, quickly enough for each of thousands of addresses."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, TypeGuard, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")


def supports(service: object, protocol: Callable[..., T]) -> TypeGuard[T]:
    """Return `isinstance(service, protocol)`, for which Python 3.11 lists the protocol's members again each time."""
    for name in _members(protocol):  # noqa: SIM110 -- a generator takes three times as long
        if getattr(service, name, None) is None:
            return False
    return True


@cache
def _members(protocol: object) -> tuple[str, ...]:
    return tuple(name for name in dir(protocol) if not name.startswith("_"))
