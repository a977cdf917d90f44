"""Messages, logs and groups for the tests of the rules of the Raft thesis."""

from __future__ import annotations

from tests.simulators.raft.group import Group, fresh

from kubevip_election_raft._consensus.values.entries import Entry, HardState, NoOp, Place, Placed, Process, Saved
from kubevip_election_raft._consensus.values.messages import AppendEntries, PreVoteResponse, VoteRequest, VoteResponse
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._consensus.values.timing import QUICK

P = QUICK.promise_seconds


def entry(term: int, index: int, group: str | None = None) -> Entry:
    """A decision: nothing, or that n1 is to hold `group`."""
    place = Placed(group=group or "", process=Process(name="n1", incarnation=1))
    return Entry(term=term, index=index, command=NoOp() if group is None else Place(placed=(place,)))


def append(
    term: int,
    *entries: Entry,
    after: tuple[int, int] = (0, 0),
    commit: int = 0,
    successors: tuple[str, ...] = (),
) -> AppendEntries:
    """Return a leader's AppendEntries; `after` is term and index of the entry before."""
    return AppendEntries(
        term=term,
        round=1,
        previous_index=after[1],
        previous_term=after[0],
        commit=commit,
        seconds=P,
        entries=entries,
        successors=successors,
    )


def vote_request(term: int, last: tuple[int, int] = (0, 0)) -> VoteRequest:
    """`last` is term and index of the last entry of the candidate."""
    return VoteRequest(term=term, last_term=last[0], last_index=last[1])


def with_log(*terms: int, term: int = 1) -> Saved:
    """Return the saved state of a member whose entries are of these terms."""
    entries = tuple(entry(of, index) for index, of in enumerate(terms, 1))
    return Saved(hard_state=HardState(term=term, promise_seconds=P), entries=entries)


def logs(group: Group) -> list[tuple[int, ...]]:
    """The terms of the entries of each member."""
    return [tuple(e.term for e in group[name].raft.log.between(0, 10**6)) for name in group.names]


def free_group(size: int = 3) -> Group:
    """A group in term 1 in which nobody is bound, hears a leader, or is about to stand."""
    group = Group(size, disks={f"n{number + 1}": fresh(1, promise_seconds=P) for number in range(size)})
    group.now = P + 0.001
    return group


def stand(group: Group, name: str) -> None:
    """Let `name` win a pre-vote, so that it is a candidate whose vote requests are in flight."""
    node = group[name]
    node.raft.timer.at = group.now
    group.do(name, lambda node, now: node.tick(now))
    for peer in list(node.roster.peers)[: len(group.names) // 2]:
        group.say(peer, name, PreVoteResponse(term=node.raft.term, asked=node.raft.term + 1, is_granted=True))
    group.take(sender=name)
    assert node.state.role is Role.CANDIDATE


def lead(group: Group, name: str = "n1") -> None:
    """Let `name` lead, with all that it says in flight."""
    stand(group, name)
    for peer in list(group[name].roster.peers)[: len(group.names) // 2]:
        group.say(peer, name, VoteResponse(term=group[name].raft.term, asked=group[name].raft.term, is_granted=True))
    assert group[name].state.role is Role.LEADER
