"""The promise rule: a voter's promises and refusals, and the lease that a holder gets from them."""

from __future__ import annotations

import math

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.promise.voter_side import Promises
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.voter import Voter
from kubevip_election_raft._consensus.values.addresses import write_sorted_lines
from kubevip_election_raft._consensus.values.continuation import Promised
from kubevip_election_raft._consensus.values.entries import Grant, HardState, Placement, Process, Snapshot
from kubevip_election_raft._consensus.values.messages import Claim, PromiseRequest, PromiseResponse, Refusal
from kubevip_election_raft._consensus.values.ready import Failover
from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO, Timing

A1 = Process(name="a", incarnation=1)
A2 = Process(name="a", incarnation=2)
B1 = Process(name="b", incarnation=1)
P = 0.18
TAKEOVER = Failover(why="first", silent_since=None, stood_at=0.0)


def grant(index: int) -> Grant:
    return Grant(term=1, index=index)


def ask(index: int, seconds: float = P, round_: int = 1, groups: tuple[str, ...] = ("g",)) -> PromiseRequest:
    claims = tuple(Claim(group=group, grant=grant(index)) for group in groups)
    return PromiseRequest(round=round_, seconds=seconds, claims=claims)


def is_given(promises: Promises, process: Process, request: PromiseRequest, now: float) -> bool:
    response = promises.ask(process, request, {}, now)
    return response is not None and response.refused == ()


def promised_to(process: Process, index: int, now: float = 0.0) -> Promises:
    promises = Promises(silent_until=-math.inf)
    assert is_given(promises, process, ask(index), now)
    return promises


@pytest.mark.parametrize(
    ("process", "index", "is_good"),
    [
        pytest.param(A1, 5, True, id="the same process and grant"),
        pytest.param(A1, 6, True, id="a newer grant of the same process"),
        pytest.param(A1, 4, False, id="an older grant of the same process"),
        pytest.param(A2, 6, False, id="another run of the same member"),
        pytest.param(B1, 6, False, id="another member"),
    ],
)
def test_voter_keeps_its_promise_while_it_runs(process: Process, index: int, is_good: bool) -> None:
    response = promised_to(A1, 5).ask(process, ask(index), {}, 0.1)
    assert response is not None
    assert (response.refused == ()) == is_good
    if process != A1:
        assert response.refused[0].wait_seconds == pytest.approx(P - 0.1)


@pytest.mark.parametrize(("now", "is_over"), [(P - 1e-9, False), (P, True)])
def test_promise_ends_on_the_voters_own_clock(now: float, is_over: bool) -> None:
    assert is_given(promised_to(A1, 5), B1, ask(6), now) == is_over


def test_renewal_counts_from_its_receipt() -> None:
    promises = promised_to(A1, 5)
    promises.ask(A1, ask(5, round_=2), {}, 0.1)
    assert promises.holder("g", 0.1 + P - 1e-9) == A1
    assert promises.holder("g", 0.1 + P) is None


def test_shorter_promise_does_not_end_a_longer_one() -> None:
    promises = Promises(silent_until=-math.inf)
    promises.ask(A1, ask(5, seconds=1.0), {}, 0.0)
    promises.ask(A1, ask(6, seconds=0.1, round_=2), {}, 0.2)
    assert promises.holder("g", 0.99) == A1


def test_voter_promises_each_group_by_itself() -> None:
    promises = promised_to(A1, 5)
    response = promises.ask(B1, ask(6, groups=("f", "g", "h")), {}, 0.08)
    assert response is not None
    (refusal,) = response.refused
    assert refusal.group == "g"
    assert refusal.wait_seconds == pytest.approx(0.1)
    assert [promises.holder(group, 0.1) for group in ("f", "g", "h")] == [B1, A1, B1]


def test_voter_refuses_a_grant_older_than_the_agreed_one() -> None:
    promises = Promises(silent_until=-math.inf)
    agreed = {"g": Placement(process=B1, grant=grant(7))}
    assert promises.ask(A1, ask(6), agreed, 0.0) == PromiseResponse(
        round=1, incarnation=1, refused=(Refusal(group="g"),)
    )
    assert is_given(promises, B1, ask(7), 0.0)


def test_voter_ignores_a_request_older_than_the_newest() -> None:
    promises = Promises(silent_until=-math.inf)
    promises.ask(A1, ask(5, round_=9), {}, 0.0)
    assert promises.ask(A1, ask(5, round_=8), {}, 0.1) is None
    assert promises.ask(Process(name="a", incarnation=0), ask(5, round_=99), {}, 0.1) is None


