"""Coordinates `kubevip reload --upgrade`, which replaces the daemon with the installed version without downtime.

In the old version, `upgrade` collects a handover from each service, and executes the new version in the same process
(`handover.py`). In the new version, `finish_upgrade` waits until each service has opened with its handover, and the
addresses are served again.

If the new version cannot take over, it exits at once without cleanup. The keeper still runs the previous version: it
silences the addresses, notifies the peers, and starts that version again.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import time
from typing import TYPE_CHECKING, Any

from anyio import sleep

from kubevip._version import __version__
from kubevip.errors import ControlError
from kubevip_daemon._process.failed_upgrade import FailedUpgrade
from kubevip_daemon._process.handover import CORE, FORMAT, Successor, find_handovers, installed_software
from kubevip_daemon._process.keeper import KeeperLink
from kubevip_keeper._exit_status import BAD_RESULT

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from anyio import Event

    from kubevip._runtime.context import Context
    from kubevip._runtime.reconciler import Reconciler
    from kubevip_daemon._process.keeper import NoKeeper

logger = logging.getLogger("kubevip.app")

POLL_SECONDS = 0.05


class Upgrades:
    """Hands over to the next version, and takes over from the previous version.

    :param stopping: is set when the node is asked to stop.
    :param pause: gives up the real-time scheduling of this process: the next version asks for it again.
    """

    def __init__(
        self,
        reconciler: Reconciler,
        context: Context,
        link: KeeperLink | NoKeeper,
        stopping: Event,
        pause: Callable[[], None],
        state_dir: Path,
    ) -> None:
        self._reconciler = reconciler
        self._store = context.store
        self._handed_over = context.handed_over  # each service removes its entry when it has opened
        self._link = link
        self._stopping = stopping
        self._pause = pause
        self._software = installed_software()
        self.failure = FailedUpgrade(state_dir, self._software, link.incarnation, self._store.touch)
        self._is_upgrading = False
        before = self._handed_over.pop(CORE, None)
        self._previous_state: Mapping[str, Any] = {} if before is None else before.state
        self._is_in_charge = before is None  # false until an upgrade to this version is complete
        if self._previous_state.get("isDrained"):
            reconciler.drain()

    def describe_process(self) -> Mapping[str, object]:
        """Return the progress for `kubevip reload --upgrade`; the incarnation changes only after a crash."""
        return {"version": __version__, "incarnation": self._link.incarnation, "is_in_charge": self._is_in_charge}

    async def finish_upgrade(self) -> None:
        """Return when all services and addresses of the previous version are back; end the process if one fails."""
        if self._previous_state:
            served = frozenset[str](self._previous_state["served"])
            deadline = self._previous_state["until"]
            while time.monotonic() < deadline and (self._handed_over or not served <= self._served()):
                await self._watch_services()
            self._close_unwanted()
            while self._handed_over:  # if a service hangs, the previous version's alarm ends the process
                await self._watch_services()
                self._close_unwanted()
            signal.alarm(0)
            logger.info("kubevip %s has taken over", __version__)
            self._link.renew(sys.executable)
        self._is_in_charge = True

    async def upgrade(self, software: str, program: str) -> str:
        """Become the version that is installed now; return only if that version runs already.

        :param software: the result of `installed_software` in `program`, the interpreter that has that version.
        :raises KubevipError: when that is refused; this version continues.
        """
        if self._is_upgrading or not self._is_in_charge:
            raise ControlError("another upgrade is in progress")
        if software == self._software:
            await self.failure.forget()
            return f"the configuration was read again; the installed kubevip {__version__} is already running"
        if not isinstance(self._link, KeeperLink):
            raise ControlError("this daemon was started without a keeper, so it cannot be upgraded while it runs")
        self._is_upgrading = True
        try:
            successor = Successor(program, sys.argv[1:])
            version = await self.failure.rehearse(successor)  # first, because the other refusals advise a restart
            handovers = find_handovers(self._reconciler.services())
            formats = [getattr(service, "handover_format", FORMAT) for _, _, service in handovers]
            if not successor.can_read(max([FORMAT, *formats])):
                raise ControlError(f"kubevip {version} cannot read the state of this version: restart the daemon")
            logger.info("kubevip %s is installed, and will take over from %s", version, __version__)
            with self.failure.handing_over():
                return await successor.take_over(handovers, self._describe_node, self._link, self._pause)
        finally:
            self._is_upgrading = False

    def _describe_node(self) -> Mapping[str, object]:
        if self._stopping.is_set():  # the next version would not know of the stop
            raise ControlError("the daemon is stopping")
        return {"isDrained": self._reconciler.is_drained, "served": [*self._served()]}

    def _served(self) -> set[str]:
        """Return the virtual IPs that this node holds, or whose holder it knows."""
        nobody_else = (None, self._store.node)
        return {it.name for it in self._store.vips.now.values() if it.is_held or it.holder not in nobody_else}

    async def _watch_services(self) -> None:
        """Wait a moment; end the process if a service failed to open with its handover."""
        await sleep(POLL_SECONDS)
        for kind, name, task in self._reconciler.services():
            if task.refused is not None or (task.settled.is_set() and (kind.value, name) in self._handed_over):
                logger.error("kubevip %s cannot take over %s %s, for the reason above", __version__, kind.value, name)
                logging.shutdown()
                os._exit(BAD_RESULT)

    def _close_unwanted(self) -> None:
        """Close the handed-over descriptors of services that the configuration has no more."""
        wanted = {(kind.value, name) for kind, name, _ in self._reconciler.services()}
        for service in self._handed_over.keys() - wanted:
            for descriptor in self._handed_over.pop(service).descriptors:
                os.close(descriptor)
