"""The status as values. Each field is a key of `kubevip status --json`; a trailing "_" is no part of the key.

A service is one configured plugin, and its provider is the plugin's name for it.

Times are wall-clock seconds since 1970, and for people only. The manual's page on the JSON is made from this file.
These are not attrs classes, because that import would double the time of `kubevip status`.
"""

from collections.abc import Mapping
from typing import NamedTuple


class ProblemDetail(NamedTuple):
    """One problem of a node.

    A program should identify a problem by `kind` and `objects`. The other texts are for people, and their wording may
    change.
    """

    kind: str  #: a stable identifier: a `ProblemKind`, or a kind that a plugin defines
    objects: tuple[str, ...]  #: the names of the elections, members, addresses or backends that have the problem
    message: str
    consequence: str = ""
    remedy: str = ""
    is_urgent: bool = False  #: whether clients notice the problem
    is_unready: bool = False  #: whether the node is not ready, so a rollout waits; false if all nodes have the problem


class RefusalRow(NamedTuple):
    """A configuration that the daemon refused."""

    at: float | None = None
    problems: tuple[str, ...] = ()


class ConfigRow(NamedTuple):
    """The active configuration."""

    digest: str = ""  #: a hash of the settings that all nodes have to agree on
    text_digest: str = ""  #: a hash of the whole configuration file
    since: float | None = None
    refused: RefusalRow | None = None  #: the newest configuration, if it was refused


class HistogramRow(NamedTuple):
    """A histogram of response times."""

    count_: int = 0
    sum_seconds: float = 0.0
    within_seconds: Mapping[str, int] = {}  #: for each limit, such as "0.25", how many answers took at most that long


class MemberRow(NamedTuple):
    """A member of an election, as this node sees it."""

    name: str = ""
    address: str = ""
    state: str = ""  #: the election's own word, such as "leader", "follower", "guest" or "unreachable"
    is_witness: bool = False  #: whether the member only votes, and never holds an address
    problem: str = ""
    why: str = ""  #: why this node does not hear the member; set only in an election's `missing`
    heard_ms: float | None = None  #: how long ago this node last heard from the member
    rtt_ms: float | None = None  #: how long a message and its answer take
    version: str = ""
    config: str = ""  #: the `digest` of the member's configuration

    @property
    def is_heard(self) -> bool:
        """Whether this node hears the member."""
        return self.state not in ("", "unreachable", "unknown")


class MissingRow(NamedTuple):
    """The members that an election lacks for a quorum."""

    for_: int = 1  #: how many more members are needed for a quorum
    members: tuple[MemberRow, ...] = ()


class ElectionRow(NamedTuple):
    """The status of one election.

    kubevip copies the keys that the election plugin reports into this row unchanged. If an election does not report a
    key, that key is missing from the JSON.
    """

    name: str = ""
    provider: str = ""
    state: str = "open"  #: the same values as the `state` of a service
    problem: str = ""
    leader: str | None = None
    term: int | None = None
    quorum: str | None = None  #: `voters_heard` of `voters`, for people: "2/3"
    voters: int | None = None
    voters_heard: int | None = None
    lease_seconds_left: float | None = None
    waiting: MissingRow | str | None = None  #: what the election waits for before this node can hold any address
    missing: MissingRow | None = None
    is_exclusive: bool = True  #: false if a network partition can leave a group with two holders (split brain)
    is_real_time: bool | None = None  #: whether the election got the real-time scheduling that it asked for
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()  #: remarks that do not indicate a problem
    members: tuple[MemberRow, ...] = ()
    refused: int | None = None  #: how many connections from non-members the election has refused
    renewal_ms: float | None = None  #: how long a renewal of the lease takes, as a moving average
    renewals: HistogramRow | None = None
    silent_seconds_left: float | None = None  #: how much longer this node cannot vote, because it has just started


