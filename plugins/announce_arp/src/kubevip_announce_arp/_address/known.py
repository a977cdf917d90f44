"""Remembers across restarts which virtual IPs have been announced on the network before.

Before a node assigns an address, it probes by ARP or NDP whether another machine uses the address. For an address that
this cluster has probably used before, `conflict_probe.py` sends only two quick probes, which shortens the failover. The
"record" is the file in the state directory that lists these addresses.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from anyio import CancelScope, CapacityLimiter, Event, sleep, to_thread

from kubevip_announce_arp._address.assigning import records

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

_logger = logging.getLogger("kubevip.address")

#: The record is written whole. After a write, the next one waits this long for each address in the record.
_RECORD_PAUSE_SECONDS = 0.001


class KnownAddresses:
    """The addresses that were announced at some time, possibly by this cluster, and their record in `state_dir`.

    :param recorded: the addresses that the record has now.
    """

    def __init__(self, state_dir: Path, recorded: Iterable[str]) -> None:
        self._state_dir = state_dir
        self._changed = Event()
        self._limiter = CapacityLimiter(1)
        self.addresses = set(recorded)

    def add(self, address: str) -> None:
        """Add an address; `run` writes it to the record."""
        if address not in self.addresses:
            self.addresses.add(address)
            self._changed.set()

    async def run(self) -> None:
        """Write the record after each change, until cancelled. Writes the last changes before it ends."""
        try:
            while True:
                await self._changed.wait()
                await self._write()
                await sleep(_RECORD_PAUSE_SECONDS * len(self.addresses))
        finally:
            with CancelScope(shield=True):  # short: one small file
                await self._write()

    async def _write(self) -> None:
        if not self._changed.is_set():
            return
        self._changed = Event()
        known = frozenset(self.addresses)
        try:
            await to_thread.run_sync(records.write_announced, self._state_dir, known, limiter=self._limiter)
        except OSError as error:  # harmless: after a restart, the address gets all probes again
            _logger.warning("record=%s cannot be written: %s", error.filename, error.strerror)
