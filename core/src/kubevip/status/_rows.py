"""The status as values. Each field is a key of `kubevip status --json`; a trailing "_" is no part of the key.

The holder of an address is the node that answers for it. A service is one configured plugin, and its provider is the
plugin's name for it. An announcer is a service that makes addresses reachable, and an agent is a background task. The
fence is the set of firewall rules that silences an address whose lease has expired.

Times are wall-clock seconds since 1970, and for people only. The manual's page on the JSON is made from this file.
These are not attrs classes, because that import would double the time of `kubevip status`.
"""

from collections.abc import Mapping
from typing import NamedTuple


class ProblemDetail(NamedTuple):
    """One problem of a node. Programs decide by `kind` and `objects`; the texts are for people, and may change."""

    kind: str  #: a stable word: a `ProblemKind`, or a plugin's own
    objects: tuple[str, ...]  #: the names of the elections, members, addresses or backends that have the problem
    message: str
    consequence: str = ""
    remedy: str = ""
    is_urgent: bool = False  #: whether clients notice the problem
    #: whether the node cannot take part, so that a rollout waits; false if all nodes share the problem
    is_unready: bool = False


class RefusalRow(NamedTuple):
    """A configuration that the daemon refused."""

    at: float | None = None
    problems: tuple[str, ...] = ()


class ConfigRow(NamedTuple):
    """The active configuration."""

    digest: str = ""  #: names the part that all nodes have to agree on
    text_digest: str = ""  #: names the whole file
    since: float | None = None
    refused: RefusalRow | None = None  #: the newest configuration, if it was refused


class HistogramRow(NamedTuple):
    """A histogram of response times."""

    count_: int = 0
    sum_seconds: float = 0.0
    within_seconds: Mapping[str, int] = {}  #: for each bound, such as "0.25", how many answers took no longer


class MemberRow(NamedTuple):
    """A member of an election, as this node sees it."""

    name: str = ""
    address: str = ""
    state: str = ""  #: the election's own word, such as "leader", "follower", "guest" or "unreachable"
    is_witness: bool = False  #: whether it only votes
    problem: str = ""
    why: str = ""  #: only in `missing`: why it is not heard
    heard_ms: float | None = None  #: how long ago it was last heard
    rtt_ms: float | None = None  #: how long a message and its answer take
    version: str = ""
    config: str = ""  #: the `digest` of its configuration

    @property
    def is_heard(self) -> bool:
        """Whether this node hears the member."""
        return self.state not in ("", "unreachable", "unknown")


class MissingRow(NamedTuple):
    """The members that an election lacks for a quorum."""

    for_: int = 1  #: how many of them are needed
    members: tuple[MemberRow, ...] = ()


class ElectionRow(NamedTuple):
    """An election. The keys of its own status are added as they are, so an election leaves out those that it lacks."""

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
    waiting: MissingRow | str | None = None  #: the reason why this node can hold nothing
    missing: MissingRow | None = None
    is_exclusive: bool = True  #: false if a partition can leave two holders
    is_real_time: bool | None = None  #: whether it has the real-time scheduling that it asked for
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()  #: remarks that are no problems
    members: tuple[MemberRow, ...] = ()
    refused: int | None = None  #: how many connections from non-members it refused
    renewal_ms: float | None = None  #: how long a renewal of the lease takes, as a moving average
    renewals: HistogramRow | None = None


class GroupRow(NamedTuple):
    """A group of addresses that move together."""

    name: str = ""
    election: str = ""
    is_leading: bool = False
    leader: str | None = None
    term: int = 0
    lease_seconds_left: float | None = None
    fitness: int = 100  #: how fit this node is for the group, from 0 to 100
    problem: str = ""  #: why the fitness is lower, unless `expectHealthy` allows for that
    has_many_holders: bool = False  #: whether every fit node holds it; this node then knows only of itself
    has_spare: bool | None = None  #: whether another node could take over; null if unknown, or not expected
    is_witness: bool = False  #: whether this node only votes


class OutageRow(NamedTuple):
    """The last time that an address had no holder, as this node measured it when it took over."""

    milliseconds: float | None = None
    parts: tuple[float, ...] = ()  #: the milliseconds of detecting, electing, adding and announcing; or empty
    how: str = ""  #: a remark, such as "moved"


