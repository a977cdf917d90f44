"""Detects raft voters whose machines were reinstalled, and decides whether the cluster can repair itself.

A machine that has lost its disk has forgotten its votes, so it is a new member under an old name. Its peers recognize
it by its new *disk id*, a random number in the state file, which arrives with its *introduction* when it connects. The
members act without an operator only on proof. The machine must have a certificate for the name. The previous member of
that name must have been silent for longer than any promise.

- If the other voters have a quorum, the leader gives the name to the new disk (see `member_changes`).
- If they have none, as when two of three machines are reinstalled, the cluster can never commit an entry again. Each
  member then puts its state aside, and all bootstrap a new cluster. They first wait until every configured member is
  present, because an absent member might know a newer list of voters.
"""

from __future__ import annotations

from kubevip_election_raft._consensus.state.introductions import ASKING_SECONDS, Membership, ReceivedIntroduction
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.state.runs import Runs
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.entries import MemberRecord

#: A voter that was silent for a shorter time may still run, beside the machine that has come under its name.
SILENCE_SECONDS = 3.0


class LostDisks:
    """One member's view of the machines that have a voter's name and another disk.

    :param has_certificates: whether members prove their names. An address alone is no proof.
    """

    def __init__(self, roster: Roster, runs: Runs, voter: Voter, now: float, *, has_certificates: bool) -> None:
        self._roster = roster
        self._runs = runs
        self._voter = voter
        self._started_at = now
        self.has_certificates = has_certificates
        self.silence_seconds = SILENCE_SECONDS

    def list_reinstalled(self) -> list[str]:
        """Return the voters under whose names a machine with another disk has come. This member may be one."""
        roster = self._roster
        names = [name for name, received in self._find_other_disks().items() if not self._is_duplicate(received)]
        return [*names, roster.process.name] if roster.membership is Membership.REPLACED else names

    def list_duplicates(self, now: float) -> list[str]:
        """Return the voters that still run, although a second machine uses their name."""
        others = self._find_other_disks().items()
        return [
            name for name, received in others if self._is_duplicate(received) and now <= received.at + ASKING_SECONDS
        ]

    def list_in_other_cluster(self) -> list[str]:
        """Return the voters whose reinstalled machines have bootstrapped a cluster without this member."""
        others = self._find_other_disks().items()
        return [name for name, received in others if self._roster.is_of_other_cluster(received.introduction)]

    def list_present(self, now: float) -> list[str]:
        """Return the voters that run with the disk that the cluster knows."""
        reinstalled = self.list_reinstalled()
        return [name for name in self._roster.members if name not in reinstalled and self._is_present(name, now)]

    @property
    def cost_quorum(self) -> bool:
        """Whether the lost disks have cost the quorum: too few voters still have their disks."""
        return len(self._roster.members) - len(self.list_reinstalled()) < self._roster.quorum

    def find_replacement(self, now: float, promise_seconds: float) -> ReceivedIntroduction | None:
        """Return a machine to which the leader may give the name of a voter; None if there is none.

        :param promise_seconds: the longest promise that any other voter may have given.
        """
        for received in self._find_other_disks().values() if self.has_certificates else ():
            is_asking = now <= received.at + ASKING_SECONDS
            is_usable = not self._roster.is_of_other_cluster(received.introduction)  # else its log contradicts this one
            if is_asking and is_usable and self._is_former_member_gone(received, promise_seconds):
                return received
        return None

    def is_cluster_lost(self, now: float) -> bool:
        """Return whether this member has to put its state aside, so that the listed members can bootstrap again."""
        roster = self._roster
        introductions = roster.introductions
        listed = {record.name for record in introductions.listed}
        if not self.has_certificates or roster.max_voters or roster.is_new or introductions.differing:
            return False
        if not all(self._is_present(name, now) for name in listed):
            return False
        if roster.joins_epoch:
            received = [introductions.find(name) for name in listed - {roster.process.name}]
            return all(it is not None and not it.introduction.names(it.process) for it in received)
        if listed != set(roster.members):
            return False  # the operator has to say who the members are
        able = [record for record in roster.records if not self._has_lost_vote(record, now)]
        return len(able) < roster.quorum

    def _has_lost_vote(self, record: MemberRecord, now: float) -> bool:
        """Return whether a voter is proved unable to vote in this cluster without a leader's help."""
        roster = self._roster
        if record.name == roster.process.name:
            return roster.membership in (Membership.REPLACED, Membership.DISK_UNKNOWN)
        received = roster.introductions.find(record.name)
        if received is None or received.process.disk_id == record.disk_id:
            return False
        if not record.disk_id:  # it was never heard, and only a leader can record its disk
            is_outside = not received.introduction.has_state or roster.has_joined_other_cluster(received.process)
            return is_outside and now >= received.first_at + self.silence_seconds
        if received.introduction.names(received.process) and not roster.is_of_other_cluster(received.introduction):
            return False  # it was replaced while this member was away
        return self._is_former_member_gone(received, 0.0)

    def _find_other_disks(self) -> dict[str, ReceivedIntroduction]:
        """Return, by the name of a voter, the newest introduction if it came with another disk."""
        roster = self._roster
        # A member without state knows the disks only from the introductions of the others.
        cluster = roster.introductions.existing_cluster if roster.is_new else None
        others: dict[str, ReceivedIntroduction] = {}
        for record in roster.records if cluster is None else cluster.members:
            received = roster.introductions.find(record.name) if record.name in roster.peers else None
            if received is None:
                continue
            if record.disk_id not in (0, received.process.disk_id) or roster.has_joined_other_cluster(received.process):
                others[record.name] = received
        return others

    def _is_duplicate(self, received: ReceivedIntroduction) -> bool:
        """Return whether the original member was still heard from after the other machine had connected."""
        peer = self._roster.peers[received.process.name]
        is_member_heard = peer.process is not None and peer.process.disk_id != received.process.disk_id
        if is_member_heard and peer.heard_at > max(received.first_at, received.at - self.silence_seconds):
            return True
        has_waited = received.at > received.first_at + self.silence_seconds
        return has_waited and self._runs.is_heard_by_others(received.process.name, received.at)

    def _is_former_member_gone(self, received: ReceivedIntroduction, promise_seconds: float) -> bool:
        if self._runs.is_heard_by_others(received.process.name, received.at):
            return False
        silent_since = max(self._roster.peers[received.process.name].heard_at, self._started_at)
        return received.at - silent_since >= max(self.silence_seconds, self._voter.longest_seconds, promise_seconds)

    def _is_present(self, name: str, now: float) -> bool:
        """Return whether any machine of that name has spoken lately."""
        if name == self._roster.process.name:
            return True
        peer = self._roster.peers.get(name)
        received = self._roster.introductions.find(name)
        is_heard = peer is not None and now <= peer.heard_at + SILENCE_SECONDS
        return is_heard or (received is not None and now <= received.at + SILENCE_SECONDS)
