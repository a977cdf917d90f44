"""A machine that was paused believes in its lease. It announces nothing until the election has renewed it."""

from __future__ import annotations

import time
from contextlib import asynccontextmanager

import attrs
import pytest
from anyio import sleep
from tests.event_loops import on_asyncio
from tests.plugins.announce_arp.test_arp_netns import RIVAL, VIP4, taken

from kubevip import Duration
from kubevip.testing import make_host, make_tenure
from kubevip_announce_arp._arp import pauses
from kubevip_announce_arp._config import ArpConfig
from kubevip_announce_arp.plugin import ARP
from kubevip_netfilter.frames import announcement, mark_of

pytestmark = [pytest.mark.netns, pytest.mark.anyio, on_asyncio]

SIGNS = ("successor", "hardware clock", "wall clock")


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
