"""A node's decisions about a group, as a table: no etcd, no clock."""

from __future__ import annotations

import math
from types import SimpleNamespace

import pytest

from kubevip import Lease, Placement
from kubevip_election_etcd._client.values import Deleted, KeyValue
from kubevip_election_etcd._driver.reporter import Reporter
from kubevip_election_etcd._election.keys import Keys, read_value, write_value
from kubevip_election_etcd._election.participant import (
    PREFERENCE_SECONDS,
    REQUEUE_SECONDS,
    UNFIT_MOVE_SECONDS,
    UNFIT_SUCCESSOR_SECONDS,
    CheckSpace,
    HandOver,
    Join,
    Leave,
    Participant,
    Space,
    Stay,
)
from kubevip_election_etcd._election.queue import Candidate
from kubevip_election_etcd._election.table import GroupTable

pytestmark = pytest.mark.on_asyncio

KEYS = Keys(prefix="/kubevip")
LEASES = {f"n{number}": number for number in range(1, 10)}


class Store:
    """The line of the group "api", and the participant of node n1."""

    def __init__(self, placement: Placement | None = None, *, fitness: int = 100) -> None:
        self.table, self.revision = GroupTable("n1", KEYS), 0
        self.table.set_lease(LEASES["n1"])
        self.mine.become_candidate(placement or Placement(), fitness, 0.0)

    @property
    def mine(self) -> Participant:
        return self.table["api"]

    def join(self, node: str, said: str = "") -> int:
        self.revision += 1
        key = KEYS.candidate("api", LEASES[node])
        found = KeyValue(key=key, value=(said or node).encode(), created=self.revision, lease=LEASES[node])
        assert self.table.change(found) == "api"
        return self.revision

    def leave(self, node: str) -> None:
        assert self.table.change(Deleted(key=KEYS.candidate("api", LEASES[node]))) == "api"

    def ask_for(self, node: str) -> None:
        key = KeyValue(key=KEYS.move("api"), value=node.encode(), created=1, lease=LEASES["n9"])
        assert self.table.change(key) == "api"


def test_node_holds_when_all_before_it_have_left() -> None:
    store = Store()
    assert store.mine.decide(0) == Join()
    store.join("n2")
    mine = store.join("n1")
    store.join("n3")
    assert (store.mine.decide(0), store.mine.created) == (Stay(), 0)
    store.leave("n2")
    assert (store.mine.decide(1), store.mine.created) == (Stay(), mine)
    store.leave("n1")
    assert (store.mine.created, store.mine.decide(2)) == (0, Join())


def test_node_leaves_the_line_when_it_stands_no_more() -> None:
    store = Store()
    mine = store.join("n1")
    store.mine.decide(0)
    store.mine.withdraw()
    assert (store.mine.created, store.mine.decide(0), store.mine.is_idle) == (0, Leave(created=mine), False)
    store.leave("n1")
    assert (store.mine.decide(0), store.mine.is_idle) == (Stay(), True)


def test_node_never_holds_on_a_key_that_is_to_go() -> None:
    store = Store(Placement(prefer=("n2",)))
    store.join("n3")
    mine = store.join("n1")
    store.join("n2")
    assert store.mine.decide(0) == Leave(created=mine)  # to the end: n2 is to be next
    store.leave("n3")
    assert (store.mine.decide(0), store.mine.created) == (Leave(created=mine), 0)
    store.leave("n1")
    assert store.mine.decide(0) == Join()


def test_nodes_that_disagree_go_back_only_now_and_then() -> None:
    store = Store(Placement(prefer=("n2",)))
    for node in ("n3", "n1", "n2"):
        store.join(node)
    assert isinstance(store.mine.decide(0), Leave)
    for node in ("n1", "n2"):
        store.leave(node)
        store.join(node)
    assert store.mine.decide(0.1) == Stay(until=REQUEUE_SECONDS)
    store.leave("n3")  # nobody holds: this is no time to be polite
    assert store.mine.decide(0.2) == Stay()
    assert store.mine.created


def test_node_lets_preferred_ones_go_first_where_nobody_stands() -> None:
    store = Store(Placement(prefer=("n2", "n3", "n1")))
    assert store.mine.decide(0) == Stay(until=2 * PREFERENCE_SECONDS)
    assert store.mine.decide(2 * PREFERENCE_SECONDS) == Join()
    store.join("n3")
    assert store.mine.decide(0) == Join()


def test_node_says_how_fit_it_is() -> None:
    store = Store(fitness=25)
    store.join("n1")
    assert store.mine.decide(0) == Join()
    store.leave("n1")
    store.join("n1", "n1 25")
    assert store.mine.decide(0) == Stay()


def test_unfit_holder_gives_the_group_to_a_fitter_one_at_times() -> None:
    store = Store()
    mine = store.join("n1")
    store.join("n2", "n2 0")
    store.mine.decide(0)
    store.mine.fitness = 0
    store.table.change(KeyValue(key=KEYS.candidate("api", 1), value=b"n1 0", created=mine, lease=1))
    assert store.mine.decide(1) == Stay()  # nobody is any better
    store.join("n3")
    assert store.mine.decide(1) == Stay()  # n2 is next, and has to go back first
    store.leave("n2")
    assert store.mine.decide(2) == HandOver(why="is unfit")
    assert store.mine.decide(3) == HandOver(why="is unfit")
    store.mine.let_go()
    assert (store.mine.decide(3), store.mine.created) == (Leave(created=mine), 0)
    for node in ("n1", "n3"):
        store.leave(node)
    store.join("n1", "n1 0")
    assert store.mine.decide(4) == Stay()  # nobody else is there
    store.join("n3")
    assert store.mine.decide(4) == Stay(until=2 + UNFIT_MOVE_SECONDS)


