"""Decides who votes, in a group that organizes itself: which member to make a voter next, or a guest.

One member votes until there are three, then three, then five, as far as so many may. Machines of the control plane come
first, spread over zones. A voter that stays away is replaced by a guest that is there. The leader decides it, by an
entry of the log, so of a partition only the side with most voters can; and one at a time (Raft thesis 4.1).

The order matters, because with an even number of voters one more of them has to be there. A voter that is lost goes
first, and then another one comes: meanwhile the remaining voters are enough. When a better member replaces a working
voter, the better one is added first.

A voter whose stop would cost the quorum passes its vote on first. That is the only voter, or one that stops while
others are down. The voters that remain may then be fewer than three. If all voters stop together none is down yet, so
the list stays, and any majority of it can start again.

A vote leaves a machine that is about to be deleted, and goes to the machine that has been in its cluster the longest.

A machine that was deleted from its cluster loses its vote, also where no guest can take it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from attrs import frozen

#: A group with so many voters bears the loss of one. The loss of members never takes it below that.
FEW = 3


@frozen(kw_only=True)
class Delays:
    """How long the group waits before it changes its voters.

    `lost_seconds`: a voter that was not heard for so long is replaced: longer than a restart of the daemon takes.
    `ready_seconds`: a guest votes when it has been there for so long, `settled_seconds`: also in the place of a voter
    that is there. `down_seconds`: a voter that was not heard for so long is no longer counted on when another voter
    stops. `review_seconds`: so often the leader looks whether there is anything to change.
    """

    lost_seconds: float = 30.0
    down_seconds: float = 5.0
    ready_seconds: float = 1.0
    settled_seconds: float = 60.0
    review_seconds: float = 1.0


DELAYS = Delays()


@frozen(kw_only=True)
class Member:
    """A member as the decision sees it: for how long it has been there without a break, or away."""

    name: str
    votes: bool
    zone: str = ""
    is_control_plane: bool = False
    here_seconds: float = 0.0
    away_seconds: float = 0.0
    is_stopping: bool = False
    is_deleted: bool = False
    is_draining: bool = False
    created: str = ""


@frozen(kw_only=True)
class Change:
    """The member `name` is to vote from now on, or to be a guest."""

    name: str
    votes: bool


def next_change(members: Sequence[Member], most: int, delays: Delays = DELAYS) -> Change | None:
    """Return the next change; None when the right members vote.

    :param members: all of them, in an order that does not change, the leader included.
    :param most: how many may vote at most; odd.
    """
    voters = [member for member in members if member.votes]
    deleted = {voter.name for voter in voters if voter.is_deleted}
    silent = {voter.name for voter in voters if voter.away_seconds >= delays.ready_seconds}
    lost = {voter.name for voter in voters if voter.away_seconds >= delays.lost_seconds} | (deleted & silent)
    ready = [member for member in members if not member.votes and member.here_seconds >= delays.ready_seconds]
    ready = [guest for guest in ready if not guest.is_stopping and not guest.is_deleted]
    passing = list_passing(voters, delays)
    if passing:
        lost |= {voter.name for voter in voters if voter.away_seconds >= delays.down_seconds}
    going = lost | deleted | passing
    size = _size(len(ready) + len(voters) - len(going), len(voters) - len(going if passing else deleted), most)
    if len(voters) > size:
        ready = []
    elif len(voters) == size and not going and not any(voter.is_draining for voter in voters):
        ready = [guest for guest in ready if guest.here_seconds >= delays.settled_seconds]
    places = {member.name: place for place, member in enumerate(members)}
    # Fewer voters bear fewer failures, so silent voters must be the ones that go.
    doubts = {name: (len(voters) > size and name in silent, name in lost, name in going) for name in places}
    chosen = _choose([*voters, *ready], doubts, size, places)
    new = next((member for member in chosen if not member.votes), None)
    needless = [voter.name for voter in voters if voter not in chosen]
    first = max(needless, key=doubts.__getitem__, default=None)
    if first is not None and (first in lost or new is None):
        return Change(name=first, votes=False)
    return Change(name=new.name, votes=True) if new is not None else None


def list_passing(voters: Sequence[Member], delays: Delays = DELAYS) -> set[str]:
    """Return the voters that are being stopped, if the others would have no quorum without them."""
    down = {voter.name for voter in voters if voter.away_seconds >= delays.down_seconds}
    stopping = {voter.name for voter in voters if voter.is_stopping}
    costs_quorum = len(voters) - len(down | stopping) <= len(voters) // 2
    if len(voters) < FEW or (down and costs_quorum):
        return stopping - down
    return set()


def _size(there: int, voting: int, most: int) -> int:
    """Return how many of the members that are `there` are to vote: an odd number."""
    size = max(min(there, most), 1)
    return max(size - (size + 1) % 2, min(FEW, most) if voting >= FEW else 1)


def _choose(
    members: Collection[Member], doubts: Mapping[str, tuple[bool, ...]], size: int, places: Mapping[str, int]
) -> list[Member]:
    """Return the best `size` of `members`."""
    left = list(members)
    chosen: list[Member] = []
    zones = Counter[str]()

    def rank(member: Member) -> tuple[object, ...]:
        return (
            doubts[member.name],
            member.is_draining,
            not member.is_control_plane,
            zones[member.zone],
            not member.created,  # a Node that is not known yet is new
            member.created,
            not member.votes,
            places[member.name],
        )

    while left and len(chosen) < size:
        best = min(left, key=rank)
        left.remove(best)
        chosen.append(best)
        zones[best.zone] += 1
    return chosen
