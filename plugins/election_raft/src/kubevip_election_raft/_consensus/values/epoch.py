"""Epochs let a cluster continue after it has permanently lost its quorum, and let the old members rejoin.

The first epoch is 0. `recovered` starts the next epoch from the state of one member, with the voters that an operator
names. Every frame carries the epoch of its sender.

A member that hears of a later epoch releases everything, moves its old state aside, and continues with the state from
`joining`. It is not a member, and does not run for leader, until a member of the later epoch sends it the list of
members. A member without state may already have been in the later epoch with a disk that it has lost. So it adopts only
the epoch number, and then proceeds like any new member.

As soon as two epochs can reach each other, only the later one continues. Until then, only the operator's assurance that
the old members are off prevents split brain. Each recovery produces a different epoch, so if two recoveries happen by
mistake, one of them wins.
"""

from __future__ import annotations

from collections.abc import Collection
from random import Random

from attrs import evolve

from kubevip_election_raft._consensus.values.entries import HardState, MemberRecord, Saved, Snapshot

#: An epoch is the number of recoveries times this step, plus a random number below the step. The agent
#: `k8s-group` numbers epochs in the same way. It is in another plugin, so it has its own copy of this constant.
EPOCH_STEP = 2**20


def count_of(epoch: int) -> int:
    """Return how many recoveries led to `epoch`, which is the number that people see."""
    return epoch // EPOCH_STEP


def draw_next_epoch(epoch: int, rng: Random) -> int:
    """Return an epoch that follows `epoch`."""
    return (count_of(epoch) + 1) * EPOCH_STEP + rng.randrange(EPOCH_STEP)


def members_of(saved: Saved) -> tuple[MemberRecord, ...]:
    """Return the newest voters in a saved state, committed or not; empty if the state has none."""
    state = saved.snapshot.state.after(saved.entries)
    return state.members


def recovered(saved: Saved, *, own: str, keep: Collection[str], rng: Random) -> Saved:
    """Return the state with which the member `own` starts the next epoch, in which only `keep` vote.

    `keep` may include non-voters, which become voters. The remaining non-voters stay. The whole log of `own` counts as
    committed, because no member is left that could contradict it. The other members in `keep` join without their old
    state.

    :raises ValueError: when `keep` lacks `own`, or names a non-member.
    """
    before = saved.snapshot.state.after(saved.entries)
    records = (*before.members, *before.guests)
    names = [record.name for record in records]
    if not names:
        raise ValueError("its state names no members: the cluster never had a leader, and there is nothing to recover")
    if own not in keep:
        raise ValueError(f"this is {own}, which has to be among those that are kept")
    unknown = sorted(set(keep) - set(names))
    if unknown:
        raise ValueError(f"{', '.join(unknown)}: not a member (members: {', '.join(names)})")
    # The state on a non-voter's disk counts from now on, even if the log names another disk.
    disk_id = next((record.disk_id for record in before.members if record.name == own), saved.hard_state.disk_id)
    kept = tuple(evolve(it, disk_id=disk_id if it.name == own else 0) for it in records if it.name in keep)
    guests = tuple(record for record in before.guests if record.name not in keep)
    last_index = saved.entries[-1].index if saved.entries else saved.snapshot.index
    last_term = saved.entries[-1].term if saved.entries else saved.snapshot.term
    index = last_index + 1
    term = max(saved.hard_state.term, last_term) + 1
    state = evolve(before, members=kept, members_index=index, guests=guests)
    epoch = draw_next_epoch(saved.hard_state.epoch, rng)
    return Saved(
        hard_state=evolve(saved.hard_state, term=term, vote=None, epoch=epoch),
        snapshot=Snapshot(index=index, term=term, state=state),
    )


def without_state(saved: Saved, *, epoch: int = 0) -> Saved:
    """Return the state with which a member restarts as a new member. It still waits for its old promises to end.

    :param epoch: the epoch to join, if it is later than the member's own.
    """
    before = saved.hard_state
    return Saved(hard_state=HardState(promise_seconds=before.promise_seconds, epoch=max(epoch, before.epoch)))


def joining(saved: Saved, *, own: str, epoch: int, known: Collection[MemberRecord]) -> Saved:
    """Return the state with which `own` waits to join `epoch`: it accepts `known` as peers, but is not a member.

    The member still waits for its old promises to end. If it had no list of members, it gets none, and proceeds like a
    new member.
    """
    waiting = HardState(promise_seconds=saved.hard_state.promise_seconds, epoch=epoch)
    if not members_of(saved):
        return Saved(hard_state=waiting)
    others = tuple(evolve(record, disk_id=0) for record in known if record.name != own)
    return Saved(
        hard_state=waiting,
        snapshot=Snapshot(state=evolve(saved.snapshot.state, placements={}, members=others, members_index=0)),
    )
