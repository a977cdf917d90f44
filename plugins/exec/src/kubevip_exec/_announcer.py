"""The announcer `exec`: a command before a group's addresses are announced, and one after they are withdrawn.

The core enters the announcers of an address in order and leaves them in reverse, and the election releases last. So
this one only has to stand first in `announce`. The addresses of a group share one run of each command.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, Lock, create_task_group, sleep
from attrs import define, field

from kubevip import Handover
from kubevip.errors import AnnounceError
from kubevip_exec._commands import make_environment, run_command
from kubevip_exec._programs import CommandError
from kubevip_observing.changes import UPGRADE_SECONDS

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable

    from kubevip import Health, Host, Tenure, VirtualIP
    from kubevip_exec._config import AnnouncerConfig

logger = logging.getLogger("kubevip.exec")

#: The commands of so many groups run at the same time.
MOST_RUNNING = 8


@define(eq=False)
class _Group:
    """The progress of one group's commands."""

    addresses: list[str] = field(factory=list[str])
    users: int = 0
    """The addresses that are announced, or wait for `before`."""
    outcome: str | None = None
    """Why `before` failed, or "" if it succeeded; None if it has yet to run."""
    needs_after: bool = True
    """True at the start as well: a control process that crashed has not run `after`."""
    turn: Lock = field(factory=Lock)


class CommandAnnouncer:
    """Runs `before` for the first address of a group that comes, and `after` when the last one has gone."""

    def __init__(self, config: AnnouncerConfig, host: Host) -> None:
        self._config = config
        self._host = host
        self._limiter = CapacityLimiter(MOST_RUNNING)
        self._groups: defaultdict[str, _Group] = defaultdict(_Group)
        for name, is_up in (host.handed_over or Handover()).state.items():
            self._groups[name] = _Group(outcome="" if is_up else None, needs_after=bool(is_up))

    @property
    def soonest_takeover_seconds(self) -> float:
        """The time that the election reserves for `after`; see `kubevip.abc.SupportsTakeover`."""
        return self._config.reserve if self._config.after else 0.0

    @property
    def max_start_seconds(self) -> float:
        """The time for `before`, and for an `after` that still runs; see `kubevip.abc.SupportsSlowStart`."""
        return self._config.timeout * len(self._config.commands)

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Run the body; meanwhile finish the groups that were up before an upgrade, and did not come back."""

        async def finish_abandoned() -> None:
            await sleep(UPGRADE_SECONDS)
            for name in tuple(self._groups):
                await self._finish(name)

        async with create_task_group() as tg:
            if self._host.handed_over is not None:
                tg.start_soon(finish_abandoned)
            yield
            tg.cancel_scope.cancel()

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Pass on which groups are up, so that an upgrade runs no command; see `kubevip.abc.SupportsHandover`."""

        def describe() -> Handover:
            if any(group.turn.locked() for group in self._groups.values()):
                raise BlockingIOError("a command of the announcer exec is running")
            return Handover(state={name: group.outcome == "" for name, group in self._groups.items()})

        yield describe

    @asynccontextmanager
    async def prepare(self, vip: VirtualIP) -> AsyncGenerator[None]:
        """Remember the address while the body runs, and clean up once after an earlier process."""
        group = self._groups[vip.group]
        group.addresses.append(str(vip.address))
        try:
            if group.outcome is None:
                await self._finish(vip.group)
            yield
        finally:
            group.addresses.remove(str(vip.address))

    @asynccontextmanager
    async def announce(self, vip: VirtualIP, tenure: Tenure, report: Callable[[Health], None]) -> AsyncGenerator[None]:
        """Enter when `before` has succeeded; leave when `after` has ended, also when cancelled.

        :raises AnnounceError: when `before` has failed, or the tenure is over.
        """
        group = self._groups[vip.group]
        group.users += 1
        try:
            async with group.turn:
                if group.outcome is None:
                    async with self._limiter:  # the wait for it may outlast the tenure
                        if tenure.remaining_seconds <= 0:
                            raise AnnounceError(f"group {vip.group}: before: not run, as this node leads no more")
                        group.needs_after = True
                        group.outcome = await self._run("before", vip.group)
            if group.outcome:
                raise AnnounceError(f"group {vip.group}: before: {group.outcome}")
            yield
        finally:
            group.users -= 1
            with CancelScope(shield=True):  # bounded by the timeout
                await self._finish(vip.group)

    async def _finish(self, name: str) -> None:
        """Run `after` if it is due, and no address of the group is left."""
        group = self._groups[name]
        if group.users:
            return
        async with group.turn:
            if group.needs_after and not group.users:
                group.outcome = None
                async with self._limiter:
                    if failure := await self._run("after", name):
                        logger.error("group %s: after: %s", name, failure)
                group.needs_after = False

    async def _run(self, key: str, group: str) -> str:
        """Run the command of that key, if it is set; return why it failed, or ""."""
        if (words := self._config.commands.get(key)) is None:
            return ""
        addresses = " ".join(sorted(self._groups[group].addresses))
        environment = make_environment(
            self._host, self._config.environment, event=key, group=group, addresses=addresses
        )
        logger.info("running program=%s event=%s group=%s", words[0], key, group)
        try:
            await run_command(words, environment, self._config.timeout, is_privileged=self._config.privileged)
        except CommandError as error:
            return str(error)
        return ""
