"""Nodes that elect on one Lease have a mark that no other cluster has."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from tests.plugins.election_k8s.nodes import held_and_followed, opened
from tests.support.k8s.leases import Leases

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


async def test_nodes_share_the_uid_of_their_lease_as_mark(server: Leases, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        (n3,) = await opened(stack, server, tmp_path, "n3")
        assert n3.election.marks("g") == ()  # it does not stand for anything
        first, second = await held_and_followed(stack, server, tmp_path)
        uid = server.objects["lock"]["metadata"]["uid"]
        assert first.node.election.marks("g") == second.node.election.marks("g") == (uid,)
