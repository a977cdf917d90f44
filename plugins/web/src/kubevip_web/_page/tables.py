"""Renders the tables of the status page: virtual IPs, failovers, members, BGP routers, load balancers and plugins.

In these functions, `pages` maps a node's name to the URL of its own status page, and `now` is the wall-clock time. On a
narrow screen each row becomes a card, whose cells show their column's name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_web._facts.words import format_count, format_duration, format_milliseconds, format_time
from kubevip_web._page.graphs import line, phases
from kubevip_web._page.markup import Content, Markup, element, join

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence, Set

    from kubevip.status import BackendRow, ListenerRow, MemberRow, PeerRow, RequestsRow, RouteRow, ServiceRow
    from kubevip_web._facts.history import Failover
    from kubevip_web._facts.rows import Address, Balancer

    Row = tuple[Sequence[Content], bool]  # the cells of one row of a table, and whether it is marked as bad

#: The maximum number of routes shown per load balancer. Routes whose backends are all down come first.
_MAX_ROUTES = 24


def addresses(rows: Sequence[Address], now: float, pages: Mapping[str, str]) -> Markup:
    """Return the table of addresses: the holder of each, since when and why."""
    longest = max((it.outage_total_ms or 0 for it in rows), default=0)

    def row_of(it: Address) -> Row:
        name = join(element("b", it.address, class_="code"), _small_print(it.name))
        since = ago(it.since, now, is_older=it.is_older)
        cells = [name, _holder(it, pages), since, it.why or None, outage(it.outage_ms, it.outage_total_ms, longest)]
        return cells, not it.holder and not it.is_shared

    return table(("Address", "Held by", "Since", "Why", "Last outage"), map(row_of, rows))


def _holder(address: Address, pages: Mapping[str, str]) -> Markup:
    if not address.holder:
        nobody = join(badge("nobody", "bad"), _trouble(address.trouble))
        return badge("not this node", "quiet") if address.is_shared else nobody
    here = badge("this node", "here") if address.is_here else None
    others = _small_print("and every other fit node") if address.is_shared else None
    return join(node(address.holder, pages), here, others, _trouble(address.trouble))


def failovers(found: Sequence[Failover], now: float, pages: Mapping[str, str]) -> Markup:
    """Return the table of failovers with their outage times, newest first."""
    longest = max((it.total_ms or 0 for it in found), default=0)

    def row_of(it: Failover) -> Row:
        more = it.count_ - len(it.groups)
        groups = join(element("b", ", ".join(it.groups)), f" and {more:,} more" if more else None)
        waited = outage(it.outage_ms, it.total_ms, longest)
        return [ago(it.at, now, suffix=" ago"), groups, node(it.holder, pages), it.why or None, waited], False

    return table(("When", "What", "To", "Why", "Outage"), map(row_of, reversed(found)))


def members(rows: Iterable[MemberRow], own: str, pages: Mapping[str, str], drained: Collection[str] = ()) -> Markup:
    """Return the table of election members, with their connection state as the node `own` sees it."""

    def row_of(it: MemberRow) -> Row:
        name = it.name
        address = it.address
        heard_ms = it.heard_ms
        state = it.state + (", witness" if it.is_witness else "")
        drain = badge("drained", "warn") if name in drained else None
        return [
            join(node(name or address, pages), _small_print(address if name else "")),
            join(_state(state, is_healthy=it.is_heard), drain, _trouble(it.problem)),
            "this node" if name == own else (f"{format_milliseconds(heard_ms)} ago" if heard_ms is not None else None),
            format_milliseconds(it.rtt_ms) or None,
            it.version or None,
        ], not it.is_heard

    return table(("Member", "State", "Last seen", "Round trip", "Version"), map(row_of, rows))


def routers(rows: Iterable[PeerRow], now: float) -> Markup:
    """Return the table of this node's BGP peers."""

    def row_of(it: PeerRow) -> Row:
        is_healthy = it.state == "established"
        return [
            join(element("b", it.name), _small_print(f"{it.address}, AS {it.asn}")),
            join(_state(it.state, is_healthy=is_healthy), _trouble(it.problem)),
            ago(it.since, now),
            it.bfd,
            f"{it.routes_sent or 0:,}",
        ], not is_healthy

    return table(("Router", "State", "Since", "BFD", "Routes sent"), map(row_of, rows))


