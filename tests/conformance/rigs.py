"""What the tests of all providers share: the providers, and a cluster that they reach as they do in use."""

import json
from contextlib import asynccontextmanager

from attrs import frozen

from kubevip import Section, structure
from kubevip._plugins.registry import PluginRegistry
from kubevip.testing import Relay, make_host, relay
from kubevip_k8s import NAMESPACES, NODES
from kubevip_k8s.testing import FakeCluster
from kubevip_k8s.testing.http import served

REGISTRY = PluginRegistry.load()


def opener(kind, name, folder, keys):
    """Return the function that opens a provider with these keys of a file."""
    provider = REGISTRY.provider(kind, name)
    return lambda: provider.open(structure(Section(provider=name, data=keys), provider.config), make_host(folder))


@frozen
class Cluster:
    fake: FakeCluster
    way: Relay
    access: dict[str, str]
    """The keys of a section that name the cluster."""


@asynccontextmanager
async def open_cluster(folder):
    fake = FakeCluster()
    fake.put(NAMESPACES, {"metadata": {"name": "shop"}})
    addresses = [{"type": "InternalIP", "address": "192.0.2.70"}]
    fake.put(NODES, {"metadata": {"name": "n1"}, "status": {"addresses": addresses}})
    async with served(fake) as server, relay(server.host, server.port) as way:
        kubeconfig = {
            "current-context": "it",
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
            "clusters": [{"name": "it", "cluster": {"server": f"http://127.0.0.1:{way.port}"}}],
            "users": [{"name": "it", "user": {"token": fake.admin_token}}],
        }
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))
        yield Cluster(fake, way, {"kubeconfig": str(folder / "kubeconfig")})
