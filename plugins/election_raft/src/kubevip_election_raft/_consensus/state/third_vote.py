"""Keeps the only voter of a Kubernetes cluster from giving promises when it may have been replaced.

A pair of nodes has one voter. The other node, its *partner*, starts the next epoch if it hears nothing from the voter,
and sees that the voter does not renew a lease on the API server. That is safe only because of the rule here: the voter
gives promises while it has contact with its partner, or while that lease runs. So any two of the voter, the partner and
the API server are enough.
"""

from __future__ import annotations

import math

from kubevip_election_raft._consensus.state.leader import Leader
from kubevip_election_raft._consensus.state.roster import Roster

#: The voter asks for its lease after this long without contact, which leaves seconds for the API server's response.
SILENCE_SECONDS = 0.5


class ThirdVote:
    """Applies `ClusterView.lease` to one member."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._contact_at: dict[str, float] = {}  # by partner; it outlasts a leadership

    def follow_partner(self, leader: Leader) -> None:
        """Note the last contact with the partner, and ask it again with the next heartbeat."""
        lease = self._roster.cluster.lease
        follower = leader.followers.get(lease.partner) if lease is not None else None
        if lease is not None and follower is not None:
            # This is the time of sending. A response may wait in the socket for as long as this process is frozen.
            self._contact_at = {lease.partner: max(follower.contact, self._contact_at.get(lease.partner, -math.inf))}
            leader.ask_again(lease.partner)

    def needs_lease(self, now: float) -> bool:
        """Return whether this member lacks contact with its partner, so that the lease has to be renewed."""
        return self._find_silent_seconds(now) > SILENCE_SECONDS

    def may_promise(self, now: float) -> bool:
        """Return whether no other node can have replaced this member."""
        lease = self._roster.cluster.lease
        return lease is None or now < lease.until or self._find_silent_seconds(now) < lease.contact_seconds

    def _find_silent_seconds(self, now: float) -> float:
        lease = self._roster.cluster.lease
        if lease is None or self._roster.is_non_voter:
            return 0.0
        voters = [record.name for record in self._roster.agreed_voters]
        if len(voters) == 2 and lease.partner in voters:  # the vote is being passed, and each quorum needs the partner
            return 0.0
        return now - self._contact_at.get(lease.partner, -math.inf)
