"""Metrics of the state of now, from the JSON status alone."""

from __future__ import annotations

from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

from kubevip.status import items, number, part, rows, text

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from prometheus_client import Metric

    Row = Mapping[str, object]
    Sample = tuple[Sequence[str], float | None]  # the values of its labels, and its own

#: The phases of an outage, in the order of `last_outage.parts`.
PHASES = ("detect", "elect", "add", "announce")

_HEALTH = {"good": 1.0, "degraded": 0.5, "failed": 0.0}


def state_metrics(status: Row) -> Iterator[Metric]:
    """Yield all metrics of the state; a value that the status leaves open has no sample."""
    yield from _node(status)
    yield from _elections(rows(status, "elections"))
    yield _renewals(rows(status, "elections"))
    yield from _members(rows(status, "elections"))
    yield from _peers(rows(status, "peers"))
    yield from _groups(rows(status, "groups"))
    yield from _vips(rows(status, "vips"))
    yield from _listeners(rows(status, "listeners"))
    yield _counter(
        "kubevip_vip_conflicts",
        "How often another machine claimed an address that is held here.",
        ("announcer",),
        _details(status, "announcer", "conflicts"),
    )
    yield _counter(
        "kubevip_api_requests",
        "Requests to the API of Kubernetes that a source of Services sent.",
        ("source",),
        _details(status, "source", "requests"),
    )
    yield _counter(
        "kubevip_api_answers",
        'Answers of the API of Kubernetes to a source, by HTTP status; "none" counts requests without one.',
        ("source", "code"),
        _answers(status, "source"),
    )
    yield _counter(
        "kubevip_election_api_answers",
        'Answers of the API of Kubernetes to an election, by HTTP status; "none" counts requests without one.',
        ("election", "code"),
        _answers(status, "election"),
    )
    yield _gauge(
        "kubevip_service_up",
        "Whether an election, announcer, proxy, source or observer is open, or an agent runs well.",
        ("kind", "name", "provider"),
        (
            ((text(it, "kind"), text(it, "name"), text(it, "provider")), text(it, "state") in ("open", "running"))
            for it in (*rows(status, "services"), *rows(status, "agents"))
        ),
    )


def _details(status: Row, kind: str, key: str) -> Iterator[Sample]:
    """Yield a number that each service of a kind tells of itself, by its name."""
    for it in rows(status, "services"):
        if it.get("kind") == kind:
            yield (text(it, "name"),), number(part(it, "detail"), key)


def _answers(status: Row, kind: str) -> Iterator[Sample]:
    for it in rows(status, "services"):
        if it.get("kind") == kind:
            answers = part(part(it, "detail"), "answers")
            yield from (((text(it, "name"), code), number(answers, code)) for code in answers)


def _gauge(name: str, documentation: str, labels: Sequence[str], samples: Iterable[Sample]) -> Metric:
    """Return a gauge."""
    return _fill(GaugeMetricFamily(name, documentation, labels=labels), samples)


def _counter(name: str, documentation: str, labels: Sequence[str], samples: Iterable[Sample]) -> Metric:
    """Return a counter, whose samples are called `name` with "_total"."""
    return _fill(CounterMetricFamily(name, documentation, labels=labels), samples)


def _histogram(
    name: str, documentation: str, labels: Sequence[str], samples: Iterable[tuple[Sequence[str], Row]]
) -> Metric:
    """Return a histogram; each sample is as `kubevip.Latencies.status` returns it, or empty."""
    family = HistogramMetricFamily(name, documentation, labels=labels)
    for values, counted in samples:
        if (count := number(counted, "count")) is not None:
            within = part(counted, "within_seconds")
            buckets = [(it, number(within, it) or 0) for it in within if it.replace(".", "", 1).isdecimal()]
            family.add_metric(values, [*buckets, ("+Inf", count)], number(counted, "sum_seconds"))
    return family


def _fill(family: GaugeMetricFamily | CounterMetricFamily, samples: Iterable[Sample]) -> Metric:
    """Add the samples to a metric and return it; a value of None is left out."""
    for values, value in samples:
        if value is not None:
            family.add_metric(values, value)
    return family


