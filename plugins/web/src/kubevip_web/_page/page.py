"""Renders the HTML of the status page, the sign-in form and the error pages.

`page` turns an `Overview` (the view model) into HTML, one section at a time. The pages work without JavaScript. With
JavaScript, `live.js` periodically replaces each element that has the attribute `data-live`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlencode

from kubevip_web._facts.history import count_failovers
from kubevip_web._facts.overview import DEFAULT_ROWS, MAX_ROWS
from kubevip_web._facts.words import format_count, format_duration, format_time
from kubevip_web._page import tables
from kubevip_web._page.graphs import bars, legend, line
from kubevip_web._page.markup import Content, Markup, element, join

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_web._facts.overview import Overview, Table
    from kubevip_web._facts.report import Problem

RELOAD_SECONDS = 15  # the refresh interval without JavaScript
MAX_PROBLEMS = 30
MAX_EFFECTS = 10
PERIODS = 48  # the number of bars in the failover graph
# The minimum and maximum time range of the failover graph.
MIN_GRAPH_SECONDS = 600.0
DAY_SECONDS = 86400.0
DEFAULT_FAILOVERS = 10  # failovers listed unless the user asks for all rows


def page(view: Overview, pages: Mapping[str, str], assets: Mapping[str, str], *, can_sign_out: bool) -> Iterator[str]:
    """Yield the page's HTML in chunks.

    :param pages: the URL of each other node's page, by node name.
    :param assets: the URLs of "style.css" and "live.js".
    :param can_sign_out: whether to show the sign-out button.
    """
    urgent = sum(it.is_urgent for it in view.problems)
    if urgent:
        state = "bad"
    elif view.problems:
        state = "warn"
    else:
        state = "good"
    summary = format_count(len(view.problems), "problem") if view.problems else "All is well"
    if view.unknown_holders and not view.problems:
        summary = f"No problem here; ask the holder, {' or '.join(view.unknown_holders[:3])}"

    yield "<!DOCTYPE html>\n<html lang=en>"
    reload = element("noscript", element("meta", http_equiv="refresh", content=RELOAD_SECONDS))
    live = element("script", src=assets["live.js"], defer=True)
    yield head(f"{summary} · {view.node} · kubevip", assets, state, live, reload)
    yield "<body>"
    yield element("a", "Skip to the content", href="#verdict", class_="skip")
    yield _header(view)

    yield "<main>"
    is_sure = view.problems or view.unknown_holders or not view.unreachable
    yield _summary(view, summary if is_sure else f"{summary}, as far as {view.node} knows", state)
    yield _problems(view.problems, view.node)
    yield _graphs(view)
    yield _section(
        "addresses", "Addresses", tables.addresses(view.addresses.rows, view.now, pages), view, view.addresses
    )
    yield _section(
        "balancers",
        "Load balancers",
        tables.balancers(view.balancers.rows, view.now, pages),
        view,
        view.balancers,
        note=_unreachable_note(view.unreachable),
        nothing="No load balancer listens on this node. A load balancer that is bound to an address listens on its "
        "holder.",
    )
    max_rows = DEFAULT_FAILOVERS if view.row_filter.max_rows == DEFAULT_ROWS else MAX_ROWS
    failovers = tables.failovers(view.failovers[-max_rows:], view.now, pages) if view.failovers else None
    yield _section("takeovers", "Failovers and moves", failovers, view, note=legend())
    yield _section(
        "members",
        "Members",
        tables.members(view.members, view.node, pages, view.drained) if view.members else None,
        view,
    )
    if view.routers:
        yield _section("routers", "Routers", tables.routers(view.routers, view.now), view)
    yield _plugins(view)
    yield "</main>"
    yield _footer(view, can_sign_out=can_sign_out)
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


def _header(view: Overview) -> Markup:
    search_form = element(
        "form",
        element("label", "Filter", for_="filter", class_="hidden"),
        element(
            "input",
            type="search",
            id="filter",
            name="q",
            value=view.row_filter.words,
            placeholder="Filter: address, name, node, backend",
            autocomplete="off",
            spellcheck="false",
            maxlength=100,
        ),
        element("button", "Filter"),
        role="search",
    )
    node = element("b", view.node, id="node", data_live=True)  # at a virtual IP, a failover changes it
    brand = element("a", element("span", "kubevip"), node, href="/", class_="brand")
    updated_at = element(
        "p",
        "As of ",
        element("time", format_time(view.now)[11:], id="now", data_live=True),
        element("button", "Pause", type="button", id="pause", hidden=True),
        class_="fresh",
    )
    return element("header", brand, search_form, updated_at)


def _summary(view: Overview, summary: str, state: str) -> Markup:
    """Return the coloured banner at the top, with the overall state and the main counts."""
    heard = sum(it.is_heard for it in view.members)
    unchecked = view.backends_unchecked
    facts = [
        ("addresses held", "#addresses", f"{view.held:,} of {view.addresses.all:,}"),
        ("members reachable", "#members", f"{heard} of {len(view.members)}") if view.members else None,
        ("backends up", "#balancers", f"{view.backends_up:,} of {view.backends:,}") if view.backends else None,
        ("unchecked backend" + "s" * (unchecked != 1), "#balancers", f"{unchecked:,}") if unchecked else None,
        ("connection" + "s" * (view.connections[-1] != 1), "#graphs", f"{view.connections[-1]:,}")
        if view.balancers.all
        else None,
    ]
    shown = (
        element("div", element("dt", element("a", name, href=place)), element("dd", value))
        for name, place, value in filter(None, facts)
    )
    return element(
        "section",
        element("h1", element("span", summary, role="status")),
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
            *_list_effects(it.effects),
            element("p", element("small", f"reported by {', '.join(it.nodes)}")) if set(it.nodes) - {node} else None,
            class_="bad" if it.is_urgent else "warn",
        )
        for it in problems[:MAX_PROBLEMS]
    )
    more = len(problems) - MAX_PROBLEMS
    return element(
        "section",
        element("h2", "Problems", class_="hidden") if problems else None,
        element("ul", *shown) if problems else None,
        element("p", f"and {more:,} more: kubevip status --check lists them") if more > 0 else None,
        id="problems",
        data_live=True,
    )


def _list_effects(effects: Sequence[str]) -> Iterator[Markup]:
    for effect in effects[:MAX_EFFECTS]:
        yield element("p", element("small", "also: ", _with_commands(effect)), class_="remedy")
    if len(effects) > MAX_EFFECTS:
        yield element("p", element("small", f"and {len(effects) - MAX_EFFECTS:,} more"), class_="remedy")


def _graphs(view: Overview) -> Markup:
    """Return the graph of recent failovers, and the graph of open connections."""
    watched = min(max(view.now - view.watched_since, MIN_GRAPH_SECONDS), DAY_SECONDS)
    period = watched / PERIODS
    since = "24 h" if watched == DAY_SECONDS else format_duration(watched)
    counts = count_failovers(view.failovers, view.now, periods=PERIODS, seconds=period)
    titles = [
        f"from {format_time(view.now - watched + number * period)[11:19]}: {format_count(count, 'failover')}"
        for number, count in enumerate(counts)
    ]
    failovers = format_count(sum(counts), "failover")
    sampled = format_duration(view.now - view.connections_since)
    connections = _figure(
        format_count(view.connections[-1], "connection"),
        f"at most {max(view.connections):,} in the last {sampled}",
        line(view.connections, f"open connections in the last {sampled}", is_filled=True),
        f"{sampled} ago",
    )
    return element(
        "section",
        element("h2", "Graphs", class_="hidden"),
        _figure(
            failovers,
            f"in the last {since}",
            bars(counts, titles, f"{failovers} in the last {since}"),
            f"{since} ago",
        ),
        connections if view.balancers.all else None,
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
    view: Overview,
    rows: Table[object] | None = None,
    note: Content = None,
    nothing: str = "none",
) -> Markup:
    """Return a table with its heading, and how many of its rows are shown."""
    below: Content = None
    if rows is not None and not rows.all:
        content = None
    elif rows is not None and len(rows.rows) < rows.all:
        below = _more(view, len(rows.rows), rows.matching, rows.all)
    return element(
        "section",
        element("h2", title, element("small", note) if note is not None and content is not None else None),
        content if content is not None else element("p", nothing, class_="quiet"),
        element("p", below, class_="more") if below is not None else None,
        id=name,
        data_live=True,
    )


def _more(view: Overview, shown: int, matching: int, count: int) -> Markup:
    """Return the note below a table that says how many rows are hidden, with a link that shows them."""
    words = {"q": view.row_filter.words} if view.row_filter.words else {}
    if shown < matching:
        message = f"{shown:,} of {matching:,} are shown, those with problems first. "
        more = element("a", f"Show up to {MAX_ROWS:,}", href=f"/?{urlencode({**words, 'all': '1'})}")
        return join(message, more if view.row_filter.max_rows < MAX_ROWS else "Use the filter to find others.")
    return join(f"{matching:,} of {count:,} match the filter. ", element("a", "Show all", href="/"))


def _unreachable_note(unreachable: Sequence[str]) -> Content:
    """Name the nodes whose load balancers are not shown."""
    return f"without those on {', '.join(unreachable)}, which this node cannot reach" if unreachable else None


def _plugins(view: Overview) -> Markup:
    return element(
        "section",
        element(
            "details",
            element("summary", element("h2", "Plugins of this node"), f" {len(view.plugins)}"),
            tables.plugins(view.plugins),
        ),
        id="parts",
        data_live=True,
    )


def _footer(view: Overview, *, can_sign_out: bool) -> Markup:
    since = f" since {format_time(view.config_since)}" if view.config_since else ""
    facts = (
        f"kubevip {view.version}",
        f"up {format_duration(view.up_seconds)}",
        f"configuration {view.config or 'unknown'}{since}",
        f"fence {view.fence}" if view.fence else "",
    )
    leave = element("form", element("button", "Sign out"), method="post", action="/sign-out") if can_sign_out else None
    return element("footer", element("p", " · ".join(filter(None, facts)), id="facts", data_live=True), leave)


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
        element("p", "The token is in the file that tokenFile names on this node.", class_="quiet"),
        method="post",
        action="/sign-in",
        class_="sign-in",
    )
    return _small_page(f"Sign in · {node} · kubevip", assets, form)


def message_page(node: str, assets: Mapping[str, str], title: str, text: str, *, to: str = "") -> str:
    """Return a page with one message. If `to` is set, the page redirects there immediately."""
    link = element("a", title if to else "Back to the status page", href=to or "/")
    message = element("div", element("h1", title), element("p", text), link, class_="sign-in")
    return _small_page(f"{title} · {node} · kubevip", assets, message, to=to)


def _small_page(title: str, assets: Mapping[str, str], content: Markup, *, to: str = "") -> str:
    leave = element("meta", http_equiv="refresh", content=f"0; url={to}") if to else None
    return join(
        Markup("<!DOCTYPE html>\n"),
        element("html", head(title, assets, "good", leave), element("body", element("main", content)), lang="en"),
    )


def _with_commands(message: str) -> Markup:
    """Render text between backticks as `<code>`."""
    return join(*(element("code", it, class_="code") if at % 2 else it for at, it in enumerate(message.split("`"))))
