"""The agent that keeps raft's members in a fake cluster, on nodes with a fake election."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

from anyio import create_task_group
from anyio.lowlevel import checkpoint
from tests.support.waiting import until_thread_is_done

from kubevip import Health
from kubevip.testing import make_host
from kubevip_k8s import NODES
from kubevip_k8s.testing import SECRETS, FakeCluster
from kubevip_source_k8s._config import K8sGroupConfig
from kubevip_source_k8s._group import files
from kubevip_source_k8s._group.agent import GroupAgent
from kubevip_source_k8s._group.rules.epoch import EpochRecord
from kubevip_source_k8s._group.rules.group import record_of

ADDRESSES = {"n1": "192.168.0.70", "n2": "192.168.0.71", "n3": "192.168.0.72"}

SECRET = SECRETS.path("kube-system", "kubevip-services")
EMPTY = {"metadata": {"namespace": "kube-system", "name": "kubevip-services"}}


def cluster_of(*names: str) -> FakeCluster:
    cluster = FakeCluster()
    for name in names:
        addresses = [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": ADDRESSES[name]}]
        labels = {"topology.kubernetes.io/zone": "east", "node-role.kubernetes.io/control-plane": ""}
        metadata = {"name": name, "labels": labels if name == "n1" else {}}
        cluster.put(NODES, {"metadata": metadata, "status": {"addresses": addresses}})
    return cluster


class Node:
    def __init__(self, cluster: FakeCluster, folder: Path, name: str) -> None:
        self.folder, self.reports = folder / name, list[Health]()
        self.folder.mkdir(exist_ok=True)
        config = K8sGroupConfig(file=self.folder / "group.json")
        self.shared = make_host(self.folder).shared
        self.agent = GroupAgent(cluster.api(), config, node=name, rng=Random(1), shared=self.shared)

    @property
    def file(self) -> Any:
        return json.loads((self.folder / "group.json").read_text())

    @property
    def key(self) -> str:
        return (self.folder / "group.key").read_text()


@asynccontextmanager
async def running(*nodes: Node) -> AsyncGenerator[None]:
    async with create_task_group() as tg:
        for node in nodes:
            tg.start_soon(node.agent.run, node.reports.append)
        await until_thread_is_done(lambda: all(node.reports for node in nodes))
        yield
        tg.cancel_scope.cancel()


def write_files_without_threads(monkeypatch):
    """Virtual time would run on while a thread writes a file, and the agent's deadlines with it."""

    async def run_sync(function, *arguments, limiter):
        await checkpoint()
        return function(*arguments)

    monkeypatch.setattr(files, "to_thread", SimpleNamespace(run_sync=run_sync))


def make_cluster():
    """Return a cluster with three Nodes and an empty Secret."""
    cluster = cluster_of(*ADDRESSES)
    cluster.put(SECRETS, EMPTY)
    return cluster


class Election:
    """The election of a node, as its agent sees it."""

    def __init__(self, node):
        self._node = node
        self._report = node.shared(f"{node.folder / 'group.json'}#member")
        self._report.set({**self._report.value, "is_running": True})

    def report(self, *, has_leader, **more):
        key = sha256(self._node.key.encode()).hexdigest()
        said = {"key": key, "voters": [*ADDRESSES], "voters_index": 7, "is_voter": True, "promise_seconds": 0.2}
        self._report.set({**said, "has_leader": has_leader, "is_running": True, **more})

    def close(self):
        self._report.set({**self._report.value, "is_running": False})


def record(cluster):
    return record_of(cluster.get(SECRETS, "kube-system", "kubevip-services")) or EpochRecord()
