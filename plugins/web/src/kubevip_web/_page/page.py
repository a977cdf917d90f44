"""Renders the status, sign-in and message pages. They need JavaScript only for live updates."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlencode

from kubevip_web._facts.history import counted
from kubevip_web._facts.overview import FEW_ROWS, MOST_ROWS
from kubevip_web._facts.words import moment, span
from kubevip_web._page import tables
from kubevip_web._page.graphs import bars, legend, line
from kubevip_web._page.markup import Content, Markup, element, join

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_web._facts.overview import Overview, Table
    from kubevip_web._facts.report import Problem

RELOAD_SECONDS = 15  # the refresh interval without JavaScript
MOST_PROBLEMS = 30
PERIODS = 48  # the number of bars in the failover graph
# The minimum and maximum time range of the failover graph.
SHORTEST_SECONDS = 600.0
DAY_SECONDS = 86400.0
MOST_TAKEOVERS = 10  # failovers listed unless the user asks for all rows


def page(seen: Overview, pages: Mapping[str, str], assets: Mapping[str, str], *, can_leave: bool) -> Iterator[str]:
    """Yield the page's HTML in chunks.

    :param pages: the URL of each other node's page, by node name.
    :param assets: the URLs of "style.css" and "live.js".
    :param can_leave: whether to show the sign-out button.
    """
    urgent = sum(it.is_urgent for it in seen.problems)
    state = "bad" if urgent else "warn" if seen.problems else "good"
    verdict = _number(len(seen.problems), "problem") if seen.problems else "All is well"
    if seen.unknown_holders and not seen.problems:
        verdict = f"No problem here; ask the holder, {' or '.join(seen.unknown_holders[:3])}"
    yield "<!DOCTYPE html>\n<html lang=en>"
    reload = element("noscript", element("meta", http_equiv="refresh", content=RELOAD_SECONDS))
    live = element("script", src=assets["live.js"], defer=True)
    yield head(f"{verdict} · {seen.node} · kubevip", assets, state, live, reload)
    yield "<body>"
    yield element("a", "Skip to the content", href="#verdict", class_="skip")
    yield _header(seen)
    yield "<main>"
    is_sure = seen.problems or seen.unknown_holders or not seen.silent
    yield _verdict(seen, verdict if is_sure else f"{verdict}, as far as {seen.node} knows", state)
    yield _problems(seen.problems, seen.node)
    yield _graphs(seen)
    yield _section(
        "addresses", "Addresses", tables.addresses(seen.addresses.rows, seen.now, pages), seen, seen.addresses
    )
    yield _section(
        "balancers",
        "Load balancers",
        tables.balancers(seen.balancers.rows, seen.now, pages),
        seen,
        seen.balancers,
        note=_missing(seen.silent),
        nothing="None listens here. A load balancer that is bound to an address listens on its holder.",
    )
    most = MOST_TAKEOVERS if seen.row_filter.most == FEW_ROWS else MOST_ROWS
    takeovers = tables.takeovers(seen.takeovers[-most:], seen.now, pages) if seen.takeovers else None
    yield _section("takeovers", "Takeovers", takeovers, seen, note=legend())
    yield _section("members", "Members", tables.members(seen.members, seen.node, pages) if seen.members else None, seen)
    if seen.routers:
        yield _section("routers", "Routers", tables.routers(seen.routers, seen.now), seen)
    yield _parts(seen)
    yield "</main>"
    yield _footer(seen, can_leave=can_leave)
    yield "</body></html>\n"


def head(title: str, assets: Mapping[str, str], state: str, *more: Markup | None) -> Markup:
    """Return the `<head>` element. `state` selects the colour of the icon."""
    return element(
        "head",
        element("meta", charset="utf-8"),
        element("meta", name="viewport", content="width=device-width, initial-scale=1"),
        element("meta", name="color-scheme", content="light dark"),
        element("title", title),
        element("link", rel="icon", href=f"/{state}.svg", id="icon"),
        element("link", rel="stylesheet", href=assets["style.css"]),
        *more,
    )


def _header(seen: Overview) -> Markup:
    find = element(
        "form",
        element("label", "Filter", for_="filter", class_="hidden"),
        element(
            "input",
            type="search",
            id="filter",
            name="q",
            value=seen.row_filter.words,
            placeholder="Filter: address, name, node, backend",
            autocomplete="off",
            spellcheck="false",
            maxlength=100,
        ),
        element("button", "Filter"),
        role="search",
    )
    brand = element("a", element("span", "kubevip"), element("b", seen.node), href="/", class_="brand")
    fresh = element(
        "p",
        "As of ",
        element("time", moment(seen.now)[11:], id="now", data_live=True),
        element("button", "Pause", type="button", id="pause", hidden=True),
        class_="fresh",
    )
    return element("header", brand, find, fresh)


def _verdict(seen: Overview, verdict: str, state: str) -> Markup:
    heard = sum(it.is_heard for it in seen.members)
    facts = [
        ("addresses held", "#addresses", f"{seen.held:,} of {seen.addresses.all:,}"),
        ("members heard", "#members", f"{heard} of {len(seen.members)}") if seen.members else None,
        ("backends up", "#balancers", f"{seen.backends_up:,} of {seen.backends:,}") if seen.backends else None,
        ("connection" + "s" * (seen.connections[-1] != 1), "#graphs", f"{seen.connections[-1]:,}")
        if seen.balancers.all
        else None,
    ]
    shown = (
        element("div", element("dt", element("a", name, href=place)), element("dd", value))
        for name, place, value in filter(None, facts)
    )
    return element(
        "section",
        element("h1", element("span", verdict, role="status")),
        element("dl", *shown),
        id="verdict",
        class_=state,
        data_live=True,
    )


def _problems(problems: Sequence[Problem], node: str) -> Markup:
    shown = (
        element(
            "li",
            element("span", "urgent: ", class_="hidden") if it.is_urgent else None,
            element("p", it.what),
            element("p", _with_commands(it.remedy), class_="remedy") if it.remedy else None,
            element("p", element("small", f"reported by {', '.join(it.nodes)}")) if set(it.nodes) - {node} else None,
            class_="bad" if it.is_urgent else "warn",
        )
        for it in problems[:MOST_PROBLEMS]
    )
    more = len(problems) - MOST_PROBLEMS
    return element(
        "section",
        element("h2", "Problems", class_="hidden") if problems else None,
        element("ul", *shown) if problems else None,
        element("p", f"and {more:,} more: kubevip status --check lists them") if more > 0 else None,
        id="problems",
        data_live=True,
    )


def _graphs(seen: Overview) -> Markup:
    watched = min(max(seen.now - seen.watched_since, SHORTEST_SECONDS), DAY_SECONDS)
    period = watched / PERIODS
    since = "24 h" if watched == DAY_SECONDS else span(watched)
    counts = counted(seen.takeovers, seen.now, periods=PERIODS, seconds=period)
    titles = [
        f"from {moment(seen.now - watched + number * period)[11:19]}: {_number(count, 'takeover')}"
        for number, count in enumerate(counts)
    ]
    takeovers = _number(sum(counts), "takeover")
    sampled = span(seen.now - seen.connections_since)
    connections = _figure(
        _number(seen.connections[-1], "connection"),
        f"at most {max(seen.connections):,} in the last {sampled}",
        line(seen.connections, f"open connections in the last {sampled}", is_filled=True),
        f"{sampled} ago",
    )
    return element(
        "section",
        element("h2", "Graphs", class_="hidden"),
        _figure(
            takeovers,
            f"in the last {since}",
            bars(counts, titles, f"{takeovers}, of the last {since}"),
            f"{since} ago",
        ),
        connections if seen.balancers.all else None,
        id="graphs",
        data_live=True,
    )


def _figure(what: str, when: str, graph: Markup, begin: str) -> Markup:
    axis = element("div", element("span", begin), element("span", "now"), class_="axis", aria_hidden="true")
    return element("figure", element("figcaption", element("b", what), " ", when), graph, axis)


def _section(
    name: str,
    title: str,
    content: Markup | None,
    seen: Overview,
    rows: Table[object] | None = None,
    note: Content = None,
    nothing: str = "none",
) -> Markup:
    """Return a table with its heading, and how many of its rows are shown."""
    below: Content = None
    if rows is not None and not rows.all:
        content = None
    elif rows is not None and len(rows.rows) < rows.all:
        below = _more(seen, len(rows.rows), rows.fitting, rows.all)
    return element(
        "section",
        element("h2", title, element("small", note) if note is not None and content is not None else None),
        content if content is not None else element("p", nothing, class_="quiet"),
        element("p", below, class_="more") if below is not None else None,
        id=name,
        data_live=True,
    )


def _more(seen: Overview, shown: int, fitting: int, count: int) -> Markup:
    words = {"q": seen.row_filter.words} if seen.row_filter.words else {}
    if shown < fitting:
        said = f"{shown:,} of {fitting:,} are shown, those with problems first. "
        more = element("a", f"Show up to {MOST_ROWS:,}", href=f"/?{urlencode({**words, 'all': '1'})}")
        return join(said, more if seen.row_filter.most < MOST_ROWS else "Use the filter to find others.")
    return join(f"{fitting:,} of {count:,} fit the filter. ", element("a", "Show all", href="/"))


def _missing(silent: Sequence[str]) -> Content:
    """Name the nodes whose load balancers are not shown."""
    return f"without those on {', '.join(silent)}, whose pages this one cannot ask" if silent else None


def _parts(seen: Overview) -> Markup:
    return element(
        "section",
        element(
            "details",
            element("summary", element("h2", "Parts of this node"), f" {len(seen.parts)}"),
            tables.parts(seen.parts),
        ),
        id="parts",
        data_live=True,
    )


def _footer(seen: Overview, *, can_leave: bool) -> Markup:
    since = f" since {moment(seen.config_since)}" if seen.config_since else ""
    facts = (
        f"kubevip {seen.version}",
        f"up {span(seen.up_seconds)}",
        f"configuration {seen.config or 'unknown'}{since}",
        f"fence {seen.fence}" if seen.fence else "",
    )
    leave = element("form", element("button", "Sign out"), method="post", action="/sign-out") if can_leave else None
    return element("footer", element("p", " · ".join(filter(None, facts)), id="facts", data_live=True), leave)


def _number(count: int, thing: str) -> str:
    return f"{count:,} {thing}" if count == 1 else f"{count:,} {thing}s"


def sign_in_page(node: str, assets: Mapping[str, str], problem: str = "") -> str:
    """Return the form that asks for the token."""
    form = element(
        "form",
        element("h1", "kubevip ", element("b", node)),
        element("p", problem, class_="trouble", role="alert") if problem else None,
        element("input", type="text", name="user", value="kubevip", autocomplete="username", hidden=True),
        element("label", "Token", for_="token"),
        element(
            "input",
            type="password",
            id="token",
            name="token",
            autocomplete="current-password",
            required=True,
            autofocus=True,
        ),
        element("button", "Sign in"),
        element("p", "It stands in the file that tokenFile names on this node.", class_="quiet"),
        method="post",
        action="/sign-in",
        class_="sign-in",
    )
    return _small_page(f"Sign in · {node} · kubevip", assets, form)


def message_page(node: str, assets: Mapping[str, str], title: str, text: str, *, to: str = "") -> str:
    """Return a page with one message. If `to` is set, the page redirects there immediately."""
    link = element("a", title if to else "To the page", href=to or "/")
    said = element("div", element("h1", title), element("p", text), link, class_="sign-in")
    return _small_page(f"{title} · {node} · kubevip", assets, said, to=to)


def _small_page(title: str, assets: Mapping[str, str], content: Markup, *, to: str = "") -> str:
    leave = element("meta", http_equiv="refresh", content=f"0; url={to}") if to else None
    return join(
        Markup("<!DOCTYPE html>\n"),
        element("html", head(title, assets, "good", leave), element("body", element("main", content)), lang="en"),
    )


def _with_commands(said: str) -> Markup:
    """Render text between backticks as `<code>`."""
    return join(*(element("code", it, class_="code") if at % 2 else it for at, it in enumerate(said.split("`"))))