def test_holder_gives_the_group_back_to_a_preferred_node() -> None:
    store = Store(Placement(prefer=("n2",), fail_back_seconds=60.0))
    store.join("n1")
    assert store.mine.decide(1) == Stay()
    store.join("n2", "n2 0")
    assert store.mine.decide(2) == Stay(until=math.inf)
    store.leave("n2")
    store.join("n2")
    assert store.mine.decide(10) == Stay(until=70)
    assert store.mine.decide(70) == HandOver(why="preferred")


def test_holder_gives_the_group_to_the_node_that_was_asked_for() -> None:
    store = Store()
    store.join("n1")
    store.join("n2")
    store.mine.decide(0)
    store.ask_for("n3")
    assert store.mine.decide(0) == Stay()
    store.join("n3")
    assert store.mine.decide(0) == Stay()
    store.leave("n2")
    assert store.mine.decide(0) == HandOver(why="moved")


def test_move_is_refused_to_a_node_that_would_give_it_away() -> None:
    store = Store()
    for node, said in (("n1", "n1"), ("n2", "n2 25"), ("n3", "n3 0")):
        store.join(node, said)
    assert store.mine.refusal("n1") == ""
    assert "cannot hold all its addresses" in store.mine.refusal("n2")
    assert "is unfit for it, or drained" in store.mine.refusal("n3")
    assert store.mine.refusal("n4") == "n4 is not a candidate for it"


@pytest.mark.parametrize(
    ("fitness", "is_drained", "why"),
    [(100, False, "n1 is gone"), (0, False, "n1 is unfit"), (0, True, "n1 was drained"), (2, True, "n1 was drained")],
)
@pytest.mark.anyio
async def test_next_holder_reads_the_cause_from_the_last_key(fitness, is_drained, why) -> None:
    reports = []
    participant = Participant("n2")
    participant.key = b"2"
    participant.become_candidate(Placement(), 100, 0)
    value = write_value("n1", fitness, is_drained=is_drained)
    assert read_value(value) == ("n1", fitness)
    participant.queue.by_key[b"1"] = Candidate.of(SimpleNamespace(key=b"1", value=value, created=1))
    participant.queue.by_key[b"2"] = Candidate(key=b"2", node="n2", fitness=100, created=2)
    reporter = Reporter(
        SimpleNamespace(group="web", shares_lease=True, report=reports.append),
        participant,
        {},
        lambda group: participant.queue.first,
    )
    lease = Lease(math.inf)
    reporter.report_leadership(lease)
    del participant.queue.by_key[b"1"]
    participant.decide(1)
    reporter.report_leadership(lease)
    assert reports[-1].cause.why == why


FULL = Space(is_full=True)


@pytest.mark.parametrize(
    ("fitness", "is_drained", "waiting", "after_seconds"),
    [
        (0, False, ["n2"], 0),
        (2, True, ["n2"], 0),
        (0, False, ["n2 0", "n3"], 0),  # n2 cannot go to the end, but hands the group on
        (0, False, ["n2 0"], UNFIT_SUCCESSOR_SECONDS),
        (0, True, ["n2 0"], None),
        (0, False, ["n2 00"], None),  # n2 is drained
        (25, False, ["n2"], None),
        (0, False, [], None),
    ],
)
def test_holder_goes_by_its_real_fitness_in_a_full_etcd(fitness, is_drained, waiting, after_seconds) -> None:
    store = Store()
    store.join("n1")
    for value in waiting:
        store.join(value.split()[0], value)
    store.mine.decide(-100)
    store.mine.fitness = fitness
    store.mine.is_drained = is_drained
    handovers = (now for now in range(100) if isinstance(store.mine.decide(now, FULL), HandOver))
    assert next(handovers, None) == after_seconds


def test_waiting_node_keeps_its_place_in_a_full_etcd() -> None:
    store = Store(Placement(prefer=("n2",)))
    for node in ("n3", "n1", "n2"):
        store.join(node)
    store.mine.fitness = 60
    assert store.mine.decide(0, FULL) == Stay()
    store.leave("n3")
    assert store.mine.decide(1, FULL) == Stay()
    assert store.mine.created


def test_failback_waits_until_etcd_is_known_to_have_space() -> None:
    store = Store(Placement(prefer=("n2",), fail_back_seconds=5.0))
    store.join("n1")
    store.mine.decide(0)
    store.join("n2")
    assert store.mine.decide(1, Space(checked_at=0)) == Stay(until=6)
    assert store.mine.decide(6, Space(checked_at=5)) == CheckSpace()
    assert store.mine.decide(7, FULL) == Stay()
    assert store.mine.decide(8, Space(checked_at=8)) == HandOver(why="preferred")


def test_unfit_successor_gets_its_own_time_in_a_full_etcd() -> None:
    store = Store(fitness=0)
    for node in ("n2", "n1", "n3"):
        store.join(node, f"{node} 0")
    store.mine.decide(-100, FULL)
    store.leave("n2")
    assert store.mine.decide(0, FULL) == Stay(until=UNFIT_SUCCESSOR_SECONDS)
