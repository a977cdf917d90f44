"""Timers that end a tenure when its lease expires.

Each group's `Campaign` registers its tenure here. Thousands of groups may share one lease, so tenures that end at the
same time share one timer, and no group needs a task of its own.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CancelScope

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import TaskGroup

    from kubevip._contract.tenure import Lease, Tenure


class Expiries:
    """Calls back when tenures run out. The timers run in `tasks`."""

    def __init__(self, tasks: TaskGroup) -> None:
        self._tasks = tasks
        # For each lease and end time: the scope of the waiting task, and the callback of each tenure.
        self._timers: dict[tuple[Lease, float], tuple[CancelScope, dict[Tenure, Callable[[], None]]]] = {}

    def watch(self, tenure: Tenure, expired: Callable[[], None]) -> Callable[[], None]:
        """Call `expired()` when the lease expires, or at the tenure's `ends_at`; return a function that cancels this.

        The caller must call that function exactly once, at the latest within `expired`.
        """
        end = tenure.lease, tenure.ends_at
        if end not in self._timers:
            self._timers[end] = CancelScope(deadline=tenure.ends_at), {}
            self._tasks.start_soon(_wait, tenure.lease, *self._timers[end])
        timer, watched = self._timers[end]
        watched[tenure] = expired

        def stop() -> None:
            del watched[tenure]
            if not watched:
                del self._timers[end]
                timer.cancel()

        return stop


async def _wait(lease: Lease, timer: CancelScope, watched: dict[Tenure, Callable[[], None]]) -> None:
    """Wait for the lease to expire or for the deadline of `timer`, then call the callbacks that are left."""
    with timer:
        await lease.wait_until_over()
    for expired in tuple(watched.values()):
        expired()
