"""Decides when the nodes of a Kubernetes cluster replace a raft cluster that has lost its quorum. No I/O.

The agent `k8s-group` calls `EpochRules.decide` on every node, and writes the result to a Secret. One record on that
Secret names the current epoch and its voters. Every change of the record is a compare-and-swap, so all nodes agree on
the order of the changes.

A node starts the next epoch only if a majority of the recorded voters cannot act. The election never moves more than
one change of voters away from the record, so that majority has a voter in common with every quorum that could still
form. "Epochs in Kubernetes" in docs/explanation/raft.md has the whole argument. A voter cannot act in three cases:

- Its Node is deleted or out of service.
- It has written `stopped` into the record. The voter closes its election first, and opens it again only after it has
  taken the statement out of the record.
- It has written `leased` into the record, and has not renewed that lease. See `api_lease`.

A node is in one of these states, and the first row that applies counts:

| state      | condition                                                   | next step                                 |
|------------|-------------------------------------------------------------|-------------------------------------------|
| GIVING_UP  | It has been suspended for a while, and no epoch can start.  | Take its statements back, and run again.  |
| RUNNING    | It has a leader, or may have one soon.                      | Record the voters.                        |
| RECOVERING | A majority cannot act.                                      | Start the next epoch.                     |
| WAITING    | It has no vote.                                             | None.                                     |
| LEADERLESS | The other voters may have a quorum.                         | State `leaderless`, which binds nobody.   |
| SUSPENDED  | A majority has no leader, or cannot act.                    | Close the election, and state `stopped`.  |

So a voter that is merely cut off from a healthy quorum keeps running, and can vote again without the API server.
"""

from __future__ import annotations

import enum

from attrs import evolve, frozen

from kubevip_source_k8s._group.rules.api_lease import CONTACT_SECONDS, LeaseWatch
from kubevip_source_k8s._group.rules.record import EpochRecord, MemberReport, Nodes

#: The election counts epochs in multiples of this number. The remainder is random, so that an epoch differs from
#: every earlier one even after the API server was restored from a backup.
EPOCH_STEP = 2**20

#: A node lacks a quorum when it has known no leader for this long, plus the length of a promise.
LEADERLESS_SECONDS = 2.0

#: After a start, a node waits at least this long plus the length of a promise, because all nodes may be starting.
STARTING_SECONDS = 6.0

#: An epoch that has never had a leader gets this much longer: its first node needs time to start.
FORMING_SECONDS = 20.0

#: The length of a promise if the record has none. The only member of a cluster gives itself promises of this length.
UNRECORDED_PROMISE_SECONDS = 6.0

#: A voter that has stopped to allow a new epoch runs again after this long, if no node has started the epoch.
GIVE_UP_SECONDS = 10.0


class _State(enum.Enum):
    GIVING_UP = enum.auto()
    RUNNING = enum.auto()
    RECOVERING = enum.auto()
    WAITING = enum.auto()
    LEADERLESS = enum.auto()
    SUSPENDED = enum.auto()


@frozen(kw_only=True)
class Decision:
    """The next step of a node: first write `record` if it differs, then keep the election closed or let it run."""

    record: EpochRecord
    is_suspended: bool
    needs_lease: bool = False