def balancers(rows: Iterable[Balancer], now: float, pages: Mapping[str, str]) -> Markup:
    """Return the table of load balancers, with their connections and backends."""

    def row_of(it: Balancer) -> Row:
        routes = sorted(it.listener.routes, key=lambda route: bool(route.backends_up or not route.backends))
        cells = [
            join(element("b", it.listener.name), _small_print(f"{it.listener.on} {it.listener.proxy}")),
            node(it.node, pages),
            _connections(it.listener, it.samples),
            _backends(it, routes[:_MAX_ROUTES], now),
        ]
        has_route_down = any(route.backends and not route.backends_up for route in it.listener.routes)
        return cells, bool(it.listener.problem) or (it.count > 0 and not it.up) or has_route_down

    return table(("Load balancer", "On", "Connections", "Backends"), map(row_of, rows))


def _connections(listener: ListenerRow, samples: Sequence[int]) -> Markup:
    if not listener.is_listening:
        return join(badge("standby", "quiet"), element("span", listener.problem or listener.warning, class_="trouble"))
    is_used = len(samples) > 1 and any(samples)
    waiting = listener.waiting
    errors = listener.connect_errors
    return join(
        element("b", f"{listener.connections:,}"),
        element("span", line(samples, "open connections over time"), class_="spark") if is_used else None,
        _small_print(f"{listener.accepted:,} accepted in total"),
        _small_print(waiting and f"{waiting:,} waiting for a backend"),
        _small_print(errors and f"connect errors: {errors:,}"),
        _requests(listener.requests),
        _trouble(listener.problem or listener.warning),
    )


def _backends(balancer: Balancer, routes: Sequence[RouteRow], now: float) -> Markup | None:
    """Return the backends of a load balancer: first those of no shown route, then each route with its own."""
    if not balancer.servers and not routes:
        return None
    has_enough = 0 < balancer.up == balancer.count
    unchecked = balancer.listener.list_unchecked()
    total = _count_backends(balancer.up, balancer.count, len(unchecked)) if balancer.servers else None

    def list_servers(names: Collection[str]) -> Markup | None:
        shown = [_server(row, now, is_expected=has_enough) for row in balancer.servers if row.name in names]
        more = len(names) - len(shown)
        rest = element("li", f"and {more:,} more", class_="more") if more else None
        return element("ul", *shown, rest, class_="servers") if shown else None

    routed = {name for route in routes for name in route.backend_names}
    unrouted = {row.name for row in balancer.listener.backends} - routed
    return join(
        total,
        list_servers(unrouted),
        *(_route(route, balancer.listener, unchecked, list_servers({*route.backend_names})) for route in routes),
    )


def _count_backends(up: int, expected: int, unchecked: int) -> Markup:
    """Return the badge of some backends. Both `up` and `expected` include the unchecked backends."""
    if unchecked and unchecked == expected:
        return badge(f"{unchecked:,} unchecked", "quiet")
    kind = "bad" if not up else "good" if up == expected else "warn"
    rest = f", {unchecked:,} unchecked" if unchecked else ""
    return badge(f"{up - unchecked:,} of {expected - unchecked:,} up{rest}", kind)


def _route(route: RouteRow, listener: ListenerRow, unchecked: Set[str], servers: Markup | None) -> Markup:
    if route.backends:
        state = _count_backends(route.backends_up, route.backends, len(unchecked & {*route.backend_names}))
    else:
        action = "rejected" if listener.requests is None else "answered"  # only HTTP has requests
        state = badge(f"{action} by kubevip", "good")
    return element("div", join(state, f" route {route.name}", _requests(route.requests)), servers, class_="route")


def _requests(requests: RequestsRow | None) -> Markup | None:
    """Return the HTTP requests of a listener or a backend: counts by class of status, and the mean latency."""
    if requests is None or not (count := requests.count_):
        return None
    classes = ", ".join(f"{code}: {answered:,}" for code, answered in requests.by_class.items() if answered)
    seconds = requests.latency.sum_seconds if requests.latency else 0.0
    mean = format_milliseconds(1000 * seconds / count)
    return _small_print(f"{format_count(count, 'request')} ({classes}), {mean} on average")