def _node(status: Row) -> Iterator[Metric]:
    config, fence = part(status, "config"), text(status, "fence")
    version, node, digest = text(status, "version"), text(status, "node"), text(config, "digest")

    def one(name: str, documentation: str, value: float | None) -> Metric:
        return _gauge(name, documentation, (), [((), value)])

    yield _gauge("kubevip_build_info", "Version and name of this node.", ("version", "node"), [((version, node), 1)])
    yield one("kubevip_uptime_seconds", "How long the control process runs.", number(status, "up_seconds"))
    yield _gauge("kubevip_config_info", "The configuration in force.", ("digest",), [((digest,), 1)])
    yield one(
        "kubevip_config_applied_timestamp_seconds",
        "Since when the configuration is in force.",
        number(config, "since"),
    )
    yield one(
        "kubevip_config_refused",
        "Whether the newest configuration was refused, and an older one goes on.",
        config.get("refused") is not None,
    )
    yield one(
        "kubevip_config_problems",
        "Problems of the configuration that `kubevip status` lists.",
        len(items(status, "problems")),
    )
    yield one(
        "kubevip_fence_up",
        "Whether the kernel silences addresses whose lease is over.",
        not status.get("unfenced") if fence else None,
    )


def _elections(elections: Sequence[Row]) -> Iterator[Metric]:
    def each(name: str, documentation: str, values: Iterable[float | None]) -> Metric:
        return _gauge(name, documentation, ("election",), zip(names, values, strict=True))

    names = [(text(it, "name"),) for it in elections]
    quorums = [_quorum(it) for it in elections]
    yield _gauge(
        "kubevip_election_leader_info",
        "The leader of an election.",
        ("election", "leader"),
        (((text(it, "name"), text(it, "leader")), 1) for it in elections if text(it, "leader")),
    )
    yield each(
        "kubevip_election_term",
        "The term of an election; it grows with each round.",
        (number(it, "term") for it in elections),
    )
    yield each(
        "kubevip_election_lease_remaining_seconds",
        "Time left of this node's lease in an election.",
        (number(it, "lease_seconds_left") for it in elections),
    )
    yield each(
        "kubevip_election_renewal_seconds",
        "How long the API of Kubernetes takes to renew a Lease, as a moving average.",
        (_seconds(it, "renewal_ms") for it in elections),
    )
    yield each(
        "kubevip_election_waiting",
        "Whether this node waits for others, and holds nothing.",
        (bool(it.get("waiting")) for it in elections),
    )
    yield each("kubevip_election_voters", "How many members vote.", (voters for _, voters in quorums))
    yield each(
        "kubevip_election_voters_heard", "How many voting members this node hears.", (heard for heard, _ in quorums)
    )
    yield each(
        "kubevip_election_warnings",
        "Warnings that `kubevip status` shows.",
        (len(items(it, "warnings")) for it in elections),
    )
    yield _counter(
        "kubevip_election_refused_connections",
        "Connections of others that were turned away.",
        ("election",),
        zip(names, (number(it, "refused") for it in elections), strict=True),
    )


def _renewals(elections: Sequence[Row]) -> Metric:
    """Return the histograms that elections keep in `kubevip.Latencies`."""
    return _histogram(
        "kubevip_election_renewal_duration_seconds",
        "How long this node waited for each renewal of its lease.",
        ("election",),
        (((text(it, "name"),), part(it, "renewals")) for it in elections),
    )


def _members(elections: Sequence[Row]) -> Iterator[Metric]:
    members = [(text(it, "name"), member) for it in elections for member in rows(it, "members")]
    # etcd's endpoints have no names of their own
    names = [(election, text(it, "name"), text(it, "address")) for election, it in members]
    labels = ("election", "member", "address")
    yield _gauge(
        "kubevip_member_up",
        "Whether this node hears a member.",
        labels,
        ((name, text(it, "state") != "unreachable") for name, (_, it) in zip(names, members, strict=True)),
    )
    yield _gauge(
        "kubevip_member_silence_seconds",
        "How long ago a member was last heard.",
        labels,
        ((name, _seconds(it, "heard_ms")) for name, (_, it) in zip(names, members, strict=True)),
    )
    yield _gauge(
        "kubevip_member_round_trip_seconds",
        "How long a message to a member and its answer take; a renewal of leases takes as long.",
        labels,
        ((name, _seconds(it, "rtt_ms")) for name, (_, it) in zip(names, members, strict=True)),
    )
    yield _gauge(
        "kubevip_member_version_info",
        "The version that a member runs.",
        (*labels, "version"),
        (((*name, text(it, "version")), 1) for name, (_, it) in zip(names, members, strict=True) if it.get("version")),
    )


