"""Keeps the records in memory, and makes the state directory follow them.

    automatic-certificates/NAME.pem             what the listeners serve; derived from the records and the configuration
    automatic-certificates/acme/CA-NAME.json    one record

If the disk refuses, the records stay in memory, the members still get them, and the store tries again. It also
writes a file again that has been deleted or changed.
"""

from __future__ import annotations

import json
import logging
import os
from contextlib import suppress
from functools import lru_cache, partial
from hashlib import sha256
from time import monotonic
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, current_time, move_on_after, to_thread

from kubevip import Latest, in_background, in_turns, save_file
from kubevip.status import list_some
from kubevip_acme._damage import find_damage, is_other_copy
from kubevip_acme._records import Record, choose_served, is_needed, read_record, request_order
from kubevip_dataplane.pem import stamp_file
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from pathlib import Path

    from kubevip_acme._config import AcmeConfig

logger = logging.getLogger("kubevip.acme")

#: How often the store looks for lost and changed files, and repeats failed writes. With many files it pauses longer.
POLL_SECONDS = 5.0
POLL_SECONDS_PER_FILE = 0.01
#: How often the records of removed names are examined, to delete those that have expired.
CLEANUP_SECONDS = 3600.0

#: The content of files, by their paths within the directory: a record, or the text of a served certificate.
_Files = dict[str, "Record | str"]


class Store:
    """The records of this node, and the configuration that says which of them are served.

    :param clock: returns the seconds since 1970.
    """

    def __init__(self, state_dir: Path, config: AcmeConfig, clock: Callable[[], float]) -> None:
        self.config = config
        self.records: dict[tuple[str, str], Record] = {}
        self.digests: dict[tuple[str, str], str] = {}
        self.changes = Latest(0)
        """Counts the changes of the records and of the configuration."""
        self.disk_error = ""
        self._directory = state_dir / AUTOMATIC_DIRECTORY
        self._clock = clock
        self._kept_at: dict[tuple[str, str], float] = {}  # when each record has arrived, by the monotonic clock
        self._on_disk: _Files = {}
        self._stamps: dict[str, object] = {}  # of the files in `_on_disk`, when they had that content
        self._polled_at = current_time()
        self._damaged: set[tuple[str, str]] = set()  # the keys of members' records that the log has named
        self._handled_changes = Latest(0)
        self._thread = CapacityLimiter(1)

    def summarize(self) -> str:
        """Return a hash of all records. A later version of kubevip has to compute the same."""
        return sha256("".join(sorted(self.digests.values())).encode()).hexdigest()[:16]

    def get(self, name: str) -> Record:
        """Return the record of a name at the configured CA; an empty one if there is none."""
        return self.records.get((self.config.directory, name)) or Record(self.config.directory, name)

    def find_age(self, record: Record) -> float:
        """Return for how many seconds this node has had its revision of a record, whatever the wall clock did."""
        now = monotonic()
        return now - self._kept_at.get(record.key, now)

    async def merge(self, records: Iterable[Record]) -> None:
        """Keep those of `records` that outrank the known ones. They have to be intact."""
        async for record in in_turns(records):
            if self._is_better(record):
                self._keep(record)

    async def merge_from_member(self, records: Iterable[Record]) -> None:
        """Keep those of a member's `records` that are intact, and outrank the known ones."""
        for record in records:
            known = self.records.get(record.key)
            if not self._is_better(record) and not (known and is_other_copy(known, record)):
                continue
            try:
                damage = await in_background(partial(find_damage, record, known.pem if known else ""))
            except OSError:  # the next exchange brings the record again
                continue
            if not damage:
                self._merge_intact(record)
            elif record.key not in self._damaged:
                self._damaged.add(record.key)
                logger.warning("a member's record is damaged (%s), and is ignored name=%r", damage, record.name[:80])

    def _merge_intact(self, record: Record) -> None:
        known = self.records.get(record.key)
        if known is None or not is_other_copy(known, record):
            if self._is_better(record):
                self._keep(record)
        elif known.retry_at is None:
            logger.warning("a member has another chain for the same certificate; renewing it name=%s", record.name)
            self._keep(request_order(known))

    def _is_better(self, record: Record) -> bool:
        known = self.records.get(record.key)
        return is_needed(record, self.config, self._clock()) and (known is None or record.rank > known.rank)

    def _keep(self, record: Record) -> None:
        self.records[record.key] = record
        self.digests[record.key] = record.digest
        self._kept_at[record.key] = monotonic()
        self._note_change()

    def reconfigure(self, config: AcmeConfig) -> bool:
        """Apply an edit; see `Host.on_reconfigure`."""
        self.config = config
        self._note_change()
        return True

    async def load(self) -> None:
        """Read the files.

        :raises OSError: when they cannot be read. Without its records, the node would order everything again.
        """
        self._stamps = await in_background(partial(_stamp_files, self._directory), self._thread)
        self._on_disk = await in_background(partial(_read_files, self._directory), self._thread)
        compare = partial(_compare_with_served, self._directory, self._on_disk)
        await self.merge(await in_background(compare, self._thread))

    async def wait_for_disk(self) -> None:
        """Wait until the changes so far are on the disk, or the disk has refused them."""
        wanted = self.changes.value
        await self._handled_changes.wait_until(lambda handled: handled >= wanted)

    async def run(self) -> None:
        """Write each change to the disk, until cancelled."""
        while True:
            changes = self.changes.value
            self._forget_unneeded()
            await self._save()
            self._handled_changes.set(changes)
            await self._wait_for_work(changes)

    async def _wait_for_work(self, changes: int) -> None:
        """Return when the records or the files have changed, or when it is time for a retry or a cleanup."""
        cleanup_at = current_time() + CLEANUP_SECONDS
        while current_time() < cleanup_at:
            pause = max(POLL_SECONDS, POLL_SECONDS_PER_FILE * len(self._on_disk))
            with move_on_after(self._polled_at + pause - current_time()):
                await self.changes.wait_until(lambda count: count != changes)
                return
            if await self._find_altered_files() or self.disk_error:
                return

    async def _find_altered_files(self) -> bool:
        """Forget the content of the files that something else has deleted or changed. Return whether there are any."""
        self._polled_at = current_time()
        stamps = await in_background(partial(_stamp_files, self._directory), self._thread)
        altered = [path for path in self._on_disk if stamps.get(path) != self._stamps.get(path)]
        self._stamps = stamps
        self._on_disk.update(dict.fromkeys(altered, ""))
        if altered:
            logger.warning("restoring deleted or changed files in %s: %s", self._directory, list_some(altered))
        return bool(altered)

    def _note_change(self) -> None:
        self.changes.set(self.changes.value + 1)

    def _forget_unneeded(self) -> None:
        now = self._clock()
        for key in [key for key, it in self.records.items() if not is_needed(it, self.config, now)]:
            del self.records[key]
            del self.digests[key]
            del self._kept_at[key]

    async def _save(self) -> None:
        plan = partial(_plan_writes, tuple(self.records.values()), self.config, self._on_disk)
        try:
            for path, content in (await in_background(plan, self._thread)).items():
                write = partial(_write, self._directory / path, content)
                self._stamps[path] = await to_thread.run_sync(write, limiter=self._thread)
                if content is None:
                    del self._on_disk[path]
                else:
                    self._on_disk[path] = content
        except OSError as error:
            reason = f"{error.filename}: {error.strerror}"
            if not self.disk_error:
                logger.warning("cannot save the certificates: %s", reason)
            self.disk_error = reason
        else:
            self.disk_error = ""


