"""Builds the view model of the status page, from this node's status and from the reports of all nodes.

A report has the details that only one node knows, such as its problems and its listeners (the sockets of its load
balancers). The tables are filtered and limited in size, and list rows with problems first.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from attrs import evolve, frozen

from kubevip.status import ProblemKind, Status, group_by_cause, problems_of
from kubevip_web._facts.report import Problem
from kubevip_web._facts.rows import Address, Balancer, address, balancer

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip.status import ListenerRow, MemberRow, PeerRow, ServiceRow
    from kubevip_web._facts.history import Failover, Holding
    from kubevip_web._facts.report import Report

    Listening = tuple[str, ListenerRow, Sequence[int]]  # a node, a listener there, and its connections over time

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

DEFAULT_ROWS = 20
MAX_ROWS = 200
# The maximum number of backends shown, per load balancer and in total.
DEFAULT_BACKENDS = 24
MAX_BACKENDS = 1000


@frozen(kw_only=True)
class Filter:
    """The user's search filter: a row must contain all of `words`. Each table shows up to `max_rows` rows."""

    words: str = ""
    max_rows: int = DEFAULT_ROWS

    def matches(self, *texts: str) -> bool:
        """Return whether a row with these texts passes the filter."""
        row = " ".join(texts).casefold()
        return all(word in row for word in self.words.casefold().split())


@frozen(kw_only=True)
class Table(Generic[T_co]):
    """The rows to show. `matching` is the number of rows that match the filter, and `all` is the total."""

    rows: tuple[T_co, ...]
    matching: int
    all: int


@frozen(kw_only=True)
class Overview:
    """All data of the page. `now` is a wall-clock time.

    `connections` is the time series of open connections of all listeners, from `connections_since` until now.
    `unreachable` names the members that sent no report, so the page lacks their local data.
    """

    node: str
    version: str
    now: float
    up_seconds: float | None
    config: str  # the start of the configuration's digest
    config_since: float | None
    fence: str  # the state of the fence
    row_filter: Filter
    problems: tuple[Problem, ...]
    addresses: Table[Address]
    held: int  # the number of virtual IPs that have a holder
    members: Sequence[MemberRow]
    routers: Sequence[PeerRow]
    balancers: Table[Balancer]
    backends: int
    backends_up: int
    backends_unchecked: int  # `backends` and `backends_up` leave these out
    connections: tuple[int, ...]
    connections_since: float
    failovers: tuple[Failover, ...]
    watched_since: float  # when this node's history of failovers begins
    plugins: Sequence[ServiceRow]
    unreachable: tuple[str, ...]
    drained: frozenset[str] = frozenset()
    unknown_holders: tuple[str, ...] = ()
    """Holders that sent no report, and that the election knows only by name, as with VRRP."""


def overview(
    status: Status,
    own: Report,
    others: Sequence[Report],
    holdings: Mapping[str, Holding],
    failovers: Sequence[Failover],
    row_filter: Filter,
) -> Overview:
    """Combine this node's view of the cluster with each node's report about itself.

    :param holdings: each group's holder, as this node observed it.
    :param failovers: the failovers that this node observed, including those to nodes that sent no report.
    """
    reports = (own, *others)
    node = status.node
    reported = {(report.node, it.name): it for report in reports for it in report.vips}
    vips = tuple(reported.get((it.holder or "", it.name), it) for it in status.vips)  # prefer the holder's own row
    members = [it for election in status.elections for it in election.members]
    listening = [
        (report.node, it, report.samples[index] if index < len(report.samples) else ())
        for report in reports
        for index, it in enumerate(report.listeners)
    ]
    # (up, expected, unchecked) per load balancer, from the node with the most backends down
    counts: dict[str, tuple[int, int, int]] = {}
    for _, listener, _ in listening:
        up, expected = listener.count_backends()
        count = up, expected, len(listener.list_unchecked())
        known_up, known_expected, _ = counts.setdefault(listener.name, count)
        if expected - up > known_expected - known_up:
            counts[listener.name] = count

    shared = {it.name for it in status.groups if it.has_many_holders}
    reporting_nodes = {it.node for it in reports}
    return Overview(
        node=node,
        version=status.version,
        now=status.time or 0.0,
        up_seconds=status.up_seconds,
        config=status.config.digest[:8],
        config_since=status.config.since,
        fence=status.fence or "",
        row_filter=row_filter,
        problems=_merge_problems(reports, _list_unheld(status._replace(vips=vips))),
        addresses=_table(
            vips,
            row_filter,
            lambda it: [it.name, it.address, it.group, it.holder or ""],
            lambda it: not it.holder or bool(it.health.reason),
            lambda it, _: evolve(address(it, holdings.get(it.group), node), is_shared=it.group in shared),
        ),
        held=sum(bool(it.holder) for it in vips),
        members=members,
        routers=status.peers,
        balancers=_table(
            listening,
            row_filter,
            _listener_texts,
            _is_listener_troubled,
            lambda it, count: _balancer(it, row_filter, count),
        ),
        backends=sum(expected - unchecked for _, expected, unchecked in counts.values()),
        backends_up=sum(up - unchecked for up, _, unchecked in counts.values()),
        backends_unchecked=sum(unchecked for _, _, unchecked in counts.values()),
        connections=(
            *_add_series([it.connections for it in reports]),
            sum(it.connections for _, it, _ in listening),
        ),
        connections_since=max(reports, key=lambda it: len(it.connections)).sampled_since,
        failovers=_merge_failovers(reports, failovers),
        watched_since=own.began_at,
        plugins=(*status.services, *status.agents),
        unreachable=tuple(dict.fromkeys(it.name for it in members if it.name and it.name not in reporting_nodes)),
        drained=frozenset(report.node for report in reports if report.is_drained),
        unknown_holders=tuple(
            sorted({it.holder for it in vips if it.holder} - reporting_nodes - {it.name for it in members})
        ),
    )


