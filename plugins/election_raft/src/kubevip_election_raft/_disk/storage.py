"""Saves a member's vote and log in one file of checksummed blocks.

Each save is one write and one sync. It overwrites space that was filled with zeros in advance, so it changes neither
the file's length nor the file system's journal. A save that a crash interrupted was never acknowledged. It is
recognizable as the last block, with part of it still zeros, and it is discarded at the next start. Any other checksum
failure is damage, and the file is refused. So is the state of another cluster or member. Nothing is written while
nothing changes.

A block starts at a multiple of 512 bytes, which disks write atomically. It has eight hex digits of length, eight of the
length's complement, 64 of SHA-256, and one line of JSON. The first block holds the whole state. When the file is full
or the log was compacted, a new file is written, synced, and renamed over the old file.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import json
import math
import os
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from time import perf_counter
from typing import Any

from attrs import asdict, evolve, frozen

from kubevip import save_file
from kubevip.errors import ElectionError, Permanent
from kubevip_election_raft._consensus.values.entries import Entry, HardState, Saved, SetGuests, SetMembers, Snapshot
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._serialization import ShapeError, parse, to_json

#: The format of a block, and that of one that names non-voters: a release that does not know them has to refuse it.
FORMAT = 2
FORMAT_WITH_NON_VOTERS = 3

SECTOR_BYTES = 512

#: Room after the first block of a new file: some hundred saves.
ROOM_BYTES = 256 * 1024

#: Length, its complement, and the checksum, before the JSON of a block.
LENGTH_BYTES = 8 + 8
HEADER_BYTES = LENGTH_BYTES + 64

#: The number of syncs that measure the disk at startup, and the time limit for them.
SYNC_SAMPLES = 100
SYNC_SAMPLING_SECONDS = 0.5


class StorageError(Permanent, ElectionError):
    """The state of this member cannot be used, and an operator must decide what to do."""


@frozen(kw_only=True)
class _Block:
    """The data of one save; the first block of a file names its owner and has a snapshot."""

    format: int = FORMAT
    cluster: str = ""
    member: str = ""
    hard_state: HardState | None = None
    snapshot: Snapshot | None = None
    entries: tuple[Entry, ...] = ()


class Storage:
    """The state file of one member of one cluster. Its methods block on the disk: call them in a thread."""

    def __init__(self, directory: Path, *, cluster: str, member: str) -> None:
        self._directory = directory
        self.path = directory / "state"
        self._cluster = cluster
        self.member = member
        self._saved = Saved()
        self._end: int | None = None  # where the next block goes; None before the file was read, and without one
        self._size = 0

    @contextmanager
    def locked(self) -> Generator[None]:
        """Lock the directory for this process while the body runs. Create the directory if it is missing.

        :raises StorageError: when another election has it.
        :raises ElectionError: when it cannot be made or written to.
        """
        lock = self._open_lock()
        try:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise StorageError(
                    f"{self._directory} is in use by another raft election; give each its own --state-dir"
                ) from None
            yield
        finally:
            os.close(lock)

    def _open_lock(self) -> int:
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            return os.open(self._directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise ElectionError(
                f"cannot use {error.filename}: {error.strerror}; {self._directory} has to be a directory that "
                "this process may write to (see --state-dir)"
            ) from error

    def open(self) -> Saved:
        """Return the last saved state as `load` does, after writing and syncing it again.

        After a failed sync, the kernel's cache may show a vote that never reached the disk. A member that relied on
        that vote and then lost power could vote twice in one term.

        :raises StorageError: as `load`.
        :raises ElectionError: when the disk refuses.
        """
        saved = self.load()
        if self._end:
            try:
                self._write_whole(saved)
            except OSError as error:
                self._end = None
                raise ElectionError(f"cannot write {self.path}: {error.strerror}") from error
        return saved

    def load(self, *, read_only: bool = False) -> Saved:
        """Return the last saved state; a fresh state if nothing ever was. Cuts off a save that was interrupted.

        :param read_only: touch nothing, as another process may be writing to the file.
        :raises StorageError: when the file is damaged, or belongs to another cluster or member.
        :raises ElectionError: when the disk refuses.
        """
        try:
            data = self.path.read_bytes()
        except FileNotFoundError:
            return Saved()
        except OSError as error:
            raise StorageError(
                f"cannot read {self.path}: {error.strerror}; it holds this member's vote and has to be a file that "
                "this process may read and write"
            ) from error
        end = 0
        saved = Saved()
        for block, block_end in self._blocks(data):
            end = block_end
            saved = saved.after(block.hard_state, block.snapshot, block.entries)
        if not read_only:
            self._cut_off(data, end)
        self._end = end
        self._size = len(data)
        self._saved = saved
        return saved

    def save(self, ready: Ready) -> float:
        """Save the data of `ready`; return how long it took, in seconds.

        :raises ElectionError: when the disk refuses; nothing may be sent that depends on it.
        :raises StorageError: when the file that is to be written to is damaged or foreign.
        """
        if self._end is None:
            self.open()
        started = perf_counter()
        saved = self._saved.after(ready.hard_state, ready.snapshot, ready.entries)
        try:
            self._write(saved, ready)
        except OSError as error:
            self._end = None  # the write may be partial, so read and rewrite the file before the next save
            raise ElectionError(
                f"cannot write {self.path}: {error.strerror}; this member cannot vote until it can save its vote"
            ) from error
        self._saved = saved
        return perf_counter() - started

    def replace(self, saved: Saved, aside: str) -> Path | None:
        """Replace the state with `saved`, and keep the old state in the file `aside` (or `aside.1`, ...).

        Return the path of that file, or None if there was no old state. A crash leaves either the old or the new state.

        :raises ElectionError: when the disk refuses.
        """
        try:
            kept = link_aside(self.path, self._directory / aside)
            self._create(self.path, self._first_block(saved))
        except OSError as error:
            raise ElectionError(f"cannot replace {self.path}: {error.strerror}") from error
        self._end = None  # read it again before the next save
        return kept

    def is_of_other_owner(self) -> bool:
        """Return whether there is a state file of another cluster or member.

        :raises StorageError: when the file is damaged, or cannot be read.
        """
        return self.path.exists() and owner_of(self._directory) != (self._cluster, self.member)

    def measure_sync_seconds(self) -> float:
        """Return how long a save takes here (99th percentile, or the worst of fewer than a hundred).

        :raises ElectionError: when the disk refuses.
        """
        scratch = self._directory / "probe"
        taken = list[float]()
        block = _encode_block(_Block(hard_state=HardState()))
        try:
            self._create(scratch, b"")
            began = perf_counter()  # making the file may have taken longer than all samples may
            while not taken or (len(taken) < SYNC_SAMPLES and perf_counter() - began < SYNC_SAMPLING_SECONDS):
                started = perf_counter()
                write_synced(scratch, block, len(taken) * SECTOR_BYTES)
                taken.append(perf_counter() - started)
        except OSError as error:
            raise ElectionError(
                f"cannot write {scratch}: {error.strerror}; a member needs {ROOM_BYTES // 1024} KiB there for its votes"
            ) from error
        finally:
            for left in (scratch, scratch.with_suffix(".new")):
                with suppress(OSError):  # a disk that takes nothing more may refuse this, too
                    left.unlink(missing_ok=True)
        return sorted(taken)[math.ceil(len(taken) * 0.99) - 1]

    # Writing

    def _write(self, saved: Saved, ready: Ready) -> None:
        block = _encode_block(_Block(hard_state=ready.hard_state, entries=ready.entries))
        if self._end is not None and ready.snapshot is None and self._end + len(block) <= self._size:
            write_synced(self.path, block, self._end)
            self._end += len(block)
        else:
            self._write_whole(saved)

    def _write_whole(self, saved: Saved) -> None:
        """Replace the file by one whose first block holds the whole state."""
        whole = self._first_block(saved)
        self._create(self.path, whole)
        self._end = len(whole)
        self._size = len(whole) + ROOM_BYTES

    def _first_block(self, saved: Saved) -> bytes:
        return _encode_block(_Block(cluster=self._cluster, member=self.member, **asdict(saved, recurse=False)))

    def _create(self, path: Path, block: bytes) -> None:
        """Make the file with one block and room for more: written, synced, renamed, its directory synced."""
        save_file(path, block + bytes(ROOM_BYTES))

    def _cut_off(self, data: bytes, end: int) -> None:
        """Overwrite the remains of an interrupted save with zeros."""
        left = len(data.rstrip(b"\0")) - end
        if left <= 0:
            return
        try:
            write_synced(self.path, bytes(left), end)
        except OSError as error:
            raise ElectionError(f"cannot write {self.path}: {error.strerror}") from error

    # Reading

    def owner(self, data: bytes) -> tuple[str, str]:
        """Return cluster and member that the file whose bytes are `data` names.

        :raises StorageError: when it is damaged.
        """
        if data.startswith(b'{"format": 1,'):
            raise self._unknown_format(1)
        first = self._block_at(data, 0)
        if first is None:
            raise self._damaged()
        return first[0].cluster, first[0].member

    def _blocks(self, data: bytes) -> Iterator[tuple[_Block, int]]:
        """Return each block with where the next one begins."""
        self._check_owner(*self.owner(data))
        start = 0
        while start < len(data):
            block = self._block_at(data, start)
            if block is None:
                if self._has_block_after(data, start):
                    raise self._damaged()
                return
            if start == 0 and len(data) != block[1] + ROOM_BYTES:
                raise self._damaged()
            yield block
            start = block[1]

    def _block_at(self, data: bytes, start: int) -> tuple[_Block, int] | None:
        """Return a block and where it ends; None where none was written, or not all of it.

        :raises StorageError: when it is damaged.
        """
        header = data[start : start + HEADER_BYTES]
        if 0 in header or len(header) < HEADER_BYTES:
            return None
        length = _length_of(header)
        if length is None:
            raise self._damaged()
        line = data[start + HEADER_BYTES : start + HEADER_BYTES + length]
        end = start + _padded(HEADER_BYTES + length)
        if end > len(data):
            raise self._damaged()
        if not _is_whole(header, line):
            if _is_partly_unwritten(data[start:end], HEADER_BYTES + length):
                return None
            raise self._damaged()
        if data[start + HEADER_BYTES + length : end].strip(b"\0"):
            raise self._damaged()
        return self._parse(line), end

    def _has_block_after(self, data: bytes, start: int) -> bool:
        """Return whether there is a whole block further on, so that the bytes at `start` were no interrupted save."""
        for position in range(start + SECTOR_BYTES, len(data), SECTOR_BYTES):
            header = data[position : position + HEADER_BYTES]
            length = _length_of(header)
            if length is None:
                continue
            if _is_whole(header, data[position + HEADER_BYTES : position + HEADER_BYTES + length]):
                return True
        return False

    def _parse(self, line: bytes) -> _Block:
        fields: Any = json.loads(line)
        if fields.get("format") not in (FORMAT, FORMAT_WITH_NON_VOTERS):
            raise self._unknown_format(fields.get("format"))
        try:
            return parse(_Block, fields)
        except ShapeError as error:
            raise StorageError(f"{self.path} has data that this version does not understand ({error})") from None

    def _check_owner(self, cluster: str, member: str) -> None:
        for what, theirs, ours in (("cluster", cluster, self._cluster), ("member", member, self.member)):
            if theirs != ours:
                raise StorageError(
                    f"{self.path} belongs to {what} {theirs!r}, and this is {what} {ours!r}: correct the "
                    f"configuration, or move the file away if this machine was never part of a running {ours!r}"
                )

    def _unknown_format(self, found: object) -> StorageError:
        return StorageError(
            f"{self.path} has format {found!r}; this version reads {FORMAT} and {FORMAT_WITH_NON_VOTERS}: "
            "run the version of kubevip that wrote it"
        )

    def _damaged(self) -> StorageError:
        return StorageError(
            f"{self.path} is damaged (its checksum does not match). It held this member's vote, which must not be "
            "guessed, and a backup has an older one: move the file away, and start this member without it. "
            "`kubevip status` then says how it joins again"
        )


def owner_of(directory: Path) -> tuple[str, str]:
    """Return the cluster and the member whose state is in `directory`.

    :raises StorageError: when there is none, or it cannot be read.
    """
    anyone = Storage(directory, cluster="", member="")
    try:
        data = anyone.path.read_bytes()
    except OSError as error:
        raise StorageError(
            f"cannot read {anyone.path}: {error.strerror}; is this the --state-dir of a member?"
        ) from None
    return anyone.owner(data)


def _encode_block(block: _Block) -> bytes:
    """Return the bytes of a block, padded to whole sectors."""
    if _has_non_voters(block):
        block = evolve(block, format=FORMAT_WITH_NON_VOTERS)
    line = to_json(block).encode() + b"\n"
    length = b"%08x%08x" % (len(line), len(line) ^ 0xFFFFFFFF)
    data = length + hashlib.sha256(length + line).hexdigest().encode() + line
    return data.ljust(_padded(len(data)), b"\0")


def _has_non_voters(block: _Block) -> bool:
    commands = [entry.command for entry in block.entries]
    return (block.snapshot is not None and bool(block.snapshot.state.guests)) or any(
        isinstance(command, SetGuests) or (isinstance(command, SetMembers) and command.guests) for command in commands
    )


def _length_of(header: bytes) -> int | None:
    """Return the length of a block's line; None when this is no header."""
    try:
        length = int(header[:8], 16)
        complement = int(header[8:LENGTH_BYTES], 16)
    except ValueError:
        return None
    return length if length ^ complement == 0xFFFFFFFF else None


