"""The facts of the page, worked out of a status and the history."""

from __future__ import annotations

import json
from typing import Any

import pytest
from tests.plugins.web.states import DOWN, NOW, backend, election, listener, member, service, status, vip

from kubevip import Event
from kubevip.status import HistoryRow, read_status
from kubevip_daemon._cli.status import degraded
from kubevip_web._facts.history import MAX_FAILOVERS, MAX_SAMPLES, Failover, History, Holding, count_failovers
from kubevip_web._facts.overview import DEFAULT_ROWS, Filter, Overview, overview
from kubevip_web._facts.report import Problem, Report, decode_report, encode_report, report_of
from kubevip_web._facts.words import format_duration, format_milliseconds, format_time


def event(name: str, **fields: object) -> Event:
    return Event(name=name, message="", fields=fields)


def seen(said: Any, *others: Report, words: str = "", history: History | None = None) -> Overview:
    past = (history or History(began_at=NOW - 100)).past()
    said = read_status(said)
    return overview(said, report_of(said, past), others, past.holdings, past.failovers, Filter(words=words))


def test_replicas_are_no_problem_beside_an_expected_primary() -> None:
    def with_primary(**state: Any) -> Any:
        backends = [backend("a:1", **state), backend("b:1", **DOWN), backend("c:1", weight=0)]
        return status(listeners=[listener(0, backends, expect_healthy=1)])

    page = seen(with_primary())
    assert (page.problems, page.backends_up, page.backends, degraded(with_primary())) == ((), 1, 1, [])
    assert [(it.up, it.count) for it in page.balancers.rows] == [(1, 1)]
    assert [it.is_urgent for it in seen(with_primary(**DOWN)).problems] == [True]


def test_backup_names_the_holder_that_it_cannot_ask() -> None:
    assert seen(status(elections=[], vips=[vip(holder="lb1", is_held=False)])).unknown_holders == ("lb1",)


# Problems

TROUBLES: dict[str, dict[str, Any]] = {
    "refused file": {"config": {"digest": "27c0a648", "since": NOW, "refused": {"at": NOW, "problems": ["line 3: x"]}}},
    "no quorum": {
        "elections": [election(waiting={"for": 1, "members": [{"name": "n2", "address": "192.0.2.72:1", "why": "x"}]})]
    },
    "waiting": {"elections": [election(waiting="waiting for its disk")]},
    "silent member": {"elections": [election(member("n1"), member("n2", state="unreachable"))]},
    "member with a problem": {"elections": [election(member("n1"), member("n2", problem="wrong CA"))]},
    "other file": {"elections": [election(member("n1"), member("n2", config="00000000"))]},
    "warning": {"elections": [election(warnings=["the disk is slow"])]},
    "vacant address": {"vips": [vip(holder=None)]},
    "unfit address": {"vips": [vip(health={"level": "failed", "reason": "no device"})]},
    "conflict": {"vips": [vip(health={"level": "degraded", "reason": "192.0.2.9 claims it"})]},
    "backend": {"listeners": [listener(0, [backend(), backend("b:1", **DOWN)])]},
    "listener": {"listeners": [listener(problem="the port is taken")]},
    "closed service": {"services": [service(state="waiting", problem="no /dev/x")]},
    "failed agent": {"agents": [service("agent", "pools", state="failed")]},
    "objects": {"services": [service("source", "k8s", detail={"problems": ["Service a/b: no port"]})]},
    "left out": {"problems": ["loadBalancers[0]: the port is taken"]},
    "no fence": {"fence": "unfenced: no nf_tables", "unfenced": "no nf_tables"},
    "group": {"groups": [{"name": "api", "problem": "only 1 of 3 members is heard"}]},
}


@pytest.mark.parametrize("trouble", TROUBLES)
def test_page_shows_a_problem_whenever_status_is_degraded(trouble: str) -> None:
    """The top of the page shows exactly the problems that make `kubevip status --check` fail."""
    said = status(**TROUBLES[trouble])
    assert len(seen(said).problems) == len(degraded(said)) == 1


