"""Notices that this node leads a group, and one of its addresses or listeners neither comes up nor fails.

An announcer or a proxy that fails says so. One that hangs says nothing, and its node would keep the group for ever.
So this module asks each address once a second what it waits for. It knows no causes, and so it covers all of them.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, NamedTuple, Protocol

from anyio import Event, sleep

from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns

if TYPE_CHECKING:
    from kubevip._contract.tenure import Tenure
    from kubevip._contract.toolbox.latest import Latest

logger = logging.getLogger("kubevip.vip")

#: How long an address may take to come up. The addresses of a large takeover wait for each other, and have longer.
STALL_SECONDS, STALL_SECONDS_PER_ADDRESS = 4.0, 0.002

LOOK_SECONDS = 1.0


class Wait(NamedTuple):
    """What an address waits for in a tenure, and by how many seconds its plugins extend the limit."""

    tenure: Tenure
    vip: str
    what: str
    extra_seconds: float


class Watched(Protocol):
    """The task of a virtual IP."""

    def find_wait(self) -> Wait | None:
        """Return what the address waits for; None if it is served, has failed, or is not this node's to hold."""

    def note_stall(self, reason: str) -> None:
        """Count the address as stalled for that reason; "": it waits no longer."""


class _Waiting(NamedTuple):
    """An address that waits: in which tenure, for how many looks so far, and whether it counts as stalled."""

    tenure: Tenure
    looks: int = 0
    has_stalled: bool = False


class StallWatch:
    """Watches `addresses` while `run` runs. It sleeps while no address waits and nothing changes."""

    def __init__(self) -> None:
        self.addresses: dict[Watched, None] = {}
        self._waiting: dict[Watched, _Waiting] = {}
        self._woken = Event()

    def wake(self) -> None:
        """Look at all addresses soon, because something has changed."""
        self._woken.set()

    async def run(self, changes: Latest[int]) -> None:
        """Watch until cancelled. Each change of `changes` wakes the watch."""
        # The watch counts its own looks and not the time, so a machine that was paused finds no stall.
        stop_following = changes.follow(lambda _: self.wake())
        try:
            while True:
                if not self._waiting:
                    await self._woken.wait()
                await sleep(LOOK_SECONDS)
                self._woken = Event()
                await self._look()
        finally:
            stop_following()

    async def _look(self) -> None:
        """Report the addresses that have stalled or recovered since the last look."""
        before, self._waiting = self._waiting, {}
        limit = STALL_SECONDS + STALL_SECONDS_PER_ADDRESS * (len(self.addresses) - 1)
        stalled: list[tuple[Wait, str]] = []
        async for address in in_turns(tuple(self.addresses), CHEAP_PER_TURN):
            wait, known = address.find_wait(), before.get(address)
            if known is not None and (wait is None or wait.tenure is not known.tenure):
                if known.has_stalled:
                    address.note_stall("")
                known = None
            if wait is None:
                continue
            known = known or _Waiting(wait.tenure)
            seconds = limit + wait.extra_seconds
            has_stalled = known.has_stalled or known.looks * LOOK_SECONDS >= round(seconds)
            self._waiting[address] = _Waiting(wait.tenure, known.looks + 1, has_stalled)
            if has_stalled and not known.has_stalled:
                reason = f"{wait.what} has neither started nor failed within {round(seconds)} s"
                stalled.append((wait, reason))
                address.note_stall(reason)
        if stalled:
            wait, reason = stalled[0]
            more = f" (and {len(stalled) - 1} more addresses)" if len(stalled) > 1 else ""
            logger.error("group %s is not served on this node: vip %s: %s%s", wait.tenure.group, wait.vip, reason, more)
