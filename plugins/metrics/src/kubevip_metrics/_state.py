"""Metrics of the current state, from the JSON status alone."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

from kubevip.status import items, number, part, rows, text

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from prometheus_client import Metric

    Row = Mapping[str, object]
    Value = str | Callable[[Row], float | None]  # the key of a number in a row, or a function that reads the value

#: The phases of an outage, in the order of `last_outage.parts`.
PHASES = ("detect", "elect", "add", "announce")

_HEALTH = {"good": 1.0, "degraded": 0.5, "failed": 0.0}


@frozen
class _Table:
    """Rows of the status, each with its values of `labels`. A metric has one sample for each row."""

    labels: tuple[str, ...]
    labelled: Sequence[tuple[tuple[str, ...], Row]]

    def expand(self, find: Callable[[Row], Iterable[Row]], **keys: str) -> _Table:
        """Return the rows that `find` finds within each row; `keys` adds labels, each with the key of its text."""
        found = [
            ((*values, *[text(inner, key) for key in keys.values()]), inner)
            for values, row in self.labelled
            for inner in find(row)
        ]
        return _Table((*self.labels, *keys), found)

    def table(self, key: str, /, **keys: str) -> _Table:
        """Return the rows of the list `key` within each row; `keys` as in `expand`."""
        return self.expand(lambda row: rows(row, key), **keys)

    def gauge(self, name: str, documentation: str, value: Value) -> Metric:
        """Return a gauge; a row without the value has no sample."""
        return self._fill(GaugeMetricFamily(name, documentation, labels=self.labels), value)

    def counter(self, name: str, documentation: str, value: Value) -> Metric:
        """Return a counter, whose samples are called `name` with "_total"."""
        return self._fill(CounterMetricFamily(name, documentation, labels=self.labels), value)

    def info(self, name: str, documentation: str, key: str) -> Metric:
        """Return a gauge of 1 with the further label `key`, for the rows that have this text."""
        having = self.expand(lambda row: [row] if text(row, key) else [], **{key: key})
        return having.gauge(name, documentation, lambda _: 1)

    def counter_by_code(self, name: str, documentation: str, key: str) -> Metric:
        """Return a counter with the further label "code", from each row's mapping `key` of codes to counts."""
        codes = self.expand(lambda row: [{"code": it, "count": n} for it, n in part(row, key).items()], code="code")
        return codes.counter(name, documentation, "count")

    def histogram(self, name: str, documentation: str, key: str) -> Metric:
        """Return a histogram; each row's `key` is as `kubevip.Latencies.status` returns it, or missing."""
        family = HistogramMetricFamily(name, documentation, labels=self.labels)
        for values, row in self.labelled:
            counted = part(row, key)
            if (count := number(counted, "count")) is not None:
                within = part(counted, "within_seconds")
                buckets = [(it, number(within, it) or 0) for it in within if it.replace(".", "", 1).isdecimal()]
                family.add_metric(values, [*buckets, ("+Inf", count)], number(counted, "sum_seconds"))
        return family

    def _fill(self, family: GaugeMetricFamily | CounterMetricFamily, value: Value) -> Metric:
        for values, row in self.labelled:
            if (found := number(row, value) if isinstance(value, str) else value(row)) is not None:
                family.add_metric(values, found)
        return family


def state_metrics(status: Row) -> Iterator[Metric]:
    """Yield all metrics of the state; a value that the status leaves open has no sample."""
    node = _Table((), [((), status)])
    elections = node.table("elections", election="name")
    yield from _node(node)
    yield from _elections(elections)
    yield from _members(elections.table("members", member="name", address="address"))  # etcd's endpoints share a name
    yield from _peers(node.table("peers", announcer="announcer", peer="name", address="address"))
    yield from _groups(node.table("groups", election="election", group="name"))
    yield from _vips(node.table("vips", vip="name", address="address", group="group"))
    yield from _listeners(node.table("listeners", listener="name", socket="on"))
    yield from _services(node)


def _node(node: _Table) -> Iterator[Metric]:
    config = node.expand(lambda it: [part(it, "config")])
    yield node.expand(lambda it: [it], version="version", node="node").gauge(
        "kubevip_build_info", "Version and name of this node.", lambda _: 1
    )
    yield node.gauge("kubevip_uptime_seconds", "How long the control process runs.", "up_seconds")
    yield config.expand(lambda it: [it], digest="digest").gauge(
        "kubevip_config_info", "The part of the configuration that all nodes share.", lambda _: 1
    )
    yield config.gauge("kubevip_config_applied_timestamp_seconds", "Since when the configuration is in force.", "since")
    yield config.gauge(
        "kubevip_config_refused",
        "Whether the newest configuration was refused, and an older one goes on.",
        lambda it: it.get("refused") is not None,
    )
    yield node.gauge(
        "kubevip_config_problems", "Problems of the configuration that `kubevip status` lists.", _length("problems")
    )
    yield node.gauge(
        "kubevip_fence_up",
        "Whether the kernel silences addresses whose lease is over.",
        lambda it: not it.get("unfenced") if text(it, "fence") else None,
    )


