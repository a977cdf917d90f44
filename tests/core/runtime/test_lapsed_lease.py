"""A node that gets a lapsed lease back serves again at once, although its proxy still resets the old connections."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from anyio import Event, move_on_after, sleep
from tests.support.node_rig import API, BOUND, Rig

from kubevip import Kind
from kubevip.testing import FakeStandbyProxy

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


class SlowToClose(FakeStandbyProxy):
    """Needs 3 s to reset the connections of a tenure."""

    @asynccontextmanager
    async def stand_by(self, listener, report):
        async with super().stand_by(listener, report) as standby:
            listen = standby.listen
            close = standby.close
            self.is_back = Event()

            def listen_anew(tenure) -> None:
                self.is_back = Event()
                listen(tenure)

            async def close_slowly() -> None:
                with move_on_after(3, shield=True):
                    await self.is_back.wait()
                await close()

            standby.listen = listen_anew
            standby.close = close_slowly
            standby.stop_waiting = lambda: self.is_back.set()
            yield standby


@pytest.mark.parametrize("away_seconds", [0.0, 0.001, 0.05, 1.0])
async def test_holder_serves_at_once_when_its_lease_is_back(tmp_path, away_seconds: float) -> None:
    rig = Rig(tmp_path)
    rig.providers[Kind.PROXY, "tcp"] = rig._provider("tcp", SlowToClose(rig.record))
    async with rig.running(rig.resolved(API, balancers=(BOUND,))):
        rig.election.lead("api", 1)
        await sleep(1 + away_seconds)
        rig.record.clear()
        rig.election.lead("api", 1000)
        await sleep(0.3)
        assert rig.record.words[-1] == "relay apiserver"
        assert rig.store.vips["api"].is_held
