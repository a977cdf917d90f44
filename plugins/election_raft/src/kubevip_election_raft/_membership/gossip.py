"""Facts that need no agreement, which raft members send each other in their pings (keep-alive messages).

These are the groups of virtual IPs that a member is unfit for, and the backends that an operator has drained. From the
first, a holder learns which of its groups have no spare. A member's *offers* have its fitness for each group.

A ping also lists the voters that its sender hears, which keeps a copy of a voter out (see `runs`).
"""

from __future__ import annotations

from collections.abc import Collection

from attrs import evolve

from kubevip import DrainedBackends
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._wire.codec import Ping

#: A member that is unfit for all its groups, or for more than this many, sends `ALL_GROUPS`, which no group is called.
MAX_UNFIT_GROUPS = 100
ALL_GROUPS = ""

#: The text of the drained backends goes in pieces, because a frame takes short strings only.
PIECE_LENGTH = 250


class Gossip:
    """Adds this member's facts to its pings, and remembers those of its peers."""

    def __init__(self, node: Node, drained: DrainedBackends) -> None:
        self._node = node
        self._drained = drained
        self._unfit: dict[str, frozenset[str]] = {}  # by peer
        drained.is_shared = True

    def complete(self, ping: Ping, now: float) -> Ping:
        """Return `ping` with the facts of this member."""
        offers = self._node.roster.offers
        unfit = tuple([offer.group for offer in offers.offers if offer.fitness <= 0])
        is_unable = offers.is_leaving or self._node.outbox.is_hung(now) or len(unfit) == len(offers.offers)
        is_unable = is_unable or not self._node.leases.readiness.is_ready(now)
        unfit = (ALL_GROUPS,) if is_unable or len(unfit) > MAX_UNFIT_GROUPS else unfit
        text = self._drained.text.value
        drained = tuple([text[at : at + PIECE_LENGTH] for at in range(0, len(text), PIECE_LENGTH)])
        return evolve(ping, unfit=unfit, drained=drained, running=self._node.runs.list_running_voters(now))

    def hear(self, peer: str, ping: Ping) -> None:
        """Record the facts from a peer's ping."""
        self._unfit[peer] = frozenset(ping.unfit)
        self._drained.merge("".join(ping.drained))

    def find_groups_without_spare(self, silent: Collection[str]) -> list[str] | None:
        """Return the groups held here that no other member is known to be able to take over.

        Returns None if no other member may hold a group. Also returns None if the answer depends on another non-voter,
        because non-voters have no connections to each other.

        :param silent: the members that do not answer.
        """
        node = self._node
        others = [it.name for it in (*node.records, *node.non_voters.values()) if not it.is_witness]
        others = [name for name in others if name != node.process.name]
        if not others:
            return None
        reported = [
            self._unfit[name]
            for name in others
            if name in self._unfit and name in node.roster.peers and name not in silent
        ]
        able = [unfit for unfit in reported if ALL_GROUPS not in unfit]
        held = node.state.holdings.keys()
        # A group has no spare if every member that can take over anything is unfit for that group.
        without_spare = sorted(held & frozenset[str].intersection(*able) if able else held)
        knows_all = all(name in node.roster.peers for name in others)
        return without_spare if knows_all or not without_spare else None