@pytest.mark.parametrize(
    ("process", "index", "is_free"),
    [(A1, 5, True), (A1, 6, True), (A1, 4, False), (A2, 5, False), (B1, 5, False)],
)
def test_promise_is_released_only_by_its_holder_and_grant(process: Process, index: int, is_free: bool) -> None:
    promises = promised_to(A1, 5)
    promises.release(process, (Claim(group="g", grant=grant(index)),), {}, 0.0)
    assert is_given(promises, B1, ask(6), 0.01) == is_free


def test_voter_refuses_a_grant_that_was_released() -> None:
    """A request that was under way when its sender released binds nobody."""
    promises = promised_to(A1, 5)
    promises.release(A1, (Claim(group="g", grant=grant(5)),), {}, 0.0)
    assert not is_given(promises, A1, ask(5, round_=2), 0.01)
    assert is_given(promises, A1, ask(6, round_=3), 0.01)


@pytest.mark.parametrize("ends", ["a release", "a goodbye", "its time"])
def test_voter_answers_a_waiting_request_when_the_group_is_free(ends: str) -> None:
    promises = promised_to(A1, 5)
    promises.ask(B1, ask(6, round_=7), {}, 0.05)
    assert promises.answer_due_requests({}, P - 0.001) == []
    if ends == "a release":
        answers = promises.release(A1, (Claim(group="g", grant=grant(5)),), {}, 0.06)
    elif ends == "a goodbye":
        answers = promises.end_promises_to(A1, {}, 0.06)
    else:
        assert promises.free_at == pytest.approx(P)
        answers = promises.answer_due_requests({}, P)
    assert answers == [(B1, PromiseResponse(round=7, incarnation=1))]
    assert promises.free_at == math.inf


def test_voter_keeps_only_the_newest_request_of_a_process() -> None:
    promises = promised_to(A1, 5)
    promises.ask(B1, ask(6, round_=7), {}, 0.05)
    promises.ask(B1, ask(6, round_=8, groups=()), {}, 0.06)
    assert promises.end_promises_to(A1, {}, 0.07) == []


def test_voter_drops_a_waiting_request_when_it_is_released() -> None:
    promises = promised_to(A1, 5)
    promises.ask(B1, ask(6), {}, 0.05)
    promises.release(B1, (Claim(group="g", grant=grant(6)),), {}, 0.06)
    assert promises.end_promises_to(A1, {}, 0.07) == []
    assert promises.holder("g", 0.07) is None


def test_goodbye_ends_all_promises_to_one_run_of_a_member() -> None:
    promises = promised_to(A2, 5)
    promises.end_promises_to(A1, {}, 0.01)
    assert promises.holder("g", 0.02) == A2
    promises.end_promises_to(A2, {}, 0.03)
    assert promises.holder("g", 0.04) is None
    assert promises.ask(A2, ask(9, round_=99), {}, 0.05) is None
    assert is_given(promises, Process(name="a", incarnation=3), ask(9), 0.05)


def test_voter_forgets_promises_that_are_over() -> None:
    promises = Promises(silent_until=-math.inf)
    for number in range(1000):
        promises.ask(A1, ask(number, round_=number, groups=(f"g{number}",)), {}, float(number))
    assert len(promises._given) < 100


def voter_that_starts(hard_state: HardState, now: float) -> Voter:
    return Voter(hard_state=hard_state, log=Log(Snapshot(), ()), promise_seconds=P, now=now)


def test_started_voter_keeps_silent_for_its_longest_promise() -> None:
    voter = voter_that_starts(HardState(promise_seconds=1.2), 100.0)
    assert voter.silent_until == 101.2
    refused = voter.promise(A1, ask(1), {}, 101.1)
    assert refused is not None
    assert refused.refused[0].wait_seconds == pytest.approx(0.1)
    given = voter.promise(A1, ask(1, round_=2), {}, 101.2)
    assert given is not None
    assert given.refused == ()


def test_longer_promise_than_ever_is_saved_with_it() -> None:
    voter = voter_that_starts(HardState(promise_seconds=P), 0.0)
    voter.promise(A1, ask(1), {}, 1.0)
    assert voter.hard_state.promise_seconds == P
    voter.promise(A1, ask(1, seconds=1.2, round_=2), {}, 1.0)
    assert voter.hard_state.promise_seconds == 1.2


