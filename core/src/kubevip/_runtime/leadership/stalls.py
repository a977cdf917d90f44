"""Detects a stall: this node holds a group, but one of its addresses or listeners neither comes up nor fails.

A plugin that fails to assign an address or to open a listener reports an error. A plugin that hangs reports nothing,
and its node would keep the group for ever. `StallWatch` therefore asks the task of each address once a second what it
is waiting for. That detects a hang whatever its cause is. A stalled address makes the node unfit, so the group moves to
another node. Waits are counted for each tenure.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, NamedTuple, Protocol

from anyio import Event, sleep
from attrs import define

from kubevip._contract.toolbox.sizes import CHEAP_PER_TURN
from kubevip._contract.toolbox.turns import in_turns

if TYPE_CHECKING:
    from kubevip._contract.tenure import Tenure
    from kubevip._contract.toolbox.latest import Latest

logger = logging.getLogger("kubevip.vip")

#: How long an address may wait while no other waiting address comes up. Thousands wait for each other in a failover.
STALL_SECONDS = 4.0

POLL_SECONDS = 1.0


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
        """Mark the address as stalled for that reason; "" means that the stall has ended."""


@define
class _Waiting:
    """An address that waits: in which tenure, for how long so far, and whether it counts as stalled."""

    tenure: Tenure
    seconds: float = 0.0
    has_stalled: bool = False


class StallWatch:
    """Watches `addresses` while `run` runs. It sleeps while no address waits and nothing changes."""

    def __init__(self) -> None:
        self.addresses: dict[Watched, None] = {}  # an ordered set; each address's task adds itself
        self._waiting: dict[Watched, _Waiting] = {}
        self._woken = Event()

    def wake(self) -> None:
        """Poll all addresses soon, because something has changed."""
        self._woken.set()

    async def run(self, changes: Latest[int]) -> None:
        """Watch until cancelled. Each change of `changes` wakes the watch."""
        # Count polls instead of elapsed time, so that a paused machine does not report a stall when it resumes.
        stop_following = changes.follow(lambda _: self.wake())
        try:
            while True:
                if not self._waiting:
                    await self._woken.wait()
                await sleep(POLL_SECONDS)
                self._woken = Event()
                await self._poll()
        finally:
            stop_following()

    async def _poll(self) -> None:
        """Report the addresses that have stalled or recovered since the last poll."""
        found = [(address, address.find_wait()) async for address in in_turns(tuple(self.addresses), CHEAP_PER_TURN)]
        waits = {address: wait for address, wait in found if wait is not None}
        ended = [it for it, known in self._waiting.items() if it not in waits or waits[it].tenure is not known.tenure]
        for address in ended:
            if self._waiting.pop(address).has_stalled:
                address.note_stall("")
        stalled: list[tuple[Wait, str]] = []
        async for address, wait in in_turns(waits.items()):
            known = self._waiting.get(address)
            if known is None:
                self._waiting[address] = _Waiting(wait.tenure)
            elif not ended and not known.has_stalled:  # if another wait has ended, the node is making progress
                known.seconds += POLL_SECONDS
                limit = round(STALL_SECONDS + wait.extra_seconds)
                if known.seconds >= limit:
                    known.has_stalled = True
                    reason = f"{wait.what} has neither started nor failed within {limit} s"
                    stalled.append((wait, reason))
                    address.note_stall(reason)
        if stalled:
            wait, reason = min(stalled, key=lambda it: it[0].vip)
            more = f" (and {len(stalled) - 1} more addresses)" if len(stalled) > 1 else ""
            logger.error("group %s is not served on this node: vip %s: %s%s", wait.tenure.group, wait.vip, reason, more)
