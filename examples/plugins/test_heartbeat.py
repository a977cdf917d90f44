"""Checks the agent's duties, and that its file exists only while the agent is open."""

from contextlib import nullcontext

import pytest
from kubevip_heartbeat import HEARTBEAT, HeartbeatConfig

from kubevip.testing import check_agent, make_host


@pytest.mark.anyio
async def test_agent_keeps_its_duties(tmp_path):
    path = tmp_path / "alive"
    async with HEARTBEAT.open(HeartbeatConfig(path=path), make_host(tmp_path)) as agent:
        await check_agent(lambda: nullcontext(agent), run_seconds=0.3)
        assert path.exists()
    assert not path.exists()
