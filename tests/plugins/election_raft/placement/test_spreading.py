"""Members that hold little get their share."""

from __future__ import annotations

from collections import Counter

import pytest

from kubevip_election_raft._consensus.choices.placement import LiveMember, Placer
from kubevip_election_raft._consensus.choices.spreading import SETTLED_SECONDS, Spreader
from kubevip_election_raft._consensus.values.entries import Entry, Place, Placed, Process
from kubevip_election_raft._consensus.values.messages import Offer, Offers


def stand(name: str, fitness: dict[str, int], heavy: str = "") -> LiveMember:
    offers = tuple(Offer(group=it, fitness=value, weight=3 if it == heavy else 1) for it, value in fitness.items())
    return LiveMember.of(Process(name=name, incarnation=1), Offers(version=1, offers=offers))


def spread(placer: Placer, *stands: LiveMember, seconds: float = 60.0) -> None:
    """Let a leader spread the groups for a while."""
    spreader = Spreader()
    by_name = {it.process.name: it for it in stands}
    now = 0.0
    index = 1
    while now < seconds:
        for placed in spreader.decide(placer, by_name, now):
            index += 1
            placer.record_placement(Entry(term=1, index=index, command=Place(placed=(placed,))).placements)
        now = max(now + 0.05, spreader.review_at)


def held_by(first: LiveMember) -> Placer:
    """Return the decisions of a leader that placed everything on the first member."""
    placer = Placer(own=first.process.name, order=())
    for group in first.offers:
        placer.record_placement(
            Entry(term=1, index=1, command=Place(placed=(Placed(group=group, process=first.process),))).placements
        )
    return placer


@pytest.mark.computing
def test_thousand_groups_are_spread_over_fifty_members() -> None:
    groups = {f"g{number}": 100 for number in range(1000)}
    stands = [stand(f"n{number}", groups) for number in range(50)]
    placer = held_by(stands[0])
    spread(placer, *stands, seconds=SETTLED_SECONDS - 0.1)
    assert placer.held["n0"] == 1000
    spread(placer, *stands)
    assert {placer.held[it.process.name] for it in stands} == {20}


def test_group_goes_only_where_all_of_it_can_be_held() -> None:
    """As with Services of the policy Local: to the members with endpoints."""
    first = stand("n1", {"a": 100, "b": 100, "c": 100, "d": 100})
    second = stand("n2", {"a": 0, "b": 0, "c": 100, "d": 100})
    third = stand("n3", dict.fromkeys("abcd", 0))
    placer = held_by(first)
    spread(placer, first, second, third)
    assert placer.held == Counter(n1=2, n2=2)
    assert {placer.wanted[group].process.name for group in "cd"} == {"n2"}


@pytest.mark.parametrize("difference", [{"prefer": ("n1",)}, {"weight": 3}])
def test_group_is_not_spread_while_the_two_files_differ(difference) -> None:
    offers = Offers(version=1, offers=tuple(Offer(group=group, **difference) for group in "abcd"))
    placer = held_by(first := LiveMember.of(Process(name="n1", incarnation=1), offers))
    spread(placer, first, stand("n2", dict.fromkeys("abcd", 100)))
    assert placer.held == Counter(n1=4)


def test_one_group_stays_where_it_is() -> None:
    placer = held_by(stand("n1", {"a": 100}))
    spread(placer, stand("n1", {"a": 100}), stand("n2", {"a": 100}))
    assert placer.held["n1"] == 1


def test_heavy_group_counts_for_several() -> None:
    groups = dict.fromkeys("abcd", 100)
    first = stand("n1", groups, heavy="a")
    second = stand("n2", groups, heavy="a")
    placer = held_by(first)
    spread(placer, first, second)
    assert {group: placer.wanted[group].process.name for group in groups} == {
        "a": "n2",
        "b": "n1",
        "c": "n1",
        "d": "n1",
    }


@pytest.mark.parametrize(("others", "was_drained", "moves"), [(4, False, False), (4, True, True), (40, False, True)])
def test_few_groups_of_others_move_no_held_group(others, was_drained, moves) -> None:
    """Each member has had its share. Then groups appear that only the first one can hold."""
    both = {"services": 100, "agent": 100}
    first = stand("n1", both)
    second = stand("n2", both)
    placer = held_by(stand("n1", {"services": 100}))
    spreader = Spreader()

    def place(group, member):
        placed = Placed(group=group, process=member.process)
        placer.record_placement(Entry(term=1, index=2, command=Place(placed=(placed,))).placements)

    place("agent", second)
    assert not spreader.decide(placer, {"n1": first, "n2": second}, 0.0)
    first = stand("n1", both | {f"local{number}": 100 for number in range(others)})
    for group in first.offers.keys() - both.keys():
        place(group, first)
    if was_drained:
        assert not spreader.decide(placer, {"n1": first, "n2": stand("n2", dict.fromkeys(both, 0))}, 1.0)
    assert bool(spreader.decide(placer, {"n1": first, "n2": second}, 60.0)) == moves


@pytest.mark.parametrize("moved", ["ab", "abcd"])
def test_group_stays_where_an_operator_has_moved_it(moved) -> None:
    """Only the log says so, which an earlier leader or release may have written."""
    groups = dict.fromkeys("abcd", 100)
    first = stand("n1", groups)
    placer = held_by(first)
    placed = tuple(Placed(group=group, process=first.process, why="moved") for group in moved)
    placer.record_placement(Entry(term=1, index=2, command=Place(placed=placed)).placements)
    spread(placer, first, stand("n2", groups))
    assert {group for group in groups if placer.wanted[group].process == first.process} == set(moved)
