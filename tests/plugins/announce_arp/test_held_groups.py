"""The tenures of held addresses: renewals by the thread, planned renewals, and closings."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import pytest
from anyio import current_time, sleep

from kubevip import Lease, Tenure
from kubevip.testing import make_tenure
from kubevip_announce_arp._address.assigning.held_groups import HeldGroups

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_announce_arp._address.assigning.kernel_thread import KernelThread

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

OFFSET = 1000.0


class FakeThread:
    """Records the keys to renew, and counts the renewals."""

    def __init__(self) -> None:
        self.renewing: Mapping[str, Callable[[], float]] = {}
        self.asked = 0

    def set_renewing(self, until: Mapping[str, Callable[[], float]]) -> None:
        self.renewing = dict(until)

    def stop_renewing(self, group: str) -> None:
        self.renewing = {name: until for name, until in self.renewing.items() if name != group}

    def renews(self, group: str) -> bool:
        return group in self.renewing

    def renew(self) -> None:
        self.asked += 1


class Rig:
    def __init__(self) -> None:
        self.thread, self.woken = FakeThread(), 0
        self.held_groups = HeldGroups(cast("KernelThread", self.thread), is_fenced=True, offset=OFFSET, wake=self.wake)

    def wake(self) -> None:
        self.woken += 1

    def open(self) -> set[str]:
        """Carry out the next turn; return the renewed keys."""
        turn = self.held_groups.plan(current_time(), ())
        self.held_groups.note_opened(turn.renew, turn.renew, turn.until)
        return turn.renew


@pytest.fixture
def rig() -> Rig:
    return Rig()


async def test_plain_renewal_wakes_only_the_thread(rig: Rig) -> None:
    tenure = make_tenure(group="g", seconds=0.15)
    rig.held_groups.join(tenure)
    assert rig.open() == {"g"}
    tenure.renew(0.2)
    assert (rig.thread.asked, rig.woken) == (1, 0)
    assert rig.thread.renewing["g"]() == pytest.approx(current_time() + 0.2 + OFFSET)


async def test_leaders_plan_a_group_that_is_not_open_yet(rig: Rig) -> None:
    tenure = make_tenure(group="g", seconds=0.15)
    rig.held_groups.join(tenure)
    tenure.renew(0.2)
    assert (rig.thread.asked, rig.woken) == (0, 1)


async def test_leaders_plan_the_end_of_a_tenure_at_once(rig: Rig) -> None:
    tenure = make_tenure(group="g", seconds=0.15)
    rig.held_groups.join(tenure)
    rig.open()
    tenure.end()
    assert (rig.thread.asked, rig.woken, rig.thread.renewing) == (0, 1, {})
    assert rig.held_groups.plan(current_time(), ()).close == {"g"}


async def test_renewal_never_closes_a_group_for_an_older_tenure(rig: Rig) -> None:
    """The thread may still know the old end when the next tenure opens the group: so it is made to forget it."""
    old, new, other = (make_tenure(group=group, seconds=0.15) for group in ("g", "g", "other"))
    rig.held_groups.join(old)
    rig.held_groups.join(other)
    rig.open()
    rig.held_groups.join(new)
    assert set(rig.thread.renewing) == {"other"}
    rig.open()
    old.end()
    assert set(rig.thread.renewing) == {"g", "other"}
    assert rig.thread.renewing["g"]() == new.valid_until + OFFSET


async def test_leaders_close_a_group_with_its_last_address(rig: Rig) -> None:
    tenure = make_tenure(group="g", seconds=0.15)
    for _ in range(2):
        rig.held_groups.join(tenure)
    rig.open()
    rig.held_groups.leave(tenure)
    rig.held_groups.note_removal(tenure)
    assert rig.held_groups.plan(current_time(), ()).close == frozenset()
    rig.held_groups.leave(tenure)
    rig.held_groups.note_removal(tenure)
    assert rig.held_groups.plan(current_time(), ()).close == {"g"}
    tenure.renew(0.2)
    assert (rig.thread.asked, rig.woken) == (0, 0)  # nobody follows it any more


async def test_leaders_plan_a_silent_group_until_it_opens(rig: Rig) -> None:
    """The thread renews only open keys, so the planner has to learn of a shut one."""
    tenure = make_tenure(group="g", seconds=60)
    rig.held_groups.join(tenure)
    assert rig.open() == {"g"}
    turn = rig.held_groups.plan(current_time(), {"g"})
    rig.held_groups.note_opened(turn.renew, (), turn.until)
    assert (rig.held_groups.shut, dict(rig.thread.renewing)) == (frozenset("g"), {})
    assert rig.open() == {"g"}
    assert (rig.held_groups.shut, set(rig.thread.renewing)) == (frozenset(), {"g"})


async def test_group_is_not_called_silent_after_its_tenure(rig: Rig) -> None:
    tenure = make_tenure(group="g", seconds=60)
    rig.held_groups.join(tenure)
    turn = rig.held_groups.plan(current_time(), {"g"})
    rig.held_groups.note_opened(turn.renew, (), turn.until)
    tenure.end()
    assert rig.held_groups.shut == frozenset()


async def test_leaders_plan_all_groups_after_a_failed_renewal(rig: Rig) -> None:
    for group in "gh":
        rig.held_groups.join(make_tenure(group=group, seconds=0.15))
    rig.open()
    rig.held_groups.reopen({"h"})
    assert (rig.woken, set(rig.thread.renewing)) == (1, {"h"})
    assert rig.open() == {"g", "h"}
    assert set(rig.thread.renewing) == {"g", "h"}


def sharing(*groups: str, seconds: float = 0.15) -> tuple[Lease, list[Tenure]]:
    lease = Lease(current_time() + seconds)
    return lease, [Tenure(group, 1, lease.valid_until, lease=lease) for group in groups]


async def test_groups_of_one_lease_are_renewed_as_one(rig: Rig) -> None:
    lease, tenures = sharing("g", "h")
    for tenure in tenures:
        rig.held_groups.join(tenure)
    turn = rig.held_groups.plan(current_time(), {"g", "h"})
    (fence_key,) = turn.renew
    assert turn.fence_keys == {"g": fence_key, "h": fence_key}
    rig.held_groups.note_opened(turn.renew, turn.renew, turn.until)
    lease.renew(current_time() + 0.3)
    assert (rig.thread.asked, rig.woken, set(rig.thread.renewing)) == (1, 0, {fence_key})
    assert rig.thread.renewing[fence_key]() == pytest.approx(current_time() + 0.3 + OFFSET)


async def test_given_group_stays_open_no_longer_than_it_may(rig: Rig) -> None:
    """Its lease is renewed for the others no further than that, until the fence has closed it."""
    lease, (given, kept) = sharing("given", "kept")
    for tenure in (given, kept):
        rig.held_groups.join(tenure)
    (fence_key,) = rig.open()
    given._move(current_time() + 0.1)
    assert (rig.woken, dict(rig.thread.renewing)) == (1, {})
    lease.renew(current_time() + 0.19)
    turn = rig.held_groups.plan(current_time(), ())
    assert turn.until[fence_key] == pytest.approx(current_time() + 0.1 + OFFSET)
    rig.held_groups.note_opened(turn.renew, turn.renew, turn.until)
    assert rig.thread.renewing[fence_key]() == pytest.approx(current_time() + 0.1 + OFFSET)
    rig.held_groups.leave(given)
    rig.held_groups.note_removal(given)
    turn = rig.held_groups.plan(current_time(), ())
    assert turn.close == {"given"}
    assert turn.until[fence_key] == pytest.approx(current_time() + 0.19 + OFFSET)


async def test_gate_is_closed_with_the_last_group_of_its_lease(rig: Rig) -> None:
    _, tenures = sharing("g", "h")
    for tenure in tenures:
        rig.held_groups.join(tenure)
    (fence_key,) = rig.open()
    for tenure in tenures:
        rig.held_groups.leave(tenure)
        rig.held_groups.note_removal(tenure)
    assert rig.held_groups.plan(current_time(), ()).close == {"g", "h", fence_key}


async def test_group_opens_by_itself_when_all_gates_are_in_use(rig: Rig) -> None:
    for number in range(3):
        rig.held_groups.join(sharing(f"g{number}")[1][0])
    turn = rig.held_groups.plan(current_time(), ())
    assert set(turn.fence_keys) == {"g0", "g1"}
    assert "g2" in turn.renew


async def test_gate_follows_the_lease_when_a_group_does_again(rig: Rig) -> None:
    """While a voter restarts, a group has an end of its own for a moment."""
    lease, (tenure,) = sharing("g")
    rig.held_groups.join(tenure)
    (fence_key,) = rig.open()
    for end in (current_time() + 0.1, float("inf")):
        tenure._move(end)
        rig.open()
    lease.renew(current_time() + 3)
    assert rig.thread.renewing[fence_key]() == pytest.approx(current_time() + 3 + OFFSET)


async def test_gate_heeds_an_end_that_a_group_had_when_it_came(rig: Rig) -> None:
    _, (tenure,) = sharing("g", seconds=3)
    tenure._move(current_time() + 0.1)
    rig.held_groups.join(tenure)
    (fence_key,) = rig.open()
    assert rig.thread.renewing[fence_key]() == pytest.approx(current_time() + 0.1 + OFFSET)


async def test_group_that_ran_out_leaves_its_gate_at_once(rig: Rig) -> None:
    _, (given, kept) = sharing("given", "kept", seconds=0.19)
    for tenure in (given, kept):
        rig.held_groups.join(tenure)
    given._move(current_time() + 0.1)
    rig.open()
    await sleep(0.11)
    assert rig.held_groups.plan(current_time(), ()).close == {"given"}


async def test_ending_group_leaves_before_it_shuts_the_gate(rig: Rig) -> None:
    lease, (given, kept) = sharing("given", "kept")
    for tenure in (given, kept):
        rig.held_groups.join(tenure)
    given._move(lease.valid_until)
    (fence_key,) = rig.open()
    await sleep(0.1)
    woken = rig.woken
    lease.renew(current_time() + 0.15)
    assert rig.woken > woken
    turn = rig.held_groups.plan(current_time(), ())
    assert (turn.close, turn.fence_keys) == ({"given"}, {"kept": fence_key})
    assert turn.until[fence_key] == pytest.approx(lease.valid_until + OFFSET)
    assert rig.thread.renewing[fence_key]() == given.ends_at + OFFSET, "until the thread has closed the group"


async def test_older_turn_renews_no_gate_past_a_newer_end(rig: Rig) -> None:
    lease, (given,) = sharing("given")
    rig.held_groups.join(given)
    turn = rig.held_groups.plan(current_time(), ())
    given._move(lease.valid_until)
    rig.held_groups.note_opened(turn.renew, turn.renew, turn.until)
    assert not rig.thread.renewing


async def test_leaders_close_every_group_that_they_forget(rig: Rig) -> None:
    """Its address may wait to be taken off, and would answer for as long as the gate is open."""
    _, (left, kept) = sharing("left", "kept")
    for tenure in (left, kept):
        rig.held_groups.join(tenure)
    rig.open()
    rig.held_groups.leave(left)
    assert rig.held_groups.plan(current_time(), ()).close == {"left"}


async def test_group_that_left_its_gate_early_stays_out(rig: Rig) -> None:
    lease, (given, kept) = sharing("given", "kept", seconds=1)
    for tenure in (given, kept):
        rig.held_groups.join(tenure)
    given._move(lease.valid_until)
    lease.renew(current_time() + 3)
    rig.open()
    rig.held_groups.leave(kept)
    assert rig.held_groups.plan(current_time(), ()).fence_keys == {}
    given._move(float("inf"))
    assert rig.held_groups.plan(current_time(), ()).fence_keys.keys() == {"given"}
