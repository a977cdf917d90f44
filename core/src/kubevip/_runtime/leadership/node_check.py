"""Runs each health check of a group in its own task, so that a slow probe never delays a lease renewal.

A health check probes this node through a check plugin (`tcp`, `http`, `exec`, ...). The result goes into the node's
fitness. A failed check makes the node unfit for the group. A check with a weight only changes the node's priority.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import current_time, move_on_after, move_on_at, sleep, sleep_forever

from kubevip._contract.calls.probes import CheckResult, Target
from kubevip._runtime.supervise import describe_error, supervise

if TYPE_CHECKING:
    from kubevip._contract.desired import NodeCheck
    from kubevip._runtime.context import Context
    from kubevip._runtime.leadership.fitness import Fitness
    from kubevip._runtime.slot import Slot
    from kubevip.abc import Check

logger = logging.getLogger("kubevip.health")

#: The pause before a stale result is replaced. Without it, results that are stale at once would keep the loop busy.
STALE_SECONDS = 0.005

#: The node itself; the check's own configuration names the real target.
THIS_NODE = Target(address="127.0.0.1", port=0)


class RiseFallCounter:
    """Turns probe results into a stable `verdict`, which is None until the first result sets it.

    After that, `fall` failed probes in a row make the verdict False, and `rise` successful probes make it True.
    """

    def __init__(self, *, rise: int, fall: int) -> None:
        self.verdict: bool | None = None
        self._rise = rise
        self._fall = fall
        self._contrary_results = 0

    def count(self, is_good: bool, *, is_certain: bool = False) -> bool:
        """Count a result; return whether the verdict changed. A certain result changes the verdict at once."""
        if is_good == self.verdict:
            self._contrary_results = 0
            return False
        self._contrary_results += 1
        needed = self._rise if is_good else self._fall
        if self.verdict is not None and not is_certain and self._contrary_results < needed:
            return False
        self.verdict = is_good
        self._contrary_results = 0
        return True


class NodeCheckTask:
    """Check the node for `group` until cancelled.

    A check that is being opened again, or reconfigured, changes nothing until it has an answer.
    """

    def __init__(
        self, group: str, check: NodeCheck, slot: Slot[Check], fitness: Fitness, context: Context, number: int = 1
    ) -> None:
        # The name of this check in the group's fitness and in the log.
        self._part = "health check" if number == 1 else f"health check {number}"
        self._group = group
        self._check = check
        self._slot = slot  # holds the check's plugin while it is open
        self._fitness = fitness
        self._counter = RiseFallCounter(rise=check.rise, fall=check.fall)
        self._store = context.store
        self._observers = context.observers
        self._rng = context.rng
        self._failure: str | None = None  # why the check fails; None while it passes
        fitness.expected_healthy.pop(self._part, None)
        if check.expect_healthy is not None:
            fitness.expected_healthy[self._part] = check.expect_healthy
        if check.weight:  # clear any earlier failure, because an edit may just have added the weight
            fitness.report_check(self._part, None, last_probe_failed=False)
            fitness.report_weight(self._part, max(check.weight, 0))
        else:
            fitness.report_weight(self._part, 0)
            fitness.expect_check(self._part)

    async def run(self) -> None:
        """Check the node until cancelled. A check that raises has failed, and is tried again after a pause."""
        await supervise(
            f"{self._part} of group {self._group}",
            lambda: self._slot.while_filled(self._watch),
            failed=lambda error: self._count(CheckResult(is_good=False, reason=describe_error(error))),
            rng=self._rng,
        )

    def forget(self) -> None:
        """Leave the check out of the group's fitness: it is no longer wanted."""
        self._fitness.forget(self._part)
        self._store.touch()

    async def _watch(self, check: Check) -> None:
        """Probe at each interval, or earlier when the plugin says that its last result is stale."""
        while True:
            due = current_time() + self._check.interval_seconds
            result = await self._probe(check)
            self._count(result)
            with move_on_at(due):
                await (result.wait_until_stale or sleep_forever)()
                await sleep(STALE_SECONDS)

    async def _probe(self, check: Check) -> CheckResult:
        with move_on_after(self._check.timeout_seconds):
            return await check.probe(THIS_NODE)
        return CheckResult(is_good=False, reason=f"no answer within {self._check.timeout_seconds:g} s")

    def _count(self, result: CheckResult) -> None:
        """Apply the result of one probe to the group's fitness."""
        if self._counter.count(result.is_good, is_certain=result.is_certain):
            self._change_state(result)
        weight = self._check.weight
        if weight:
            self._fitness.report_weight(self._part, max(weight, 0) if self._failure is None else min(weight, 0))
        else:
            self._fitness.report_check(self._part, self._failure, last_probe_failed=not result.is_good)

    def _change_state(self, result: CheckResult) -> None:
        reason = result.reason or f"{self._check.check} has failed, and gives no reason"  # the status needs one
        self._failure = None if result.is_good else reason
        if result.is_good:
            logger.info("fit group=%s", self._group)
            self._observers.notify("fit", f"passes the health check of {self._group}", group=self._group)
        else:
            level = logging.WARNING if self._check.expect_healthy is None else logging.INFO
            logger.log(level, "unfit group=%s reason=%r", self._group, reason)
            self._observers.notify("unfit", reason, group=self._group)
        self._store.touch()
