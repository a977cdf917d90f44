"""Changes in the kernel while time passes: the process may be frozen between any two sends."""

from __future__ import annotations

import errno
from ipaddress import ip_address
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import pytest
from tests.plugins.announce_arp.fence_rig import Slow

from kubevip_announce_arp._address.assigning import kernel
from kubevip_announce_arp._address.assigning.addresses import MESSAGES_AT_ONCE, Placement
from kubevip_announce_arp._address.assigning.kernel import Kernel, Work

if TYPE_CHECKING:
    from pathlib import Path

COUNT = MESSAGES_AT_ONCE + 6
PLACES = tuple(
    Placement(address=ip_address("10.9.1.0") + number, group="api", index=4, device="e0") for number in range(COUNT)
)
FREEZE = 60.0


@pytest.fixture
def slow(monkeypatch: pytest.MonkeyPatch) -> Slow:
    slow = Slow()
    monkeypatch.setattr(kernel, "time", SimpleNamespace(monotonic=slow.clock))
    return slow


def make(slow: Slow, state_dir: Path) -> Kernel:
    return Kernel(cast("Any", slow), None, 2, state_dir)


def test_kernel_adds_nothing_after_a_freeze_between_two_sends(slow: Slow, tmp_path: Path) -> None:
    slow.seconds = FREEZE
    outcome = make(slow, tmp_path).carry_out(Work(until={"api": 101.0}, put=PLACES))
    assert slow.sent == [MESSAGES_AT_ONCE]
    messages = {address: str(failure) for address, failure in outcome.failed.items()}
    assert messages == {
        place.address: "this node lost the leadership in the meantime" for place in PLACES[MESSAGES_AT_ONCE:]
    }


@pytest.mark.parametrize("how", ["put", "refresh"])
def test_kernel_renews_nothing_after_a_freeze_between_two_sends(slow: Slow, tmp_path: Path, how: str) -> None:
    kernel = make(slow, tmp_path)
    assert kernel.carry_out(Work(until={"api": 101.0}, put=PLACES)).failed == {}
    slow.sent.clear()
    slow.seconds = FREEZE
    kernel.carry_out(Work(until={"api": 101.0}, put=PLACES if how == "put" else (), refresh=PLACES))
    assert slow.sent == [MESSAGES_AT_ONCE]


def test_kernel_takes_an_address_off_once_for_two_tenures(slow: Slow, tmp_path: Path) -> None:
    kernel, place = make(slow, tmp_path), PLACES[0]
    kernel.carry_out(Work(until={"api": 200.0}, put=(place,)))
    assert kernel.carry_out(Work(remove=(place, place))).still_up == {}


def test_unfenced_address_ends_soon_after_an_unrenewed_lease(slow: Slow, tmp_path: Path) -> None:
    """The holder is cut off, and may hang at any moment of its last lease."""
    kernel, place = make(slow, tmp_path), PLACES[0]
    kernel.carry_out(Work(until={"api": 103.3}, put=(place,)))
    for _ in range(6):
        slow.now += 0.5
        kernel.carry_out(Work(until={"api": 103.3}, refresh=(place,)))
    assert kernel.lives_until(place) == 103.5


def test_unfenced_address_is_renewed_with_a_short_lease(slow: Slow, tmp_path: Path) -> None:
    kernel, place = make(slow, tmp_path), PLACES[0]
    kernel.carry_out(Work(until={"api": 100.3}, put=(place,)))
    for _ in range(6):
        slow.now += 0.5
        kernel.carry_out(Work(until={"api": slow.now + 0.3}, refresh=(place,)))
        assert kernel.lives_until(place) == slow.now + 2


def test_address_lives_for_its_lifetime_after_a_renewal(slow: Slow, tmp_path: Path) -> None:
    kernel, place = make(slow, tmp_path), PLACES[0]
    assert kernel.lives_until(place) == float("-inf")
    kernel.carry_out(Work(until={"api": 200.0}, put=(place,)))
    assert kernel.lives_until(place) == 102.0
    slow.now = 101.0
    kernel.carry_out(Work(until={"api": 200.0}, refresh=(place,)))
    assert kernel.lives_until(place) == 103.0
    slow.error = errno.EBUSY
    kernel.carry_out(Work(remove=(place,)))
    assert kernel.lives_until(place) == 103.0
    slow.error = 0
    kernel.carry_out(Work(remove=(place,)))
    assert kernel.lives_until(place) == float("-inf")
