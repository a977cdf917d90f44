"""The daemon's side of `kubevip backend drain` and `kubevip backend enable`.

A drained backend gets no new connections. This module changes the set of drained backends, which elections replicate to
the other nodes, and saves the set in the state directory so that it survives a restart.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, move_on_after, to_thread
from attrs import evolve

from kubevip._contract.drained import MAX_BACKENDS, DrainedBackends
from kubevip._contract.toolbox.latest import Latest
from kubevip.errors import ControlError
from kubevip.status import list_some
from kubevip_keeper._state.files import save_file

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

    from kubevip._contract.desired import Backend

logger = logging.getLogger("kubevip.backend")

#: A command waits this long for the disk.
SAVE_SECONDS = 2.0

#: A message names this many backends, and counts the others.
MAX_NAMED = 8


class BackendDrain:
    """The drained backends of this node, as they were saved last; `run` saves each change."""

    def __init__(self, state_dir: Path) -> None:
        self.drained = DrainedBackends()
        self._path = state_dir / "drained-backends.json"
        with suppress(OSError):  # no backend was ever drained, or the other nodes will send the list
            self.drained.merge(self._path.read_text(errors="replace"))
        self._saved = Latest(self.drained.text.value)  # the text that is on the disk

    async def run(self) -> None:
        """Log and save every change, whichever node made it, until cancelled."""
        text = self._saved.value
        names = frozenset[str]()
        limiter = CapacityLimiter(1)
        while True:
            for verb, changed in (("drained", self.drained.names - names), ("enabled", names - self.drained.names)):
                if changed:
                    logger.info("%s backend=%s", verb, _list(changed))
            names = self.drained.names
            try:
                if text != self._saved.value:
                    await to_thread.run_sync(
                        save_file, self._path, text.encode(), limiter=limiter, abandon_on_cancel=True
                    )
                    self._saved.set(text)
            except OSError as error:
                logger.error("cannot write %s: %s", self._path, error.strerror)
            text = await self.drained.text.wait_for_change(text)

    async def change(
        self, name: str, backends: Collection[Backend], resolved: Collection[Backend] = (), *, is_drained: bool
    ) -> str:
        """Drain or enable the backends that `name` stands for, by address and port or by address; return a report.

        :param backends: all configured backends.
        :param resolved: the addresses that this node's listeners have found for host names.
        :raises ControlError: when `name` stands for no backend, or too many are drained.
        """
        known = {str(backend) for backend in (*backends, *resolved)} | self.drained.names
        found = {it for it in known if _matches(name, it)}
        is_unconfirmed = not found
        if is_unconfirmed:
            found = _find_possible(name, backends, resolved)
        if not found:
            raise ControlError(f"there is no backend {name[:80]!r} (backends: {_list(known) or 'none'})")
        if is_drained and len(self.drained.names | found) > MAX_BACKENDS:
            raise ControlError(f"at most {MAX_BACKENDS} backends can be drained: give others `weight: 0` in the file")
        is_active = not found.isdisjoint(self.drained.active.values())
        self.drained.change(found, is_drained=is_drained)
        with move_on_after(SAVE_SECONDS) as saving:
            await self._saved.wait_until(lambda text: text == self.drained.text.value)
        sentences = [f"{_list(found)}: {'drained; open connections continue' if is_drained else 'enabled'}"]
        if is_drained and is_active:
            sentences[0] += ", except with singleBackend, which resets them"
        if is_unconfirmed:
            sentences.append("Only the holder can tell whether a backend's host name has this address; see its status")
        if not self.drained.is_shared:
            sentences.append("Nothing tells the other nodes: run the command on every node that may hold the address")
        if saving.cancelled_caught:
            sentences.append(f"{self._path} could not be written: this node may forget it at a restart")
        return ". ".join(sentences)


def _find_possible(name: str, backends: Collection[Backend], resolved: Collection[Backend]) -> set[str]:
    """Return `name` if it could be behind a host name that no listener of this node reports.

    It needs its port, because otherwise every mistyped address would be accepted.
    """
    address = _parse_address(name.rpartition(":")[0])
    if address is None:
        return set()
    reported = {backend.host for backend in resolved}
    named = (backend for backend in backends if backend.address not in reported and not _parse_address(backend.address))
    possible = {str(evolve(backend, address=address)) for backend in named}
    return possible & {name}


def _parse_address(text: str) -> str | None:
    try:
        return str(ip_address(text.removeprefix("[").removesuffix("]")))
    except ValueError:
        return None


def _matches(name: str, backend: str) -> bool:
    """Return whether `name` is the backend "ADDRESS:PORT" or its address; an IPv6 address may lack its brackets."""
    address, _, _ = backend.rpartition(":")
    return name in (backend, address, address.strip("[]"))


def _list(names: Collection[str]) -> str:
    return list_some(sorted(names), MAX_NAMED)
