"""The page as HTML: everything is there without a script, and nothing that others say becomes markup."""

from __future__ import annotations

from html.parser import HTMLParser
from typing import Any

import pytest
from tests.plugins.web.states import DOWN, NOW, backend, election, listener, member, service, status, vip

from kubevip.status import HistoryRow, read_status
from kubevip_web._facts.history import History
from kubevip_web._facts.overview import MAX_ROWS, Filter, overview
from kubevip_web._facts.report import report_of
from kubevip_web._page.graphs import bars, line, phases
from kubevip_web._page.markup import Markup, element, join
from kubevip_web._page.page import message_page, page, sign_in_page

ASSETS = {"style.css": "/style.css", "live.js": "/live.js"}
EVIL = "<script>alert(1)</script>\"'&\x1b[2J"


class Text(HTMLParser):
    """Collects the text of a page, and refuses elements that are not closed in order."""

    def __init__(self, markup: str) -> None:
        super().__init__()
        self.text, self.tags, self._open = "", list[str](), list[str]()
        self.feed(markup)
        self.close()
        assert self._open == []

    def handle_starttag(self, tag: str, attrs: Any) -> None:
        self.tags.append(tag)
        if tag not in ("meta", "link", "input", "br"):
            self._open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += f"{data}\n"


def shown(said: Any, row_filter: Filter | None = None, history: History | None = None) -> str:
    past = (history or History(began_at=NOW - 100)).past()
    said = read_status(said)
    seen = overview(said, report_of(said, past), (), past.holdings, past.failovers, row_filter or Filter())
    return "".join(page(seen, {"n2": "http://192.0.2.72:2113/"}, ASSETS, can_sign_out=True))


def test_page_has_all_facts() -> None:
    failover = HistoryRow(time=NOW - 50, kind="failover", groups=("vip0",), holder="n1", why="n3 is silent")
    history = History(began_at=NOW - 100, records=lambda: [failover])
    backends = [backend(), backend("192.0.2.22:80", **DOWN)]
    text = Text(shown(status(listeners=[listener(0, backends)]), history=history)).text
    for fact in (
        "1 problem",
        "load balancer web0: 192.0.2.22:80 down 1m: connection refused",
        "192.0.0.1",
        "2027-01-15 07:00:00 UTC",
        "n3 is silent",
        "171 ms",
        "1 of 2 up",
        "192.0.2.21:80",
        "1,234 accepted in total",
        "192.0.2.72:10000",
        "44 ms ago",
        "kubevip 0.1.0 · up 1 d 1 h",
    ):
        assert f"{fact}\n" in text or f"{fact} " in text, fact


def test_page_escapes_whatever_others_say() -> None:
    """Names, reasons and words of the filter may come from peers, backends, clusters, or a link."""
    said = status(
        node=EVIL,
        version=EVIL,
        fence=EVIL,
        config={"digest": EVIL, "since": NOW, "refused": {"at": NOW, "problems": [EVIL]}},
        vips=[vip(name=EVIL, address=EVIL, why=EVIL, health={"level": EVIL, "reason": EVIL})],
        listeners=[
            listener(0, [backend(EVIL, is_up=False, reason=EVIL)], name=EVIL, on=EVIL, proxy=EVIL, problem=EVIL)
        ],
        elections=[election(member(EVIL, address=EVIL, state=EVIL, version=EVIL, problem=EVIL), waiting=EVIL)],
        services=[service(EVIL, EVIL, state=EVIL, problem=EVIL)],
    )
    markup = shown(said, Filter(words=EVIL))
    assert "\x1b" not in markup
    assert Text(markup).tags.count("script") == 1  # its own


def test_page_of_an_empty_status_is_whole() -> None:
    assert "All is well" in Text(shown({})).text


@pytest.mark.computing
def test_page_has_a_bound_however_many_rows_there_are() -> None:
    many = range(3000)
    listeners = [listener(number, [backend(f"b{number}:80", **DOWN)]) for number in many]
    said = status(vips=[vip(number, None) for number in many], listeners=listeners)
    assert len(shown(said)) < 100_000
    markup = shown(said, Filter(max_rows=MAX_ROWS))
    assert len(markup) < 1_000_000
    assert f"{MAX_ROWS} of 3,000 are shown" in markup
    assert "and 2,971 more" in markup  # problems