class HealthRow(NamedTuple):
    """The health of an address on this node."""

    level: str = "good"  #: "good", "degraded" or "failed"
    reason: str = ""
    is_in_use: bool = False  #: whether another machine, program or instance has the address


class VipRow(NamedTuple):
    """A virtual IP. Only its holder knows since when, why, and the last outage."""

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
    by_class: Mapping[str, int] = {}  #: by the class of the status, "1xx" to "5xx"
    latency: HistogramRow | None = None


class BackendRow(NamedTuple):
    """A backend of a listener. A count is null if the proxy does not keep it."""

    name: str = ""
    host: str | None = None  #: the name in the configuration, if the address was looked up
    weight: int | None = None  #: 0 if it is drained
    is_up: bool = False
    reason: str = ""  #: why it is down
    since: float | None = None  #: since when it is down
    connections: int | None = None
    accepted: int | None = None
    transferred_bytes: int | None = None
    requests: RequestsRow | None = None


class RouteRow(NamedTuple):
    """A route of a listener. The route "default" has the requests that take no other."""

    name: str = ""
    backends: int = 0  #: 0 if the route answers by itself
    backends_up: int = 0
    requests: RequestsRow | None = None


class ListenerRow(NamedTuple):
    """A load balancer on one address and port of this node."""

    name: str = ""
    on: str = ""  #: "192.168.0.76:80" or "*:80"
    proxy: str = ""
    is_listening: bool = False
    connections: int = 0  #: the number of open connections
    waiting: int = 0  #: the open connections that wait for a backend with room
    problem: str = ""
    accepted: int = 0
    connect_errors: int = 0
    requests: RequestsRow | None = None
    backends: tuple[BackendRow, ...] = ()
    routes: tuple[RouteRow, ...] = ()
    warning: str = ""  #: a fault that no client notices yet, such as a broken file
    expect_healthy: int | None = None  #: how many backends pass their check when nothing is wrong; null: all

    def count_backends(self) -> tuple[int, int]:
        """Return how many backends are up, and how many should be. Drained ones count for neither."""
        used = [it.is_up for it in self.backends if it.weight != 0]
        return sum(used), max(min(self.expect_healthy or len(used), len(used)), sum(used))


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
    expires_at: float | None = None  #: when the first certificate of a chain expires, or the last one of some CAs
    problem: str = ""  #: why it is not valid, soon expires, or does not fit its use


class ServiceDetail(NamedTuple):
    """The keys of a service's own status that kubevip reads. All are optional, and a plugin may add others."""

    problems: tuple[str, ...] = ()
    problem_details: tuple[ProblemDetail, ...] = ()
    unready: str = ""  #: of a source: why it has published nothing yet
    requests: int | None = None  #: of a source: how many requests it sent to its API
    answers: Mapping[str, int] = {}  #: of a source or an election: the answers of its API, by HTTP status
    groups_without_spare: tuple[str, ...] | None = None  #: of an election: the groups that only their holder could hold
    fence: str | None = None  #: of an announcer: its fence, for people
    unfenced: str = ""  #: of an announcer: why it has no fence
    late_renewals: int = 0  #: of an announcer: how often its fence was renewed too late
    unheard: tuple[str, ...] = ()  #: of an announcer: the addresses for which it hears no holder on the network
    conflicts: int | None = None  #: of an announcer: how often another machine claimed a held address
    peers: tuple[PeerRow, ...] = ()  #: of an announcer


class ServiceRow(NamedTuple):
    """A configured election, announcer, proxy, source, observer, check or agent."""

    kind: str = ""
    name: str = ""
    provider: str = ""
    state: str = "open"  #: "opening", "open", "waiting" (for a retry) or "failed"; "running" for a healthy agent
    problem: str = ""
    detail: Mapping[str, object] = {}  #: its own status: a `ServiceDetail`, with keys of its own


class Status(NamedTuple):
    """The status of one node."""

    node: str = ""
    instance: str = ""
    version: str = ""
    time: float | None = None  #: when the daemon answered
    up_seconds: float | None = None  #: how long the control process has run
    config: ConfigRow = ConfigRow()
    fence: str | None = None  #: "nft" or "unfenced: REASON"; null if no announcer has a fence
    unfenced: str | None = None  #: that reason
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