def test_page_names_a_remedy_for_a_lost_majority() -> None:
    (problem,) = seen(status(**TROUBLES["no quorum"])).problems
    assert problem.what.startswith("no quorum")
    assert "`kubevip doctor`" in problem.remedy


def test_good_order_is_no_problem() -> None:
    assert seen(status()).problems == ()
    assert seen({}).problems == ()


@pytest.mark.parametrize(
    ("quorum", "is_last"), [("2/3", True), ("3/4", True), ("4/5", False), ("1/3", False), ("", False)]
)
def test_silent_member_is_a_risk_when_no_other_can_be_spared(quorum: str, is_last: bool) -> None:
    unreachable = election(member("n1"), member("n2", state="unreachable"), quorum=quorum)
    (problem,) = seen(status(elections=[unreachable])).problems
    assert ("loses the quorum" in problem.remedy) is is_last


def test_problem_names_few_of_many_objects() -> None:
    (problem,) = seen(status(vips=[vip(number, None) for number in range(1000)])).problems
    assert problem.what.startswith("nobody holds 1,000 vips, such as vip0, vip1, vip2,")
    assert problem.is_urgent


def test_load_balancer_without_any_backend_is_urgent() -> None:
    some, none = [backend(), backend("b:1", **DOWN)], [backend(**DOWN)]
    found = seen(status(listeners=[listener(0, some), listener(1, none)])).problems
    assert [(it.is_urgent, it.remedy.partition(".")[0]) for it in found] == [
        (True, "Clients get no answer until a backend is up"),
        (False, "1 of 2 backends are up"),
    ]


# Tables


def test_troubled_rows_come_first_and_the_rest_is_counted() -> None:
    vips = [vip(number, "n1" if number != 700 else None) for number in range(1000)]
    table = seen(status(vips=vips)).addresses
    assert [it.name for it in table.rows[:3]] == ["vip700", "vip0", "vip1"]
    assert (len(table.rows), table.matching, table.all) == (DEFAULT_ROWS, 1000, 1000)


def test_filter_finds_rows_by_all_of_its_words() -> None:
    vips = [vip(number, f"n{number % 3}") for number in range(9)]
    found = seen(
        status(vips=vips, listeners=[listener(0), listener(1, [backend("db:1"), backend("x:1")])]), words="N2 vip"
    )
    assert [it.name for it in found.addresses.rows] == ["vip2", "vip5", "vip8"]
    assert found.balancers.rows == ()
    found = seen(status(listeners=[listener(1, [backend("db:1"), backend("x:1")])]), words="db")
    assert [it.name for it in found.balancers.rows[0].servers] == ["db:1"]


def test_holder_of_another_node_is_known_since_it_was_seen() -> None:
    history = History(began_at=NOW - 100)
    history.notify(event("following", group="vip0", leader="n2"), NOW - 90)
    (row,) = seen(status(vips=[vip(holder="n2")]), history=history).addresses.rows
    assert (row.since, row.is_older, row.is_here, row.why) == (NOW - 90, True, False, "")


# The whole group


def test_page_shows_what_other_nodes_say_of_themselves() -> None:
    """Since when and why n2 holds an address, its load balancers, its failovers and its problems."""
    there = status(
        node="n2", vips=[{**vip(), "holder": "n2"}], listeners=[listener(0, [backend(**DOWN)], connections=5)]
    )
    first = HistoryRow(time=NOW - 90, kind="move", groups=("vip0",), holder="n1", why="first")
    second = HistoryRow(time=NOW - 40, kind="move", groups=("vip0",), holder="n2")
    took = History(began_at=NOW - 50, records=lambda: [second._replace(why="n1 stopped")])
    took.connections = took.connections.with_sample(read_status(there))
    other = decode_report(encode_report(report_of(read_status(there), took.past())))

    here = History(began_at=NOW - 100, records=lambda: [first, second])
    here.connections = here.connections.with_sample(read_status(status()))
    found = seen(status(vips=[vip(holder="n2")]), other, history=here)

    (row,) = found.addresses.rows
    assert (row.holder, row.why, row.outage_total_ms, row.is_here) == ("n2", "n3 is silent", 171.0, False)
    assert [(it.node, it.up) for it in found.balancers.rows] == [("n2", 0), ("n1", 1)]
    assert [(it.holder, it.why) for it in found.failovers] == [("n1", "first"), ("n2", "n1 stopped")]
    assert found.connections == (8, 8)
    assert [it.nodes for it in found.problems] == [("n2",)]
    assert found.unreachable == ("n3",)


