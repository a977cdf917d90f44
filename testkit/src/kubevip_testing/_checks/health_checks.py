"""The conformance check for health check plugins. The author of a plugin calls `check_health_check` in a test.

It probes a target that fails and recovers, and checks that a probe of a hanging target can be cancelled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, current_time, fail_after

from kubevip._contract.calls.probes import CheckResult
from kubevip._runtime.leadership.node_check import THIS_NODE
from kubevip_testing._duty import SLACK_SECONDS, plain_failures, require

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractAsyncContextManager

    from kubevip._contract.calls.probes import Target
    from kubevip.abc import Check

PROBE = "Check.probe (says whether the target is healthy; never raises because of the target)"
CANCEL = "Check.probe (interval, timeout, rise and fall are the caller's, so it ends when it is cancelled)"


async def check_health_check(
    make: Callable[[], AbstractAsyncContextManager[Check]],
    *,
    spoil: Callable[[], Awaitable[None]],
    mend: Callable[[], Awaitable[None]],
    hang: Callable[[], Awaitable[None]] | None = None,
    target: Target = THIS_NODE,
    answer_within_seconds: float = 5.0,
) -> None:
    """Check that your health check plugin reports correctly when its target fails and recovers.

    The target (the node or backend that your plugin probes) must be healthy when you call this function. The function
    makes the target fail and recover twice, and calls your plugin's `probe` after each change. Each time, `probe` must
    return the right `CheckResult` instead of raising an exception. For an unhealthy target, the result must have a
    reason of one line.

    If you provide `hang`, the function also probes a target that does not respond. That `probe` must keep waiting until
    it is cancelled, and must then end at once, because kubevip applies the timeout itself.

    :param make: a function that returns a context manager, which opens your health check.
    :param spoil: your function that makes the target unhealthy. It is called more than once.
    :param mend: your function that makes the target healthy again, after `spoil` or `hang`.
    :param hang: your function that makes the target stop responding. Use None if your test cannot do that.
    :param answer_within_seconds: how long `probe` may take when the target responds.
    :raises AssertionError: if your plugin breaks a rule; the message names the rule.
    """
    with plain_failures():
        async with make() as check:
            await _expect(check, target, True, answer_within_seconds)
            for _ in range(2):
                await spoil()
                await _expect(check, target, False, answer_within_seconds)
                await mend()
                await _expect(check, target, True, answer_within_seconds)
            if hang is not None:
                await hang()
                await _check_cancellation(check, target)
                await mend()
                await _expect(check, target, True, answer_within_seconds)


async def _expect(check: Check, target: Target, is_healthy: bool, seconds: float) -> None:
    """Probe once, and check that the result is well-formed and says `is_healthy`."""
    try:
        with fail_after(seconds):
            result = await check.probe(target)
    except TimeoutError:
        require(False, PROBE, f"there was no answer within {seconds:g} s")
        return
    except Exception as error:  # the check looks for this fault
        require(False, PROBE, f"it raised {type(error).__name__}: {error}")
        return
    require(isinstance(result, CheckResult), PROBE, f"it returned {result!r}, which is no CheckResult")
    state = "healthy" if is_healthy else "unhealthy"
    require(result.is_good == is_healthy, PROBE, f"the target is {state}, and it said {result!r}")
    require(is_healthy or bool(result.reason), PROBE, "the target is unhealthy, and it did not say why")
    require("\n" not in result.reason, PROBE, f"its reason is more than one line: {result.reason!r}")


async def _check_cancellation(check: Check, target: Target) -> None:
    """Check that a probe of a hanging target keeps waiting, and ends at once when it is cancelled."""
    scope = CancelScope()
    ended = Event()

    async def probe() -> None:
        with scope:
            await check.probe(target)
        ended.set()

    async with create_task_group() as tg:
        tg.start_soon(probe)
        with CancelScope(deadline=current_time() + SLACK_SECONDS):
            await ended.wait()
        require(not ended.is_set(), CANCEL, "it returned although the target does not respond")
        cancelled_at = current_time()
        scope.cancel()
        await ended.wait()
        took = current_time() - cancelled_at
        require(took <= SLACK_SECONDS, CANCEL, f"it went on for {took:.2f} s when cancelled")
