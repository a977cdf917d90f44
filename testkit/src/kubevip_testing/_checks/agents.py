"""Conformance checks for the two simplest kinds of plugin service. Authors of plugins call them in their tests.

The constants below name the duties of `kubevip.abc`, and a failed check quotes the duty that was broken.
"""

from __future__ import annotations

import threading  # noqa: TID251 -- only to name the thread that a report came from
import time
from typing import TYPE_CHECKING

import anyio.lowlevel
from anyio import CancelScope, Event, create_task_group, current_time, sleep

from kubevip._contract.calls.events import Event as ObserverEvent
from kubevip._contract.health import Health
from kubevip_testing._duty import SLACK_SECONDS, plain_failures, require

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from contextlib import AbstractAsyncContextManager

    from kubevip.abc import Agent, Observer

RUN = "Agent.run (runs until cancelled, and can be run again)"
REPORT = "Agent.run (reports a Health, from the event-loop thread, while it runs)"
NOTIFY = "Observer.notify (takes any event, and does not block)"
CLOSE = "Observer (closes in bounded time)"

#: An event of each known name, and an unknown event such as a later version of kubevip might send.
EVENTS: Mapping[str, Mapping[str, object]] = {
    "leading": {"group": "check", "term": 1, "why": "n3 is silent", "kind": "other"},
    "announced": {"vip": "check", "group": "check", "outage_ms": (100.0, 5.0, 1.0, 1.0)},
    "health": {"vip": "check", "level": "degraded"},
    "unfit": {"group": "check"},
    "fitness": {"group": "check", "fitness": 0},
    "withdrawn": {"vip": "check"},
    "following": {"group": "check", "leader": "n2"},
    "fit": {"group": "check"},
    "of-a-later-version": {},
}
_BURSTS = 100  # how often each event is sent, as in a failover of many groups


async def check_agent(
    make: Callable[[], AbstractAsyncContextManager[Agent]], *, run_seconds: float = 1.0, grace_seconds: float = 1.0
) -> None:
    """Check that your agent runs until it is cancelled, and that it can be run again.

    Before you call this check, set up everything that the agent needs for its work. The check calls the agent's `run`
    three times. It cancels the first call immediately, and each of the other two calls after `run_seconds`.

    Your agent's `run` must not return before it is cancelled. The agent may report only `Health` objects, only from the
    event loop's thread, and only while `run` is running.

    :param make: a function that returns a context manager, which opens your agent. The check calls `make` once.
    :param run_seconds: how long the second and the third call of `run` last.
    :param grace_seconds: how long `run` may take to end after it is cancelled.
    :raises AssertionError: if the agent breaks a rule; the message names the rule. If the agent itself raises an
        exception, the check does not catch that exception.
    """
    with plain_failures():
        async with make() as agent:
            for seconds in (0.0, run_seconds, run_seconds):
                await _run(agent, seconds, grace_seconds)


async def _run(agent: Agent, seconds: float, grace_seconds: float) -> None:
    """Run the agent for `seconds`, cancel it, and check its reports and how fast it stops."""
    scope = CancelScope()
    ended = Event()
    thread = threading.get_ident()
    violations = list[str]()

    def report(health: Health) -> None:
        if threading.get_ident() != thread:
            violations.append("it reported from another thread")
        elif ended.is_set():
            violations.append("it reported after it had ended")
        if type(health) is not Health:
            violations.append(f"it reported {health!r}")

    async def run() -> None:
        with scope:
            await agent.run(report)
        ended.set()

    stop_began = current_time()
    async with create_task_group() as tg:
        tg.start_soon(run)
        await sleep(seconds)
        require(not ended.is_set(), RUN, "it returned without being cancelled")
        stop_began = current_time()
        scope.cancel()
    took = current_time() - stop_began
    require(took <= grace_seconds + SLACK_SECONDS, RUN, f"it went on for {took:.2f} s when cancelled")
    await sleep(SLACK_SECONDS)
    for seen in violations:
        require(False, REPORT, seen)


async def check_observer(
    make: Callable[[], AbstractAsyncContextManager[Observer]], *, grace_seconds: float = 5.0
) -> None:
    """Check that your observer accepts every event without blocking, and that it closes in time.

    The check calls the observer's `notify` 100 times for each of several event names. One of the names is unknown, like
    an event that a later version of kubevip might send. Your `notify` must return at once, and must not raise an
    exception. Finally the check closes the observer.

    :param make: a function that returns a context manager, which opens your observer. The check calls `make` once.
    :param grace_seconds: how long the observer may take to close, including the time to deliver its remaining events.
    :raises AssertionError: if the observer breaks a rule; the message names the rule.
    """
    with plain_failures():
        async with make() as observer:
            for name, fields in EVENTS.items():
                event = ObserverEvent(name=name, message=f"{name}, by the check", fields=fields)
                began = time.monotonic()
                for _ in range(_BURSTS):
                    try:
                        observer.notify(event)
                    except Exception as error:  # the check looks for this fault
                        require(False, NOTIFY, f"it raised {error!r} for the event {name!r}")
                    took = time.monotonic() - began
                    require(took <= 2 * SLACK_SECONDS, NOTIFY, f"{_BURSTS} events {name!r} take over {took:.1f} s")
                await anyio.lowlevel.checkpoint()
            stop_began = current_time()
        took = current_time() - stop_began
        require(took <= grace_seconds + SLACK_SECONDS, CLOSE, f"it took {took:.2f} s, the grace is {grace_seconds:g} s")
