"""The argument and the result of `kubevip.abc.Check.probe`, by which the core runs a health check once."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


@frozen(kw_only=True)
class Target:
    """The address at which a check aims one probe.

    A check of the node itself gets 127.0.0.1 and port 0: its own configuration names the real target.
    """

    address: str
    port: int
    url: str | None = None


@frozen(kw_only=True)
class CheckResult:
    """The result of one probe.

    Normally the health changes only after several equal results in a row (`rise` and `fall`). A result that
    `is_certain` changes it at once. `wait_until_stale()` returns when the result may no longer be true, as when a
    process ends; the core then probes again without waiting for the interval.
    """

    is_good: bool
    reason: str = ""
    is_certain: bool = False
    wait_until_stale: Callable[[], Awaitable[None]] | None = field(default=None, eq=False)