def test_page_leads_to_the_pages_of_other_nodes() -> None:
    assert '<a href="http://192.0.2.72:2113/">n2</a>' in shown(status())


@pytest.mark.parametrize("markup", [sign_in_page(EVIL, ASSETS, EVIL), message_page(EVIL, ASSETS, EVIL, EVIL)])
def test_small_pages_escape_too(markup: str) -> None:
    assert "script" not in Text(markup).tags


def test_markup_escapes_text_and_keeps_markup() -> None:
    bold = element("b", "<&>", class_="x", data_live=True, hidden=False, title='"')
    assert bold == '<b class="x" data-live title="&quot;">&lt;&amp;&gt;</b>'
    assert join(bold, None, "<", 3) == f"{bold}&lt;3"
    assert element("br") == "<br>"
    assert isinstance(bold, Markup)


def test_graphs_draw_their_numbers() -> None:
    assert bars([0, 1, 2], ["a", "b", "c"], "x").count('class="bar"') == 2
    assert 'points="0,39.0 1,2.0"' in line([0, 7], "x")
    assert "points" not in line([7], "x")
    assert 'width="50.00"' in phases([5.0, 0.0], 10.0)


def test_page_shows_requests_and_drained_backends() -> None:
    requests = {"count": 1200, "by_class": {"2xx": 1197, "4xx": 0, "5xx": 3}, "latency": {"sum_seconds": 14.4}}
    backends = [backend(requests=requests), backend("192.0.2.22:80", weight=0, **DOWN)]
    text = Text(shown(status(listeners=[listener(0, backends, requests=requests)]))).text
    assert text.count("1,200 requests (2xx: 1,197, 5xx: 3), 12 ms on average") == 2
    assert "192.0.2.22:80 drained" in text
    assert "1 problem" not in text


def test_page_shows_routers_and_addresses_that_all_nodes_hold() -> None:
    peer = {"name": "rack", "address": "10.0.0.1", "asn": 65000, "state": "down", "problem": EVIL, "routes_sent": 1200}
    groups = [{"name": "all", "has_many_holders": True}]
    text = Text(shown(status(peers=[peer], groups=groups, vips=[vip(group="all", holder=None)]))).text
    for fact in ("All is well", "10.0.0.1, AS 65000", "1,200", "not this node", "<script>"):
        assert fact in text


@pytest.mark.parametrize(("requests", "word"), [(None, "rejected"), ({}, "answered")])
def test_route_without_backends_shows_what_clients_get(requests, word) -> None:
    row = listener(0, [], routes=[{"name": "old"}], requests=requests)
    assert word in Text(shown({**status(), "listeners": [row]})).text


def test_each_backend_is_under_its_route_with_its_name() -> None:
    backends = [
        backend("192.0.2.21:80", host="shop.internal"),
        backend("192.0.2.22:80", **DOWN),
        backend("192.0.2.23:80"),
    ]
    routes = [
        {"name": "shop", "backends": 2, "backends_up": 1, "backend_names": ["192.0.2.21:80", "192.0.2.22:80"]},
        {"name": "blog", "backends": 1, "backends_up": 1, "backend_names": ["192.0.2.23:80"]},
    ]
    text = Text(shown({**status(), "listeners": [listener(0, backends, routes=routes)]})).text
    order = ["route shop", "192.0.2.22:80", "shop.internal (192.0.2.21:80)", "route blog", "192.0.2.23:80"]
    cell = text[text.index("route shop") :]
    assert sorted(order, key=cell.index) == order


@pytest.mark.parametrize(("is_checked", "total"), [(False, "2 unchecked"), (True, "1 of 1 up, 1 unchecked")])
def test_page_does_not_show_an_unchecked_backend_as_up(is_checked, total) -> None:
    backends = [
        backend() | {"name": "a:53", "is_checked": is_checked},
        backend() | {"name": "b:53", "is_checked": False},
    ]
    lines = Text(shown(status(listeners=[listener(0, backends)]))).text.splitlines()
    assert {total, "b:53 unchecked"} <= {*lines}
    assert lines.count("up: ") == is_checked
    assert any("backends up" in it for it in lines) is is_checked
