"""Every agent and every observer of the repository keeps its duties, in a network of its own."""

import anyio
import pytest
from tests.conformance.agent_rigs import AGENTS, OBSERVERS
from tests.conformance.rigs import open_cluster, opener

from kubevip import Kind
from kubevip.testing import check_agent, check_observer
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET, open_network


@pytest.mark.netns
@pytest.mark.parametrize("name", AGENTS)
def test_agent_keeps_its_duties(name, tmp_path):
    async def check():
        async with open_cluster(tmp_path) as cluster:
            keys = AGENTS[name](cluster.access, tmp_path)
            await check_agent(opener(Kind.AGENT, name, tmp_path, keys), run_seconds=0.5, grace_seconds=10)

    def body():
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            anyio.run(check)

    sandbox.call(body)


@pytest.mark.anyio
@pytest.mark.parametrize("name", OBSERVERS)
async def test_observer_keeps_its_duties(name, tmp_path):
    await check_observer(opener(Kind.OBSERVER, name, tmp_path, OBSERVERS[name](tmp_path)))
