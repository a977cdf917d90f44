"""Nodes that elect on one Lease share their drained backends through it."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
from anyio import sleep
from tests.plugins.election_k8s.nodes import held_and_followed

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def test_follower_tells_the_holder_which_keeps_its_lease(server, tmp_path) -> None:
    async with AsyncExitStack() as stack:
        first, second = await held_and_followed(stack, server, tmp_path)
        holder, follower = (stand.node.election._drained._drained for stand in (first, second))
        follower.change(["192.0.2.1:80"], is_drained=True)
        await sleep(30)
        assert holder.names == {"192.0.2.1:80"}
        assert server.objects["lock"]["metadata"]["annotations"] == {
            "kubevip.io/drained-backends": '{"192.0.2.1:80":1}'
        }
        assert (first.holds, len(first.terms), second.terms) == (True, 1, set())
