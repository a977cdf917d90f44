"""The end of the announcer "address": no task waits for work that will never be done."""

from __future__ import annotations

import math
import threading  # noqa: TID251 -- a kernel that answers when the test lets it
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, cast

import pytest
from anyio import Event, create_task_group, fail_after, sleep
from tests.support.waiting import until

from kubevip import Health, Level, Tenure, VirtualIP
from kubevip.errors import AnnounceError
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._address.announcer import AddressAnnouncer
from kubevip_announce_arp._address.assigning.kernel import FENCE_CLOSED, Failure, Outcome, Work
from kubevip_announce_arp._address.assigning.owned import OwnedAddresses
from kubevip_announce_arp._address.assigning.reconciler import AddressReconciler
from kubevip_announce_arp._address.local_conflicts import OtherInstances
from kubevip_netfilter.devices import Device

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from kubevip_announce_arp._address.assigning.addresses import Placement
    from kubevip_announce_arp._address.assigning.kernel import Kernel
    from kubevip_announce_arp._netlink.devices import Devices
    from kubevip_netfilter.devices import AddressEvent

pytestmark = pytest.mark.anyio

API = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api", interface="e0")
E0 = Device(ifindex=2, name="e0", flags=0x10041)  # up and running


class OneDevice:
    readings = 0

    def with_hardware_address(self, hardware_address: bytes) -> str:
        return ""

    async def find(self, vip: VirtualIP) -> Device:
        return E0

    def where(self, address: object) -> tuple[AddressEvent, ...]:
        return ()

    def device(self, index: int) -> Device:
        return E0

    def has(self, index: int, address: object) -> bool:
        return True

    def listen(self, see: object) -> Callable[[], None]:
        return lambda: None


class StuckKernel:
    """Does everything, but takes an address off only when `go` is set."""

    def __init__(self) -> None:
        self.go, self.lowers = threading.Event(), threading.Event()

    def carry_out(self, work: Work) -> Outcome:
        if work.remove:
            self.lowers.set()
            assert self.go.wait(10)
        return Outcome(opened=work.renew)

    def renew(self, until: object) -> Outcome | None:
        return None

    def lives_until(self, place: Placement) -> float:
        return -math.inf


class BrokenKernel(StuckKernel):
    """Breaks when an address is to be taken off."""

    def carry_out(self, work: Work) -> Outcome:
        if work.remove:
            raise RuntimeError("a mistake")
        return super().carry_out(work)


class LateKernel(StuckKernel):
    """Is too late for so many turns of putting up, then for so many of renewing."""

    def __init__(self, *, puts: int = 0, renewals: int = 0) -> None:
        super().__init__()
        self.puts, self.renewals = puts, renewals
        self.go.set()

    def carry_out(self, work: Work) -> Outcome:
        if work.put and self.puts:
            self.puts -= 1
            return Outcome(failed={place.address: FENCE_CLOSED for place in work.put})
        if work.renew and not work.put and self.renewals:
            self.renewals -= 1
            return Outcome()
        return super().carry_out(work)

    def renew(self, until: object) -> Outcome | None:
        return Outcome() if self.renewals else None