def _peers(peers: Sequence[Row]) -> Iterator[Metric]:
    def each(name: str, documentation: str, values: Iterable[float | None]) -> Metric:
        return _gauge(name, documentation, ("announcer", "peer", "address"), zip(names, values, strict=True))

    names = [(text(it, "announcer"), text(it, "name"), text(it, "address")) for it in peers]
    yield each(
        "kubevip_peer_up",
        "Whether the BGP peering with a router is established.",
        (text(it, "state") == "established" for it in peers),
    )
    yield each(
        "kubevip_peer_since_timestamp_seconds",
        "Since when a peering is established, or down.",
        (number(it, "since") for it in peers),
    )
    yield each(
        "kubevip_peer_routes_sent",
        "How many routes a router has of this node.",
        (number(it, "routes_sent") for it in peers),
    )
    yield each(
        "kubevip_peer_bfd_up",
        "Whether BFD with a router is up, where it is configured.",
        (text(it, "bfd") == "up" if text(it, "bfd") else None for it in peers),
    )


def _groups(groups: Sequence[Row]) -> Iterator[Metric]:
    def each(name: str, documentation: str, values: Iterable[float | None]) -> Metric:
        return _gauge(name, documentation, ("election", "group"), zip(names, values, strict=True))

    names = [(text(it, "election"), text(it, "name")) for it in groups]
    yield each("kubevip_group_leading", "Whether this node leads.", (bool(it.get("is_leading")) for it in groups))
    yield each("kubevip_group_term", "The term of this node's leadership.", (number(it, "term") for it in groups))
    yield each(
        "kubevip_group_lease_remaining_seconds",
        "How long this node leads if nothing is renewed.",
        (number(it, "lease_seconds_left") for it in groups),
    )
    yield each(
        "kubevip_group_fitness_ratio",
        "How fit this node is to hold the group: 1 is fit, 0 unfit.",
        ((number(it, "fitness") or 0) / 100 for it in groups),
    )
    yield each(
        "kubevip_group_has_spare",
        "Whether another node could take over a group that this node holds.",
        (number(it, "has_spare") for it in groups),
    )


def _vips(vips: Sequence[Row]) -> Iterator[Metric]:
    def each(name: str, documentation: str, values: Iterable[float | None]) -> Metric:
        return _gauge(name, documentation, labels, zip(names, values, strict=True))

    labels = ("vip", "address", "group")
    names = [(text(it, "name"), text(it, "address"), text(it, "group")) for it in vips]
    yield each("kubevip_vip_held", "Whether this node holds a virtual IP.", (bool(it.get("is_held")) for it in vips))
    yield _gauge(
        "kubevip_vip_holder_info",
        "The holder of a virtual IP, as far as this node knows.",
        (*labels, "holder"),
        (((*name, text(it, "holder")), 1) for name, it in zip(names, vips, strict=True) if it.get("holder")),
    )
    yield each(
        "kubevip_vip_held_since_timestamp_seconds",
        "Since when this node holds a virtual IP.",
        (number(it, "held_since") for it in vips),
    )
    yield each(
        "kubevip_vip_health_ratio",
        "How a virtual IP does here: 1 is well, 0.5 degraded, 0 failed.",
        (_HEALTH.get(text(part(it, "health"), "level")) for it in vips),
    )
    yield _gauge(
        "kubevip_vip_last_outage_seconds",
        "How long nobody held a virtual IP before this node last took it over, by phase; the sum is all of it.",
        (*labels, "phase"),
        (
            ((*name, phase), milliseconds / 1000)
            for name, it in zip(names, vips, strict=True)
            for phase, milliseconds in _outage(part(it, "last_outage"))
        ),
    )


