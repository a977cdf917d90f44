"""Where the leader places a group of which not everybody can hold everything."""

from __future__ import annotations

import pytest
from attrs import evolve

from kubevip_election_raft._consensus.choices.placement import UNFIT_MOVE_SECONDS, Condition, LiveMember, Placer
from kubevip_election_raft._consensus.values.entries import Entry, Place, Placed, Process
from kubevip_election_raft._consensus.values.messages import Offer, Offers

NAMES = ("n1", "n2", "n3")
PROCESSES = {name: Process(name=name, incarnation=1) for name in NAMES}


def is_there(process: Process) -> str:
    return ""


def stands(*fitness: int, prefer: tuple[str, ...] = (), fail_back: float | None = None) -> dict[str, LiveMember]:
    return {
        name: LiveMember.of(
            PROCESSES[name],
            Offers(version=1, offers=(Offer(group="g", fitness=value, prefer=prefer, fail_back_seconds=fail_back),)),
        )
        for name, value in zip(NAMES, fitness, strict=True)
    }


def mark(there: dict[str, LiveMember], name: str, **changes: bool) -> dict[str, LiveMember]:
    return there | {name: evolve(there[name], **changes)}


def held_by_n1() -> Placer:
    placer = Placer(own="n1", order=NAMES)
    placer.record_placement(
        Entry(term=1, index=1, command=Place(placed=(Placed(group="g", process=PROCESSES["n1"]),))).placements
    )
    return placer


@pytest.mark.parametrize(
    ("fitness", "to", "why"),
    [
        ((0, 100, 100), "n2", "n1 is unfit"),
        ((0, 25, 100), "n3", "n1 is unfit"),
        ((0, 25, 0), "n2", "n1 is unfit"),
        ((25, 50, 0), "n2", "n1 cannot hold all of it"),
        ((2, 100, 0), "n2", "n1 cannot hold all of it"),
    ],
)
def test_group_goes_where_more_of_it_can_be_held(fitness: tuple[int, ...], to: str, why: str) -> None:
    assert held_by_n1().decide(stands(*fitness), is_there, 100.0) == (
        Placed(group="g", process=PROCESSES[to], why=why),
    )


def test_cordoned_holder_is_reported_as_drained() -> None:
    offers = Offers(version=1, offers=(Offer(group="g", fitness=2, is_drained=True),))
    live = stands(2, 100, 0) | {"n1": LiveMember.of(PROCESSES["n1"], offers)}
    assert [placed.why for placed in held_by_n1().decide(live, is_there, 100.0)] == ["n1 was drained"]


@pytest.mark.parametrize("fitness", [(0, 0, 0), (25, 25, 0), (25, 0, 25), (50, 100, 100), (100, 100, 100)])
def test_group_stays_when_no_member_is_fitter(fitness: tuple[int, ...]) -> None:
    assert held_by_n1().decide(stands(*fitness), is_there, 100.0) == ()


def test_group_leaves_an_unfit_holder_at_most_once_in_a_while() -> None:
    placer = held_by_n1()
    ((moved),) = placer.decide(stands(25, 100, 100), is_there, 100.0)
    placer.record_placement(Entry(term=1, index=2, command=Place(placed=(moved,))).placements)
    assert placer.decide(stands(25, 25, 100), is_there, 101.0) == ()
    assert placer.review_at == 100.0 + UNFIT_MOVE_SECONDS
    assert len(placer.decide(stands(25, 25, 100), is_there, placer.review_at)) == 1


def test_preferred_member_gets_no_group_back_when_less_fit() -> None:
    placer = held_by_n1()
    preferring = {"prefer": ("n2",), "fail_back": 0.0}
    assert placer.decide(stands(100, 25, 100, **preferring), is_there, 100.0) == ()
    (back,) = placer.decide(stands(100, 50, 100, **preferring), is_there, 200.0)
    assert (back.process, back.why) == (PROCESSES["n2"], "preferred")


@pytest.mark.parametrize("other", [(), ("n1",), ("n3", "n2")])
def test_group_fails_back_only_when_both_files_agree(other: tuple[str, ...]) -> None:
    """The files are changed one after the other, and that of n2 is the last."""
    placer = held_by_n1()
    new = stands(100, 100, 100, prefer=("n2",), fail_back=0.0)
    old = stands(100, 100, 100, prefer=other, fail_back=0.0)
    assert placer.decide(new | {"n2": old["n2"]}, is_there, 100.0) == ()
    assert placer.decide(new, is_there, 101.0) == (Placed(group="g", process=PROCESSES["n2"], why="preferred"),)


def test_group_fails_back_only_after_an_overload_has_ended() -> None:
    placer = held_by_n1()
    there = stands(100, 100, 100, prefer=("n2",), fail_back=5.0)
    overloaded = mark(there, "n2", condition=Condition.OVERLOADED)
    assert placer.decide(overloaded, is_there, 100.0) == placer.decide(overloaded, is_there, 200.0) == ()
    assert placer.decide(there, is_there, 201.0) == ()
    assert placer.decide(there, is_there, 206.0) == (Placed(group="g", process=PROCESSES["n2"], why="preferred"),)


@pytest.mark.parametrize("holder", ["none", "dead", "stopping", "unfit"])
@pytest.mark.parametrize(("fitness", "to"), [(100, "n3"), (25, "n2")])
def test_overloaded_member_gets_a_group_as_last_resort(holder: str, fitness: int, to: str) -> None:
    there = mark(stands(0, 100, fitness, prefer=("n2",)), "n2", condition=Condition.OVERLOADED)
    there = mark(there, "n1", is_leaving=holder == "stopping")
    if holder == "dead":
        del there["n1"]
    placer = Placer(own="n3", order=NAMES) if holder == "none" else held_by_n1()
    (placed,) = placer.decide(there, lambda process: "died", 100.0)
    assert placed.process == PROCESSES[to]


def test_hung_holder_gives_no_group_to_an_overloaded_member() -> None:
    there = mark(mark(stands(100, 100, 0), "n1", condition=Condition.HUNG_DISK), "n2", condition=Condition.OVERLOADED)
    assert held_by_n1().decide(there, is_there, 100.0) == ()


def test_leader_refuses_a_move_to_a_less_fit_member() -> None:
    refusal = held_by_n1().refusal
    assert refusal("g", "n2", stands(100, 0, 0)) == "n2 is unfit for g, or drained, and would give it away again"
    assert refusal("g", "n2", stands(100, 25, 0)) == "n2 cannot hold all of g, and would give it away again"
    assert refusal("g", "n2", stands(25, 25, 0)) == ""
    assert refusal("g", "n2", stands(0, 0, 0)) == ""