def _is_whole(header: bytes, line: bytes) -> bool:
    """Return whether a block matches its checksum."""
    return hashlib.sha256(header[:LENGTH_BYTES] + line).hexdigest().encode() == header[LENGTH_BYTES:]


def _padded(length: int) -> int:
    return -(-length // SECTOR_BYTES) * SECTOR_BYTES


def _is_partly_unwritten(data: bytes, length: int) -> bool:
    """Return whether a sector of a block ends with the zeros that were there before it was written."""
    ends = (min(start + SECTOR_BYTES, length) for start in range(0, length, SECTOR_BYTES))
    return any(data[end - 1] == 0 for end in ends)


def link_aside(path: Path, aside: Path) -> Path | None:
    """Create a hard link to `path` under an unused name, and return that name; None if `path` does not exist."""
    for number in count():
        name = aside if number == 0 else aside.with_name(f"{aside.name}.{number}")
        try:
            os.link(path, name)
        except FileExistsError:
            continue
        except FileNotFoundError:
            return None
        return name
    raise AssertionError  # numbers do not end


def write_synced(path: Path, data: bytes, offset: int) -> None:
    """Write into a file that exists; when it returns it is on the disk."""
    file = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        if os.pwrite(file, data, offset) < len(data):
            raise OSError(errno.ENOSPC, "only a part could be written")
        os.fdatasync(file)
    finally:
        os.close(file)
