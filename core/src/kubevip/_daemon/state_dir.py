"""Looks after the state directory: notices when it cannot be written, and keeps the last good configuration in it."""

from __future__ import annotations

import logging
import os
import tempfile
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, sleep, to_thread

from kubevip._contract.health import Health
from kubevip._runtime.leadership.fitness import EVERYTHING

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip._config.last_good import LastGood
    from kubevip._config.resolved import Resolved
    from kubevip._config.sources import Sources
    from kubevip._runtime.reconciler import Reconciler

logger = logging.getLogger("kubevip.app")

POLL_SECONDS = 2.0

#: The pause before a copy that could not be saved is tried again.
RETRY_SECONDS = 30.0


async def watch_state_dir(folder: Path, reconciler: Reconciler) -> None:
    """Make this node the last choice while it cannot write `folder`, until cancelled: it could not restart."""
    thread, known = CapacityLimiter(1), ""
    while True:
        await sleep(POLL_SECONDS)
        problem = await to_thread.run_sync(why_unwritable, folder, abandon_on_cancel=True, limiter=thread)
        if problem != known:
            known = problem
            logger.log(logging.ERROR if problem else logging.INFO, "%s", problem or f"{folder} can be written again")
            health = Health(reason=problem, shortfall=EVERYTHING, settle_seconds=2 * POLL_SECONDS)
            reconciler.report_for_all("state directory", health if problem else Health())


def why_unwritable(folder: Path) -> str:
    """Return why no file can be written in `folder`; "" if one can. Writes only when in doubt, to spare SD cards."""
    try:
        room = os.statvfs(folder)
        if not (room.f_bavail and (room.f_favail or not room.f_files) and os.access(folder, os.W_OK)):
            with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
                file.write(b"\0")
    except OSError as error:
        return f"{folder} cannot be written: {error.strerror}"
    return ""


async def keep_last_good(copy: LastGood, sources: Sources, reconciler: Reconciler) -> None:
    """Save each file that is in force, once no service has refused it; until cancelled."""
    saved = b""
    seen: Resolved | None = None
    while True:
        seen = await reconciler.applied.wait_for_change(seen)
        text = sources.file.text
        if not text or text == saved or seen is not sources.wanted.value:
            continue
        tasks = [task for _, _, task in reconciler.services()]
        for task in tasks:
            await task.settled.wait()
        if text is not sources.file.text or any(task.refused is not None for task in tasks):
            continue
        try:
            await to_thread.run_sync(copy.save, text, abandon_on_cancel=True)
            saved = text
        except OSError as error:
            logger.warning("%s cannot be saved: %s", copy.path, error.strerror)
            await sleep(RETRY_SECONDS)
            seen = None
