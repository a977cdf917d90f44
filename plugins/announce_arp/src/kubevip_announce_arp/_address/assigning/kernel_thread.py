"""The single thread that makes the blocking system calls for virtual IPs, and reports each outcome to the event loop.

The thread runs jobs: batches of changes to addresses and to the fence (`kernel.py`). It is permanent, because fetching
a thread for each job would add several event loop iterations to a failover.

The fence is renewed about twenty times a second, so renewals have a fast path. The thread receives the set of groups
once. After that, a renewal only wakes the thread, which reads each group's end time itself. The thread reports the
outcome of a renewal only if it is unusual.
"""

from __future__ import annotations

from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, Literal

from anyio import CapacityLimiter, create_task_group, from_thread, sleep_forever, to_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_announce_arp._address.assigning.kernel import Kernel, Outcome, Work


class KernelThread:
    """Runs jobs in one thread, in order, while `run` runs. Call its methods from the event loop only.

    :param failed: called in the event-loop thread with the outcome of an unusual renewal.
    """

    def __init__(self, kernel: Kernel, failed: Callable[[Outcome], None]) -> None:
        self._kernel = kernel
        self._failed = failed
        self._queue: SimpleQueue[Callable[[], None] | Literal["renew", "end"]] = SimpleQueue()
        self._renewing: Mapping[str, Callable[[], float]] = {}  # replaced, never changed: the thread reads it
        self._is_renewal_queued = False  # a queued renewal reads the latest end times when it runs

    def carry_out(self, work: Work, done: Callable[[Outcome], None]) -> None:
        """Queue `work` behind all earlier work; `done` is called in the event-loop thread."""
        self._queue.put(lambda: from_thread.run_sync(done, self._kernel.carry_out(work)))

    def hand_over(
        self,
        seconds: float,
        limits: Mapping[str, float],
        done: Callable[[Mapping[str, object] | str], None],
        *,
        keeps_prefixes: bool,
    ) -> Callable[[], None]:
        """Keep the open groups open for `seconds`, and stop renewing. Return a function that resumes renewing.

        :param limits: newer end times than those of `set_renewing`, also for groups that it has left out.
        :param done: gets the state for the next process, or the reason for a failure.
        :param keeps_prefixes: as in `Kernel.hand_over`.
        """
        renewing = self._renewing
        self._renewing = {}
        until = {name: lasts_until() for name, lasts_until in renewing.items()} | dict(limits)
        hand_over = partial(self._kernel.hand_over, until, seconds, keeps_prefixes=keeps_prefixes)
        self._queue.put(lambda: from_thread.run_sync(done, hand_over()))
        return lambda: self.set_renewing(renewing)

    def set_renewing(self, until: Mapping[str, Callable[[], float]]) -> None:
        """Set the open groups that `renew` renews, each with a function that returns its end by time.monotonic().

        The kernel thread calls these functions right before each renewal.
        """
        self._renewing = dict(until)

    def stop_renewing(self, group: str) -> None:
        """Leave a group out from now on."""
        if group in self._renewing:
            self._renewing = {name: until for name, until in self._renewing.items() if name != group}

    def renews(self, group: str) -> bool:
        """Return whether `renew` covers this group."""
        return group in self._renewing

    def renew(self) -> None:
        """Queue one renewal of the fence for all open groups, unless one is queued already."""
        if not self._is_renewal_queued:
            self._is_renewal_queued = True
            self._queue.put("renew")

    async def run(self) -> None:
        """Run until cancelled. Jobs that are already queued are finished and reported before this returns."""
        async with create_task_group() as tg:
            tg.start_soon(partial(to_thread.run_sync, self._work, limiter=CapacityLimiter(1)))
            try:
                await sleep_forever()
            finally:
                self._queue.put("end")

    def _work(self) -> None:
        while (item := self._queue.get()) != "end":
            if item != "renew":
                item()
            elif (outcome := self._renew()) is not None:
                from_thread.run_sync(self._failed, outcome)

    def _renew(self) -> Outcome | None:
        self._is_renewal_queued = False  # reset first, or a request that arrives meanwhile would be lost
        return self._kernel.renew({group: until() for group, until in self._renewing.items()})
