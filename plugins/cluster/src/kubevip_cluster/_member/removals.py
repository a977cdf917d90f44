"""Remembers the names that `kubevip leave --lost` has removed, because those machines still have valid certificates.

The list is a file next to the certificates, like a revocation list. The election `raft` reads it there, and a backup of
the configuration's directory has it. Members regularly exchange their lists, so an absent member learns of a removal
when it returns. Each entry counts its changes, and the higher count wins, so that no clock matters.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from anyio import Lock, to_thread

from kubevip import save_file
from kubevip.errors import KubevipError
from kubevip.status import HistoryRow, ProblemDetail, number, part, printable
from kubevip_cluster._channel.connection import decode, encode

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip import Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._member.peers import Peers

logger = logging.getLogger("kubevip.cluster")

REMOVED_FILE = "removed.json"
EXCHANGE_SECONDS = 2.5
#: Limits the work of verifying a token, whatever a damaged list says.
MAX_REMOVALS = 1000


class Entry(NamedTuple):
    """Whether a name is removed, and how often that has changed."""

    changes: int = 0
    is_removed: bool = False

    @classmethod
    def from_json(cls, fields: Message) -> Entry:
        """Read the result of `_asdict`."""
        return cls(int(number(fields, "changes") or 0), fields.get("is_removed") is True)


class Removals:
    """This member's list. It keeps `peers.removed` up to date. `save_error` says why the file is outdated."""

    def __init__(self, pki: Path, host: Host, peers: Peers) -> None:
        self.save_error = ""
        self._file = pki / REMOVED_FILE
        self._host = host
        self._peers = peers
        self._entries: Mapping[str, Entry] = {}
        self._saving = Lock()

    @property
    def problem(self) -> ProblemDetail | None:
        """Says if this node itself is removed, or cannot save the list."""
        node = self._host.node_name
        if self.save_error:
            return ProblemDetail("cluster-removal-unsaved", (node,), self.save_error, "raft uses an outdated list")
        if node not in self._peers.removed:
            return None
        return ProblemDetail(
            kind="cluster-removed",
            objects=(node,),
            message=explain_removal(node),
            consequence="the members refuse this machine",
        )

    @property
    def count(self) -> int:
        """How many removals there have been."""
        return count_removals(self._entries)

    async def load(self) -> None:
        """Read the file."""
        self._use(await to_thread.run_sync(load_entries, self._file.parent))

    def to_json(self) -> Message:
        """Return the list as it is sent and stored."""
        return _to_json(self._entries)

    async def change(self, name: str, *, is_removed: bool) -> None:
        """Shut a name out or let it in again, and tell the members that answer."""
        await self.exchange()  # this member may have missed the last change
        entry = self._entries.get(name, Entry())
        if entry.is_removed != is_removed:
            await self.merge(_to_json({name: Entry(entry.changes + 1, is_removed)}))
            await self.exchange()

    async def exchange(self) -> None:
        """Send the list to the other members, and merge theirs."""
        if self.save_error:
            async with self._saving:
                await self._save(self._entries)
        answers = await self._peers.ask(self._peers.endpoints, "removals", self.to_json(), EXCHANGE_SECONDS)
        for name, answer in answers.items():
            if not isinstance(answer, KubevipError) and name not in self._peers.removed:
                await self.merge(answer)

    async def merge(self, others: Message) -> None:
        """Take the newer entries from another member's list."""
        async with self._saving:
            entries = self._add(others)
            if entries == self._entries:
                return
            await self._save(entries)
            before = self._peers.removed
            self._use(entries)
            for name in sorted(before ^ self._peers.removed):
                news = "is admitted again" if name in before else "is removed, and refused until it joins with a token"
                message = f"{printable(name)} {news}"
                logger.info("%s", message)
                self._host.record(HistoryRow(kind="member", message=message, member=name))

    async def note_return(self, name: str, its_list: Message) -> None:
        """Believe a removed machine that it has joined again, because no member that saw the join may be running.

        Only a member that has verified a token writes that entry. A machine that was merely switched on lacks it, and
        an attacker on that machine could make a token anyway.
        """
        returned = Entry(self._entries[name].changes + 1, is_removed=False)
        if Entry.from_json(part(its_list, name)) == returned:
            await self.merge(_to_json({name: returned}))

    async def _save(self, entries: Mapping[str, Entry]) -> None:
        try:
            await to_thread.run_sync(save_file, self._file, encode(_to_json(entries)))
        except OSError as error:
            message = f"cannot save {self._file}: {error.strerror}; check the directory's owner, and ReadWritePaths"
            if message != self.save_error:
                logger.warning("%s", message)
            self.save_error = message
        else:
            self.save_error = ""

    def _add(self, others: Message) -> Mapping[str, Entry]:
        newest = {name: max(Entry.from_json(part(others, name)), self._entries.get(name, Entry())) for name in others}
        return {**self._entries, **newest}

    def _use(self, entries: Mapping[str, Entry]) -> None:
        self._entries = entries
        self._peers.removed = frozenset(name for name, entry in entries.items() if entry.is_removed)


def load_entries(pki: Path) -> Mapping[str, Entry]:
    """Return the saved list. Blocks."""
    with suppress(OSError, ValueError):  # the other members have what a damaged file had
        saved = decode((pki / REMOVED_FILE).read_bytes())
        return {name: Entry.from_json(part(saved, name)) for name in saved}
    return {}


def count_removals(entries: Mapping[str, Entry]) -> int:
    """Return how many removals there have been. Every other change of an entry is one."""
    return min(sum((max(entry.changes, 0) + 1) // 2 for entry in entries.values()), MAX_REMOVALS)


def explain_removal(name: str) -> str:
    """Return the message for a removed machine."""
    return f"{name} was removed from the cluster: run `kubevip join` with a new token on it, or `kubevip leave --force`"


def _to_json(entries: Mapping[str, Entry]) -> Message:
    return {name: entry._asdict() for name, entry in entries.items()}
