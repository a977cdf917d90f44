"""Chooses the voters of a self-organizing cluster: which member to promote or demote next.

A cluster has one voter until it has three members, then three voters, then five, up to the configured maximum. Control
plane machines come first, spread over zones. If there are three or more of them, only they vote, so raft has a quorum
whenever Kubernetes' etcd has one. A live non-voter replaces a voter that stays unreachable. The leader makes each
change through the log, one at a time (Raft thesis 4.1), so only the side of a partition that has the quorum can change
the voters.

The order of changes matters, because an even number of voters needs one more live voter for a quorum. A lost voter is
demoted first, and its replacement is promoted afterwards. When a better member replaces a working voter, the better
member is promoted first.

Three voters become fewer only when one is deleted. A voter that stops keeps its vote, so that any majority can restart
the cluster. The exception is the only voter, which transfers its vote before it stops. If its successor
stops during that transfer, the leader keeps its vote.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from attrs import frozen

#: This many voters tolerate the loss of one. A cluster never shrinks below it merely because voters are unreachable.
FEW = 3


@frozen(kw_only=True)
class Delays:
    """How long the leader waits before it changes the voters.

    - `lost_seconds`: a voter is replaced after this much silence, which is longer than a restart of the daemon.
    - `ready_seconds`: a non-voter can be promoted after it has been up for this long, or at once if a stopping voter
      must transfer its vote.
    - `settled_seconds`: after this long it can also replace a working voter.
    - `review_seconds`: the interval at which the leader checks for necessary changes.
    """

    lost_seconds: float = 30.0
    ready_seconds: float = 1.0
    settled_seconds: float = 60.0
    review_seconds: float = 1.0


DELAYS = Delays()


@frozen(kw_only=True)
class Member:
    """The facts about a member that the choice depends on, such as how long it has been up or unreachable."""

    name: str
    votes: bool
    zone: str = ""
    is_control_plane: bool = False
    here_seconds: float = 0.0
    away_seconds: float = 0.0
    is_leader: bool = False
    is_stopping: bool = False
    is_deleted: bool = False
    is_draining: bool = False
    created: str = ""


@frozen(kw_only=True)
class Change:
    """Promotes the member `name` to a voter, or demotes it to a non-voter."""

    name: str
    votes: bool


class _Departures(NamedTuple):
    """The names of the voters that may have to be replaced."""

    deleted: set[str]
    silent: set[str]  # unreachable, perhaps only for a restart
    lost: set[str]  # not expected back
    passing: set[str]  # see `list_passing`


class _Penalty(NamedTuple):
    """The reasons against giving a member a vote, the strongest first."""

    is_silent_surplus: bool  # fewer voters tolerate fewer failures, so a shrinking cluster drops silent voters first
    is_lost: bool
    is_going: bool


def next_change(members: Sequence[Member], max_voters: int, delays: Delays = DELAYS) -> Change | None:
    """Return the next change, or None if the right members vote.

    :param members: all members including the leader, in a stable order.
    :param max_voters: the maximum number of voters; odd.
    """
    voters = [member for member in members if member.votes]
    departures = _find_departures(voters, delays)
    # A stopping voter cannot wait for a non-voter to prove that it stays up.
    ready = _list_ready(members, 0.0 if departures.passing else delays.ready_seconds)
    going = _list_going(voters, ready, departures)
    if _has_control_plane(voters, ready):
        ready = [non_voter for non_voter in ready if non_voter.is_control_plane]

    available = len(ready) + len(voters) - len(going)
    size = _size(available, len(voters) - len(departures.deleted), max_voters)
    has_too_many = len(voters) > size
    is_complete = len(voters) == size and not going and not any(voter.is_draining for voter in voters)
    if has_too_many:
        ready = []
    elif is_complete:
        # No change is needed, so only a member that is likely to stay may replace a voter.
        ready = [non_voter for non_voter in ready if non_voter.here_seconds >= delays.settled_seconds]

    penalties = {
        member.name: _Penalty(
            is_silent_surplus=has_too_many and member.name in departures.silent,
            is_lost=member.name in departures.lost,
            is_going=member.name in going,
        )
        for member in members
    }
    positions = {member.name: position for position, member in enumerate(members)}
    chosen = _choose([*voters, *ready], penalties, size, positions)
    return _first_step(voters, chosen, penalties)


def _find_departures(voters: Sequence[Member], delays: Delays) -> _Departures:
    deleted = {voter.name for voter in voters if voter.is_deleted}
    silent = {voter.name for voter in voters if voter.away_seconds >= delays.ready_seconds}
    timed_out = {voter.name for voter in voters if voter.away_seconds >= delays.lost_seconds}
    # A deleted voter does not restart, so there is no reason to wait for it.
    return _Departures(
        deleted=deleted, silent=silent, lost=timed_out | (deleted & silent), passing=list_passing(voters)
    )


def _list_going(voters: Sequence[Member], ready: Sequence[Member], departures: _Departures) -> set[str]:
    """Return the voters that should lose their votes."""
    going = departures.lost | departures.deleted
    if len(ready) + len(voters) - len(going) < FEW:  # otherwise three voters can do without the stopping one
        going |= departures.passing - _list_last_voter(voters, ready)
    if _has_control_plane(voters, ready):
        going |= {voter.name for voter in voters if not voter.is_control_plane}
    return going


def _list_last_voter(voters: Sequence[Member], ready: Sequence[Member]) -> set[str]:
    """Return the leader if all voters stop and no other member can take their votes; otherwise return no name.

    One of them has to remain the voter. Demoting the leader would take an election, and another wait for promises. Both
    machines would then stop as voters, and neither could restart the cluster alone.
    """
    if ready or not all(voter.is_stopping for voter in voters):
        return set()
    return {voter.name for voter in voters if voter.is_leader}


def _has_control_plane(voters: Sequence[Member], ready: Sequence[Member]) -> bool:
    """Return whether there are enough control plane machines to be the only voters."""
    return sum(member.is_control_plane and not member.is_deleted for member in (*voters, *ready)) >= FEW


def _first_step(voters: Sequence[Member], chosen: Sequence[Member], penalties: Mapping[str, _Penalty]) -> Change | None:
    """Return the first change on the way from `voters` to the `chosen` voters."""
    newcomer = next((member for member in chosen if not member.votes), None)
    needless = [voter.name for voter in voters if voter not in chosen]
    worst = max(needless, key=penalties.__getitem__, default=None)
    # With a lost voter, a promotion would raise the quorum from two of three to three of four, with only three alive.
    if worst is not None and (penalties[worst].is_lost or newcomer is None):
        return Change(name=worst, votes=False)
    if newcomer is not None:
        return Change(name=newcomer.name, votes=True)
    return None


def list_passing(voters: Sequence[Member]) -> set[str]:
    """Return the stopping voters that wait for a change: one of fewer than three, or one that leaves for good."""
    return {voter.name for voter in voters if voter.is_stopping and (len(voters) < FEW or voter.is_deleted)}


def _list_ready(members: Sequence[Member], min_seconds: float) -> list[Member]:
    """Return the non-voters that have been up for `min_seconds`, and are going to stay."""
    staying = [member for member in members if not (member.votes or member.is_stopping or member.is_deleted)]
    return [member for member in staying if member.here_seconds > 0 and member.here_seconds >= min_seconds]


def _size(available: int, voting: int, max_voters: int) -> int:
    """Return how many of the `available` members should vote: an odd number."""
    size = max(min(available, max_voters), 1)
    return max(size - (size + 1) % 2, min(FEW, max_voters) if voting >= FEW else 1)


def _choose(
    members: Collection[Member], penalties: Mapping[str, _Penalty], size: int, positions: Mapping[str, int]
) -> list[Member]:
    """Return the best `size` of `members`."""
    left = list(members)
    chosen: list[Member] = []
    zones = Counter[str]()

    def rank(member: Member) -> tuple[object, ...]:
        return (
            penalties[member.name],
            member.is_draining,
            not member.is_control_plane,
            zones[member.zone],
            not member.created,  # a Node that is not known yet is new
            member.created,
            not member.votes,
            positions[member.name],
        )

    while left and len(chosen) < size:
        best = min(left, key=rank)
        left.remove(best)
        chosen.append(best)
        zones[best.zone] += 1
    return chosen
