"""A fast `isinstance` for the optional protocols of plugins, such as `kubevip.abc.SupportsBatches`.

The runtime asks this for each of thousands of addresses during a failover, where `isinstance` would be too slow.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, TypeGuard, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")


def supports(service: object, protocol: Callable[..., T]) -> TypeGuard[T]:
    """Return whether `service` has all members of `protocol`."""
    for name in _members(protocol):  # noqa: SIM110 -- a generator takes three times as long
        if getattr(service, name, None) is None:
            return False
    return True


@cache
def _members(protocol: object) -> tuple[str, ...]:
    return tuple(name for name in dir(protocol) if not name.startswith("_"))
