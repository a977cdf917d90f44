"""The view model of the page. Its tables are filtered and limited in size, and list rows with problems first."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

from attrs import evolve, frozen

from kubevip.status import ProblemKind, Status, problems_of
from kubevip_web._facts.report import Problem
from kubevip_web._facts.rows import Address, Balancer, address, balancer

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from kubevip.status import ListenerRow, MemberRow, PeerRow, ServiceRow
    from kubevip_web._facts.history import Led, Takeover
    from kubevip_web._facts.report import Report

    Listening = tuple[str, ListenerRow, Sequence[int]]  # a node, a listener there, and its connections over time

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

FEW_ROWS = 20
MOST_ROWS = 200
# The maximum number of backends shown, per load balancer and in total.
FEW_SERVERS = 24
MOST_SERVERS = 1000


@frozen(kw_only=True)
class Filter:
    """The user's search filter: a row must contain all of `words`. Each table shows up to `most` rows."""

    words: str = ""
    most: int = FEW_ROWS

    def fits(self, *said: str) -> bool:
        """Return whether a row with these texts passes the filter."""
        row = " ".join(said).casefold()
        return all(word in row for word in self.words.casefold().split())


@frozen(kw_only=True)
class Table(Generic[T_co]):
    """The rows to show. `fitting` is the number of rows that match the filter, and `all` is the total."""

    rows: tuple[T_co, ...]
    fitting: int
    all: int


@frozen(kw_only=True)
class Overview:
    """All data of the page. `now` is a wall-clock time.

    `connections` is the time series of open connections of all listeners, from `connections_since` until now. `silent`
    names the members that sent no report, so the page lacks their local data.
    """

    node: str
    version: str
    now: float
    up_seconds: float | None
    config: str
    config_since: float | None
    fence: str
    row_filter: Filter
    problems: tuple[Problem, ...]
    addresses: Table[Address]
    held: int
    members: Sequence[MemberRow]
    routers: Sequence[PeerRow]
    balancers: Table[Balancer]
    backends: int
    backends_up: int
    connections: tuple[int, ...]
    connections_since: float
    takeovers: tuple[Takeover, ...]
    watched_since: float
    parts: Sequence[ServiceRow]
    silent: tuple[str, ...]
    unknown_holders: tuple[str, ...] = ()
    """Holders that sent no report, and that the election knows only by name, as with VRRP."""


def overview(
    status: Status,
    own: Report,
    others: Sequence[Report],
    led: Mapping[str, Led],
    takeovers: Sequence[Takeover],
    row_filter: Filter,
) -> Overview:
    """Combine this node's view of the cluster with each node's report about itself.

    :param led: each group's holder, as this node observed it.
    :param takeovers: the failovers that this node observed, including those to nodes that sent no report.
    """
    reports = (own, *others)
    node = status.node
    reported = {(report.node, it.name): it for report in reports for it in report.vips}
    vips = tuple(reported.get((it.holder or "", it.name), it) for it in status.vips)  # prefer the holder's own row
    members = [it for election in status.elections for it in election.members]
    listening = [
        (report.node, it, report.samples[place] if place < len(report.samples) else ())
        for report in reports
        for place, it in enumerate(report.listeners)
    ]
    counts: dict[str, tuple[int, int]] = {}  # per load balancer, from the node with the most backends down
    for _, listener, _ in listening:
        found = listener.count_backends()
        counts[listener.name] = max(counts.get(listener.name, found), found, key=lambda it: it[1] - it[0])
    unheld = problems_of(Status(vips=vips, groups=status.groups))
    shared = {it.name for it in status.groups if it.has_many_holders}
    heard = {it.node for it in reports}
    return Overview(
        node=node,
        version=status.version,
        now=status.time or 0.0,
        up_seconds=status.up_seconds,
        config=status.config.digest[:8],
        config_since=status.config.since,
        fence=status.fence or "",
        row_filter=row_filter,
        problems=_together(reports, [Problem.of(it) for it in unheld if it.kind == ProblemKind.VIP_UNHELD]),
        addresses=_table(
            vips,
            row_filter,
            lambda it: [it.name, it.address, it.group, it.holder or ""],
            lambda it: not it.holder or bool(it.health.reason),
            lambda it, _: evolve(address(it, led.get(it.group), node), is_shared=it.group in shared),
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
        backends=sum(wanted for _, wanted in counts.values()),
        backends_up=sum(up for up, _ in counts.values()),
        connections=(
            *_sum([it.connections for it in reports]),
            sum(it.connections for _, it, _ in listening),
        ),
        connections_since=max(reports, key=lambda it: len(it.connections)).sampled_since,
        takeovers=_merged(reports, takeovers),
        watched_since=own.began_at,
        parts=(*status.services, *status.agents),
        silent=tuple(dict.fromkeys(it.name for it in members if it.name and it.name not in heard)),
        unknown_holders=tuple(sorted({it.holder for it in vips if it.holder} - heard - {it.name for it in members})),
    )


def _together(reports: Sequence[Report], vacant: Sequence[Problem]) -> tuple[Problem, ...]:
    """Merge the problems of all nodes, urgent ones first. Each lists the nodes that report it.

    An address without a holder comes after the problems that may explain it.
    """
    nodes: dict[Problem, list[str]] = {}
    for report in reports:
        for it in report.problems:
            nodes.setdefault(it, []).append(report.node)
    nodes |= {it: [] for it in vacant}
    reported = (evolve(it, nodes=tuple(dict.fromkeys(names))) for it, names in nodes.items())
    return tuple(sorted(reported, key=lambda it: not it.is_urgent))


def _merged(reports: Sequence[Report], seen: Sequence[Takeover]) -> tuple[Takeover, ...]:
    """Merge the failovers of all nodes, oldest first. Prefer the new holder's report to this node's record."""
    began = {it.node: it.began_at for it in reports}
    unreported = [it for it in seen if it.holder not in began or it.at < began[it.holder]]
    return tuple(sorted((*unreported, *(it for report in reports for it in report.takeovers)), key=lambda it: it.at))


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
    fitting = [it for it in found if row_filter.fits(*texts(it))] if row_filter.words else found
    troubled = [it for it in fitting if is_troubled(it)]
    shown = troubled[: row_filter.most]
    if len(shown) < row_filter.most:
        well = (it for it in fitting if not is_troubled(it))
        shown += [it for it, _ in zip(well, range(row_filter.most - len(shown)), strict=False)]
    return Table(rows=tuple(make(it, len(shown)) for it in shown), fitting=len(fitting), all=len(found))


def _listener_texts(listening: Listening) -> Sequence[str]:
    node, listener, _ = listening
    return [node, listener.name, listener.on, listener.proxy, *(it.name for it in listener.backends)]


def _is_listener_troubled(listening: Listening) -> bool:
    _, listener, _ = listening
    up, wanted = listener.count_backends()
    return bool(listener.problem) or up < wanted


def _balancer(listening: Listening, row_filter: Filter, count: int) -> Balancer:
    node, listener, samples = listening
    most = FEW_SERVERS if row_filter.most == FEW_ROWS else max(FEW_SERVERS, MOST_SERVERS // count)
    return balancer(node, listener, samples, row_filter.fits, most)


def _sum(series: Sequence[Sequence[int]]) -> tuple[int, ...]:
    """Add up time series of different lengths, aligned at their last sample."""
    total = [0] * max(map(len, series), default=0)
    for samples in series:
        for back, sample in enumerate(reversed(samples), start=1):
            total[-back] += sample
    return tuple(total)
