"""Epochs: how a group whose majority is lost for good goes on without it, and how the old members join it again.

The first epoch is 0. `recovered` begins the next one, with members that a human named, from the state on the disk of
one of them; every frame bears the epoch of its sender. A member that hears of a later epoch than its own was given up:
it holds nothing any more, keeps its old state aside, and goes on as `joining`: without a vote, and without ever
standing, until a member of the later epoch sends it the list of members. A member without state may have been part of
the later epoch already, with a disk that it lost: it takes over the epoch alone, and asks as every newcomer does. So of
two epochs only the later one goes on as soon as they hear each other; before that only the word of the human stands
between them.

No two recoveries make the same epoch, so that of two by mistake one wins.
"""

from __future__ import annotations

from collections.abc import Collection
from random import Random

from attrs import evolve

from kubevip_election_raft._consensus.values.entries import HardState, MemberRecord, Saved, Snapshot

#: An epoch is so many times the number of recoveries before it, plus a number by chance.
EPOCH_STEP = 2**20


def count_of(epoch: int) -> int:
    """Return how many recoveries led to `epoch`, which is the number that people see."""
    return epoch // EPOCH_STEP


def members_of(saved: Saved) -> tuple[MemberRecord, ...]:
    """Return the members that a state names last, committed or not; none when it names none."""
    state = saved.snapshot.state.after(saved.entries)
    return state.members


def recovered(saved: Saved, *, own: str, keep: Collection[str], rng: Random) -> Saved:
    """Return the state with which the member `own` goes on in the next epoch, in which only `keep` vote.

    Of guests each may be kept as one that votes, `own` included; the others stay guests.

    Its whole log counts as agreed from now on: nobody is left who could say otherwise. The other members of `keep` join
    it without their old state.

    :raises ValueError: when `keep` lacks `own`, or names a non-member; the text says which.
    """
    before = saved.snapshot.state.after(saved.entries)
    records = (*before.members, *before.guests)
    names = [record.name for record in records]
    if not names:
        raise ValueError("its state names no members: the group never had a leader, and there is nothing to recover")
    if own not in keep:
        raise ValueError(f"this is {own}, which has to be among those that are kept")
    if unknown := sorted(set(keep) - set(names)):
        raise ValueError(f"{', '.join(unknown)}: no member (members: {', '.join(names)})")
    # The state on a guest's disk counts from now on, even if the log names another disk.
    disk_id = next((record.disk_id for record in before.members if record.name == own), saved.hard_state.disk_id)
    kept = tuple(evolve(it, disk_id=disk_id if it.name == own else 0) for it in records if it.name in keep)
    guests = tuple(record for record in before.guests if record.name not in keep)
    last_index = saved.entries[-1].index if saved.entries else saved.snapshot.index
    last_term = saved.entries[-1].term if saved.entries else saved.snapshot.term
    index, term = last_index + 1, max(saved.hard_state.term, last_term) + 1
    state = evolve(before, members=kept, members_index=index, guests=guests)
    epoch = (count_of(saved.hard_state.epoch) + 1) * EPOCH_STEP + rng.randrange(EPOCH_STEP)
    return Saved(
        hard_state=evolve(saved.hard_state, term=term, vote=None, epoch=epoch),
        snapshot=Snapshot(index=index, term=term, state=state),
    )


def without_state(saved: Saved, *, epoch: int = 0) -> Saved:
    """Return the state with which a member starts again as a newcomer. It still keeps silent for its promises.

    :param epoch: the epoch to join, if it is later than the member's own.
    """
    before = saved.hard_state
    return Saved(hard_state=HardState(promise_seconds=before.promise_seconds, epoch=max(epoch, before.epoch)))


def joining(saved: Saved, *, own: str, epoch: int, known: Collection[MemberRecord]) -> Saved:
    """Return the state with which `own` waits to be taken into `epoch`: it hears `known`, and is no member itself.

    Its possible promises are still heeded: it keeps silent for as long as before. Without any state it knows nobody
    afterwards either, and asks.
    """
    waiting = HardState(promise_seconds=saved.hard_state.promise_seconds, epoch=epoch)
    if not members_of(saved):
        return Saved(hard_state=waiting)
    others = tuple(evolve(record, disk_id=0) for record in known if record.name != own)
    return Saved(
        hard_state=waiting,
        snapshot=Snapshot(state=evolve(saved.snapshot.state, placements={}, members=others, members_index=0)),
    )
