"""The three inputs of the rules for epochs: the record on the Secret, the election's report, and the Nodes."""

from __future__ import annotations

from attrs import evolve, frozen


@frozen(kw_only=True)
class EpochRecord:
    """The record on the Secret.

    - `voters`: the voters as of the entry `index` in the election's log. Empty if no node knows them.
    - `promise_seconds`: the longest time for which a holder may still rely on their promises.
    - `leaderless`, `stopped`, `leased`: the voters that have made these statements; see `epoch`.
    - `renewals`: increases with each renewal of a lease.
    - `former`: while one voter is left, the earlier voters that may come back.
    - `running`: the nodes that have run since they were tainted as out of service.
    - `revision`: increases with each write, so that every write changes the Secret.
    """

    epoch: int = 0
    index: int = 0
    voters: frozenset[str] = frozenset()
    promise_seconds: float = 0.0
    leaderless: frozenset[str] = frozenset()
    stopped: frozenset[str] = frozenset()
    leased: frozenset[str] = frozenset()
    renewals: int = 0
    former: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()
    revision: int = 0

    def is_founded_by(self, node: str) -> bool:
        """Return whether `node` has started this epoch, and has yet to elect itself."""
        return self.index == 0 and self.voters == frozenset({node})


@frozen(kw_only=True)
class MemberReport:
    """The last report of this node's election. The election asks the agent to record `voters` and `index`.

    `needs_renewal` means that the member depends on its lease now. `older_members` run a release before 0.3.0.
    `hears_peer` means that it has contact with another voter. The member `departed` has announced its departure,
    and its next write of the record will have at least the revision `departure_revision`; see `api_lease`.
    """

    is_running: bool = False
    epoch: int = 0
    index: int = 0
    voters: frozenset[str] = frozenset()
    promise_seconds: float = 0.0
    has_leader: bool = False
    is_voter: bool = False
    is_leader: bool = False
    needs_renewal: bool = False
    hears_peer: bool = False
    is_leaving: bool = False
    departed: str = ""
    departure_revision: int = 0
    older_members: frozenset[str] = frozenset()


@frozen(kw_only=True)
class Nodes:
    """The names of the cluster's Nodes, and of those among them that are out of service or ready."""

    names: frozenset[str]
    out_of_service: frozenset[str] = frozenset()
    ready: frozenset[str] = frozenset()

    def is_gone(self, name: str) -> bool:
        """Return whether an administrator or a controller has declared that this node is off."""
        return name not in self.names or name in self.out_of_service

    def without_running(self, record: EpochRecord) -> Nodes:
        """Return the Nodes without the taints that have become false."""
        return evolve(self, out_of_service=self.out_of_service - record.running)
