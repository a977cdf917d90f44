"""Converts the node's status (the data of `kubevip status`) into Prometheus metrics, on each scrape.

The status is a tree of rows: elections have members, listeners have backends, and so on. `_Table` pairs such rows with
their label values, so that each metric below needs only a name, a help text and a function that reads the value.

A listener is a socket of a load balancer. A service is a running plugin, such as an announcer.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Generic, TypeVar

from attrs import frozen
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

from kubevip.status import RequestsRow, ServiceDetail, read_row

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

    from prometheus_client import Metric

    from kubevip.status import (
        BackendRow,
        CertificateRow,
        ElectionRow,
        GroupRow,
        HistogramRow,
        ListenerRow,
        MemberRow,
        PeerRow,
        Status,
        VipRow,
    )

RowT = TypeVar("RowT")
InnerT = TypeVar("InnerT")

#: The phases of an outage, in the order of `last_outage.parts`.
PHASES = ("detect", "elect", "add", "announce")

_HEALTH = {"good": 1.0, "degraded": 0.5, "failed": 0.0}


@frozen
class _Table(Generic[RowT]):
    """Rows of the status, each with its values of `labels`. A metric has one sample for each row."""

    labels: tuple[str, ...]
    labelled: Sequence[tuple[tuple[str, ...], RowT]]

    def expand(self, find: Callable[[RowT], Iterable[InnerT]]) -> _Table[InnerT]:
        """Return a table of the child rows that `find` returns for each row. They inherit the row's labels."""
        return _Table(self.labels, [(values, inner) for values, row in self.labelled for inner in find(row)])

    def label(self, **texts: Callable[[RowT], str]) -> _Table[RowT]:
        """Return the same rows with more labels. Each keyword maps a label to the function that reads its value."""
        labelled = [((*values, *[read(row) for read in texts.values()]), row) for values, row in self.labelled]
        return _Table((*self.labels, *texts), labelled)

    def gauge(self, name: str, documentation: str, value: Callable[[RowT], float | None]) -> Metric:
        """Return a gauge. A row whose value is None has no sample."""
        return self._fill(GaugeMetricFamily(name, documentation, labels=self.labels), value)

    def counter(self, name: str, documentation: str, value: Callable[[RowT], float | None]) -> Metric:
        """Return a counter. Its samples are named `name` plus "_total"."""
        return self._fill(CounterMetricFamily(name, documentation, labels=self.labels), value)

    def info(self, name: str, documentation: str, label: str, read: Callable[[RowT], str | None]) -> Metric:
        """Return an info metric: a gauge of 1 with the extra `label`, for each row where `read` returns a value."""
        texts = self.expand(lambda row: [text] if (text := read(row)) else [])
        return texts.label(**{label: str}).gauge(name, documentation, lambda _: 1)

    def counter_by_code(self, name: str, documentation: str, counts: Callable[[RowT], Mapping[str, int]]) -> Metric:
        """Return a counter with the extra label "code", from each row's mapping of codes to counts."""
        codes = self.expand(lambda row: counts(row).items()).label(code=lambda it: it[0])
        return codes.counter(name, documentation, lambda it: it[1])

    def histogram(self, name: str, documentation: str, read: Callable[[RowT], HistogramRow | None]) -> Metric:
        """Return a histogram; a row without one has no samples."""
        family = HistogramMetricFamily(name, documentation, labels=self.labels)
        for values, row in self.labelled:
            histogram = read(row)
            if histogram is not None:
                buckets = [it for it in histogram.within_seconds.items() if it[0].replace(".", "", 1).isdecimal()]
                family.add_metric(values, [*buckets, ("+Inf", histogram.count_)], histogram.sum_seconds)
        return family

    def _fill(self, family: GaugeMetricFamily | CounterMetricFamily, value: Callable[[RowT], float | None]) -> Metric:
        for values, row in self.labelled:
            found = value(row)
            if found is not None:
                family.add_metric(values, found)
        return family


def state_metrics(status: Status) -> Iterator[Metric]:
    """Yield all metrics of the current state. A value that is unknown in the status has no sample."""
    node = _Table((), [((), status)])
    elections = node.expand(lambda it: it.elections).label(election=lambda it: it.name)
    yield from _node(node)
    yield from _elections(elections)
    yield from _members(elections.expand(lambda it: it.members))
    yield from _peers(node.expand(lambda it: it.peers))
    yield from _groups(node.expand(lambda it: it.groups))
    yield from _vips(node.expand(lambda it: it.vips), {group.name for group in status.groups if group.has_many_holders})
    yield from _listeners(node.expand(lambda it: it.listeners))
    yield from _certificates(node.expand(lambda it: it.certificates))
    yield from _services(node)