def _server(backend: BackendRow, now: float, *, is_expected: bool) -> Markup:
    """Return a backend's list item. `is_expected` means that it may be down, because enough others are up."""
    name = f"{backend.host} ({backend.name})" if backend.host else backend.name
    requests = _requests(backend.requests)
    since = backend.since
    reason = backend.reason
    if backend.weight == 0:
        return element("li", f"{name} drained", requests, class_="quiet")
    if backend.is_up and not backend.is_checked:
        return element("li", f"{name} unchecked", requests, class_="quiet")
    if backend.is_up:
        return element("li", element("span", "up: ", class_="hidden"), name, requests, class_="good")
    if is_expected:
        return element("li", f"{name} not in use", requests, class_="quiet", title=reason)
    how_long = f" {format_duration(now - since)}" if since is not None else ""
    why = f": {reason}" if reason else ""
    return element("li", element("b", name), f" down{how_long}{why}", requests, class_="bad")


def plugins(rows: Iterable[ServiceRow]) -> Markup:
    """Return the table of the plugins that run on this node, with their states."""

    def row_of(it: ServiceRow) -> Row:
        is_healthy = it.state in ("open", "running")
        return [f"{it.kind} {it.name}", it.provider, _state(it.state, is_healthy=is_healthy)], not is_healthy

    return table(("Service", "Plugin", "State"), map(row_of, rows))


def table(columns: Sequence[str], rows: Iterable[Row]) -> Markup:
    """Return a table with explicit ARIA roles, because browsers drop implicit roles when CSS changes the layout."""
    head = (element("th", it, scope="col", role="columnheader") for it in columns)
    return element(
        "table",
        element("thead", element("tr", *head, role="row"), role="rowgroup"),
        element("tbody", *(_row(columns, cells, is_bad=is_bad) for cells, is_bad in rows), role="rowgroup"),
        role="table",
    )


def _row(columns: Sequence[str], cells: Sequence[Content], *, is_bad: bool) -> Markup:
    header = element("th", cells[0], scope="row", role="rowheader", data_label=columns[0])
    others = (_cell(column, it) for column, it in zip(columns[1:], cells[1:], strict=True))
    return element("tr", header, *others, role="row", class_="bad" if is_bad else None)


def _cell(column: str, content: Content) -> Markup:
    if content is None:
        return element("td", element("span", "-", class_="quiet"), role="cell", data_label=column, class_="empty")
    return element("td", content, role="cell", data_label=column)


def node(name: str, pages: Mapping[str, str]) -> Markup:
    """Return the name of a node, with a link to its own page if that is known."""
    return element("a", name, href=pages[name]) if name in pages else element("span", name)


def badge(word: str, kind: str) -> Markup:
    """Return a coloured label. `kind` is "good", "warn", "bad", "here" or "quiet"."""
    return element("span", word, class_=f"badge {kind}")


def ago(at: float | None, now: float, *, is_older: bool = False, suffix: str = "") -> Markup | None:
    """Return a `<time>` element that shows both the relative and the absolute time."""
    if at is None:
        return None
    prefix = "more than " if is_older else ""
    return element(
        "time",
        f"{prefix}{format_duration(now - at)}{suffix}",
        _small_print(format_time(at)),
        datetime=format_time(at).replace(" UTC", "Z"),
    )


def outage(parts: Sequence[float], total: float | None, longest: float) -> Markup | None:
    """Return how long an address had no holder, with a bar of the phases."""
    if total is None:
        return None
    return join(format_milliseconds(total), element("span", phases(parts, longest), class_="phases") if parts else None)


def _state(state: str, *, is_healthy: bool) -> Markup:
    return badge(state or "unknown", "good" if is_healthy else "bad")


def _trouble(problem: str) -> Markup | None:
    return element("span", problem, class_="trouble") if problem else None


def _small_print(remark: str | int) -> Markup | None:
    return element("small", remark) if remark else None
