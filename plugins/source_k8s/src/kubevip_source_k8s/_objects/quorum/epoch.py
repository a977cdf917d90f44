"""Decides when the nodes of a Kubernetes cluster replace a raft cluster that has lost its quorum. No I/O.

Each such recovery starts a new epoch. The agent `k8s-group`, a background task on every node, calls `EpochRules.decide`
and writes the result to a Secret. A promise is a voter's time-limited support for the holder of a virtual IP. The
holder of the old epoch may keep its addresses until those promises have expired.

One record on the Secret names the current epoch and its voters. Every change of the record is a compare-and-swap, so
all nodes agree on the order of the changes. A node starts the next epoch only if a majority of the recorded voters
cannot act: their Node is deleted or out of service, or they have written into the record that they have stopped. The
election never moves more than one change of voters away from the record, so that majority has a voter in common with
every quorum that could still form. "Epochs in Kubernetes" in docs/explanation/raft.md has the whole argument.

A voter writes two statements about itself:

- `leaderless` binds it to nothing. It only tells the other voters that they might be a majority.
- `stopped` is binding. The voter closes its election first, and opens it again only after it has taken the statement
  out of the record.

So a voter that is merely cut off from a healthy quorum keeps running, and can vote again without the API server.
"""

from __future__ import annotations

from attrs import evolve, frozen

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


@frozen(kw_only=True)
class EpochRecord:
    """The record on the Secret.

    `voters` are the voters as of the entry `index` in the election's log. They are empty if no node knows them.
    `promise_seconds` is the longest time for which a holder may still rely on their promises. `revision` increases with
    each write, so that every write changes the Secret.
    """

    epoch: int = 0
    index: int = 0
    voters: frozenset[str] = frozenset()
    promise_seconds: float = 0.0
    leaderless: frozenset[str] = frozenset()
    stopped: frozenset[str] = frozenset()
    revision: int = 0

    def is_founded_by(self, node: str) -> bool:
        """Return whether `node` has started this epoch, and has yet to elect itself."""
        return self.index == 0 and self.voters == frozenset({node})


@frozen(kw_only=True)
class MemberReport:
    """The last report of this node's election. The election asks the agent to record `voters` and `index`."""

    is_running: bool = False
    epoch: int = 0
    index: int = 0
    voters: frozenset[str] = frozenset()
    promise_seconds: float = 0.0
    has_leader: bool = False
    is_voter: bool = False
    is_leader: bool = False


@frozen(kw_only=True)
class Nodes:
    """The names of the cluster's Nodes, and of those among them that are tainted as out of service."""

    names: frozenset[str]
    out_of_service: frozenset[str] = frozenset()

    def is_gone(self, name: str) -> bool:
        """Return whether an administrator or a controller has declared that this node is off."""
        return name not in self.names or name in self.out_of_service


@frozen(kw_only=True)
class Decision:
    """The next step of a node: first write `record` if it differs, then keep the election closed or let it run."""

    record: EpochRecord
    is_suspended: bool


class EpochRules:
    """The decisions of one node. Times are readings of one clock, given by the caller."""

    def __init__(self, node: str, now: float) -> None:
        self._node = node
        self._epoch = 0
        self._started_at = now
        self._had_leader = False  # in the previous decision
        self._leaderless_since = now
        self._suspended_since = now  # since when this node's election has been kept closed

    def decide(
        self, record: EpochRecord, member: MemberReport, nodes: Nodes, *, is_suspended: bool, now: float, chance: float
    ) -> Decision:
        """Return the next step.

        :param member: read after the election was told whether it `is_suspended`.
        :param chance: a random number from 0 to 1.
        """
        # Decisions are rare while there is a leader, so the time without one begins at the first decision without one.
        if member.has_leader or self._had_leader or record.epoch != self._epoch:
            self._leaderless_since = now
        self._had_leader = member.has_leader
        self._epoch = record.epoch
        if not is_suspended:
            self._suspended_since = now
        is_quorum_impossible = self._blocks_quorum(record, record.stopped, nodes)
        if now - self._suspended_since > GIVE_UP_SECONDS and not is_quorum_impossible:
            self._leaderless_since = now
            # A node that stated `leaderless` has stopped responding. The remaining nodes will state it again.
            record = evolve(record, leaderless=frozenset())
            return Decision(record=without_statements(record, self._node), is_suspended=False)

        if self._find_overdue_seconds(record, member, nodes, now) < 0:  # there is a leader, or there may be one soon
            record = without_statements(record, self._node)
            return Decision(record=_with_voters_of(member, record, nodes), is_suspended=False)
        if is_quorum_impossible and not nodes.is_gone(self._node):
            return Decision(record=self._start_epoch(record, member, chance), is_suspended=False)
        if self._node not in _list_electorate(record, nodes):
            return Decision(record=without_statements(record, self._node), is_suspended=False)

        # This voter has no leader. It stops only if enough other voters have no leader either.
        record = evolve(record, leaderless=record.leaderless | {self._node})
        if not self._blocks_quorum(record, record.leaderless | record.stopped, nodes):
            return Decision(record=evolve(record, stopped=record.stopped - {self._node}), is_suspended=False)
        if is_suspended and not member.is_running:
            record = with_stopped(record, self._node, member)
        return Decision(record=record, is_suspended=True)

    def list_silent(self, record: EpochRecord, member: MemberReport, nodes: Nodes, now: float) -> list[str]:
        """Return the unresponsive nodes that block the next epoch. Empty while this node has a quorum, or may soon."""
        known = record.leaderless | record.stopped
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

    def _start_epoch(self, record: EpochRecord, member: MemberReport, chance: float) -> EpochRecord:
        """Return the record of the next epoch, in which this node is the only voter."""
        count = max(record.epoch, member.epoch) // EPOCH_STEP + 1
        unrecorded_seconds = 0.0 if record.index else UNRECORDED_PROMISE_SECONDS
        return EpochRecord(
            epoch=count * EPOCH_STEP + int(chance * (EPOCH_STEP - 1)),
            voters=frozenset({self._node}),
            promise_seconds=max(unrecorded_seconds, record.promise_seconds, member.promise_seconds),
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
    return evolve(record, voters=frozenset(), leaderless=frozenset(), stopped=frozenset())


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
    )