def _node(node: _Table[Status]) -> Iterator[Metric]:
    config = node.expand(lambda it: [it.config])
    yield node.label(version=lambda it: it.version, node=lambda it: it.node).gauge(
        "kubevip_build_info", "Version and name of this node.", lambda _: 1
    )
    yield node.gauge("kubevip_uptime_seconds", "How long the control process runs.", lambda it: it.up_seconds)
    # All releases have the first eight digits, so an alert on different labels stays quiet during an upgrade.
    yield config.label(digest=lambda it: it.digest[:8]).gauge(
        "kubevip_config_info", "The part of the configuration that all nodes share.", lambda _: 1
    )
    yield config.gauge(
        "kubevip_config_applied_timestamp_seconds", "Since when the configuration is in force.", lambda it: it.since
    )
    yield config.gauge(
        "kubevip_config_refused",
        "Whether the newest configuration was refused, and an older one is in effect.",
        lambda it: it.refused is not None,
    )
    yield node.gauge(
        "kubevip_config_problems",
        "Problems of the configuration that `kubevip status` lists.",
        lambda it: len(it.problems),
    )
    yield node.gauge(
        "kubevip_fence_up",
        "Whether the kernel blocks addresses whose lease has expired.",
        lambda it: not it.unfenced if it.fence else None,
    )


def _elections(table: _Table[ElectionRow]) -> Iterator[Metric]:
    yield table.info("kubevip_election_leader_info", "The leader of an election.", "leader", lambda it: it.leader)
    yield table.gauge("kubevip_election_term", "The term of an election; it grows with each round.", lambda it: it.term)
    yield table.gauge(
        "kubevip_election_lease_remaining_seconds",
        "Time left of this node's lease in an election.",
        lambda it: it.lease_seconds_left,
    )
    yield table.gauge(
        "kubevip_election_renewal_seconds",
        "How long the API of Kubernetes takes to renew a Lease, as a moving average.",
        lambda it: _seconds(it.renewal_ms),
    )
    yield table.gauge(
        "kubevip_election_waiting",
        "Whether this node waits for others, and holds nothing.",
        lambda it: bool(it.waiting),
    )
    yield table.gauge("kubevip_election_voters", "How many members vote.", lambda it: it.voters)
    yield table.gauge(
        "kubevip_election_voters_heard", "How many voting members this node hears.", lambda it: it.voters_heard
    )
    yield table.gauge("kubevip_election_warnings", "Warnings that `kubevip status` shows.", lambda it: len(it.warnings))
    yield table.counter(
        "kubevip_election_refused_connections", "Connections of others that were refused.", lambda it: it.refused
    )
    yield table.histogram(
        "kubevip_election_renewal_duration_seconds",
        "How long this node waited for each renewal of its lease.",
        lambda it: it.renewals,
    )


def _members(table: _Table[MemberRow]) -> Iterator[Metric]:
    table = table.label(member=lambda it: it.name, address=lambda it: it.address)  # etcd's endpoints share a name
    yield table.gauge("kubevip_member_up", "Whether this node hears a member.", lambda it: it.state != "unreachable")
    yield table.gauge(
        "kubevip_member_silence_seconds", "How long ago a member was last heard.", lambda it: _seconds(it.heard_ms)
    )
    yield table.gauge(
        "kubevip_member_round_trip_seconds",
        "How long a message to a member and its answer take; a renewal of leases takes as long.",
        lambda it: _seconds(it.rtt_ms),
    )
    yield table.info("kubevip_member_version_info", "The version that a member runs.", "version", lambda it: it.version)


def _peers(table: _Table[PeerRow]) -> Iterator[Metric]:
    table = table.label(announcer=lambda it: it.announcer, peer=lambda it: it.name, address=lambda it: it.address)
    yield table.gauge(
        "kubevip_peer_up",
        "Whether the BGP session with a router is established.",
        lambda it: it.state == "established",
    )
    yield table.gauge(
        "kubevip_peer_since_timestamp_seconds", "Since when a BGP session is established, or down.", lambda it: it.since
    )
    yield table.gauge(
        "kubevip_peer_routes_sent", "How many routes a router has of this node.", lambda it: it.routes_sent
    )
    yield table.gauge(
        "kubevip_peer_bfd_up",
        "Whether BFD with a router is up, where it is configured.",
        lambda it: it.bfd == "up" if it.bfd else None,
    )