def _elections(table: _Table) -> Iterator[Metric]:
    yield table.info("kubevip_election_leader_info", "The leader of an election.", "leader")
    yield table.gauge("kubevip_election_term", "The term of an election; it grows with each round.", "term")
    yield table.gauge(
        "kubevip_election_lease_remaining_seconds",
        "Time left of this node's lease in an election.",
        "lease_seconds_left",
    )
    yield table.gauge(
        "kubevip_election_renewal_seconds",
        "How long the API of Kubernetes takes to renew a Lease, as a moving average.",
        _seconds("renewal_ms"),
    )
    yield table.gauge(
        "kubevip_election_waiting", "Whether this node waits for others, and holds nothing.", _flag("waiting")
    )
    yield table.gauge("kubevip_election_voters", "How many members vote.", lambda it: _quorum(it)[1])
    yield table.gauge(
        "kubevip_election_voters_heard", "How many voting members this node hears.", lambda it: _quorum(it)[0]
    )
    yield table.gauge("kubevip_election_warnings", "Warnings that `kubevip status` shows.", _length("warnings"))
    yield table.counter(
        "kubevip_election_refused_connections", "Connections of others that were turned away.", "refused"
    )
    yield table.histogram(
        "kubevip_election_renewal_duration_seconds",
        "How long this node waited for each renewal of its lease.",
        "renewals",
    )


def _members(table: _Table) -> Iterator[Metric]:
    yield table.gauge(
        "kubevip_member_up", "Whether this node hears a member.", lambda it: text(it, "state") != "unreachable"
    )
    yield table.gauge("kubevip_member_silence_seconds", "How long ago a member was last heard.", _seconds("heard_ms"))
    yield table.gauge(
        "kubevip_member_round_trip_seconds",
        "How long a message to a member and its answer take; a renewal of leases takes as long.",
        _seconds("rtt_ms"),
    )
    yield table.info("kubevip_member_version_info", "The version that a member runs.", "version")


def _peers(table: _Table) -> Iterator[Metric]:
    yield table.gauge(
        "kubevip_peer_up",
        "Whether the BGP peering with a router is established.",
        lambda it: text(it, "state") == "established",
    )
    yield table.gauge("kubevip_peer_since_timestamp_seconds", "Since when a peering is established, or down.", "since")
    yield table.gauge("kubevip_peer_routes_sent", "How many routes a router has of this node.", "routes_sent")
    yield table.gauge(
        "kubevip_peer_bfd_up",
        "Whether BFD with a router is up, where it is configured.",
        lambda it: text(it, "bfd") == "up" if text(it, "bfd") else None,
    )


def _groups(table: _Table) -> Iterator[Metric]:
    yield table.gauge("kubevip_group_leading", "Whether this node leads.", _flag("is_leading"))
    yield table.gauge("kubevip_group_term", "The term of this node's leadership.", "term")
    yield table.gauge(
        "kubevip_group_lease_remaining_seconds", "How long this node leads if nothing is renewed.", "lease_seconds_left"
    )
    yield table.gauge(
        "kubevip_group_fitness_ratio",
        "How fit this node is to hold the group: 1 is fit, 0 unfit.",
        lambda it: (number(it, "fitness") or 0) / 100,
    )
    yield table.gauge(
        "kubevip_group_has_spare", "Whether another node could take over a group that this node holds.", "has_spare"
    )


def _vips(table: _Table) -> Iterator[Metric]:
    yield table.gauge("kubevip_vip_held", "Whether this node holds a virtual IP.", _flag("is_held"))
    yield table.info("kubevip_vip_holder_info", "The holder of a virtual IP, as far as this node knows.", "holder")
    yield table.gauge(
        "kubevip_vip_held_since_timestamp_seconds", "Since when this node holds a virtual IP.", "held_since"
    )
    yield table.gauge(
        "kubevip_vip_health_ratio",
        "How a virtual IP does here: 1 is well, 0.5 degraded, 0 failed.",
        lambda it: _HEALTH.get(text(part(it, "health"), "level")),
    )
    yield table.expand(_outage_phases, phase="phase").gauge(
        "kubevip_vip_last_outage_seconds",
        "How long nobody held a virtual IP before this node last took it over, by phase; the sum is all of it.",
        _seconds("ms"),
    )


