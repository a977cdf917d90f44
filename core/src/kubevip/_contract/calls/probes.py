"""The argument and the result of `kubevip.abc.Check.probe`, by which the core runs a health check once."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


@frozen(kw_only=True)
class Target:
    """The address that a health check should probe.

    When a check tests the node itself, the core passes 127.0.0.1 and port 0 as placeholders. The check then takes the
    real target from its own settings.
    """

    address: str
    port: int
    url: str | None = None


@frozen(kw_only=True)
class CheckResult:
    """The result of one probe of a health check."""

    is_good: bool
    reason: str = ""
    is_certain: bool = False
    """Whether this one result changes the state of the check at once.

    Normally the state changes only after several equal results in a row, as set by `rise` and `fall`.
    """
    wait_until_stale: Callable[[], Awaitable[None]] | None = field(default=None, eq=False)
    """`await wait_until_stale()` returns when this result may no longer be true, as when a checked process ends.

    The core then probes again, without waiting for the rest of the interval.
    """
