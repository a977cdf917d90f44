"""A node whose state directory cannot be written is the last choice of elections."""

import math

import anyio
import pytest
from tests.support.waiting import until

from kubevip._runtime.leadership.group import GroupStates
from kubevip_daemon._process import state_dir


@pytest.mark.anyio
async def test_node_notices_a_bad_disk_at_its_start(tmp_path, monkeypatch):
    monkeypatch.setattr(state_dir, "POLL_SECONDS", math.inf)
    groups = GroupStates(None)
    fitness = groups["web"].fitness.value
    healthy = fitness.value
    async with anyio.create_task_group() as tg:
        tg.start_soon(state_dir.watch_state_dir, tmp_path / "gone", groups)
        await until(lambda: fitness.value < healthy)
        tg.cancel_scope.cancel()
