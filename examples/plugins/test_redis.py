"""Runs three nodes against a real `redis-server`, for about a minute.

Each node connects through its own relay, so that the check can disconnect the nodes separately.
"""

import subprocess
from contextlib import AsyncExitStack
from functools import partial

import pytest
from kubevip_redis import REDIS, RedisConfig

from kubevip import Duration
from kubevip.testing import Store, check_election, check_handover, free_port, make_host, relay


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.anyio
async def test_election_keeps_its_duties(tmp_path):
    port, servers = free_port(), []

    def stop():
        for server in servers:
            server.kill()
            server.wait()

    async def restart():
        stop()
        servers.append(subprocess.Popen(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]))

    def open_node(number, way):
        config = RedisConfig(url=f"redis://127.0.0.1:{way.port}", lock=Duration(2.0))
        return REDIS.open(config, make_host(tmp_path, node_name=f"n{number}", seed=number))

    async with AsyncExitStack() as stack:
        stack.callback(stop)
        await restart()
        ways = [await stack.enter_async_context(relay("127.0.0.1", port)) for _ in range(3)]
        nodes = [partial(open_node, number, way) for number, way in enumerate(ways)]
        await check_election(nodes[0])
        await check_handover(nodes, store=Store(cut_off=lambda node: ways[node].cut_off(), restart=restart))
