"""The comparison of a node's history with what the client saw."""

import pytest

from kubevip.status import HistoryRow
from kubevip_lab._chaos.audit import Outage, find_outages, find_untruth
from kubevip_lab._watch.measure import Stretch

STARTED = HistoryRow(time=0.0, kind="daemon")


def failover(outage_ms, holder="n2"):
    return HistoryRow(time=30.0, kind="failover", message="moved", groups=("web",), holder=holder, outage_ms=outage_ms)


@pytest.mark.parametrize(
    ("records", "untruth"),
    [
        ([failover((9000.0, 500.0))], ""),
        ([failover((8000.0,))], "n2 recorded `moved`, but the client saw an outage of 10.0 s"),
        ([failover(())], "n2 recorded `moved`, but the client saw an outage of 10.0 s"),
        ([], "n2 has no record of an outage of 10.0 s of group web"),
        ([failover((), holder="n3")], "n2 recorded `moved`, but n3 never answered"),
        ([STARTED._replace(time=25.0), failover((1.0,))], ""),
        ([HistoryRow(time=23.0, kind="health", groups=("web",))], ""),
    ],
)
def test_audit_compares_records_with_an_outage_of_ten_seconds(records, untruth):
    stretches = [Stretch(address="a", host="n1", start=1, end=20), Stretch(address="a", host="n2", start=30, end=40)]
    outages = [*find_outages(stretches, {"a": "web"})]
    assert find_untruth("n2", [STARTED, *records], outages, {("n1", "web"), ("n2", "web")}, since=0.0) == untruth


@pytest.mark.parametrize(("outage_ms", "is_true"), [((), True), ((9500.0,), True), ((300.0,), False)])
def test_audit_lets_a_frozen_node_state_no_wrong_length(outage_ms, is_true):
    stretches = [Stretch(address="a", host="n1", start=1, end=20), Stretch(address="a", host="n2", start=30, end=40)]
    outages = [*find_outages(stretches, {"a": "web"})]
    records = [STARTED, HistoryRow(time=29.7, kind="daemon", why="frozen"), failover(outage_ms)]
    assert is_true != bool(find_untruth("n2", records, outages, {("n2", "web")}, since=0.0, thawed_at=[29.6]))


@pytest.mark.parametrize(("stopped_at", "is_true"), [(30.4, True), (33.0, False)])
def test_audit_may_miss_a_holder_that_stops_at_once(stopped_at, is_true):
    records = [STARTED, failover((500.0,)), HistoryRow(time=stopped_at, kind="daemon")]
    assert is_true != bool(find_untruth("n2", records, [], set(), since=0.0))


def test_audit_tells_two_failovers_in_one_second_apart():
    times = {"n1": (1, 20), "n2": (30, 30.4)}
    stretches = [Stretch(address="a", host=host, start=start, end=end) for host, (start, end) in times.items()]
    stretches.append(Stretch(address="a", host="n2", start=30.7, end=40))
    records = [STARTED, failover((10_000.0,)), failover((300.0,))._replace(time=30.7)]
    assert not find_untruth("n2", records, [*find_outages(stretches, {"a": "web"})], {("n2", "web")}, since=0.0)


def test_audit_tells_a_start_from_the_end_of_a_freeze():
    stretches = [Stretch(address="a", host="n1", start=1, end=20), Stretch(address="a", host="n2", start=30, end=40)]
    outages = [*find_outages(stretches, {"a": "web"})]
    records = [STARTED, STARTED._replace(time=29.0), failover((95.0,))]
    assert not find_untruth("n2", records, outages, {("n2", "web")}, since=0.0, thawed_at=[29.6])


@pytest.mark.parametrize(("seconds", "is_true"), [(0.1, False), (10, True), (20, True), (999, False)])
def test_audit_of_a_shared_record_demands_only_the_outage_that_the_node_witnessed(seconds, is_true):
    starts = {"web": 10, "db": 20}
    outages = [Outage(group=group, holder="n2", start=at, end=30, held_until=40) for group, at in starts.items()]
    records = [STARTED, STARTED._replace(time=12.0), failover((1000 * seconds,))._replace(groups=("web", "db"))]
    assert is_true != bool(find_untruth("n2", records, outages, {("n2", "web"), ("n2", "db")}, since=0.0))