class GroupRow(NamedTuple):
    """A group of addresses that move together."""

    name: str = ""
    election: str = ""
    is_leading: bool = False
    leader: str | None = None
    term: int = 0
    lease_seconds_left: float | None = None
    fitness: int = 100  #: how much of the group this node could serve, from 0 to 100
    problem: str = ""  #: why the fitness is below 100; empty if `expectHealthy` declares the failed check as normal
    has_many_holders: bool = False  #: whether all fit nodes hold the group at once; other holders are then not shown
    has_spare: bool | None = None  #: whether another node could take over; null if unknown, or if none is expected to
    is_witness: bool = False  #: whether this node only votes


class OutageRow(NamedTuple):
    """The most recent period in which an address had no holder, as measured by this node when it took the address."""

    milliseconds: float | None = None
    parts: tuple[float, ...] = ()  #: the milliseconds to detect, elect, add the address and announce; empty if unknown
    how: str = ""  #: a remark, such as "moved"


class HealthRow(NamedTuple):
    """The health of an address on this node."""

    level: str = "good"  #: "good", "degraded" or "failed"
    reason: str = ""
    is_in_use: bool = False  #: whether another machine, program or instance has the address
    down_reason: str = ""  #: how this node knows that no node answers for the address; empty if it does not know that


class VipRow(NamedTuple):
    """The status of one virtual IP. Only the address's holder knows `held_since`, `why` and `last_outage`."""

    name: str = ""
    address: str = ""
    group: str = ""
    is_held: bool = False  #: whether this node holds it
    holder: str | None = None
    held_since: float | None = None
    why: str = ""
    last_outage: OutageRow | None = None
    health: HealthRow = HealthRow()


class RequestsRow(NamedTuple):
    """The HTTP requests that were answered since a listener began to listen."""

    count_: int = 0
    by_class: Mapping[str, int] = {}  #: the number of requests for each class of HTTP status, "1xx" to "5xx"
    latency: HistogramRow | None = None


class BackendRow(NamedTuple):
    """A backend of a listener. A counter such as `connections` is null if the proxy does not count that value."""

    name: str = ""
    host: str | None = None  #: the host name in the configuration, if kubevip looked up the backend's address
    weight: int | None = None  #: the backend's weight, which is 0 if the backend is drained
    is_up: bool = False
    reason: str = ""  #: why the backend is down
    since: float | None = None  #: the time at which the backend went down
    connections: int | None = None
    accepted: int | None = None
    transferred_bytes: int | None = None
    requests: RequestsRow | None = None
    is_checked: bool = True  #: whether a health check tests the backend; if not, `is_up` means that no failure is known


class RouteRow(NamedTuple):
    """A route of a listener. The route named "default" gets the requests that match no other route."""

    name: str = ""
    backends: int = 0  #: the number of the route's backends; 0 if the route answers requests by itself
    backends_up: int = 0
    requests: RequestsRow | None = None
    backend_names: tuple[str, ...] = ()  #: the `name` of each of the route's backends


class ListenerRow(NamedTuple):
    """A load balancer on one address and port of this node."""

    name: str = ""
    on: str = ""  #: "192.168.0.76:80" or "*:80"
    proxy: str = ""
    is_listening: bool = False
    connections: int = 0  #: the number of open connections
    waiting: int = 0  #: the number of open connections that wait for a backend with free capacity
    problem: str = ""
    accepted: int = 0
    connect_errors: int = 0
    requests: RequestsRow | None = None
    backends: tuple[BackendRow, ...] = ()
    routes: tuple[RouteRow, ...] = ()
    warning: str = ""  #: a fault that no client notices yet, such as a broken file
    expect_healthy: int | None = None  #: how many backends pass their check when nothing is wrong; null: all

    def count_backends(self) -> tuple[int, int]:
        """Return how many backends are up, and how many should be up. Neither number includes drained backends.

        A server often listens on only one IP version of its host name, such as `localhost`. So the addresses of a name
        in one version are not expected to be up if all of them are down, and the name works in the other version.
        """
        rows = [row for row in self.backends if row.weight != 0]
        keys = [(row.host, row.name.rpartition(":")[2], row.name.startswith("[")) for row in rows]
        working = {key for key, row in zip(keys, rows, strict=True) if row.is_up and row.host}
        unused = {(host, port, not is_ipv6) for host, port, is_ipv6 in working} - working
        used = [row.is_up for key, row in zip(keys, rows, strict=True) if key not in unused]
        return sum(used), max(min(self.expect_healthy or len(used), len(used)), sum(used))

    def list_unchecked(self) -> set[str]:
        """Return the names of the backends that `count_backends` counts as up, although nothing checks them."""
        return {row.name for row in self.backends if row.is_up and row.weight != 0 and not row.is_checked}


