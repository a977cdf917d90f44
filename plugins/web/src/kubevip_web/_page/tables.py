"""The tables of the page. On a narrow screen each row becomes a card, whose cells say themselves what they are."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_web._facts.words import millis, moment, span
from kubevip_web._page.graphs import line, phases
from kubevip_web._page.markup import Content, Markup, element, join

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from kubevip_web._facts.history import Takeover
    from kubevip_web._facts.rows import Address, Balancer, Member, Requests, Router, Server, Service


def addresses(rows: Iterable[Address], now: float, pages: Mapping[str, str]) -> Markup:
    """Return the table of addresses: the holder of each, since when and why."""
    found = tuple(rows)
    longest = max((it.outage_total_ms or 0 for it in found), default=0)
    return table(
        ("Address", "Held by", "Since", "Why", "Last outage"),
        (
            _row(
                [
                    join(element("b", it.address, class_="code"), _aside(it.name)),
                    _holder(it, pages),
                    ago(it.since, now, is_older=it.is_older),
                    it.why or None,
                    outage(it.outage_ms, it.outage_total_ms, longest),
                ],
                is_bad=not it.holder and not it.is_shared,
            )
            for it in found
        ),
    )


def _holder(address: Address, pages: Mapping[str, str]) -> Markup:
    if not address.holder:
        return badge("not this node", "quiet") if address.is_shared else badge("nobody", "bad")
    trouble = element("span", address.trouble, class_="trouble") if address.trouble else None
    here = badge("this node", "here") if address.is_here else None
    return join(node(address.holder, pages), here, _aside("and every other fit node" * address.is_shared), trouble)


def takeovers(found: Sequence[Takeover], now: float, pages: Mapping[str, str]) -> Markup:
    """Return the table of takeovers, with how long clients waited for each; the newest first."""
    longest = max((it.total_ms or 0 for it in found), default=0)
    return table(
        ("When", "What", "To", "Why", "Outage"),
        (
            _row(
                [
                    ago(it.at, now, suffix=" ago"),
                    join(element("b", ", ".join(it.groups)), _and_more(it.count - len(it.groups))),
                    node(it.holder, pages),
                    it.why or None,
                    outage(it.outage_ms, it.total_ms, longest),
                ]
            )
            for it in reversed(found)
        ),
    )


def members(rows: Iterable[Member], pages: Mapping[str, str]) -> Markup:
    """The machines that elect a holder, and how this node hears them."""
    return table(
        ("Member", "State", "Last heard", "Round trip", "Version"),
        (
            _row(
                [
                    join(node(it.name or it.address, pages), _aside(it.address if it.name else "")),
                    join(
                        badge(it.state or "unknown", "good" if it.is_heard else "bad"),
                        element("span", it.trouble, class_="trouble") if it.trouble else None,
                    ),
                    "this node" if it.is_this else (f"{millis(it.heard_ms)} ago" if it.heard_ms is not None else None),
                    millis(it.round_trip_ms) or None,
                    it.version or None,
                ],
                is_bad=not it.is_heard,
            )
            for it in rows
        ),
    )


def routers(rows: Iterable[Router], now: float) -> Markup:
    """Return the table of this node's BGP peers."""
    return table(
        ("Router", "State", "Since", "BFD", "Routes sent"),
        (
            _row(
                [
                    join(element("b", it.name), _aside(f"{it.address}, AS {it.asn}")),
                    join(
                        badge(it.state or "unknown", "good" if it.state == "established" else "bad"),
                        element("span", it.trouble, class_="trouble") if it.trouble else None,
                    ),
                    ago(it.since, now),
                    it.bfd or None,
                    f"{it.routes_sent:,}",
                ],
                is_bad=it.state != "established",
            )
            for it in rows
        ),
    )


def balancers(rows: Iterable[Balancer], now: float, pages: Mapping[str, str]) -> Markup:
    """Load balancers with their connections and backends."""
    return table(
        ("Load balancer", "On", "Connections", "Backends"),
        (
            _row(
                [
                    join(element("b", it.name), _aside(f"{it.on} {it.proxy}")),
                    node(it.node, pages),
                    _connections(it),
                    _servers(it, now),
                ],
                is_bad=bool(it.trouble) or (it.count > 0 and not it.up),
            )
            for it in rows
        ),
    )


