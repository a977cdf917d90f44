"""Every agent and every observer of the repository keeps its duties, in a network of its own."""

import anyio
import pytest
from tests.conformance.rigs import open_cluster, opener
from tests.plugins.cluster.members import make_keys

from kubevip import Kind
from kubevip.testing import check_agent, check_observer, free_port
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import DEVICE, SUBNET, open_network

VIP = "10.77.0.100"

#: The keys of each provider; `cluster` has those that name an API server.
AGENTS = {
    "acme": lambda cluster, folder: {"names": ["a.example"], "acceptTerms": True, "directory": "https://127.0.0.1:1/"},
    "cloud-provider": lambda cluster, folder: cluster,
    "dhcp": lambda cluster, folder: {**cluster, "interface": DEVICE},
    "egress": lambda cluster, folder: {"rules": [{"address": VIP, "sources": ["10.244.0.5"]}]},
    "k8s-group": lambda cluster, folder: {**cluster, "file": str(folder / "group.json")},
    "port-filter": lambda cluster, folder: {"open": {VIP: ["tcp/80"]}},
    "starboard": lambda cluster, folder: {**cluster, "ranges": [f"{VIP}/32"]},
}
OBSERVERS = {
    "cluster": lambda folder: {"port": free_port(), "pki": str(make_keys(folder / "keys", "n1") / "n1")},
    "exec": lambda folder: {"command": ["true"]},
    "history": lambda folder: {},
    "metrics": lambda folder: {"listen": f"127.0.0.1:{free_port()}", "kubeVipNames": True},
    "web": lambda folder: {"listen": f"127.0.0.1:{free_port()}"},
    "webhook": lambda folder: {"url": f"http://127.0.0.1:{free_port()}/"},
}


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