class PeerRow(NamedTuple):
    """A router with which an announcer has a session."""

    announcer: str = ""
    name: str = ""
    address: str = ""
    asn: int | None = None
    state: str = ""  #: "established" or "down"
    since: float | None = None
    problem: str = ""
    routes_sent: int | None = None
    bfd: str | None = None  #: "up" or "down"; null without BFD


class CertificateRow(NamedTuple):
    """A file with certificates that the configuration uses."""

    file: str = ""
    use: str = ""  #: "server", "client" or "ca"
    expires_at: float | None = None  #: the earliest expiry in a certificate chain, or the latest in a file of CAs
    problem: str = ""  #: set if a certificate is not valid, expires soon, or does not fit its use


class ServiceDetail(NamedTuple):
    """The keys that kubevip reads from the status that a plugin's service reports about itself.

    All keys are optional, and a plugin may add other keys.
    """

    problems: tuple[str, ...] = ()
    problem_details: tuple[ProblemDetail, ...] = ()
    unready: str = ""  #: a source reports here why it has published nothing yet
    requests: int | None = None  #: how many requests a source has sent to its API
    answers: Mapping[str, int] = {}  #: how many answers a source or an election got from its API, by HTTP status
    groups_without_spare: tuple[str, ...] | None = None  #: an election's groups that no other node could take over
    fence: str | None = None  #: describes an announcer's fence
    unfenced: str = ""  #: why an announcer has no fence
    late_renewals: int = 0  #: how often an announcer's fence was renewed too late
    unheard: tuple[str, ...] = ()  #: the addresses for which an announcer hears no holder on the network
    conflicts: int | None = None  #: how often an announcer saw another machine claim an address that this node held
    peers: tuple[PeerRow, ...] = ()  #: the routers with which an announcer has a session


class ServiceRow(NamedTuple):
    """A configured election, announcer, proxy, source, observer, check or agent."""

    kind: str = ""
    name: str = ""
    provider: str = ""
    state: str = "open"  #: "opening", "open", "waiting" (for a retry) or "failed"; "running" for a healthy agent
    problem: str = ""
    detail: Mapping[str, object] = {}  #: the status that the service reports: a `ServiceDetail`, plus the plugin's keys


class Status(NamedTuple):
    """The status of one node."""

    node: str = ""
    instance: str = ""
    version: str = ""
    time: float | None = None  #: when the daemon answered
    up_seconds: float | None = None  #: how long the control process has run
    config: ConfigRow = ConfigRow()
    fence: str | None = None  #: "nft" or "unfenced: REASON"; null if no announcer has a fence
    unfenced: str | None = None  #: the reason why the node has no fence, as given in `fence`
    elections: tuple[ElectionRow, ...] = ()
    groups: tuple[GroupRow, ...] = ()
    vips: tuple[VipRow, ...] = ()
    listeners: tuple[ListenerRow, ...] = ()
    peers: tuple[PeerRow, ...] = ()
    drained_backends: tuple[str, ...] = ()  #: the backends that `kubevip backend` has drained
    certificates: tuple[CertificateRow, ...] = ()
    services: tuple[ServiceRow, ...] = ()
    agents: tuple[ServiceRow, ...] = ()
    problems: tuple[str, ...] = ()  #: the problems of the configuration
    problem_details: tuple[ProblemDetail, ...] = ()  #: all problems
    is_drained: bool = False  #: whether `kubevip drain` has drained this node
    failed_upgrade: str = ""  #: why the installed version could not start in an upgrade; empty once it can
