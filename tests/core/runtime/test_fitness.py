"""Fitness of a group: a fall counts at once, a rise when it has lasted."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from anyio import create_task_group, current_time, sleep
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kubevip import Cause, Health, Latest, Level, Tenure
from kubevip._runtime.leadership.delays import MAX_RISE_SECONDS, RISE_SECONDS, STEADY_SECONDS
from kubevip._runtime.leadership.fitness import Fitness

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

PARTLY_FIT = 46  # one address or port is lost

GOOD, DEGRADED, FAILED = (Health(level=level, reason=level.name.lower()) for level in reversed(Level))


@asynccontextmanager
async def running() -> AsyncGenerator[Fitness]:
    fitness = Fitness()
    async with create_task_group() as tg:
        tg.start_soon(fitness.run)
        yield fitness
        tg.cancel_scope.cancel()


async def test_node_is_fit_when_no_part_complains() -> None:
    assert Fitness().value.value == 100


async def test_fall_counts_at_once_and_says_why() -> None:
    async with running() as fitness:
        fitness.report("vip api", GOOD)
        fitness.report("vip api", FAILED)
        assert (fitness.value.value, fitness.reason) == (0, "vip api: failed")


async def test_fitness_is_that_of_the_worst_part() -> None:
    async with running() as fitness:
        fitness.report("vip api", DEGRADED)
        fitness.report("vip web", FAILED)
        assert fitness.value.value == 0
        fitness.forget("vip web")
        assert (fitness.value.value, fitness.reason) == (50, "vip api: degraded")
        fitness.forget("vip api")
        assert (fitness.value.value, fitness.reason) == (100, "")


async def test_fitness_looks_only_at_parts_that_are_unwell() -> None:
    class Counted(Health):  # counts who asks for its level
        looks = 0

        def __getattribute__(self, name: str) -> Any:
            Counted.looks += name == "level"
            return super().__getattribute__(name)

    fitness = Fitness()
    for number in range(1000):
        fitness.report(f"vip v{number}", Counted())
    Counted.looks = 0
    fitness.report("vip v7", DEGRADED)
    fitness.forget("vip v7")
    assert fitness.value.value == 100
    assert Counted.looks < 10


async def test_first_report_of_a_part_counts_at_once() -> None:
    async with running() as fitness:
        fitness.report("vip api", DEGRADED)
        assert fitness.value.value == 50


async def test_rise_counts_only_after_it_has_lasted() -> None:
    async with running() as fitness:
        fitness.report("vip api", FAILED)
        await sleep(10)
        fitness.report("vip api", GOOD)
        await sleep(RISE_SECONDS - 0.1)
        assert fitness.value.value == 0
        await sleep(0.2)
        assert fitness.value.value == 100


async def test_flapping_interface_keeps_the_node_unfit() -> None:
    """The carrier goes faster than the debounce time."""
    async with running() as fitness:
        fitness.report("device", FAILED)
        for _ in range(20):
            await sleep(1)
            fitness.report("device", GOOD)
            await sleep(1)
            fitness.report("device", FAILED)
            assert fitness.value.value == 0
        fitness.report("device", GOOD)
        await sleep(RISE_SECONDS + 0.1)
        assert fitness.value.value == 100


async def test_flapping_node_changes_fitness_once_per_bad_spell() -> None:
    """An address is not dragged back and forth."""
    changes: list[int] = []
    async with running() as fitness:

        async def watch() -> None:
            seen: int | None = None
            while True:
                seen = await fitness.value.wait_for_change(seen)
                changes.append(seen)

        async with create_task_group() as tg:
            tg.start_soon(watch)
            await sleep(1)
            for _ in range(50):
                fitness.report("vip api", FAILED)
                await sleep(0.3)
                fitness.report("vip api", GOOD)
                await sleep(0.3)
            await sleep(10)
            tg.cancel_scope.cancel()
    assert changes == [100, 0, 100]


async def test_steady_part_does_not_delay_another() -> None:
    async with running() as fitness:
        fitness.report("one", FAILED)
        fitness.report("two", FAILED)
        fitness.report("one", GOOD)
        await sleep(2)
        fitness.report("two", GOOD)
        await sleep(2)
        assert (fitness.value.value, fitness.reason) == (0, "two: failed")
        await sleep(1.1)
        assert fitness.value.value == 100


async def test_rise_in_two_steps_counts_each_step() -> None:
    async with running() as fitness:
        fitness.report("vip api", FAILED)
        fitness.report("vip api", DEGRADED)
        await sleep(2)
        fitness.report("vip api", GOOD)
        await sleep(1.1)
        assert fitness.value.value == 50
        await sleep(2)
        assert fitness.value.value == 100


async def test_forgotten_part_stays_forgotten_while_it_rises() -> None:
    async with running() as fitness:
        fitness.report("vip api", FAILED)
        fitness.report("vip api", DEGRADED)
        fitness.forget("vip api")
        await sleep(10)
        assert (fitness.value.value, fitness.reason) == (100, "")


# Addresses


@asynccontextmanager
async def of_two() -> AsyncGenerator[Fitness]:
    """Run the fitness of a group of two addresses that are both well."""
    async with running() as fitness:
        for address in ("vip api", "vip web"):
            fitness.expect(address)
            fitness.report(address, Health())
        yield fitness


async def test_node_is_partly_fit_when_one_of_two_addresses_fails() -> None:
    async with of_two() as fitness:
        fitness.note_up("vip api")
        fitness.report("vip api", FAILED)
        assert (fitness.value.value, fitness.reason) == (PARTLY_FIT, "vip api: failed")


async def test_group_moves_for_a_foreseen_failure_not_a_failed_try() -> None:
    async with of_two() as fitness:
        fitness.refuse("vip api", "in use", is_known_in_advance=False)
        assert fitness.value.value == 50
        fitness.refuse("vip api", "no such device", is_known_in_advance=True)
        assert fitness.value.value == PARTLY_FIT


async def test_node_is_unfit_while_it_can_hold_no_address() -> None:
    async with of_two() as fitness:
        fitness.refuse("vip api", "in use", is_known_in_advance=False)
        fitness.refuse("vip web", "no such device", is_known_in_advance=True)
        assert fitness.value.value == 0
        fitness.report("vip web", GOOD)
        await sleep(RISE_SECONDS + 0.1)
        assert fitness.value.value == 50


async def test_node_is_fit_for_an_address_not_tried_yet() -> None:
    async with running() as fitness:
        fitness.expect("vip api")
        fitness.expect("vip web")
        fitness.refuse("vip api", "no such device", is_known_in_advance=True)
        assert fitness.value.value == PARTLY_FIT
        fitness.forget("vip web")
        assert fitness.value.value == 0
        fitness.forget("vip api")
        assert fitness.value.value == 100


async def test_node_that_fails_counts_more_than_its_address() -> None:
    async with of_two() as fitness:
        fitness.refuse("vip api", "no such device", is_known_in_advance=True)
        fitness.report("drain", FAILED)
        assert (fitness.value.value, fitness.reason) == (0, "failed")
        fitness.forget("drain")
        assert fitness.value.value == PARTLY_FIT


async def seconds_until_fit(fitness: Fitness) -> float:
    began = current_time()
    await fitness.value.wait_until(lambda value: value == 100)
    return current_time() - began


async def test_failing_address_is_trusted_ever_more_slowly() -> None:
    waited: list[float] = []
    async with of_two() as fitness:
        for _ in range(6):
            fitness.refuse("vip api", "in use", is_known_in_advance=False)
            await sleep(1)
            fitness.report("vip api", Health())  # it could be tried again
            fitness.refuse("vip api", "in use", is_known_in_advance=False)  # which is the same failure still
            fitness.report("vip api", Health())
            waited.append(round(await seconds_until_fit(fitness)))
    assert waited == [3, 12, 48, 192, 600, 600]
    assert MAX_RISE_SECONDS == 600


async def test_address_that_is_up_counts_at_once() -> None:
    async with of_two() as fitness:
        for _ in range(4):
            fitness.refuse("vip api", "in use", is_known_in_advance=False)
            fitness.report("vip api", Health())
            await seconds_until_fit(fitness)
        fitness.refuse("vip api", "in use", is_known_in_advance=False)
        fitness.report("vip api", Health())
        await sleep(10)
        assert fitness.value.value == 50
        fitness.note_up("vip api")
        await sleep(0.1)
        assert fitness.value.value == 100


@pytest.mark.parametrize(("up_seconds", "waits"), [(STEADY_SECONDS - 1, 48), (STEADY_SECONDS, 3)])
async def test_address_that_was_up_for_a_while_is_forgiven(up_seconds: float, waits: float) -> None:
    async with of_two() as fitness:
        for _ in range(2):
            fitness.refuse("vip api", "in use", is_known_in_advance=False)
            fitness.report("vip api", Health())
            await seconds_until_fit(fitness)
        fitness.note_up("vip api")
        await sleep(up_seconds)
        fitness.report("vip api", FAILED)
        fitness.note_down("vip api")
        fitness.report("vip api", Health())
        assert round(await seconds_until_fit(fitness)) == waits


@pytest.mark.parametrize("is_known_in_advance", [False, True])
async def test_standby_is_forgiven_without_holding_the_address(is_known_in_advance) -> None:
    async with of_two() as fitness:
        for _ in range(4):
            fitness.refuse("vip api", "in use", is_known_in_advance=False)
            fitness.report("vip api", Health())
            await seconds_until_fit(fitness)
        await sleep(STEADY_SECONDS + 1)
        fitness.refuse("vip api", "failed", is_known_in_advance=is_known_in_advance)
        fitness.report("vip api", Health())
        assert round(await seconds_until_fit(fitness)) == RISE_SECONDS


@pytest.mark.parametrize(
    ("kind", "waits"),
    [
        ("lost", [3, 3, 3]),
        ("first", [3, 3, 3]),
        ("returned", [3, 3, 3]),
        ("stopped", [3, 12, 48]),  # the peer has given the address up, so a stranger answers
        ("preferred", [3, 12, 48]),
    ],
)
async def test_node_that_stands_back_for_a_peer_has_not_failed(kind, waits) -> None:
    tenure, waited = Latest(None), []
    fitness = Fitness(tenure)
    fitness.expect("vip api")
    async with create_task_group() as tg:
        tg.start_soon(fitness.run)
        for term in range(3):
            tenure.set(Tenure("api", term, current_time() + 60, cause=Cause(why="", kind=kind)))
            fitness.report("vip api", Health(level=Level.FAILED, reason="in use", is_in_use=True))
            await sleep(1)
            assert fitness.value.value < 50
            tenure.set(None)
            fitness.report("vip api", Health())
            waited.append(round(await seconds_until_fit(fitness)))
        tg.cancel_scope.cancel()
    assert waited == waits


REPORTS = st.lists(
    st.tuples(st.sampled_from([GOOD, DEGRADED, FAILED]), st.sampled_from([0.0, 0.5, 1.0, 2.9, 3.1, 4.0])), max_size=25
)


@given(reports=REPORTS)
@settings(max_examples=80, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
async def test_fitness_is_the_worst_within_the_rise_time(
    reports: list[tuple[Health, float]],
) -> None:
    told: list[tuple[float, Health]] = []
    async with running() as fitness:
        for health, seconds in reports:
            told.append((current_time(), health))
            fitness.report("vip api", health)
            await sleep(seconds + 0.0005)  # past a rise that is due at this very instant, whichever task runs first
            since = current_time() - RISE_SECONDS
            # the report in effect at the start of the window, and all reports within it
            recent = [health for at, health in told if at > since + 0.001]
            before = [health for at, health in told if at <= since + 0.001]
            expected = min((*recent, *before[-1:]), key=lambda health: health.level).level
            if not before:
                expected = min(expected, told[0][1].level)
            assert fitness.value.value == expected, told


async def test_address_that_moves_no_group_counts_as_degraded() -> None:
    fitness = Fitness()
    fitness.expect("vip api")
    fitness.expect("vip guest", moves_group=False)
    fitness.refuse("vip guest", "no device cali1", is_known_in_advance=True)
    assert fitness.value.value == Level.DEGRADED
    fitness.report("vip guest", FAILED)
    assert fitness.value.value == Level.DEGRADED
    fitness.forget("vip api")  # nothing else is left to lose
    assert fitness.value.value == 0


# Comparing nodes


LOST = Health(level=Level.DEGRADED, reason="lost", shortfall=1, settle_seconds=5)


def with_ports(lost: int, total: int, tenure: Any = None) -> Fitness:
    fitness = Fitness(tenure)
    fitness.expect("vip web")
    for number in range(total):
        fitness.report(f"listener {number}", LOST if number < lost else Health(), address="vip web")
    return fitness


@pytest.mark.computing
async def test_each_further_lost_port_makes_a_node_less_fit() -> None:
    values = [with_ports(lost, 1000).value.value for lost in (0, 1, 2, 3, 4, 10, 100, 999, 1000)]
    assert values == sorted(set(values), reverse=True)
    assert (values[0], values[-1]) == (100, 1)


async def test_address_that_is_down_loses_all_its_ports() -> None:
    down = with_ports(0, 3)
    other = with_ports(2, 3)
    for fitness in (down, other):
        fitness.expect("vip api")
    down.refuse("vip web", "no such device", is_known_in_advance=True)
    assert 1 < down.value.value < other.value.value


@pytest.mark.parametrize(("has_many_holders", "value"), [(False, 47), (True, 100)])
async def test_lost_router_counts_only_against_a_single_holder(has_many_holders: bool, value: int) -> None:
    fitness = with_ports(0, 1)
    fitness.has_many_holders = has_many_holders
    fitness.report("vip web", Health(shortfall=0.5))
    assert fitness.value.value == value


async def test_source_lowers_the_fitness_without_a_problem() -> None:
    fitness = with_ports(0, 1)
    seen = []
    for choice in ({"is_second": True}, {"is_last": True}, {"is_drained": True, "is_second": True}, {}):
        fitness.set_choice(**choice)
        seen.append((fitness.value.value, fitness.is_drained.value, fitness.is_second_choice.value, fitness.reason))
    assert seen == [(25, False, True, ""), (2, False, False, ""), (0, True, False, ""), (100, False, False, "")]


@pytest.mark.parametrize("is_second", [False, True])
async def test_yielding_node_loses_only_to_one_that_is_as_good(is_second) -> None:
    def rate(dead, *, yields):
        fitness = with_ports(dead, 4)
        fitness.set_choice(is_second=is_second, yields_to_equals=yields)
        return min(fitness.value.value, 50)

    assert rate(0, yields=False) > rate(0, yields=True) > rate(1, yields=False) > rate(1, yields=True)


async def test_raised_last_choice_lies_between_near_and_far_nodes() -> None:
    def rate(dead, **choice):
        fitness = with_ports(dead, 200)
        fitness.set_choice(**choice)
        assert (fitness.is_last_choice.value, fitness.is_drained.value) == ("is_last" in choice, False)
        return fitness.value.value

    cordoned = {"is_last": True, "yields_to_equals": True, "max_fitness": 26}
    assert rate(3) > rate(0, **cordoned) == rate(3, **cordoned) > rate(0, is_second=True)
    assert rate(150) > rate(150, **cordoned) > rate(150, is_second=True)


async def test_loss_that_all_nodes_share_never_favours_a_standby() -> None:
    holder = Fitness(Latest(Tenure("api", 1, current_time() + 60)))
    standby = Fitness()
    seen = []
    async with create_task_group() as tg:
        tg.start_soon(holder.run)
        tg.start_soon(standby.run)
        for missing, first, second in ((1, holder, standby), (0, standby, holder)):  # the worst order
            for fitness, seconds in ((first, 2), (second, 10)):
                fitness.set_choice(lost_ports=missing)
                await sleep(seconds)
                seen.append((holder.value.value, standby.value.value))
        tg.cancel_scope.cancel()
    assert seen == [(100, 100), (PARTLY_FIT, PARTLY_FIT), (PARTLY_FIT, PARTLY_FIT), (100, 100)]


async def test_lost_ports_of_a_source_hide_no_fault() -> None:
    healthy = with_ports(0, 2)
    faulty = with_ports(1, 2)
    reason = faulty.reason
    healthy.set_choice(lost_ports=4)
    faulty.set_choice(lost_ports=4)
    assert healthy.value.value > faulty.value.value > 25
    assert (healthy.reason, faulty.reason) == ("", reason)


async def test_holder_counts_a_fall_late_and_a_rise_at_once() -> None:
    tenure: Any = Latest(Tenure("api", 1, current_time() + 60))
    fitness = with_ports(1, 2, tenure)
    seen = []
    async with create_task_group() as tg:
        tg.start_soon(fitness.run)
        for health, seconds in ((LOST, 4.9), (LOST, 0.2), (Health(), 0.01), (LOST, 1)):
            fitness.report("listener 0", health, address="vip web")
            await sleep(seconds)
            seen.append(fitness.value.value)
        tenure.set(None)
        tg.cancel_scope.cancel()
    assert [*seen, fitness.value.value] == [100, 46, 100, 100, 46]


async def test_standby_offers_nothing_after_one_bad_answer() -> None:
    tenure: Any = Latest(None)
    fitness = Fitness(tenure)
    fitness.report_check("health check", None, last_probe_failed=True)
    assert (fitness.value.value, fitness.offered.value) == (100, 0)
    tenure.set(Tenure("api", 1, current_time() + 60))
    assert fitness.offered.value == 100
    fitness.report_check("health check", "refused", last_probe_failed=True)
    assert (fitness.offered.value, fitness.without_checks.value, fitness.passes_checks.value) == (0, 100, False)


async def test_weights_of_checks_add_up_and_go_with_them() -> None:
    fitness = Fitness()
    for part, weight in (("one", 2), ("two", -20), ("one", 0), ("three", 5)):
        fitness.report_weight(part, weight)
    fitness.forget("three")
    assert (fitness.weights.value, fitness.value.value) == (-20, 100)


async def test_reason_says_that_only_a_delay_keeps_a_fault():
    """A BGP session that has failed repeatedly is back, long before the node may hold the address again."""
    fitness = Fitness()
    fitness.expect("vip api")
    reasons = []
    async with create_task_group() as tg:
        tg.start_soon(fitness.run)
        for _ in range(3):
            fitness.report("vip api", FAILED)
            assert fitness.reason == "vip api: failed"
            fitness.report("vip api", Health())
            await sleep(RISE_SECONDS + 0.1)
            reasons.append(fitness.reason)
            await fitness.value.wait_until(bool)
        tg.cancel_scope.cancel()
    assert reasons == ["", *["vip api: waiting after repeated failures; the last one was: failed"] * 2]