def _plan_writes(records: Sequence[Record], config: AcmeConfig, on_disk: _Files) -> Mapping[str, Record | str | None]:
    """Return the content of each file that has to change; None for one to delete. The records come first."""
    wanted: _Files = {f"acme/{_hash_url(it.directory)}-{_to_file_name(it.name)}.json": it for it in records}
    wanted |= {f"{_to_file_name(name)}.pem": it.pem for name, it in choose_served(records, config).items()}
    still_served = {f"{_to_file_name(name)}.pem" for name in config.hosts}  # even if its record was lost
    changed = {path: content for path, content in wanted.items() if on_disk.get(path) != content}
    return {**changed, **dict.fromkeys(on_disk.keys() - wanted.keys() - still_served)}


@lru_cache(maxsize=16)
def _hash_url(url: str) -> str:
    return sha256(url.encode(errors="replace")).hexdigest()[:8]


def _to_file_name(name: str) -> str:
    return name.replace("*", "_")


def _write(path: Path, content: Record | str | None) -> object:
    """Write or delete a file, and return its new stamp."""
    if content is None:
        path.unlink(missing_ok=True)
    elif isinstance(content, Record):
        save_private_file(path, json.dumps(content._asdict()), sync=True)
    else:  # the record restores it after a crash, and a new member's listeners get all certificates within a second
        save_private_file(path, content, sync=False)
    return stamp_file(str(path))


def _stamp_files(directory: Path) -> dict[str, object]:
    """Return a value for each file that changes with its content, by its path within the directory."""
    stamps: dict[str, object] = {}
    for prefix in ("", "acme/"):
        parent = f"{directory}/{prefix}"
        with suppress(OSError):
            stamps |= {prefix + name: stamp_file(parent + name) for name in os.listdir(parent)}
    return stamps


def save_private_file(path: Path, text: str, *, sync: bool) -> None:
    """Write a file, and make its directories if they are missing. Only this user can read them. Blocks."""
    for directory in (path.parent.parent, path.parent):
        directory.mkdir(mode=0o700, exist_ok=True)
    save_file(path, text.encode(errors="replace"), sync=sync)


def _read_files(directory: Path) -> _Files:
    files: _Files = {}
    pems: dict[str, str] = {}  # lets a served file and its record share one string
    for path in directory.glob("acme/*.json"):
        try:
            record = read_record(json.loads(path.read_bytes()))
        except ValueError, RecursionError:
            record = None
        damage = "it is no record" if record is None else find_damage(record)
        if record is None or damage:
            logger.warning("%s is damaged (%s), and is ignored", path, damage)
        else:
            files[f"acme/{path.name}"] = record
            pems[record.pem] = record.pem
    for path in directory.glob("*.pem"):
        pem = path.read_text(errors="replace")
        files[path.name] = pems.get(pem, pem)
    return files


def _compare_with_served(directory: Path, files: _Files) -> list[Record]:
    """Return the records in `files`. Those whose served file has another chain for the same certificate become due.

    Only the CA's root could tell which chain is damaged. Until the renewal, clients get that of the older file.
    """
    records: list[Record] = []
    for path, record in files.items():
        if not isinstance(record, Record):
            continue
        served_path = f"{_to_file_name(record.name)}.pem"
        served = record._replace(pem=str(files.get(served_path, "")))
        if len(served.pem) != len(record.pem) or not is_other_copy(record, served) or find_damage(served):
            records.append(record)
            continue
        logger.warning("the record and its file have different chains; renewing it name=%s", record.name)
        is_served_older = (directory / served_path).stat().st_mtime <= (directory / path).stat().st_mtime
        records.append(request_order(served if is_served_older else record))
    return records