class EpochRules:
    """The decisions of one node. Times are readings of one clock, given by the caller."""

    def __init__(self, node: str, now: float) -> None:
        self._node = node
        self._epoch = 0
        self._started_at = now
        self._had_leader = False  # in the previous decision
        self._leaderless_since = now
        self._suspended_since = now  # since when this node's election has been kept closed
        self._leases = LeaseWatch(node)

    def decide(
        self, record: EpochRecord, member: MemberReport, nodes: Nodes, *, is_suspended: bool, now: float, chance: float
    ) -> Decision:
        """Return the next step.

        :param member: read after the election was told whether it `is_suspended`.
        :param chance: a random number from 0 to 1.
        """
        self._update_clocks(record, member, nodes, is_suspended=is_suspended, now=now)
        node = self._node
        match self._find_state(record, member, nodes, now):
            case _State.GIVING_UP:
                self._leaderless_since = now
                # A node that stated `leaderless` has stopped responding. The remaining nodes will state it again.
                record = evolve(without_statements(record, node), leaderless=frozenset())
            case _State.RUNNING:
                record = _with_voters_of(member, without_statements(record, node), nodes)
            case _State.RECOVERING:
                record = self._start_epoch(record, member, nodes, chance)
            case _State.WAITING:
                record = without_statements(record, node)
            case _State.LEADERLESS:
                record = evolve(record, leaderless=record.leaderless | {node}, stopped=record.stopped - {node})
            case _State.SUSPENDED:
                record = evolve(record, leaderless=record.leaderless | {node})
                is_closed = is_suspended and not member.is_running
                return Decision(record=with_stopped(record, node, member) if is_closed else record, is_suspended=True)
        return Decision(record=record, is_suspended=False)

    def _update_clocks(
        self, record: EpochRecord, member: MemberReport, nodes: Nodes, *, is_suspended: bool, now: float
    ) -> None:
        # Decisions are rare while there is a leader, so the time without one begins at the first decision without one.
        if member.has_leader or self._had_leader or record.epoch != self._epoch:
            self._leaderless_since = now
        self._had_leader = member.has_leader
        self._epoch = record.epoch
        if not is_suspended:
            self._suspended_since = now
        self._leases.observe(record, nodes, now)

    def _find_state(self, record: EpochRecord, member: MemberReport, nodes: Nodes, now: float) -> _State:
        unable = self._list_unable(record, now)
        is_quorum_impossible = self._blocks_quorum(record, unable, nodes)
        if now - self._suspended_since > GIVE_UP_SECONDS and not is_quorum_impossible:
            return _State.GIVING_UP
        if self._find_overdue_seconds(record, member, nodes, now) < 0:
            return _State.RUNNING
        if is_quorum_impossible and not nodes.is_gone(self._node):
            return _State.RECOVERING
        if self._node not in _list_electorate(record, nodes):
            return _State.WAITING
        if self._blocks_quorum(record, unable | record.leaderless | {self._node}, nodes):
            return _State.SUSPENDED
        return _State.LEADERLESS

    def _list_unable(self, record: EpochRecord, now: float) -> frozenset[str]:
        """Return the voters that cannot act by their own statements."""
        return record.stopped | self._leases.list_expired(record, now)

    def list_silent(self, record: EpochRecord, member: MemberReport, nodes: Nodes, now: float) -> list[str]:
        """Return the unresponsive nodes that block the next epoch. Empty while this node has a quorum, or may soon."""
        known = record.leaderless | record.stopped | self._leases.list_watched(record)  # a lease is renewed, or expires
        is_overdue = self._find_overdue_seconds(record, member, nodes, now) >= LEADERLESS_SECONDS
        if not is_overdue or self._blocks_quorum(record, known, nodes):
            return []
        return sorted(name for name in _list_electorate(record, nodes) - known if not nodes.is_gone(name))

    def _find_overdue_seconds(self, record: EpochRecord, member: MemberReport, nodes: Nodes, now: float) -> float:
        """Return for how long this node has lacked a quorum; a negative number if it does not."""
        due = self._leaderless_since + LEADERLESS_SECONDS + member.promise_seconds
        if self._blocks_quorum(record, record.stopped, nodes):
            return now - due
        if record.index == 0:
            due += FORMING_SECONDS + 2 * record.promise_seconds
        return now - max(due, self._started_at + STARTING_SECONDS + record.promise_seconds)

    @staticmethod
    def _blocks_quorum(record: EpochRecord, stopped: frozenset[str], nodes: Nodes) -> bool:
        """Return whether no quorum can form without the nodes that are `stopped` or gone."""
        electorate = _list_electorate(record, nodes)
        count = sum(name in stopped or nodes.is_gone(name) for name in electorate)
        if record.voters:
            return count > len(electorate) // 2
        return count == len(electorate)  # any one of them may be the only voter

    def _start_epoch(self, record: EpochRecord, member: MemberReport, nodes: Nodes, chance: float) -> EpochRecord:
        """Return the record of the next epoch, in which this node is the only voter."""
        count = max(record.epoch, member.epoch) // EPOCH_STEP + 1
        unrecorded_seconds = 0.0 if record.index else UNRECORDED_PROMISE_SECONDS
        wait_seconds = max(unrecorded_seconds, record.promise_seconds, member.promise_seconds)
        if not self._blocks_quorum(record, record.stopped, nodes):
            wait_seconds += CONTACT_SECONDS  # a voter whose lease has expired may have heard this node just now
        return EpochRecord(
            epoch=count * EPOCH_STEP + int(chance * (EPOCH_STEP - 1)),
            voters=frozenset({self._node}),
            promise_seconds=wait_seconds,
            former=((record.voters | record.former) & nodes.names) - {self._node},
            revision=record.revision,
        )


def with_stopped(record: EpochRecord, node: str, member: MemberReport) -> EpochRecord:
    """Return the record with the binding statement of a node whose election is closed."""
    promise_seconds = max(record.promise_seconds, member.promise_seconds)
    return evolve(record, stopped=record.stopped | {node}, promise_seconds=promise_seconds)


def without_statements(record: EpochRecord, node: str) -> EpochRecord:
    """Return the record without anything that `node` has said about itself."""
    return evolve(record, leaderless=record.leaderless - {node}, stopped=record.stopped - {node})


def without_voters(record: EpochRecord) -> EpochRecord:
    """Return the record after an earlier release has run, which changes voters and starts without updating it."""
    return evolve(record, voters=frozenset(), leaderless=frozenset(), stopped=frozenset(), leased=frozenset())


def without_false_evidence(record: EpochRecord, node: str, member: MemberReport | None, nodes: Nodes) -> EpochRecord:
    """Return the record after correcting it by what the running `node` knows.

    A machine may run again while its Node still has the out-of-service taint. And a release before 0.3.0 votes without
    taking back the statements that a later release has left on its node.
    """
    older = member.older_members if member is not None else frozenset[str]()
    return evolve(
        record,
        stopped=record.stopped - older,
        leased=record.leased - older,
        running=(record.running | {node}) & nodes.out_of_service,
    )


def _list_electorate(record: EpochRecord, nodes: Nodes) -> frozenset[str]:
    """Return the nodes whose statements count: the recorded voters, or all nodes if the voters are unknown."""
    return record.voters or nodes.names


def _with_voters_of(member: MemberReport, record: EpochRecord, nodes: Nodes) -> EpochRecord:
    """Return the record with the voters that the election has committed, unless the record has newer ones."""
    reported = (member.epoch, member.index)
    recorded = (record.epoch, record.index)
    is_newer = reported > recorded or (reported == recorded and member.is_leader)
    if not (member.has_leader and member.is_voter and member.index and is_newer):
        return record
    # The voters of one index only gain names, so a leader may rely on a copy of any age.
    voters = member.voters if reported > recorded or member.voters >= record.voters else record.voters
    return evolve(
        record,
        epoch=member.epoch,
        index=member.index,
        voters=voters,
        promise_seconds=member.promise_seconds,
        leaderless=record.leaderless & voters,
        stopped=record.stopped & nodes.names,
        leased=record.leased if voters == record.voters else frozenset(),  # a lease is stated for one partner
        former=((record.former | record.voters) & nodes.names) - voters if len(voters) == 1 else frozenset(),
    )