def _listeners(table: _Table) -> Iterator[Metric]:
    yield table.gauge("kubevip_listener_up", "Whether a listener listens.", _flag("is_listening"))
    yield table.gauge(
        "kubevip_listener_troubled", "Whether something keeps a listener from serving clients.", _flag("problem")
    )
    yield table.gauge("kubevip_listener_connections", "Open connections of a listener.", "connections")
    yield table.gauge(
        "kubevip_listener_waiting_connections", "Open connections that wait for a backend with room.", "waiting"
    )
    yield table.counter(
        "kubevip_listener_accepted_connections",
        "Connections that a listener has accepted since it listens.",
        "accepted",
    )
    yield table.counter(
        "kubevip_listener_connect_errors", "Attempts to connect to a backend that failed.", "connect_errors"
    )
    backends = table.table("backends", backend="name")
    yield from _backends(backends)
    yield from _requests("listener", table)
    yield from _requests("backend", backends)


def _backends(table: _Table) -> Iterator[Metric]:
    yield table.gauge(
        "kubevip_backend_up",
        "Whether a backend is up; without traffic or a health check that means that it was never tried.",
        _flag("is_up"),
    )
    yield table.gauge("kubevip_backend_down_since_timestamp_seconds", "Since when a backend is down.", "since")
    yield table.gauge("kubevip_backend_connections", "Open connections to a backend; Envoy counts none.", "connections")
    yield table.counter(
        "kubevip_backend_accepted_connections",
        "Connections that a backend got since its listener listens; Envoy counts none.",
        "accepted",
    )
    yield table.counter(
        "kubevip_backend_transferred_bytes",
        "Bytes to and from a backend since its listener listens; Envoy counts none.",
        "transferred_bytes",
    )
    yield table.gauge(
        "kubevip_backend_weight", "The weight of a backend; 0: it is drained, and gets no new connections.", "weight"
    )


def _requests(kind: str, table: _Table) -> Iterator[Metric]:
    """Yield the HTTP requests of listeners or of backends."""
    requests = table.expand(lambda it: [part(it, "requests")])
    yield requests.counter_by_code(
        f"kubevip_{kind}_http_requests",
        f"HTTP requests that a {kind} has answered, by the class of the status: 1xx to 5xx.",
        "by_class",
    )
    yield requests.histogram(
        f"kubevip_{kind}_http_request_duration_seconds",
        f"The time from the head of a request to the head of the {kind}'s response.",
        "latency",
    )


def _services(node: _Table) -> Iterator[Metric]:
    def details(kind: str) -> _Table:
        """Return the own status of each service of a kind, labelled with the service's name."""
        services = node.expand(
            lambda it: [row for row in rows(it, "services") if row.get("kind") == kind], **{kind: "name"}
        )
        return services.expand(lambda it: [part(it, "detail")])

    yield details("announcer").counter(
        "kubevip_vip_conflicts", "How often another machine claimed an address that is held here.", "conflicts"
    )
    yield details("source").counter(
        "kubevip_api_requests", "Requests to the API of Kubernetes that a source of Services sent.", "requests"
    )
    yield details("source").counter_by_code(
        "kubevip_api_answers",
        'Answers of the API of Kubernetes to a source, by HTTP status; "none" counts requests without one.',
        "answers",
    )
    yield details("election").counter_by_code(
        "kubevip_election_api_answers",
        'Answers of the API of Kubernetes to an election, by HTTP status; "none" counts requests without one.',
        "answers",
    )
    parts = node.expand(
        lambda it: (*rows(it, "services"), *rows(it, "agents")), kind="kind", name="name", provider="provider"
    )
    yield parts.gauge(
        "kubevip_service_up",
        "Whether an election, announcer, proxy, source or observer is open, or an agent runs well.",
        lambda it: text(it, "state") in ("open", "running"),
    )


def _flag(key: str) -> Value:
    return lambda row: bool(row.get(key))


def _length(key: str) -> Value:
    return lambda row: len(items(row, key))


def _seconds(key: str) -> Value:
    return lambda row: None if (milliseconds := number(row, key)) is None else milliseconds / 1000


def _quorum(election: Row) -> tuple[float | None, float | None]:
    """Return how many members are heard, and how many vote, of "2/3"."""
    heard, _, voters = text(election, "quorum").partition("/")
    return (float(heard), float(voters)) if heard.isdigit() and voters.isdigit() else (None, None)


def _outage_phases(vip: Row) -> Sequence[Row]:
    """Return a row for each phase of the last outage; one for the whole outage if its phases are not known."""
    outage = part(vip, "last_outage")
    parts = [it for it in items(outage, "parts") if isinstance(it, int | float)]
    phases = zip(PHASES, parts, strict=False) if parts else [("unknown", outage.get("milliseconds"))]
    return [{"phase": phase, "ms": milliseconds} for phase, milliseconds in phases]