def test_voter_forgets_a_long_promise_when_it_is_over() -> None:
    """The profile was shortened: a voter that starts again before that keeps silent for as long once more."""
    voter = voter_that_starts(HardState(promise_seconds=1.2), 100.0)
    voter.settle(101.199)
    assert voter.hard_state.promise_seconds == voter.longest_seconds == 1.2
    voter.settle(101.2)
    assert voter.hard_state.promise_seconds == voter.longest_seconds == P
    voter.promise(A1, PromiseRequest(round=1, seconds=2.0, claims=()), {}, 102.0)
    voter.settle(103.999)
    assert voter.hard_state.promise_seconds == 2.0
    voter.settle(104.0)
    assert voter.hard_state.promise_seconds == P


def test_voter_keeps_the_length_of_a_promise_through_an_upgrade() -> None:
    voter = voter_that_starts(HardState(promise_seconds=1.2), 100.0)
    voter.resume([Promised(group="g", to=A1, grant=grant(1), until=101.0)], silent_until=0.0)
    voter.settle(100.0)
    assert voter.hard_state.promise_seconds == 1.2
    voter.settle(101.0)
    assert voter.hard_state.promise_seconds == P


def test_long_promise_is_saved_before_it_is_given_after_silence() -> None:
    voter = voter_that_starts(HardState(promise_seconds=P), 0.0)
    voter.promise(A1, ask(1, seconds=2.0), {}, P / 2)
    voter.settle(P)
    assert len(voter.promises.answer_due_requests({}, P)) == 1
    assert voter.hard_state.promise_seconds == 2.0


def test_voter_sends_a_longer_promise_only_after_the_save() -> None:
    group = Group(3)
    group.elect()
    request = PromiseRequest(round=1000, seconds=2.0, claims=group["n1"].leases.holder.claims)
    ready = group["n2"].receive_messages(group["n1"].process, [request], group.now)
    assert ready.hard_state.promise_seconds == 2.0
    assert ready.early == ()
    assert [type(sent.message) for sent in ready.messages] == [PromiseResponse]


def test_holder_counts_its_own_longer_promise_only_after_the_save() -> None:
    group = Group(3)
    group.elect()
    holder = group["n1"]
    saving = holder.lengthen(2.0, group.now)
    holder.receive_messages(group["n2"].process, [answer(holder.leases.holder.round)], group.now)
    assert group.lease("n1") < group.now + P
    holder.saved(saving, group.now)
    assert group.lease("n1") == pytest.approx(group.now + 2.0 / CLOCK_RATIO)


def test_outage_for_a_longer_promise_begins_with_the_request() -> None:
    group = Group(3)
    group.elect()
    holder = group["n1"]
    saving = holder.offer(holder.roster.offers.offers, group.now, promise_seconds=2.0)
    holder.receive_messages(group["n2"].process, [answer(holder.leases.holder.round)], group.now)
    holder.saved(saving, group.now)
    assert {holding.failover.silent_since for holding in holder.state.holdings.values()} == {group.now}


def holder_of_three(*, is_committed: bool = True) -> Holder:
    holder = Holder(A1, Timing(promise_seconds=P))
    holder.set_voters("abc", 0, 0.0)
    holder.place(["g"], grant(5), TAKEOVER, is_committed=is_committed, now=10.0)
    return holder


def answer(round_: int, *, process: Process = A1, refused: tuple[str, ...] = ()) -> PromiseResponse:
    refusals = tuple(Refusal(group=group, wait_seconds=0.1) for group in refused)
    return PromiseResponse(round=round_, incarnation=process.incarnation, refused=refusals)


def until(holder: Holder) -> float | None:
    return holder.holdings["g"].until if "g" in holder.holdings else None


def test_lease_counts_from_the_oldest_request_of_its_majority() -> None:
    holder = holder_of_three()
    holder.ask(10.00)
    holder.ask(10.05)
    holder.answer("a", answer(2), 10.06)
    assert until(holder) is None
    holder.answer("b", answer(1), 10.06)
    assert until(holder) == 10.00 + P / CLOCK_RATIO
    holder.answer("c", answer(2), 10.06)
    assert until(holder) == 10.05 + P / CLOCK_RATIO


def holder_of_an_address() -> Holder:
    """Return a holder that has sent its first request, and has its own promise."""
    holder = Holder(A1, Timing(promise_seconds=P))
    holder.set_voters("abc", 0, 0.0)
    list_addresses(holder, "x")
    holder.place(["g"], grant(5), TAKEOVER, is_committed=True, now=10.0)
    holder.answer("a", answer(holder.ask(10.0).round), 10.0)
    return holder


def list_addresses(holder: Holder, addresses: str) -> None:
    holder.addresses.set_listed({"g": [*addresses]})
    holder.update_addresses(10.0)


def withholding(round_: int, address: str) -> PromiseResponse:
    return evolve(answer(round_), withheld=write_sorted_lines({"g": {address}}))


