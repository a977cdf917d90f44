"""Removes absent non-voting members from a cluster whose configuration lists no members. Runs on the leader.

Every voter keeps trying to connect to an absent non-voter. So the leader removes it after an hour, or within seconds if
Kubernetes has deleted its Node. The machine can join again later.

In Kubernetes, the only voter can be replaced only by its partner in a pair: see `state/recording.py`. If a new node has
taken the place of a crashed partner, the leader therefore removes the crashed one after a minute.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from anyio import sleep

from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.leader import NON_VOTER_SILENCE_SECONDS
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._election import RaftElection

logger = logging.getLogger("kubevip.raft")

#: A non-voter is removed after it has been absent for this long. That time starts after SILENCE_SECONDS.
GONE_SECONDS = 3600.0

#: Replaces GONE_SECONDS if the removal leaves a pair of running Kubernetes nodes.
REPLACED_SECONDS = 30.0

#: A non-voter counts as absent after this much silence.
SILENCE_SECONDS = 30.0

#: The interval of these checks.
POLL_SECONDS = 2.0


class Absences:
    """Since when non-voters have been away, as far as this leader knows."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}

    def find_overdue_non_voters(
        self, heard_at: Mapping[str, float], now: float, *, needs_partner: bool = False
    ) -> list[str]:
        """Return the non-voters that have been away for too long.

        :param heard_at: when each non-voter was last heard; minus infinity for never. That value gives no duration,
            so every absence is counted from the first call that notices it.
        :param needs_partner: the leader is the only voter of a cluster in Kubernetes.
        """
        away = [name for name, at in heard_at.items() if now - at > SILENCE_SECONDS]
        self._since = {name: self._since.get(name, now) for name in away}
        leaves_pair = needs_partner and len(heard_at) - len(away) == 1
        limit = REPLACED_SECONDS if leaves_pair else GONE_SECONDS
        return [name for name, since in self._since.items() if now - since >= limit]


def find_deleted(node: Node, now: float) -> list[str]:
    """Return the non-voters whose Kubernetes Node or manifest is deleted, and that no longer answer the leader `node`.

    A non-voter that still runs is kept, because it would only ask to join again.
    """
    since = now - NON_VOTER_SILENCE_SECONDS
    roster = node.roster
    return [name for name in node.non_voters if roster.is_deleted(name) and roster.peers[name].alive_at < since]


async def remove_lost(node: Node, election: RaftElection, clock: Callable[[], float]) -> None:
    """Remove absent and deleted non-voters while this member leads, until cancelled."""
    absences = Absences()
    while True:
        await sleep(POLL_SECONDS)
        if node.state.role is not Role.LEADER:
            absences = Absences()  # a follower cannot tell whether non-voters are absent
            continue
        now = clock()
        non_voters = {name: node.roster.peers[name].heard_at for name in node.non_voters if name in node.roster.peers}
        needs_partner = node.roster.cluster.recorded is not None and len(node.members) == 1
        overdue = absences.find_overdue_non_voters(non_voters, now, needs_partner=needs_partner)
        reasons = dict.fromkeys(overdue, "it stays away")
        reasons |= dict.fromkeys(find_deleted(node, now), "it was deleted from the cluster")
        for name, why in reasons.items():
            try:
                await election.request("remove", {"name": name})
            except ElectionError as error:
                logger.warning("cannot remove %s (%s): %s", name, why, error)
            else:
                logger.info("removed %s: %s", name, why)
