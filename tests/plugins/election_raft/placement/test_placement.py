"""Where the leader places groups, by the offers of members."""

from __future__ import annotations

from kubevip_election_raft._consensus.choices.placement import LiveMember, Placer
from kubevip_election_raft._consensus.values.entries import Placed, Process
from kubevip_election_raft._consensus.values.messages import Offer, Offers
from kubevip_election_raft._consensus.values.sizes import NEW_GROUPS_PER_BATCH

NAMES = ("n1", "n2", "n3")


def stands(*names: str, prefer: tuple[str, ...] = ()) -> dict[str, LiveMember]:
    offers = Offers(version=1, offers=(Offer(group="g", prefer=prefer),))
    return {name: LiveMember.of(Process(name=name, incarnation=1), offers) for name in names}


def decide(placer: Placer, there: dict[str, LiveMember], now: float) -> list[str]:
    def name_of(placed: Placed) -> str:
        return placed.process.name if placed.process is not None else ""

    return [name_of(placed) for placed in placer.decide(there, lambda process: "", now)]


def placer() -> Placer:
    return Placer(own="n1", order=NAMES, settle_seconds=0.05, prefer_seconds=0.5)


def test_group_is_placed_at_once_when_all_are_candidates() -> None:
    assert decide(placer(), stands(*NAMES), 1.0) == ["n1"]
    waits = placer()
    assert decide(waits, stands("n1", "n2"), 1.0) == []
    assert waits.review_at == 1.05
    assert decide(waits, stands("n1", "n2"), 1.05) == ["n1"]


def test_new_group_waits_briefly_for_a_preferred_member() -> None:
    for prefer in (("n3",), ("n3", "n1")):
        waits = placer()
        there = stands("n1", "n2", prefer=prefer)
        assert decide(waits, there, 1.0) == decide(waits, there, 1.4) == []
        assert waits.review_at == 1.5
        assert decide(waits, there | stands("n3", prefer=prefer), 1.4) == ["n3"]
    never = placer()
    assert decide(never, stands("n1", "n2", prefer=("n3",)), 1.0) == []
    assert decide(never, stands("n1", "n2", prefer=("n3",)), 1.5) == ["n1"]


def test_new_group_waits_for_no_less_preferred_member() -> None:
    for prefer in (("n1", "n3"), ("n9",), ("n2",)):
        waits = placer()
        assert decide(waits, stands("n1", "n2", prefer=prefer), 1.0) == []
        assert waits.review_at == 1.05


def test_many_new_groups_wait_longer_for_a_slow_member() -> None:
    offers = Offers(version=1, offers=tuple(Offer(group=f"g{number}") for number in range(300)))
    there = {name: LiveMember.of(Process(name=name, incarnation=1), offers) for name in NAMES}
    waits = placer()
    assert decide(waits, {"n1": there["n1"]}, 1.0) == decide(waits, {"n1": there["n1"]}, 1.3) == []
    assert waits.review_at < 1.4
    assert decide(waits, there, 1.3).count("n3") == NEW_GROUPS_PER_BATCH // 3