class ListingKernel(StuckKernel):
    """Lists the addresses that are on the device. It may fail to write the fence, or to remove addresses."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses: set[object] = set()
        self.fence_error = ""
        self.removal_error = ""

    def carry_out(self, work: Work) -> Outcome:
        self.addresses.update(place.address for place in work.put)
        still_up = {place.address: Failure(self.removal_error) for place in work.remove if self.removal_error}
        self.addresses.difference_update(place.address for place in work.remove if place.address not in still_up)
        return Outcome(opened=work.renew, still_up=still_up, fence_error=self.fence_error)


def announcer(state_dir: Path, kernel: StuckKernel, unfenced: str = "") -> AddressAnnouncer:
    host = make_host(state_dir)
    devices = cast("Devices", OneDevice())
    reconciler = AddressReconciler(
        devices=devices,
        kernel=cast("Kernel", kernel),
        owned_addresses=OwnedAddresses(host, "t"),
        table="t",
        unfenced=unfenced,
        renew_seconds=1.0,
    )
    return AddressAnnouncer(
        host=host,
        devices=devices,
        reconciler=reconciler,
        conflict_probe=None,
        find_instances=lambda addresses: OtherInstances(frozenset(), {}),
    )


def tell(health: Health) -> None:
    pass


async def test_withdrawal_returns_when_the_announcer_ends_meanwhile(tmp_path: Path) -> None:
    kernel = StuckKernel()
    address, held, end, ended = announcer(tmp_path, kernel), Event(), [Event(), Event()], list[int]()

    async def hold(number: int) -> None:
        vip = VirtualIP(name=f"v{number}", address=API.address + number, group="api", interface="e0")
        async with address.announce(vip, Tenure("api", 1, math.inf), tell):
            if number:
                held.set()
            await end[number].wait()
        ended.append(number)

    with fail_after(10):
        async with create_task_group() as tg:
            async with create_task_group() as running:
                running.start_soon(address.run)
                tg.start_soon(hold, 0)
                tg.start_soon(hold, 1)
                await held.wait()
                end[0].set()
                await until(kernel.lowers.is_set)
                end[1].set()
                await sleep(0.01)  # waits for its turn
                running.cancel_scope.cancel()
                kernel.go.set()
    assert sorted(ended) == [0, 1]


async def test_withdrawal_returns_when_the_kernel_thread_breaks(tmp_path: Path) -> None:
    address, held, end, ended = announcer(tmp_path, BrokenKernel()), Event(), Event(), list[str]()

    async def hold() -> None:
        async with address.announce(API, Tenure("api", 1, math.inf), tell):
            held.set()
            await end.wait()
        ended.append("api")

    async def run() -> None:
        with pytest.raises(ExceptionGroup):
            await address.run()

    with fail_after(10):
        async with create_task_group() as tg:
            tg.start_soon(run)
            tg.start_soon(hold)
            await held.wait()
            end.set()
    assert ended == ["api"]


async def test_announcer_retries_a_late_address_while_the_node_leads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a busy machine leads and holds nothing, for a pause that grows with each time."""
    monkeypatch.setattr("kubevip_announce_arp._address.announcer._ADD_SECONDS", math.inf)
    kernel = LateKernel(puts=3)
    address, healths = announcer(tmp_path, kernel), list[Health]()
    with fail_after(10):
        async with create_task_group() as running:
            running.start_soon(address.run)
            async with address.announce(API, Tenure("api", 1, math.inf), healths.append):
                running.cancel_scope.cancel()
    assert (kernel.puts, healths) == (0, [Health()])


async def test_announcer_gives_up_a_late_address_after_the_tenure(tmp_path: Path) -> None:
    kernel = LateKernel(puts=3)
    address = announcer(tmp_path, kernel)
    async with create_task_group() as running:
        running.start_soon(address.run)
        with fail_after(10), pytest.raises(AnnounceError, match=FENCE_CLOSED.message):
            async with address.announce(API, Tenure("api", 1, -math.inf), tell):
                pass
        running.cancel_scope.cancel()
    assert kernel.puts == 2


async def test_health_is_degraded_while_the_fence_stays_shut(tmp_path: Path) -> None:
    kernel = LateKernel(renewals=1)
    address, healths, changed = announcer(tmp_path, kernel), list[Health](), Event()

    def report(health: Health) -> None:
        healths.append(health)
        if len(healths) == 3:
            changed.set()

    tenure = make_tenure(group="api", seconds=60)
    with fail_after(10):
        async with create_task_group() as running:
            running.start_soon(address.run)
            async with address.announce(API, tenure, report):
                tenure.renew(61)
                await changed.wait()
                running.cancel_scope.cancel()
    reason = "192.0.2.1 is blocked: its fence could not be opened in time; is this machine overloaded?"
    assert healths == [Health(), Health(level=Level.DEGRADED, reason=reason), Health()]


@pytest.mark.parametrize("removal_error", ["", "Operation not permitted"], ids=["removed", "stuck"])
@pytest.mark.parametrize("fence", ["absent", "failing"])
async def test_unfenced_address_is_silent_only_once_removed(tmp_path: Path, fence: str, removal_error: str) -> None:
    kernel = ListingKernel()
    address = announcer(tmp_path, kernel, unfenced="no nf_tables" if fence == "absent" else "")
    tenure = Tenure("api", 1, math.inf)
    async with create_task_group() as tg:
        tg.start_soon(address.run)
        async with address.announce(API, tenure, tell):
            assert kernel.addresses == {API.address}
            kernel.fence_error = "No buffer space available" if fence == "failing" else ""
            kernel.removal_error = removal_error
            is_silent = await address.silence_all([tenure])
            remaining = set(kernel.addresses)
            kernel.removal_error = ""
        tg.cancel_scope.cancel()
    assert (is_silent, remaining) == ((False, {API.address}) if removal_error else (True, set()))
