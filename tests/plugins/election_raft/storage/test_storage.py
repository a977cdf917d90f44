"""The state file: a crash between any two steps, and files that are damaged, half-written or foreign."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from kubevip.errors import ElectionError, Permanent
from kubevip_election_raft._consensus.values.entries import (
    Entry,
    Grant,
    GroupState,
    HardState,
    MemberRecord,
    Place,
    Placed,
    Placement,
    Process,
    Saved,
    SetGuests,
    Snapshot,
)
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._disk import storage as storage_module
from kubevip_election_raft._disk.storage import ROOM_BYTES, SECTOR_BYTES, Storage, StorageError

HARD_STATE = HardState(term=7, vote="n1", promise_seconds=0.18)


def entry(index: int, term: int = 6, groups: int = 1) -> Entry:
    placed = tuple(Placed(group=f"g{n}", process=Process(name="n1", incarnation=1), why="first") for n in range(groups))
    return Entry(term=term, index=index, command=Place(placed=placed))


FIRST = Ready(hard_state=HardState(term=6, vote="n2", promise_seconds=0.18))
SECOND = Ready(entries=(entry(1), entry(2, groups=20)))
THIRD = Ready(hard_state=HARD_STATE, entries=(entry(2, term=7), entry(3, term=7, groups=20)))
OLD = Saved(hard_state=HardState(term=6, vote="n2", promise_seconds=0.18), entries=SECOND.entries)
NEW = Saved(hard_state=HARD_STATE, entries=(entry(1), entry(2, term=7), entry(3, term=7, groups=20)))


def reopened(storage: Storage) -> Storage:
    return Storage(storage.path.parent, cluster="rack-7", member="n1")


def end_of(storage: Storage) -> int:
    """Where the last block ends."""
    storage.load()
    assert storage._end is not None
    return storage._end


class PowerCutError(Exception):
    """The machine stops here."""


@pytest.fixture
def storage(tmp_path: Path) -> Storage:
    return Storage(tmp_path, cluster="rack-7", member="n1")


@pytest.fixture
def used(storage: Storage) -> Storage:
    """With OLD on disk."""
    storage.save(FIRST)
    storage.save(SECOND)
    return storage


def test_member_without_a_file_is_fresh(storage: Storage) -> None:
    assert storage.load() == Saved()


def test_storage_restores_what_was_saved(used: Storage) -> None:
    assert reopened(used).load() == OLD
    used.save(THIRD)
    assert reopened(used).load() == NEW


def test_entries_replace_those_from_their_first_index_on(used: Storage) -> None:
    used.save(Ready(entries=(entry(1, term=9),)))
    assert reopened(used).load().entries == (entry(1, term=9),)


def test_snapshot_replaces_what_is_before_it(used: Storage) -> None:
    placement = Placement(process=Process(name="n2", incarnation=3), grant=Grant(term=6, index=2), why="moved")
    snapshot = Snapshot(index=2, term=6, state=GroupState(placements={"g": placement}))
    used.save(Ready(snapshot=snapshot, entries=(entry(3),)))
    used.save(Ready(entries=(entry(4),)))
    hard_state = OLD.hard_state
    assert reopened(used).load() == Saved(hard_state=hard_state, snapshot=snapshot, entries=(entry(3), entry(4)))


def test_only_the_owner_can_read_it(used: Storage) -> None:
    assert used.path.stat().st_mode & 0o777 == 0o600


def test_file_that_is_full_is_replaced_and_nothing_is_lost(storage: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage_module, "ROOM_BYTES", 4 * SECTOR_BYTES)
    made: list[Path] = []
    create = storage._create

    def note(path: Path, block: bytes) -> None:
        made.append(path)
        create(path, block)

    monkeypatch.setattr(storage, "_create", note)
    for index in range(1, 20):
        storage.save(Ready(entries=(entry(index),)))
        assert reopened(storage).load().entries == tuple(entry(number) for number in range(1, index + 1))
    assert 2 < len(made) < 10


def test_save_changes_neither_the_size_nor_another_sector(used: Storage) -> None:
    """So the file system's journal has no part in a save, and earlier saves always stay whole."""
    before = used.path.read_bytes()
    end = end_of(used)
    used.save(THIRD)
    after = used.path.read_bytes()
    assert len(after) == len(before)
    assert after[:end] == before[:end]
    assert end % SECTOR_BYTES == 0


