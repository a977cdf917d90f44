"""Accepts one process for each member, so that neither an old disk nor a copy of a disk takes part.

A snapshot, a backup or a clone has the member's name, certificate and disk id. Only the peers can notice it, so each
member remembers the newest run of every peer, and how far that peer's disk has come. It uses this in three ways:

- It tells the peer in its introduction. A peer that is behind resets itself (see `resets`).
- It refuses an earlier run. It also refuses a later run for as long as the known run still answers, because a restart
  ends the previous process and a copy does not.
- It tells the other members in its pings which voters it hears. So a copy is refused by the members that cannot reach
  the original, too. If two members have each accepted one copy at the same moment, the later run stays.

A process that was refused for that reason refuses all peers in turn. Otherwise a peer that has just restarted, and
knows nothing yet, would accept it. The process also stops promising groups to itself, because the only voter of a
cluster could hold them with its own promise alone.

None of this is saved, and none of it depends on a machine's addresses or hardware.
"""

from __future__ import annotations

import math

from attrs import evolve

from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.state.peers import NewestRun
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.values import messages as wire
from kubevip_election_raft._consensus.values.entries import Process

#: A process that has not closed its connection counts as running for this long after its last message or ping.
RUNNING_SECONDS = 3.0

#: After a power cut, peers may report the previous process as running for 7 s: one peer takes 3 s to notice its
#: silence and 1 s to say so, and the others believe that peer for 3 s. A process that is reported for longer is a copy.
COPY_SECONDS = 10.0