def _listeners(listeners: Sequence[Row]) -> Iterator[Metric]:
    def each(name: str, documentation: str, values: Iterable[float | None]) -> Metric:
        return _gauge(name, documentation, ("listener", "socket"), zip(names, values, strict=True))

    names = [(text(it, "name"), text(it, "on")) for it in listeners]
    yield each("kubevip_listener_up", "Whether a listener listens.", (bool(it.get("is_listening")) for it in listeners))
    yield each(
        "kubevip_listener_troubled",
        "Whether something keeps a listener from serving clients.",
        (bool(it.get("problem")) for it in listeners),
    )
    yield each(
        "kubevip_listener_connections",
        "Open connections of a listener.",
        (number(it, "connections") for it in listeners),
    )
    yield each(
        "kubevip_listener_waiting_connections",
        "Open connections that wait for a backend with room.",
        (number(it, "waiting") for it in listeners),
    )
    yield _counter(
        "kubevip_listener_accepted_connections",
        "Connections that a listener has accepted since it listens.",
        ("listener", "socket"),
        zip(names, (number(it, "accepted") for it in listeners), strict=True),
    )
    yield _counter(
        "kubevip_listener_connect_errors",
        "Attempts to connect to a backend that failed.",
        ("listener", "socket"),
        zip(names, (number(it, "connect_errors") for it in listeners), strict=True),
    )
    backends = [
        ((*name, text(b, "name")), b) for name, it in zip(names, listeners, strict=True) for b in rows(it, "backends")
    ]
    labels = ("listener", "socket", "backend")
    yield _gauge(
        "kubevip_backend_up",
        "Whether a backend is up; without traffic or a health check that means that it was never tried.",
        labels,
        ((name, bool(backend.get("is_up"))) for name, backend in backends),
    )
    yield _gauge(
        "kubevip_backend_down_since_timestamp_seconds",
        "Since when a backend is down.",
        labels,
        ((name, number(backend, "since")) for name, backend in backends),
    )
    yield _gauge(
        "kubevip_backend_connections",
        "Open connections to a backend; Envoy counts none.",
        labels,
        ((name, number(backend, "connections")) for name, backend in backends),
    )
    yield _counter(
        "kubevip_backend_accepted_connections",
        "Connections that a backend got since its listener listens; Envoy counts none.",
        labels,
        ((name, number(backend, "accepted")) for name, backend in backends),
    )
    yield _counter(
        "kubevip_backend_transferred_bytes",
        "Bytes to and from a backend since its listener listens; Envoy counts none.",
        labels,
        ((name, number(backend, "transferred_bytes")) for name, backend in backends),
    )
    yield _gauge(
        "kubevip_backend_weight",
        "The weight of a backend; 0: it is drained, and gets no new connections.",
        labels,
        ((name, number(backend, "weight")) for name, backend in backends),
    )
    yield from _requests("listener", labels[:2], list(zip(names, listeners, strict=True)))
    yield from _requests("backend", labels, backends)


def _requests(kind: str, labels: Sequence[str], counting: Sequence[tuple[Sequence[str], Row]]) -> Iterator[Metric]:
    """Yield the HTTP requests of listeners or of backends, each given with the values of its labels."""
    counted = [(name, requests) for name, it in counting if (requests := part(it, "requests"))]
    classes = [(name, part(requests, "by_class")) for name, requests in counted]
    yield _counter(
        f"kubevip_{kind}_http_requests",
        f"HTTP requests that a {kind} has answered, by the class of the status: 1xx to 5xx.",
        (*labels, "code"),
        (((*name, code), number(counts, code)) for name, counts in classes for code in counts),
    )
    yield _histogram(
        f"kubevip_{kind}_http_request_duration_seconds",
        f"The time from the head of a request to the head of the {kind}'s response.",
        labels,
        ((name, part(requests, "latency")) for name, requests in counted),
    )


def _seconds(table: Row, key: str) -> float | None:
    milliseconds = number(table, key)
    return None if milliseconds is None else milliseconds / 1000


def _quorum(election: Row) -> tuple[float | None, float | None]:
    """Return how many members are heard, and how many vote, of "2/3"."""
    heard, _, voters = text(election, "quorum").partition("/")
    return (float(heard), float(voters)) if heard.isdigit() and voters.isdigit() else (None, None)


def _outage(outage: Row) -> Iterator[tuple[str, float]]:
    """Yield the milliseconds of each phase; of an outage whose phases are not known all of them as one."""
    parts = [it for it in items(outage, "parts") if isinstance(it, int | float)]
    if parts:
        yield from zip(PHASES, parts, strict=False)
    elif (milliseconds := number(outage, "milliseconds")) is not None:
        yield "unknown", milliseconds
