"""This version reads the first version's frames, entries and state file, and writes them so that it can read them.

`first_version/` holds the data that the first version wrote; it does not change.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.simulators.raft.group import decode, encode

from kubevip_election_raft._consensus.values.entries import (
    Entry,
    Grant,
    GroupState,
    HardState,
    MemberRecord,
    NoOp,
    Place,
    Placed,
    Placement,
    Process,
    Saved,
    SetMembers,
    Snapshot,
)
from kubevip_election_raft._consensus.values.messages import (
    AppendEntries,
    AppendResponse,
    Claim,
    InstallSnapshot,
    Introduction,
    Offer,
    Offers,
    PromiseRequest,
    PromiseResponse,
    Refusal,
    Release,
    VoteRequest,
    VoteResponse,
)
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._disk.storage import ROOM_BYTES, SECTOR_BYTES, Storage
from kubevip_election_raft._wire.codec import Frame, Hello, Payload, Ping, Welcome

WRITTEN = Path(__file__).with_name("first_version")

N1 = Process(name="n1", incarnation=1766187000, disk_id=77)
N2 = Process(name="n2", incarnation=1766187001, disk_id=78)
GRANT = Grant(term=3, index=17)
MEMBERS = (
    MemberRecord(name="n1", address="192.168.0.71", port=10000, disk_id=77),
    MemberRecord(name="n2", address="192.168.0.72", port=10000, disk_id=78),
    MemberRecord(name="n3", address="192.168.0.73", port=10000, is_witness=True),
)
PLACED = (
    Placed(group="api", process=N2, why="n1 is silent"),
    Placed(group="web", process=None, why="nobody stands for web"),
)
ENTRIES = (
    Entry(term=3, index=16, command=NoOp()),
    Entry(term=3, index=17, command=Place(placed=PLACED)),
    Entry(term=3, index=18, command=SetMembers(members=MEMBERS)),
)
PLACEMENTS = {"api": Placement(process=N1, grant=GRANT, why="first")}
SNAPSHOT = Snapshot(index=15, term=2, state=GroupState(placements=PLACEMENTS, members=MEMBERS, members_index=1))
OFFERS = Offers(
    version=4,
    offers=(
        Offer(group="api", fitness=50, prefer=("n1",), fail_back_seconds=30.0, spent=GRANT),
        Offer(group="web"),
    ),
)
CLAIMS = (Claim(group="api", grant=GRANT),)
MESSAGES: tuple[Payload, ...] = (
    Hello(to="n2", software="0.1.0", introduction=Introduction(members=MEMBERS, members_index=1)),
    Welcome(software="0.1.0"),
    Ping(config="abc", secret_hash="def"),
    PromiseRequest(round=12, seconds=0.18, claims=CLAIMS),
    PromiseResponse(
        round=12, incarnation=1766187000, refused=(Refusal(group="api", wait_seconds=0.1),), members_index=1
    ),
    Release(claims=CLAIMS),
    OFFERS,
    VoteRequest(term=4, last_index=18, last_term=3),
    VoteResponse(term=4, asked=4, is_granted=True, offers=OFFERS),
    AppendEntries(
        term=3,
        round=9,
        previous_index=15,
        previous_term=2,
        commit=15,
        seconds=0.18,
        entries=ENTRIES,
        successors=("n2",),
        unknown=("n3",),
    ),
    AppendResponse(term=3, round=9, matched=18, offers_version=4),
    InstallSnapshot(term=3, round=9, seconds=0.18, snapshot=SNAPSHOT, successors=("n2",)),
)


def test_member_speaks_with_a_peer_of_the_first_version() -> None:
    frames = (WRITTEN / "frames.jsonl").read_bytes().splitlines()
    expected = [Frame(cluster="rack-7", sender=N1, message=message) for message in MESSAGES]
    assert [decode(frame) for frame in frames] == expected
    for frame, written in zip(expected, frames, strict=True):
        assert holds_all_of(json.loads(encode(frame)[4:]), json.loads(written))


def holds_all_of(new: Any, old: Any) -> bool:
    """Return whether the first version reads `new` as it would read its own `old`: it ignores unknown fields."""
    if isinstance(old, dict):
        return all(name in new and holds_all_of(new[name], value) for name, value in old.items())
    if isinstance(old, list):
        return len(new) == len(old) and all(map(holds_all_of, new, old, strict=False))
    return bool(new == old)


def test_member_opens_the_state_of_the_first_version(tmp_path: Path) -> None:
    """And writes the same, so that the first version can open it again."""
    blocks = [line + b"\n" for line in (WRITTEN / "state.txt").read_bytes().splitlines()]
    padded = b"".join(block.ljust(-(-len(block) // SECTOR_BYTES) * SECTOR_BYTES, b"\0") for block in blocks)
    whole = padded.ljust(-(-len(blocks[0]) // SECTOR_BYTES) * SECTOR_BYTES + ROOM_BYTES, b"\0")
    old, new = (Storage(tmp_path / name, cluster="rack-7", member="n1") for name in ("old", "new"))
    old.path.parent.mkdir()
    old.path.write_bytes(whole)
    hard_state = HardState(term=3, vote="n1", promise_seconds=0.18, disk_id=77)
    assert old.load() == Saved(hard_state=hard_state, snapshot=SNAPSHOT, entries=ENTRIES)
    with new.locked():
        new.save(Ready(hard_state=hard_state, snapshot=SNAPSHOT))
        new.save(Ready(entries=ENTRIES))
    assert new.path.read_bytes() == whole
