"""Examines the certificates of the running configuration from time to time, for the status and the log.

A certificate can expire or be replaced while the daemon runs, so the check at the start is not enough.
"""

from __future__ import annotations

import logging
import time
from functools import partial
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, sleep

from kubevip._contract.toolbox.background import in_background
from kubevip.status import list_some
from kubevip_daemon._config.review.certificates import examine_automatic_certificates, examine_certificates

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip._contract.toolbox.latest import Latest
    from kubevip._runtime.resolved import Resolved
    from kubevip.status import CertificateRow

logger = logging.getLogger("kubevip.certificate")

POLL_SECONDS = 3.0

#: With thousands of items the pause is longer, so that the work takes at most this share of the time.
MAX_SHARE = 0.002
MAX_PAUSE_SECONDS = 300.0


class CertificateWatch:
    """Has the current state of the certificates in `rows`, while `run` runs."""

    def __init__(self, wanted: Latest[Resolved | None], state_dir: Path) -> None:
        self.rows: tuple[CertificateRow, ...] = ()
        self._wanted = wanted
        self._state_dir = state_dir
        self._thread = CapacityLimiter(1)

    async def run(self) -> None:
        """Examine the certificates, and log each new problem, until cancelled."""
        while True:
            work_seconds = 0.0
            resolved = self._wanted.value
            if resolved is not None:
                rows, work_seconds = await in_background(partial(_examine, resolved, self._state_dir), self._thread)
                known = set(self.rows)
                new = [f"{it.file}: {it.problem}" for it in rows if it.problem and it not in known]
                if new:
                    logger.warning("%s", list_some(new, separator="; "))
                self.rows = rows
            await sleep(min(max(POLL_SECONDS, work_seconds / MAX_SHARE), MAX_PAUSE_SECONDS))


def _examine(resolved: Resolved, state_dir: Path) -> tuple[tuple[CertificateRow, ...], float]:
    """Return the rows, and the CPU time that they took."""
    began = time.thread_time()
    rows = (*examine_certificates(resolved), *examine_automatic_certificates(resolved, state_dir))
    return rows, time.thread_time() - began