def test_group_starts_without_an_address_that_is_withheld() -> None:
    holder = holder_of_an_address()
    holder.answer("b", withholding(1, "x"), 10.0)
    assert until(holder) is not None
    assert holder.addresses.usable.of("g") == set()


def test_voter_that_withholds_a_held_address_renews_no_lease() -> None:
    holder = holder_of_an_address()
    holder.answer("b", answer(1), 10.0)
    holder.answer("a", answer(holder.ask(10.05).round), 10.05)
    holder.answer("c", withholding(2, "x"), 10.05)
    assert until(holder) == 10.0 + P / CLOCK_RATIO


def test_added_address_waits_for_a_quorum_of_its_own() -> None:
    holder = holder_of_an_address()
    holder.answer("b", answer(1), 10.0)
    list_addresses(holder, "xy")
    holder.answer("a", answer(holder.ask(10.05).round), 10.05)
    assert holder.addresses.usable.of("g") == {"x"}
    holder.answer("b", answer(2), 10.05)
    assert holder.addresses.usable.of("g") == {"x", "y"}


@pytest.mark.parametrize(
    ("voter", "useless"),
    [
        pytest.param("b", answer(1, refused=("g",)), id="a refusal"),
        pytest.param("b", answer(7), id="a round that was never asked"),
        pytest.param("b", answer(1, process=A2), id="another run"),
        pytest.param("d", answer(1), id="one who is no voter"),
        pytest.param("a", answer(1), id="the same voter twice"),
    ],
)
def test_holder_counts_only_valid_promises(voter: str, useless: PromiseResponse) -> None:
    holder = holder_of_three()
    holder.ask(10.0)
    holder.answer("a", answer(1), 10.01)
    holder.answer(voter, useless, 10.01)
    assert until(holder) is None


def test_holder_holds_a_group_only_when_it_is_committed() -> None:
    holder = holder_of_three(is_committed=False)
    holder.ask(10.0)
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.01)
    assert until(holder) is None
    holder.place(["g"], grant(5), TAKEOVER, is_committed=True, now=10.02)
    assert until(holder) == 10.0 + P / CLOCK_RATIO


def test_unfenced_holder_asks_for_a_longer_promise() -> None:
    holder = holder_of_three()
    holder.ask_for_at_least(0.5, 10.0)
    asked = holder.ask(10.0)
    assert asked is not None
    assert asked.seconds == 0.5
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.01)
    assert until(holder) == 10.0 + 0.5 / CLOCK_RATIO


def test_holder_drops_short_promises_when_it_needs_longer_ones() -> None:
    holder = holder_of_three()
    holder.ask(10.00)
    holder.ask(10.05)
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.06)
    holder.ask_for_at_least(0.5, 10.07)
    assert until(holder) is None
    for voter in ("a", "b"):
        holder.answer(voter, answer(2), 10.08)  # of a round that was asked for less
    assert until(holder) is None
    assert holder.beat_at == 10.07


def test_holder_shortens_long_promises_when_it_needs_less() -> None:
    holder = holder_of_three()
    holder.ask_for_at_least(0.5, 10.0)
    holder.ask(10.0)
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.01)
    holder.ask_for_at_least(0.0, 10.02)
    holder.notice(10.02)
    holder.answer("c", answer(1), 10.02)
    assert until(holder) == 10.0 + P / CLOCK_RATIO


def test_late_answer_takes_no_promise_back() -> None:
    holder = holder_of_three()
    holder.ask(10.00)
    holder.ask(10.05)
    for voter in ("a", "b"):
        holder.answer(voter, answer(2), 10.06)
        holder.answer(voter, answer(1), 10.06)
    assert until(holder) == 10.05 + P / CLOCK_RATIO


def test_holder_begins_a_new_tenure_after_its_lease_ran_out() -> None:
    holder = holder_of_three()
    tenures: list[int] = []
    for round_, now in enumerate((10.0, 10.1, 10.5), 1):
        holder.notice(now)
        holder.ask(now)
        for voter in ("a", "b"):
            holder.answer(voter, answer(round_), now + 0.01)
        tenures.append(holder.holdings["g"].tenure)
    assert tenures == [1, 1, 2]


def test_holder_keeps_its_tenure_when_placed_here_again() -> None:
    holder = holder_of_three()
    holder.ask(10.0)
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.01)
    holder.place(["g"], grant(8), TAKEOVER, is_committed=True, now=10.02)
    assert (holder.holdings["g"].tenure, holder.holdings["g"].grant) == (1, grant(8))