def _list_unheld(status: Status) -> list[Problem]:
    """Return the problems of addresses without a holder, each under its cause if this node knows that."""
    problems = problems_of(Status(vips=status.vips, groups=status.groups, elections=status.elections))
    unheld: list[Problem] = []
    for cause, effects in group_by_cause(problems, status).items():
        if any(it.kind == ProblemKind.VIP_UNHELD for it in (cause, *effects)):
            unheld.append(Problem.of(cause, effects))
    return unheld


def _merge_problems(reports: Sequence[Report], unheld: Sequence[Problem]) -> tuple[Problem, ...]:
    """Merge the problems of all nodes, urgent ones first. Each lists the nodes that report it.

    An address without a holder comes after the problems that may explain it.
    """
    problems = [*(it._replace(nodes=(report.node,)) for report in reports for it in report.problems), *unheld]
    subjects = {it.what: it.subject for it in problems if it.subject}  # an earlier release reports none
    # Only one node may see a cause: a standby does not list the backends for which its listener fails.
    explained = set[str]()
    for problem in problems:
        if problem.what not in explained:  # two nodes may each call the other's cause an effect
            explained |= set(problem.effects) - {problem.what}
    merged: dict[tuple[str, bool], Problem] = {}
    for problem in (it for it in problems if it.what not in explained):
        key = (subjects.get(problem.what, problem.what), problem.is_urgent)
        first = merged.setdefault(key, problem)
        other_words = () if problem.what == first.what else (f"on {', '.join(problem.nodes)}: {problem.what}",)
        merged[key] = first._replace(
            nodes=tuple(dict.fromkeys(first.nodes + problem.nodes)),
            effects=tuple(dict.fromkeys(first.effects + other_words + problem.effects)),
        )
    return tuple(sorted(merged.values(), key=lambda it: not it.is_urgent))


def _merge_failovers(reports: Sequence[Report], seen: Sequence[Failover]) -> tuple[Failover, ...]:
    """Merge the failovers of all nodes, oldest first. Prefer the new holder's report to this node's record."""
    began = {it.node: it.began_at for it in reports}
    unreported = [it for it in seen if it.holder not in began or it.at < began[it.holder]]
    return tuple(sorted((*unreported, *(it for report in reports for it in report.failovers)), key=lambda it: it.at))


def _table(
    found: Sequence[T],
    row_filter: Filter,
    texts: Callable[[T], Sequence[str]],
    is_troubled: Callable[[T], bool],
    make: Callable[[T, int], T_co],
) -> Table[T_co]:
    """Return the rows that match the filter. Rows with problems come first; otherwise the order is kept.

    :param make: builds each shown row; also gets the number of shown rows.
    """
    matching = [it for it in found if row_filter.matches(*texts(it))] if row_filter.words else found
    troubled = [it for it in matching if is_troubled(it)]
    shown = troubled[: row_filter.max_rows]
    if len(shown) < row_filter.max_rows:
        healthy = (it for it in matching if not is_troubled(it))
        shown += [it for it, _ in zip(healthy, range(row_filter.max_rows - len(shown)), strict=False)]
    return Table(rows=tuple(make(it, len(shown)) for it in shown), matching=len(matching), all=len(found))


def _listener_texts(listening: Listening) -> Sequence[str]:
    node, listener, _ = listening
    return [
        node,
        listener.name,
        listener.on,
        listener.proxy,
        *(f"{it.name} {it.host or ''}" for it in listener.backends),
    ]


def _is_listener_troubled(listening: Listening) -> bool:
    _, listener, _ = listening
    up, expected = listener.count_backends()
    return bool(listener.problem) or up < expected


def _balancer(listening: Listening, row_filter: Filter, count: int) -> Balancer:
    node, listener, samples = listening
    max_backends = (
        DEFAULT_BACKENDS if row_filter.max_rows == DEFAULT_ROWS else max(DEFAULT_BACKENDS, MAX_BACKENDS // count)
    )
    return balancer(node, listener, samples, row_filter.matches, max_backends)


def _add_series(series: Sequence[Sequence[int]]) -> tuple[int, ...]:
    """Add up time series of different lengths, aligned at their last sample."""
    total = [0] * max(map(len, series), default=0)
    for samples in series:
        for back, sample in enumerate(reversed(samples), start=1):
            total[-back] += sample
    return tuple(total)
