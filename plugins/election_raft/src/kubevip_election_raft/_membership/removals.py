"""Removes, as leader, members that are gone, in a group that organizes itself.

Every voter goes on looking for a guest that stays away, so it is removed: after an hour, or within seconds if its
cluster has deleted it. It may come back, as a guest again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from anyio import sleep

from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.leader import GUEST_SILENCE_SECONDS
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._election import RaftElection

logger = logging.getLogger("kubevip.raft")

#: A guest counts as deleted when nothing was heard of it for so long.
GONE_SECONDS = 3600.0

#: For how long a guest may be silent that is there.
SILENCE_SECONDS = 30.0

#: The interval of these checks.
POLL_SECONDS = 2.0


class Absences:
    """Since when guests have been away, as far as this leader knows."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}

    def find_overdue_guests(self, heard_at: Mapping[str, float], now: float) -> list[str]:
        """Return the guests that have been away for too long.

        :param heard_at: when each guest was heard last; minus infinity for never, which says nothing of how long.
        """
        away = [name for name, at in heard_at.items() if now - at > SILENCE_SECONDS]
        self._since = {name: self._since.get(name, now) for name in away}
        return [name for name, since in self._since.items() if now - since >= GONE_SECONDS]


def find_deleted(node: Node, now: float) -> list[str]:
    """Return the guests of a leader that are deleted and silent. One that still runs would only ask to come back."""
    since = now - GUEST_SILENCE_SECONDS
    deleted = node.roster.cluster.deleted
    return [name for name in node.guests if name in deleted and node.roster.peers[name].alive_at < since]


async def remove_lost(node: Node, election: RaftElection, clock: Callable[[], float]) -> None:
    """Remove absent and deleted guests while this member leads, until cancelled."""
    absences = Absences()
    while True:
        await sleep(POLL_SECONDS)
        if node.state.role is not Role.LEADER:
            absences = Absences()  # a follower does not hear guests
            continue
        now = clock()
        guests = {name: node.roster.peers[name].heard_at for name in node.guests if name in node.roster.peers}
        reasons = dict.fromkeys(absences.find_overdue_guests(guests, now), "it stays away")
        reasons |= dict.fromkeys(find_deleted(node, now), "it was deleted from the cluster")
        for name, why in reasons.items():
            try:
                await election.request("remove", {"name": name})
            except ElectionError as error:
                logger.warning("cannot remove %s (%s): %s", name, why, error)
            else:
                logger.info("removed %s: %s", name, why)