def _groups(table: _Table[GroupRow]) -> Iterator[Metric]:
    table = table.label(election=lambda it: it.election, group=lambda it: it.name)
    yield table.gauge("kubevip_group_leading", "Whether this node leads.", lambda it: it.is_leading)
    yield table.gauge("kubevip_group_term", "The term of this node's leadership.", lambda it: it.term)
    yield table.gauge(
        "kubevip_group_lease_remaining_seconds",
        "How long this node leads if nothing is renewed.",
        lambda it: it.lease_seconds_left,
    )
    yield table.gauge(
        "kubevip_group_fitness_ratio",
        "How fit this node is to hold the group: 1 is fit, 0 unfit.",
        lambda it: it.fitness / 100,
    )
    yield table.gauge(
        "kubevip_group_has_spare",
        "Whether another node could take over a group that this node holds.",
        lambda it: it.has_spare,
    )


def _vips(table: _Table[VipRow], shared_groups: Container[str]) -> Iterator[Metric]:
    table = table.label(vip=lambda it: it.name, address=lambda it: it.address, group=lambda it: it.group)
    yield table.gauge("kubevip_vip_held", "Whether this node holds a virtual IP.", lambda it: it.is_held)
    yield table.info(
        "kubevip_vip_holder_info",
        "The holder of a virtual IP, as far as this node knows.",
        "holder",
        lambda it: it.holder,
    )
    yield table.info(
        "kubevip_vip_down_info",
        'Why a virtual IP has no holder: "in-use" by another machine, "unanswered" on the network, or "unheld".',
        "reason",
        lambda it: None if it.holder or it.group in shared_groups else _why_down(it),
    )
    yield table.gauge(
        "kubevip_vip_held_since_timestamp_seconds", "Since when this node holds a virtual IP.", lambda it: it.held_since
    )
    yield table.gauge(
        "kubevip_vip_health_ratio",
        "How a virtual IP does here: 1 is well, 0.5 degraded, 0 failed.",
        lambda it: _HEALTH.get(it.health.level),
    )
    yield (
        table.expand(_outage_phases)
        .label(phase=lambda it: it[0])
        .gauge(
            "kubevip_vip_last_outage_seconds",
            "How long nobody held a virtual IP before this node last took it over, by phase; the sum is all of it.",
            lambda it: _seconds(it[1]),
        )
    )


def _listeners(table: _Table[ListenerRow]) -> Iterator[Metric]:
    table = table.label(listener=lambda it: it.name, socket=lambda it: it.on)
    yield table.gauge("kubevip_listener_up", "Whether a listener listens.", lambda it: it.is_listening)
    yield table.gauge(
        "kubevip_listener_troubled",
        "Whether something keeps a listener from serving clients.",
        lambda it: bool(it.problem),
    )
    yield table.gauge("kubevip_listener_connections", "Open connections of a listener.", lambda it: it.connections)
    yield table.gauge(
        "kubevip_listener_waiting_connections",
        "Open connections that wait for a backend with free capacity.",
        lambda it: it.waiting,
    )
    yield table.counter(
        "kubevip_listener_accepted_connections",
        "Connections that a listener has accepted since it started.",
        lambda it: it.accepted,
    )
    yield table.counter(
        "kubevip_listener_connect_errors", "Attempts to connect to a backend that failed.", lambda it: it.connect_errors
    )
    backends = table.expand(lambda it: it.backends).label(backend=lambda it: it.name)
    yield from _backends(backends)
    yield from _requests("listener", table.expand(lambda it: [it.requests or RequestsRow()]))
    yield from _requests("backend", backends.expand(lambda it: [it.requests or RequestsRow()]))
    routes = table.expand(lambda it: it.routes).label(route=lambda it: it.name)
    yield routes.gauge(
        "kubevip_route_backends", "Backends of a route; 0: it answers by itself.", lambda it: it.backends
    )
    yield routes.gauge("kubevip_route_backends_up", "Backends of a route that take clients.", lambda it: it.backends_up)
    yield from _requests("route", routes.expand(lambda it: [it.requests or RequestsRow()]))


