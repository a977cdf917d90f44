"""The comparison of a node's history with what the client saw."""

import pytest

from kubevip.status import HistoryRow
from kubevip_lab._chaos.audit import Outage, find_outages, find_untruth
from kubevip_lab._watch.measure import Stretch

STARTED = HistoryRow(time=0.0, kind="daemon")
MISSING = "n2 has no record of an outage of 10.0 s of group web"


def failover(outage_ms, holder="n2"):
    return HistoryRow(time=30.0, kind="failover", message="moved", groups=("web",), holder=holder, outage_ms=outage_ms)


@pytest.mark.parametrize(
    ("records", "untruth"),
    [
        ([failover((9000.0, 500.0))], ""),
        ([failover((300.0,))], ""),
        ([failover((99_000.0,))], ""),
        ([failover(())], ""),
        ([failover(())._replace(time=35.0)], MISSING),
        ([], MISSING),
        ([failover((), holder="n3")], "n2 recorded `moved`, but n3 never answered"),
        ([STARTED._replace(time=25.0)], ""),
        ([HistoryRow(time=23.0, kind="health", groups=("web",))], ""),
    ],
)
def test_audit_compares_records_with_an_outage_of_ten_seconds(records, untruth):
    stretches = [Stretch(address="a", host="n1", start=1, end=20), Stretch(address="a", host="n2", start=30, end=40)]
    outages = [*find_outages(stretches, {"a": "web"})]
    assert find_untruth("n2", [STARTED, *records], outages, {("n1", "web"), ("n2", "web")}, since=0.0) == untruth


@pytest.mark.parametrize(
    ("why", "thawed_at", "untruth"),
    [("frozen", [29.6], MISSING), ("frozen", [], ""), ("", [29.6], "")],
    ids=["frozen by the lab", "overloaded", "restarted"],
)
def test_audit_demands_a_record_after_a_freeze_by_the_lab(why, thawed_at, untruth):
    outages = [Outage(group="web", holder="n2", start=20, end=30, held_until=40)]
    records = [STARTED, HistoryRow(time=29.7, kind="daemon", why=why)]
    assert find_untruth("n2", records, outages, {("n2", "web")}, since=0.0, thawed_at=thawed_at) == untruth


@pytest.mark.parametrize(("next_at", "group", "is_true"), [(32, "web", True), (36, "web", False), (32, "db", False)])
def test_standby_may_name_a_holder_that_is_soon_replaced(next_at, group, is_true):
    first = failover((), holder="n3")._replace(groups=("web", "db"))
    second = failover((), holder="n4")._replace(time=next_at, groups=(group,))
    held = {("n3", "db"), ("n4", group)}
    assert is_true != bool(find_untruth("n2", [STARTED, first, second], [], held, since=0.0))


@pytest.mark.parametrize(("stopped_at", "is_true"), [(30.4, True), (33.0, False)])
def test_audit_may_miss_a_holder_that_stops_at_once(stopped_at, is_true):
    records = [STARTED, failover((500.0,)), HistoryRow(time=stopped_at, kind="daemon")]
    assert is_true != bool(find_untruth("n2", records, [], set(), since=0.0))
