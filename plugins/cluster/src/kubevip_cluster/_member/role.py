"""Makes the first machine of a cluster in a cloud an ordinary member, once it has bootstrapped the cluster.

The role `first` bootstraps whenever the machine has no state and nobody answers. In a cloud the virtual IP may never
answer, so a backup with that role would start a second cluster. `kubevip init` therefore writes the role `new` there,
which the election `raft` takes for `first`.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import sleep, to_thread

from kubevip import save_file
from kubevip.status import rows, text

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip import Host

logger = logging.getLogger("kubevip.cluster")

POLL_SECONDS = 0.5
RETRY_SECONDS = 60.0


async def replace_new_role(file: Path, host: Host) -> None:
    """Replace the role `new` with `member` after the bootstrap. Return at once if the file has another role."""
    while await to_thread.run_sync(_is_new, file):
        if not await _has_bootstrapped(host):
            await sleep(POLL_SECONDS)
            continue
        try:
            await to_thread.run_sync(save_file, file, b"member\n")
        except OSError as error:
            logger.warning("%s: %s; write `member` into it, or a backup can start a new cluster", file, error.strerror)
            await sleep(RETRY_SECONDS)


def _is_new(file: Path) -> bool:
    try:
        return file.read_bytes().strip() == b"new"
    except OSError:  # the election reports that
        return False


async def _has_bootstrapped(host: Host) -> bool:
    """Return whether raft has chosen a holder. Its list of members is then on disk, and survives a crash."""
    status = await host.status()
    raft = {text(row, "name") for row in rows(status, "elections") if text(row, "provider") == "raft"}
    return any(text(row, "leader") and text(row, "election") in raft for row in rows(status, "groups"))