def test_holder_releases_a_group_only_after_its_withdrawal() -> None:
    holder = holder_of_three()
    holder.ask(10.0)
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.01)
    assert holder.withdraw(["g"], 10.02) == ()
    assert holder.holdings == {}
    assert holder.leaving["g"].until == 10.0 + P / CLOCK_RATIO
    assert holder.ask(10.05) is None
    assert holder.release(["g"], 10.06) == (Claim(group="g", grant=grant(5)),)
    assert holder.leaving == {}


def test_holder_releases_an_unused_group_at_once() -> None:
    holder = holder_of_three()
    holder.ask(10.0)
    assert holder.withdraw(["g"], 10.02) == (Claim(group="g", grant=grant(5)),)


def test_answer_does_not_count_for_a_group_placed_after_it() -> None:
    holder = holder_of_three()
    holder.ask(10.0)
    for voter in ("a", "b"):
        holder.answer(voter, answer(1), 10.01)
    holder.ask(10.05)
    holder.withdraw(["g"], 10.06)
    holder.release(["g"], 10.06)
    holder.place(["g"], grant(5), TAKEOVER, is_committed=True, now=10.07)
    assert holder.claims == ()  # a released grant cannot be used again
    holder.place(["g"], grant(9), TAKEOVER, is_committed=True, now=10.07)
    for voter in ("a", "b", "c"):
        holder.answer(voter, answer(2), 10.08)
    assert until(holder) is None


def test_holder_forgets_rounds_that_cannot_count_any_more() -> None:
    holder = holder_of_three()
    for number in range(1000):
        holder.ask(number * 0.05)
    assert len(holder._replies.asked) < 6


@given(
    holder_rate=st.floats(1 - 0.083, 1 + 0.083),
    voter_rate=st.floats(1 - 0.083, 1 + 0.083),
    seconds=st.floats(0.16, 60.0),
    travel=st.floats(0.0, 5.0),
)
def test_lease_ends_before_the_promise_whatever_clocks_do(
    holder_rate: float, voter_rate: float, seconds: float, travel: float
) -> None:
    """Real times; asked at 0, received after `travel`."""
    holder = Holder(A1, Timing(promise_seconds=seconds))
    holder.set_voters("b", 0, 0.0)
    holder.place(["g"], grant(1), TAKEOVER, is_committed=True, now=0.0)
    holder.ask(0.0)
    holder.answer("b", answer(1), 0.0)
    voter = Promises(silent_until=-math.inf)
    voter.ask(A1, ask(1, seconds=seconds), {}, travel * voter_rate)
    lease_end = holder.holdings["g"].until / holder_rate
    assert voter.holder("g", lease_end * voter_rate) == A1


def test_holder_loses_only_the_refused_groups_of_a_lot() -> None:
    holder = holder_of_three()
    holder.place(["x", "y", "z"], grant(6), TAKEOVER, is_committed=True, now=10.0)
    for round_, now, refused in ((1, 10.0, ()), (2, 10.1, (Refusal(group="y"),))):
        holder.ask(now)
        holder.answer("a", answer(round_), now)
        holder.answer("b", PromiseResponse(round=round_, incarnation=1, refused=refused), now)
    assert holder.holdings["y"].until == 10.0 + P / CLOCK_RATIO
    holder.withdraw(["z"], 10.2)
    assert ({*holder.holdings}, {*holder.leaving}) == ({"g", "x"}, {"z"})


def test_voter_frees_only_the_released_groups_of_a_promise() -> None:
    promises = Promises(silent_until=-math.inf)
    assert is_given(promises, A1, ask(1, groups=("x", "y", "z")), 0.0)
    promises.release(A1, ask(1, groups=("y",)).claims, {}, 0.01)
    response = promises.ask(B1, ask(2, groups=("x", "y", "z")), {}, 0.02)
    assert [refusal.group for refusal in response.refused] == ["x", "z"]


@pytest.mark.parametrize("is_asked_for", [True, False])
def test_voter_prolongs_no_group_that_has_gone_elsewhere(is_asked_for: bool) -> None:
    promises = Promises(silent_until=-math.inf)
    claims = ask(1, groups=("x", "y")).claims
    promises.ask(A1, PromiseRequest(round=1, seconds=P, claims=claims), {}, 0.0)
    if is_asked_for:
        promises.require_evaluation(["y"])
    request = PromiseRequest(round=2, seconds=P, claims=claims if is_asked_for else claims[:1])
    promises.ask(A1, request, {"y": Placement(process=B1, grant=grant(2))}, 0.1)
    assert [promises.holder(group, now) for now in (0.17, 0.19) for group in "xy"] == [A1, A1, A1, None]