@pytest.mark.parametrize("data", [b"", b"{}", b"[]", b'"x"', b"[" * 100_000, b"\xff"])
def test_reports_that_are_none_are_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match="no report"):
        decode_report(data)


def test_report_of_another_version_leaves_things_open() -> None:
    told = (
        {"node": "n2", "samples": ["x"]},
        {"vip": 3},
        {"listener": {}},
        {"takeover": {"groups": 1}},
        {"problem": {}},
        {},
    )
    data = "\n".join(map(json.dumps, told)).encode()
    assert seen(status(), decode_report(data)).unreachable == ("n3",)


# History


def test_page_shows_the_failovers_of_the_history() -> None:
    groups = ("g0", "g1", "g2", "g3", "g4")
    records = [
        HistoryRow(time=NOW - 9, kind="daemon"),
        HistoryRow(time=NOW - 5, kind="failover", groups=groups, holder="n1", why="n3 died", outage_ms=(5.0,) * 4),
    ]
    past = History(began_at=NOW, records=lambda: records).past()
    assert past.began_at == NOW - 9
    assert past.failovers == (
        Failover(at=NOW - 5, holder="n1", why="n3 died", groups=groups[:3], count_=5, outage_ms=(5.0,) * 4),
    )


def test_holder_has_the_time_of_the_record() -> None:
    history = History(began_at=NOW)
    history.notify(event("following", group="g", leader="n2"), NOW)
    history.notify(event("failover", groups=("g",), holder="n2", time=NOW), NOW + 3)
    assert history.past().holdings == {"g": Holding(holder="n2", since=NOW)}


@pytest.mark.parametrize(
    "first", [event("following", group="g", leader="n2"), event("move", groups=("g",), holder="n2", time=NOW)]
)
def test_holder_without_a_record_replaces_an_earlier_one(first: Event) -> None:
    history = History(began_at=NOW)
    history.notify(first, NOW)
    for seconds in (5, 9):
        history.notify(event("following", group="g", leader="n3"), NOW + seconds)
    assert history.past().holdings == {"g": Holding(holder="n3", since=NOW + 5, is_older=True)}


def test_history_has_bounds() -> None:
    history = History(began_at=NOW, records=lambda: [HistoryRow(kind="move")] * 2 * MAX_FAILOVERS)
    for number in range(2 * MAX_FAILOVERS):
        history.notify(event("move", groups=("g",), holder="n2", time=NOW + number), NOW + number)
        history.notify(event("following", group="g", leader="never-answers"), NOW + number)
        history.notify(event("following", group="g", leader="n2"), NOW + number + 0.5)
        history.connections = history.connections.with_sample(read_status(status()))
    past = history.past()
    assert len(past.failovers) == MAX_FAILOVERS
    assert past.holdings == {"g": Holding(holder="n2", since=NOW + 2 * MAX_FAILOVERS - 1)}
    assert len(past.connections.total) == len(past.connections.times) == MAX_SAMPLES
    assert past.connections.with_sample(read_status(status(listeners=[]))).by_listener == {}


def test_takeovers_are_counted_by_periods() -> None:
    took = tuple(Failover(at=NOW - back, holder="n1") for back in (0, 9, 10, 25, 40, -5))
    assert count_failovers(took, NOW, periods=3, seconds=10.0) == [1, 1, 3]


