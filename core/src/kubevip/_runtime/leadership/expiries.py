"""Timers for the ends of tenures. Tenures that end together share one, so no group needs a task."""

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
    with timer:
        await lease.wait_until_over()
    for expired in tuple(watched.values()):
        expired()