def _connections(balancer: Balancer) -> Markup:
    if not balancer.is_listening:
        return join(badge("stands by", "quiet"), element("span", balancer.trouble, class_="trouble"))
    is_used = len(balancer.samples) > 1 and any(balancer.samples)
    return join(
        element("b", f"{balancer.connections:,}"),
        element("span", line(balancer.samples, "open connections over time"), class_="spark") if is_used else None,
        _aside(f"{balancer.accepted:,} since it listens"),
        _aside(balancer.waiting and f"{balancer.waiting:,} wait for a backend"),
        _aside(balancer.connect_errors and f"connect errors: {balancer.connect_errors:,}"),
        _requests(balancer.requests),
        element("span", balancer.trouble, class_="trouble") if balancer.trouble else None,
    )


def _requests(requests: Requests | None) -> Markup | None:
    if requests is None:
        return None
    classes = ", ".join(f"{code}: {count:,}" for code, count in requests.by_class)
    return _aside(f"{requests.count:,} requests ({classes}), {millis(requests.mean_ms)} on average")


def _servers(balancer: Balancer, now: float) -> Markup | None:
    if not balancer.count:
        return None
    kind = "good" if balancer.up == balancer.count else "warn" if balancer.up else "bad"
    more = balancer.count - len(balancer.servers)
    return join(
        badge(f"{balancer.up:,} of {balancer.count:,} up", kind),
        element(
            "ul",
            *(_server(it, now) for it in balancer.servers),
            element("li", f"and {more:,} more", class_="more") if more else None,
            class_="servers",
        ),
    )


def _server(server: Server, now: float) -> Markup:
    name, requests = f"{server.name} (drained)" if server.is_drained else server.name, _requests(server.requests)
    if server.is_up:
        return element("li", element("span", "up: ", class_="hidden"), name, requests, class_="good")
    how_long = f" {span(now - server.since)}" if server.since is not None else ""
    why = f": {server.reason}" if server.reason else ""
    return element("li", element("b", name), f" down{how_long}{why}", requests, class_="bad")


def parts(rows: Iterable[Service]) -> Markup:
    """The services and agents that this node consists of."""
    return table(
        ("Service", "Plugin", "State"),
        (
            _row(
                [f"{it.kind} {it.name}", it.provider, badge(it.state or "unknown", "good" if it.is_well else "bad")],
                is_bad=not it.is_well,
            )
            for it in rows
        ),
    )


def table(columns: Sequence[str], rows: Iterable[Callable[[Sequence[str]], Markup]]) -> Markup:
    """Return a table. Roles are said expressly, as browsers forget them where a table is laid out otherwise."""
    head = (element("th", it, scope="col", role="columnheader") for it in columns)
    return element(
        "table",
        element("thead", element("tr", *head, role="row"), role="rowgroup"),
        element("tbody", *(row(columns) for row in rows), role="rowgroup"),
        role="table",
    )


def _row(cells: Sequence[Content], *, is_bad: bool = False) -> Callable[[Sequence[str]], Markup]:
    """Return a function that makes a row of a table with these columns."""

    def made(columns: Sequence[str]) -> Markup:
        first, *others = zip(columns, cells, strict=True)
        return element(
            "tr",
            element("th", first[1], scope="row", role="rowheader", data_label=first[0]),
            *(
                element(
                    "td",
                    element("span", "-", class_="quiet") if it is None else it,
                    role="cell",
                    data_label=column,
                    class_="empty" if it is None else None,
                )
                for column, it in others
            ),
            role="row",
            class_="bad" if is_bad else None,
        )

    return made


def node(name: str, pages: Mapping[str, str]) -> Markup:
    """Return the name of a node, with a link to its own page if that is known."""
    return element("a", name, href=pages[name]) if name in pages else element("span", name)


def badge(text: str, kind: str) -> Markup:
    """Return a word that its colour explains, too: "good", "warn", "bad", "here" or "quiet"."""
    return element("span", text, class_=f"badge {kind}")


def ago(at: float | None, now: float, *, is_older: bool = False, suffix: str = "") -> Markup | None:
    """Return how long ago a moment was, and the moment itself."""
    if at is None:
        return None
    prefix = "more than " if is_older else ""
    return element(
        "time", f"{prefix}{span(now - at)}{suffix}", _aside(moment(at)), datetime=moment(at).replace(" UTC", "Z")
    )


def outage(parts: Sequence[float], total: float | None, longest: float) -> Markup | None:
    """Return how long an address had no holder, with a bar of the phases."""
    if total is None:
        return None
    return join(millis(total), element("span", phases(parts, longest), class_="phases") if parts else None)


def _and_more(count: int) -> str | None:
    return f" and {count:,} more" if count else None


def _aside(text: str | int) -> Markup | None:
    return element("small", text) if text else None
