"""`kubevip history --all` shows each event once."""

from kubevip.status import HistoryRow
from kubevip_commands._history.merging import merge

SEEN = HistoryRow(time=10.0, kind="failover", message="moved", groups=("web",), holder="n2")
MEASURED = SEEN._replace(time=10.1, message="moved; outage 190 ms")


def test_failover_has_the_record_of_the_new_holder():
    assert merge({"n1": [SEEN], "n2": [MEASURED], "n3": [SEEN._replace(time=10.2)]}) == [(MEASURED, ["n1", "n2", "n3"])]


def test_repeated_and_distant_events_stay_apart():
    again = SEEN._replace(time=11.0)
    later = SEEN._replace(time=60.0)
    assert merge({"n1": [SEEN, again], "n3": [later]}) == [(SEEN, ["n1"]), (again, ["n1"]), (later, ["n3"])]


def test_other_records_merge_only_with_the_same_message():
    started = [HistoryRow(time=1.0, kind="daemon", message=f"started on n{number}") for number in (1, 2)]
    silent = HistoryRow(time=2.0, kind="member", message="n3 stopped responding")
    merged = merge({"n1": [started[0], silent], "n2": [started[1], silent]})
    assert [nodes for _, nodes in merged] == [["n1"], ["n2"], ["n1", "n2"]]


def test_each_node_keeps_its_reason_for_a_missing_holder():
    drained = HistoryRow(time=1.0, kind="unheld", message="this node is drained", groups=("web",))
    unfit = drained._replace(message="this node is unfit")
    assert merge({"n1": [drained], "n2": [unfit], "n3": [drained]}) == [(drained, ["n1", "n3"]), (unfit, ["n2"])]


def test_same_words_about_other_groups_stay_apart():
    web = HistoryRow(time=1.0, kind="unheld", message="a and 1 more", groups=("a", "web"))
    assert len(merge({"n1": [web], "n2": [web._replace(groups=("a", "db"))]})) == 2
