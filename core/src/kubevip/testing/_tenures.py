"""A tenure that a test moves and ends."""

from __future__ import annotations

import math

from anyio import current_time

from kubevip._contract.tenure import Tenure


class ManualTenure(Tenure):
    """A leadership that lasts for as long as the test says; announcers and proxies cannot tell it from a real one."""

    def __init__(
        self, *, group: str = "check", term: int = 1, seconds: float = 60.0, needs_probes: bool = False
    ) -> None:
        super().__init__(group, term, current_time() + seconds, needs_probes=needs_probes)

    def renew(self, seconds: float) -> None:
        """Move the end to `seconds` from now, as a renewal does."""
        self._move(current_time() + seconds)

    def set_rank(self, rank: int | None, *, is_draining: bool = False) -> None:
        """Change the rank, as a report of the election does."""
        self._set_rank(rank, is_draining)

    def end(self) -> None:
        """End the tenure now, for good, and cancel no task: a frozen process finds its tenure so when it thaws."""
        self._move(-math.inf)


def make_tenure(
    *, group: str = "check", term: int = 1, seconds: float = 60.0, needs_probes: bool = False
) -> ManualTenure:
    """Return a tenure of `group` that lasts `seconds` from now unless it is moved; call it while a loop runs."""
    return ManualTenure(group=group, term=term, seconds=seconds, needs_probes=needs_probes)