def _backends(table: _Table[BackendRow]) -> Iterator[Metric]:
    yield table.gauge(
        "kubevip_backend_up",
        "Whether a backend is up; without traffic or a health check that means that it was never tried.",
        lambda it: it.is_up,
    )
    yield table.gauge(
        "kubevip_backend_down_since_timestamp_seconds", "Since when a backend is down.", lambda it: it.since
    )
    yield table.gauge(
        "kubevip_backend_connections", "Open connections to a backend; Envoy counts none.", lambda it: it.connections
    )
    yield table.counter(
        "kubevip_backend_accepted_connections",
        "Connections that a backend got since its listener started; Envoy counts none.",
        lambda it: it.accepted,
    )
    yield table.counter(
        "kubevip_backend_transferred_bytes",
        "Bytes to and from a backend since its listener started; Envoy counts none.",
        lambda it: it.transferred_bytes,
    )
    yield table.gauge(
        "kubevip_backend_weight",
        "The weight of a backend; 0: it is drained, and gets no new connections.",
        lambda it: it.weight,
    )


def _requests(kind: str, requests: _Table[RequestsRow]) -> Iterator[Metric]:
    """Yield the HTTP request metrics of listeners, routes or backends."""
    yield requests.counter_by_code(
        f"kubevip_{kind}_http_requests",
        f"HTTP requests that a {kind} has answered, by the class of the status: 1xx to 5xx.",
        lambda it: it.by_class,
    )
    yield requests.histogram(
        f"kubevip_{kind}_http_request_duration_seconds",
        f"The time from the headers of a request to the headers of the {kind}'s response.",
        lambda it: it.latency,
    )


def _certificates(table: _Table[CertificateRow]) -> Iterator[Metric]:
    table = table.label(file=lambda it: it.file, use=lambda it: it.use)
    yield table.gauge(
        "kubevip_certificate_expiry_timestamp_seconds", "When a certificate expires.", lambda it: it.expires_at
    )
    yield table.gauge(
        "kubevip_certificate_problem",
        "Whether a certificate has expired, expires soon, or does not fit its use.",
        lambda it: bool(it.problem),
    )


def _services(node: _Table[Status]) -> Iterator[Metric]:
    def details(kind: str) -> _Table[ServiceDetail]:
        """Return the detailed status of each service of `kind`, labelled with the service's name."""
        services = node.expand(lambda it: [row for row in it.services if row.kind == kind])
        return services.label(**{kind: attrgetter("name")}).expand(lambda it: [read_row(ServiceDetail, it.detail)])

    yield details("announcer").counter(
        "kubevip_vip_conflicts",
        "How often another machine claimed an address that is held here.",
        lambda it: it.conflicts,
    )
    yield details("source").counter(
        "kubevip_api_requests",
        "Requests to the API of Kubernetes that a source of Services sent.",
        lambda it: it.requests,
    )
    yield details("source").counter_by_code(
        "kubevip_api_answers",
        'Answers of the API of Kubernetes to a source, by HTTP status; "none" counts requests without one.',
        lambda it: it.answers,
    )
    yield details("election").counter_by_code(
        "kubevip_election_api_answers",
        'Answers of the API of Kubernetes to an election, by HTTP status; "none" counts requests without one.',
        lambda it: it.answers,
    )
    plugins = node.expand(lambda it: it.services + it.agents)
    plugins = plugins.label(kind=lambda it: it.kind, name=lambda it: it.name, provider=lambda it: it.provider)
    yield plugins.gauge(
        "kubevip_service_up",
        "Whether an election, announcer, proxy, source or observer is open, or an agent runs well.",
        lambda it: it.state in ("open", "running"),
    )


def _why_down(vip: VipRow) -> str:
    if vip.health.is_in_use:
        return "in-use"
    return "unanswered" if vip.health.down_reason else "unheld"


def _seconds(milliseconds: float | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def _outage_phases(vip: VipRow) -> Iterable[tuple[str, float | None]]:
    """Return each phase of the last outage with its milliseconds; the whole outage if its phases are not known."""
    outage = vip.last_outage
    if outage is None:
        return ()
    return zip(PHASES, outage.parts, strict=False) if outage.parts else [("unknown", outage.milliseconds)]
