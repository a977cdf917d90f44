"""Two background tasks of the daemon that look after its state directory.

`watch_state_dir` makes elections prefer other nodes while the directory cannot be written, for example on a full disk.
`keep_last_good` saves a copy of each configuration file that works, with which the node can restart after a bad edit.
"""

from __future__ import annotations

import logging
import os
import tempfile
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, sleep, to_thread

from kubevip._contract.health import Health
from kubevip._runtime.leadership.fitness import TOTAL_LOSS

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip._runtime.reconciler import Reconciler
    from kubevip._runtime.resolved import Resolved
    from kubevip_daemon._config.last_good import LastGood
    from kubevip_daemon._config.sources import Sources

logger = logging.getLogger("kubevip.app")

POLL_SECONDS = 2.0

#: The pause before a copy that could not be saved is tried again.
RETRY_SECONDS = 30.0


async def watch_state_dir(directory: Path, reconciler: Reconciler) -> None:
    """Make this node the last choice of elections while it cannot write `directory`, for example on a full disk.

    The first check is immediate. A starting node would otherwise take groups from a holder that has the same problem.
    """
    thread = CapacityLimiter(1)
    known = ""
    while True:
        problem = await to_thread.run_sync(why_unwritable, directory, abandon_on_cancel=True, limiter=thread)
        if problem != known:
            known = problem
            logger.log(logging.ERROR if problem else logging.INFO, "%s", problem or f"{directory} can be written again")
            health = Health(reason=problem, shortfall=TOTAL_LOSS, settle_seconds=2 * POLL_SECONDS)
            reconciler.report_for_all("state directory", health if problem else Health())
        await sleep(POLL_SECONDS)


def why_unwritable(directory: Path) -> str:
    """Return why no file can be written in `directory`; "" if it is writable.

    To spare SD cards, a test file is written only if the free space or the permissions suggest a problem.
    """
    try:
        space = os.statvfs(directory)
        has_inodes = space.f_favail or not space.f_files  # some file systems do not count inodes
        if not (space.f_bavail and has_inodes and os.access(directory, os.W_OK)):
            with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
                file.write(b"\0")
    except OSError as error:
        return f"{directory} cannot be written: {error.strerror}"
    return ""


async def keep_last_good(copy: LastGood, sources: Sources, reconciler: Reconciler) -> None:
    """Save each file that is in effect, when all plugins have started without refusing it; until cancelled."""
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
