"""A machine that was paused believes in its lease. It announces nothing until the election has renewed it."""

from __future__ import annotations

import time
from contextlib import asynccontextmanager

import attrs
import pytest
from anyio import fail_after, sleep
from tests.plugins.announce_arp.arp_rig import RIVAL, VIP4, taken
from tests.support.waiting import until

from kubevip import Duration, Level
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._arp import pauses
from kubevip_announce_arp._config import ArpConfig, ArpOptions
from kubevip_announce_arp.plugin import ARP
from kubevip_netfilter.frames import announcement, mark_of

pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]

SIGNS = ("successor", "hardware clock", "wall clock")

VIP4_ALSO_ON = attrs.evolve(VIP4, options={"arp": ArpOptions(also_on=("x0", "x1"))})
ONLY_ONCE = ArpConfig(count=1, refresh=Duration(0))
#: The frames of a macvlan leave through e0, so `wire` hears them.
ADD_X0 = "ip link add x0 link e0 address 02:00:00:00:aa:03 up type macvlan"
ADD_X1 = "ip link add x1 link e0 address 02:00:00:00:aa:04 up type macvlan"
X0_ANNOUNCES = bytes.fromhex("02000000aa03") + VIP4.address.packed
CHANGES = ("link comes up", "other link goes down", "edit")


@asynccontextmanager
async def resumed(sign, wire, tmp_path, monkeypatch):
    """Yield the tenure of a holder that announces twenty times a second, and has just seen the sign of a pause."""
    clock = tmp_path / "since_epoch"
    monkeypatch.setattr(pauses, "HARDWARE_CLOCK", clock)
    clock.write_text("1700000000\n")
    host, tenure = (
        attrs.evolve(make_host(tmp_path), marks=lambda group: ("n1", "n2")),
        make_tenure(group="api", seconds=60),
    )
    async with ARP.open(ArpConfig(count=20, interval=Duration(0.05), refresh=Duration(1)), host) as announcer:
        async with announcer.announce(VIP4, tenure, lambda health: None):
            await sleep(0.1)
            if sign == "successor":
                marks = mark_of("test", "api"), mark_of("test", "api", "n2")
                wire.send(announcement(VIP4.address, RIVAL, is_router=False, marks=marks)[0])
            elif sign == "hardware clock":
                clock.with_name("next").write_text("1700000060\n")
                clock.with_name("next").rename(clock)
            else:
                monkeypatch.setattr(time, "time", lambda real=time.time: real() + 60)  # noqa: TID251
            await sleep(0.1)  # an announcement may have been on its way
            assert taken(wire)
            yield tenure


@pytest.mark.parametrize("sign", SIGNS)
async def test_holder_announces_only_after_renewals(wire, tmp_path, monkeypatch, sign) -> None:
    async with resumed(sign, wire, tmp_path, monkeypatch) as tenure:
        await sleep(pauses.MIN_SECONDS)
        tenure.renew(60)  # by an answer from before the pause
        await sleep(0.3)
        assert taken(wire) == []
        tenure.renew(60)
        assert await wire.hears(VIP4.address.packed, seconds=5)


@pytest.mark.parametrize("sign", SIGNS)
async def test_holder_stays_silent_when_it_was_replaced(wire, tmp_path, monkeypatch, sign) -> None:
    async with resumed(sign, wire, tmp_path, monkeypatch) as tenure:
        await sleep(pauses.MIN_SECONDS)
        tenure.renew(60)  # by an answer from before the pause
        tenure.renew(5)  # the time that it has to withdraw
        await sleep(0.2)
        tenure.end()
        await sleep(0.2)
        assert taken(wire) == []


@asynccontextmanager
async def before_change(change, wire, shell, tmp_path):
    """Yield the tenure of a holder that has finished announcing, and a function that changes its `alsoOn` links."""
    shell(ADD_X1)
    if change != "link comes up":
        shell(ADD_X0)
    vip = VIP4 if change == "edit" else VIP4_ALSO_ON
    tenure = make_tenure(group="api", seconds=60)
    async with ARP.open(ONLY_ONCE, make_host(tmp_path)) as announcer:
        changes = {
            "link comes up": lambda: shell(ADD_X0),
            "other link goes down": lambda: shell("ip link set x1 down"),
            "edit": lambda: announcer.change_options(VIP4_ALSO_ON),
        }
        async with announcer.announce(vip, tenure, lambda health: None):
            await sleep(0.2)
            assert taken(wire)
            yield tenure, changes[change]


async def test_new_holder_announces_on_further_interfaces(wire, shell, tmp_path) -> None:
    shell(ADD_X0)
    async with ARP.open(ONLY_ONCE, make_host(tmp_path)) as announcer:
        async with announcer.announce(VIP4_ALSO_ON, make_tenure(group="api", seconds=60), lambda health: None):
            assert await wire.hears(X0_ANNOUNCES, seconds=5)


@pytest.mark.parametrize("change", CHANGES)
async def test_change_of_further_interfaces_is_announced_only_there(wire, shell, tmp_path, change) -> None:
    heard = []

    def has_x0_announced():
        heard.extend(wire.heard())
        return any(X0_ANNOUNCES in frame for frame in heard)

    async with before_change(change, wire, shell, tmp_path) as (_, make_change):
        make_change()
        await until(has_x0_announced)
    assert not any(wire.mac + VIP4.address.packed in frame for frame in heard)


@pytest.mark.parametrize("change", CHANGES)
async def test_change_during_a_pause_is_announced_after_renewals(wire, shell, tmp_path, monkeypatch, change) -> None:
    clock = tmp_path / "since_epoch"
    monkeypatch.setattr(pauses, "HARDWARE_CLOCK", clock)
    clock.write_text("1700000000\n")
    async with before_change(change, wire, shell, tmp_path) as (tenure, make_change):
        clock.write_text("1700000060\n")  # nothing is due, so only the change makes the holder read this
        make_change()
        await sleep(0.5)
        assert taken(wire) == []
        with fail_after(10):
            while not await wire.hears(X0_ANNOUNCES, seconds=0.1):
                tenure.renew(60)


async def test_further_interface_does_not_depend_on_the_own_link(wire, shell, tmp_path) -> None:
    """A send on the own link would fail, and move the address even for a short flap."""
    shell(ADD_X1)
    vip = attrs.evolve(VIP4_ALSO_ON, interface="x1")
    reports = []
    async with ARP.open(ONLY_ONCE, make_host(tmp_path)) as announcer:
        async with announcer.announce(vip, make_tenure(group="api", seconds=60), reports.append):
            shell("ip link set x1 down")
            shell(ADD_X0)
            assert await wire.hears(X0_ANNOUNCES, seconds=5)
    assert {it.level for it in reports} == {Level.GOOD}