CREATING = ("open", "fsync", "rename", "open", "fsync", "close")
RENAME = CREATING.index("rename")
SAVING = ("open", "pwrite", "fdatasync", "close")


def crash_at(monkeypatch: pytest.MonkeyPatch, step: int, *, is_before: bool) -> None:
    """Let the machine stop before or after the step of this number."""
    left = [step]

    def crashing(call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(*arguments: Any, **options: Any) -> Any:
            left[0] -= 1
            if left[0] < 0 and is_before:
                raise PowerCutError
            result = call(*arguments, **options)
            if left[0] < 0:
                raise PowerCutError
            return result

        return wrapper

    for name in ("open", "pwrite", "fsync", "fdatasync", "close", "rename"):
        monkeypatch.setattr(os, name, crashing(getattr(os, name)))


@pytest.mark.parametrize("step", range(len(SAVING)), ids=SAVING)
@pytest.mark.parametrize("is_before", [True, False], ids=["before", "after"])
def test_crash_during_a_save_leaves_the_old_state_or_the_new(
    used: Storage, monkeypatch: pytest.MonkeyPatch, step: int, is_before: bool
) -> None:
    with monkeypatch.context() as patch:
        crash_at(patch, step, is_before=is_before)
        with pytest.raises(PowerCutError):
            used.save(THIRD)
    is_written = step > 1 or (step == 1 and not is_before)
    restarted = reopened(used)
    assert restarted.load() == (NEW if is_written else OLD)
    restarted.save(THIRD)
    assert reopened(used).load() == NEW


def interrupted(storage: Storage) -> tuple[bytes, int, int]:
    """Return the file after OLD and NEW, and where the last save begins and ends."""
    start = end_of(storage)
    storage.save(THIRD)
    return storage.path.read_bytes(), start, end_of(storage)


@pytest.mark.process
def test_save_that_was_interrupted_at_any_byte_is_cut_off(used: Storage) -> None:
    """The process was killed while the system copied; the save was never confirmed."""
    whole, start, end = interrupted(used)
    size = len(whole[start:end].rstrip(b"\0"))
    for length in sorted(
        {*range(64), *range(0, size, 7 if "KUBEVIP_SEEDS" in os.environ else 61), *range(size - 64, size)}
    ):  # wherever it begins and ends
        used.path.write_bytes(whole[: start + length].ljust(len(whole), b"\0"))
        restarted = reopened(used)
        assert restarted.load() == OLD
        assert not used.path.read_bytes()[start:].strip(b"\0")
        restarted.save(THIRD)
        assert reopened(used).load() == NEW


def test_save_of_which_any_sector_is_missing_is_cut_off(used: Storage) -> None:
    """The machine lost its power while the disk wrote, in any order."""
    whole, start, end = interrupted(used)
    sectors = range(start, end, SECTOR_BYTES)
    assert len(sectors) > 2
    for missing in range(1, 2 ** len(sectors)):
        data = bytearray(whole)
        for number, position in enumerate(sectors):
            if missing >> number & 1:
                data[position : position + SECTOR_BYTES] = bytes(SECTOR_BYTES)
        used.path.write_bytes(data)
        assert reopened(used).load() == OLD
        assert not used.path.read_bytes()[start:].strip(b"\0")


@pytest.mark.parametrize("step", range(len(CREATING)))
@pytest.mark.parametrize("is_before", [True, False], ids=["before", "after"])
def test_crash_during_the_first_save_leaves_nothing_or_the_state(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, step: int, is_before: bool
) -> None:
    with monkeypatch.context() as patch:
        crash_at(patch, step, is_before=is_before)
        with pytest.raises(PowerCutError):
            storage.save(FIRST)
    is_renamed = step > RENAME or (step == RENAME and not is_before)
    restarted = reopened(storage)
    assert restarted.load() == (Saved(hard_state=OLD.hard_state) if is_renamed else Saved())
    restarted.save(Ready(hard_state=HARD_STATE))  # the crash's leftovers are in nobody's way
    assert reopened(storage).load() == Saved(hard_state=HARD_STATE)


@pytest.mark.parametrize("step", range(len(CREATING)))
def test_crash_during_a_compaction_leaves_the_old_or_new_state(
    used: Storage, monkeypatch: pytest.MonkeyPatch, step: int
) -> None:
    """The snapshot is interrupted."""
    snapshot = Snapshot(index=2, term=6)
    with monkeypatch.context() as patch:
        crash_at(patch, step, is_before=False)
        with pytest.raises(PowerCutError):
            used.save(Ready(snapshot=snapshot))
    new = Saved(hard_state=OLD.hard_state, snapshot=snapshot)
    assert reopened(used).load() == (new if step >= RENAME else OLD)


def test_storage_syncs_before_it_renames_and_returns(storage: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    steps: list[str] = []
    fsync = os.fsync
    fdatasync = os.fdatasync
    rename = os.rename

    def note_fsync(file: int) -> None:
        steps.append("folder" if os.path.isdir(f"/proc/self/fd/{file}") else "file")
        fsync(file)

    def note_fdatasync(file: int) -> None:
        steps.append("data")
        fdatasync(file)

    def note_rename(path: str, target: str) -> None:
        steps.append("rename")
        rename(path, target)

    monkeypatch.setattr(os, "fsync", note_fsync)
    monkeypatch.setattr(os, "fdatasync", note_fdatasync)
    monkeypatch.setattr(os, "rename", note_rename)
    storage.save(FIRST)
    storage.save(SECOND)
    assert steps == ["file", "rename", "folder", "data"]


@pytest.mark.computing
def test_file_with_any_byte_changed_is_refused(used: Storage) -> None:
    """In any block, the last one as well, whose saving was reported."""
    text = used.path.read_bytes()
    end = end_of(used)
    for position in range(len(text[:end].rstrip(b"\0"))):
        if text[position] == 0:
            continue  # room between two blocks: below
        with used.path.open("r+b") as file:
            os.pwrite(file.fileno(), bytes((text[position] ^ 0x01,)), position)
            with pytest.raises(StorageError, match="is damaged"):
                reopened(used).load()
            os.pwrite(file.fileno(), text[position : position + 1], position)


def test_block_that_is_gone_before_another_is_refused(used: Storage) -> None:
    """Only the last save can have been interrupted."""
    text = bytearray(used.path.read_bytes())
    for block in (0, SECTOR_BYTES):
        damaged = text.copy()
        damaged[block : block + SECTOR_BYTES] = bytes(SECTOR_BYTES)
        used.save(Ready(hard_state=HARD_STATE))
        used.path.write_bytes(damaged)
        if block == 0:
            with pytest.raises(StorageError, match="is damaged"):
                reopened(used).load()


def test_file_cut_short_anywhere_is_refused(used: Storage) -> None:
    """Half-written is not silently empty."""
    text = used.path.read_bytes()
    for length in (*range(0, 4 * SECTOR_BYTES, 7), len(text) - ROOM_BYTES, len(text) - 1):
        used.path.write_bytes(text[:length])
        with pytest.raises(StorageError, match="is damaged"):
            reopened(used).load()


@pytest.mark.parametrize(
    ("cluster", "member", "message"),
    [
        ("rack-8", "n1", "belongs to cluster 'rack-7', and this is cluster 'rack-8'"),
        ("rack-7", "n2", "belongs to member 'n1', and this is member 'n2'"),
    ],
)
def test_foreign_file_is_refused_and_named(tmp_path: Path, cluster: str, member: str, message: str) -> None:
    storage = Storage(tmp_path, cluster="rack-7", member="n1")
    storage.save(FIRST)
    with pytest.raises(StorageError, match=message) as caught:
        Storage(tmp_path, cluster=cluster, member=member).load()
    assert str(storage.path) in str(caught.value)
    assert "correct the configuration" in str(caught.value)
    assert isinstance(caught.value, Permanent)


def test_file_of_another_format_is_refused(storage: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    storage.path.write_bytes(b'{"format": 1, "sequence": 4, "cluster": "rack-7"}')
    with pytest.raises(StorageError, match="has format 1; this version reads 2 and 3"):
        storage.load()
    storage.path.unlink()
    show = storage_module._encode_block
    with monkeypatch.context() as patch:
        patch.setattr(storage_module, "_encode_block", lambda block: show(evolve(block, format=4)))
        storage.save(FIRST)
    with pytest.raises(StorageError, match="has format 4; this version reads 2 and 3"):
        reopened(storage).load()


def test_disk_that_refuses_is_an_error_and_the_old_state_stays(used: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(file: int, data: bytes, offset: int) -> int:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", full)
        with pytest.raises(ElectionError, match="No space left on device") as caught:
            used.save(THIRD)
    assert not isinstance(caught.value, Permanent)
    assert reopened(used).load() == OLD
    used.save(THIRD)
    assert reopened(used).load() == NEW


def test_member_counts_only_on_state_that_the_disk_has(used: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a sync that failed, the kernel may show unwritten data; a loss of power then shows the truth."""
    on_disk = used.path.read_bytes()
    fsync = os.fsync

    def fail(file: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    def sync(file: int) -> None:
        nonlocal on_disk
        if os.path.isfile(f"/proc/self/fd/{file}"):
            on_disk = Path(f"/proc/self/fd/{file}").read_bytes()
        fsync(file)

    monkeypatch.setattr(os, "fdatasync", fail)
    with pytest.raises(ElectionError, match="this member cannot vote until it can save its vote"):
        used.save(THIRD)
    monkeypatch.setattr(os, "fsync", sync)
    assert reopened(used).open() == NEW
    used.path.write_bytes(on_disk)
    assert reopened(used).load() == NEW


def test_second_election_is_refused_while_the_first_runs(tmp_path: Path) -> None:
    first = Storage(tmp_path / "raft", cluster="rack-7", member="n1")
    second = Storage(tmp_path / "raft", cluster="rack-7", member="n1")
    with first.locked(), pytest.raises(StorageError, match="in use by another raft election"), second.locked():
        pass
    with second.locked():
        pass


@pytest.mark.parametrize("name", ["raft", "raft/lock"])
def test_error_names_a_state_folder_that_cannot_be_used(tmp_path: Path, name: str) -> None:
    if name == "raft":
        (tmp_path / "raft").write_text("foreign")
    else:
        (tmp_path / name).mkdir(parents=True)
    storage = Storage(tmp_path / "raft", cluster="rack-7", member="n1")
    remedy = (
        f"cannot use {tmp_path / name}: .*; {tmp_path / 'raft'} has to be a directory that this process may write to"
    )
    with pytest.raises(ElectionError, match=remedy), storage.locked():
        pass


def test_storage_measures_a_disk_that_syncs_only_once(storage: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = iter(range(1000))
    monkeypatch.setattr(storage_module, "perf_counter", lambda: float(next(clock)))
    assert storage.measure_sync_seconds() == 1.0
    assert os.listdir(storage.path.parent) == []


@pytest.mark.parametrize("step", ["fsync", "pwrite"])
def test_measuring_a_disk_that_is_full_leaves_nothing(
    storage: Storage, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, step, refuse)
    with pytest.raises(ElectionError, match="No space left on device; a member needs 256 KiB there"):
        storage.measure_sync_seconds()
    assert os.listdir(storage.path.parent) == []


def test_measuring_the_disk_leaves_nothing_but_the_state(storage: Storage) -> None:
    storage.save(FIRST)
    assert storage.measure_sync_seconds() > 0
    assert os.listdir(storage.path.parent) == ["state"]
    assert storage.load() == Saved(hard_state=OLD.hard_state)


def test_state_with_guests_has_a_format_of_its_own(tmp_path: Path) -> None:
    """A release that does not know guests would lose them: it has to refuse the file."""
    guests = (MemberRecord(name="n4", zone="z1", is_control_plane=True), MemberRecord(name="n5"))
    storage = Storage(tmp_path, cluster="rack-7", member="n1")
    storage.save(Ready(hard_state=HARD_STATE))
    assert b'{"format":3' not in storage.path.read_bytes()
    storage.save(Ready(entries=(Entry(term=7, index=1, command=SetGuests(guests=guests)),)))
    assert b'{"format":3' in storage.path.read_bytes()
    storage.save(Ready(snapshot=Snapshot(index=1, term=7, state=GroupState(guests=guests))))
    assert b'{"format":3' in storage.path.read_bytes()
    assert reopened(storage).load().snapshot.state.guests == guests