class Runs:
    """One member's knowledge of the processes of its peers. The data is in `Peer.newest` and `Peer.running_voters`.

    :param ended: a run that this member has stopped itself, and need not wait for. Lasting reports of that run still
        prove a copy, because the machine may have been copied with its memory.
    """

    def __init__(self, roster: Roster, promises: Promises, ended: Process | None) -> None:
        self._roster = roster
        self._promises = promises
        self._ended = ended
        self._stays_out_until = -math.inf  # because a peer has reported another running process of this member
        # The first and the last of the current series of such reports.
        self._first_report_at = -math.inf
        self._last_report_at = -math.inf

    # Events

    def record_introduction(self, introduction: wire.Introduction, now: float) -> None:
        """Record whether a peer hears another process with this member's disk. A process that takes part goes on."""
        own = self._roster.process
        seen = introduction.last_seen
        if seen is None or seen.process.member != own.member:
            return
        has_rival = seen.is_running and seen.process != own
        if has_rival:
            self._first_report_at = now - self.count_rival_seconds(now)
            self._last_report_at = now
        takes_part = any(peer.newest.heard_at > -math.inf for peer in self._roster.peers.values())
        if has_rival and not takes_part and seen.process != self._ended:
            self._stays_out_until = now + COPY_SECONDS
        else:
            # The other process is gone, or the only member that heard it. A lease may still rest on its promises, which
            # this process does not know.
            self._stays_out_until = min(self._stays_out_until, now + RUNNING_SECONDS)

    def record_message(self, sender: Process, message: wire.Message, now: float) -> None:
        """Record an accepted message, and the state that it proves to be on the sender's disk."""
        newest = self._roster.peers[sender.name].newest
        newest.record_contact(sender, now)
        match message:
            case wire.AppendResponse() if message.matched:
                newest.saved = max(newest.saved, (message.term, message.matched))
            case wire.PromiseRequest():
                newest.round = max(newest.round, message.round)
            case wire.AppendEntries():
                newest.saved = max(newest.saved, (message.term, message.saved))
            case wire.VoteResponse(is_granted=True):
                newest.saved = max(newest.saved, (message.term, 0))
            case wire.Goodbye():
                newest.is_connected = False
            case _:
                pass

    def record_ping(self, sender: Process, running: tuple[Process, ...], now: float) -> bool:
        """Record which voters `sender` hears. Return whether the other members should learn of `sender` at once."""
        roster = self._roster
        peer = roster.peers.get(sender.name)
        if peer is None or not roster.is_known(sender) or self._is_over(sender, peer.newest):
            return False
        is_new = sender != peer.newest.process or not _is_heard(peer.newest, now)
        peer.newest.record_contact(sender, now)
        peer.running_voters = running
        for process in running:
            if process.name in roster.peers and roster.has_known_disk(process):
                roster.peers[process.name].newest.advance_to(process)
        return is_new and sender.name in roster.members

    def record_close(self, sender: Process) -> None:
        """Record that `sender` has closed its connection, as a process does when it ends.

        A connection that was reset proves nothing: a copy that takes the original's IP address causes that, too.
        """
        peer = self._roster.peers.get(sender.name)
        if peer is not None and peer.newest.process == sender:
            peer.newest.is_connected = False

    # Information for this member

    def may_be_copy(self, now: float) -> bool:
        """Return whether this process must not take part, because another one with its disk may be running."""
        return now < self._stays_out_until

    def is_second_process(self, sender: Process, now: float) -> bool:
        """Return whether `sender` has the name and the disk of a peer whose known process still answers."""
        peer = self._roster.peers.get(sender.name)
        if peer is None or sender == peer.newest.process:
            return False
        return self._roster.is_known(sender) and self._is_running(sender.name, now)

    def count_rival_seconds(self, now: float) -> float:
        """Return for how long peers have kept reporting another running process with this member's disk.

        A single report proves no copy, however late it comes. A peer that was frozen reads the messages that have
        waited for it, and takes their sender for running, although that process may have lost power long ago.
        """
        if now > self._last_report_at + COPY_SECONDS:
            return 0.0
        return now - self._first_report_at

    # Information for the peers

    def introduce_to(self, name: str, now: float) -> wire.Introduction:
        """Return the introduction for the peer `name`, with what this member knows of that peer's disk."""
        introduction = self._roster.introduce_to(name)
        peer = self._roster.peers.get(name)
        if peer is None or peer.newest.process is None:
            return introduction
        term, index = peer.newest.saved
        is_running = self._is_running(name, now)
        seen = wire.LastSeen(
            process=peer.newest.process, round=peer.newest.round, term=term, index=index, is_running=is_running
        )
        return evolve(introduction, last_seen=seen)

    def list_running_voters(self, now: float) -> tuple[Process, ...]:
        """Return the processes of the other voters that this member hears itself."""
        runs = [self._roster.peers[name].newest for name in self._roster.other_voters]
        return tuple([run.process for run in runs if run.process is not None and _is_heard(run, now)])

    def find_refusal(self, sender: Process, now: float) -> str:
        """Return why this member keeps no connection with `sender`, or "" if it does."""
        name = sender.name
        peer = self._roster.peers.get(name)
        if self._roster.has_other_disk(sender):
            return f"{name} has another disk than the cluster knows"
        if self.may_be_copy(now):
            return f"another process of {self._roster.process.name} still answers"
        if peer is None:
            return ""
        if self._is_over(sender, peer.newest):
            return f"{name} has an older disk than the cluster knows"
        if self.is_second_process(sender, now):
            return f"another process of {name} still answers"
        return ""

    def is_heard_by_others(self, name: str, now: float) -> bool:
        """Return whether another member hears the newest run of the voter `name`."""
        peers = self._roster.peers
        process = peers[name].newest.process
        if process is None or not self._roster.is_known(process):
            return False
        return any(process in peer.running_voters and _is_heard(peer.newest, now) for peer in peers.values())

    def _is_running(self, name: str, now: float) -> bool:
        newest = self._roster.peers[name].newest
        is_member = newest.process is not None and self._roster.is_known(newest.process)
        return (is_member and _is_heard(newest, now)) or self.is_heard_by_others(name, now)

    def _is_over(self, sender: Process, newest: NewestRun) -> bool:
        return newest.is_later_than(sender) or self._promises.is_dead(sender)


def _is_heard(run: NewestRun, now: float) -> bool:
    return run.is_connected and now <= run.heard_at + RUNNING_SECONDS