# Words


@pytest.mark.parametrize(
    ("seconds", "said"),
    [
        (None, ""),
        (float("inf"), ""),
        (-3, "0 s"),
        (59.9, "59 s"),
        (60, "1 min"),
        (3661, "1 h 1 min"),
        (90000, "1 d 1 h"),
    ],
)
def test_durations_are_said_in_two_units(seconds: float | None, said: str) -> None:
    assert format_duration(seconds) == said


def test_unknown_or_impossible_values_are_left_out() -> None:
    assert [format_milliseconds(None), format_milliseconds(float("nan")), format_time(None), format_time(1e300)] == [
        ""
    ] * 4
    assert [format_milliseconds(0.25), format_milliseconds(1234), format_milliseconds(12_000)] == [
        "0.2 ms",
        "1,234 ms",
        "12 s",
    ]
    assert format_time(NOW) == "2027-01-15 08:00:00 UTC"


def test_lost_quorum_is_one_problem_with_its_effects() -> None:
    lost = election(member("n1"), member("n2", state="unreachable"), waiting={"members": [{"name": "n2"}]})
    said = status(elections=[lost], vips=[vip(holder=None)])
    (problem,) = seen(said).problems
    assert [problem.what, *problem.effects] == degraded(said)


def test_standbys_failed_listener_follows_from_the_backends() -> None:
    failed = listener(0, [backend(**DOWN)], problem="all its backends are down")
    standby = status(node="n2", listeners=[failed | {"backends": []}])
    report = report_of(read_status(standby), History(began_at=NOW).past())
    assert len(seen(status(listeners=[failed]), report).problems) == 1


def test_nodes_share_a_dead_backend_in_any_words() -> None:
    def lose_backend(node, reason):
        down = listener(0, [backend(is_up=False, reason=reason)], problem="no backend is up")
        return status(node=node, listeners=[down], groups=[{"name": "vip0", "problem": "no backend is up"}])

    other = report_of(read_status(lose_backend("n2", "timeout")), History(began_at=NOW).past())
    (problem,) = seen(lose_backend("n1", "refused"), decode_report(encode_report(other))).problems
    assert (problem.nodes, len(problem.effects)) == (("n1", "n2"), 3)
    assert "timeout" in problem.effects[-1]


def test_nodes_may_list_shared_backends_in_any_order() -> None:
    listeners = [listener(number, [backend(**DOWN)]) for number in range(3)]
    other = report_of(read_status(status(node="n2", listeners=listeners[::-1])), History(began_at=NOW).past())
    (problem,) = seen(status(listeners=listeners), other).problems
    assert (problem.nodes, problem.is_urgent, len(problem.effects)) == (("n1", "n2"), True, 2)


@pytest.mark.parametrize("circle", ["ab", "abc"])
def test_problems_that_explain_each_other_do_not_all_vanish(circle) -> None:
    pairs = zip(circle, circle[1:] + circle[0], strict=True)
    reports = [Report(node=f"n-{what}", problems=(Problem(what, effects=(effect,)),)) for what, effect in pairs]
    assert seen(status(), *reports).problems


def test_remedy_for_a_drain_names_the_node() -> None:
    """People read it on other nodes too, where the command would undo nothing."""
    drained = status(node="n2", is_drained=True, groups=[{"name": "vip0", "problem": "this node is drained"}])
    (problem,) = report_of(read_status(drained), History(began_at=NOW).past()).problems
    assert "`kubevip drain --undo n2`" in problem.remedy


def test_report_of_an_earlier_release_adds_no_second_problem() -> None:
    said = status(**TROUBLES["silent member"])
    (own,) = seen(said).problems
    (merged,) = seen(said, Report(node="n3", problems=(own._replace(subject="", nodes=()),))).problems
    assert merged.nodes == ("n1", "n3")
