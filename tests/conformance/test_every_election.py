"""Every election of the repository keeps the duties of `kubevip.abc.Election`, on both event loops."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from anyio import to_thread
from attrs import evolve
from tests.conformance.election_rigs import ETCD_RIG, LEASE_RIG, RAFT_RIG, RIGS, VRRP_RIG, Rig, etcd
from tests.support.event_loops import virtual_time_backend
from tests.support.k8s.leases import LoopClock
from tests.support.raft_members import stall_free_backend
from tests.support.servers import etcd_members

from kubevip.testing import Store, check_election, check_handover, make_host, relay
from kubevip_election_k8s._config import LeaseConfig
from kubevip_election_k8s._election.instance import open_election
from kubevip_k8s.testing import FakeCluster, Stall, User

pytestmark = pytest.mark.anyio


WITH_ETCD = pytest.param(ETCD_RIG, marks=pytest.mark.etcd)


@pytest.fixture
def rig(request: pytest.FixtureRequest) -> Rig:
    found: Rig = request.param
    if found is ETCD_RIG:
        return evolve(found, open=partial(etcd, request.getfixturevalue("etcd_server").url))
    return found


@pytest.fixture
def anyio_backend(rig: Rig, backend_name: str, monkeypatch: pytest.MonkeyPatch) -> tuple[str, dict[str, Any]]:
    if rig.is_asyncio_only and backend_name != "asyncio":
        pytest.skip("its library runs on asyncio only")
    if rig is RAFT_RIG:
        return stall_free_backend(backend_name, monkeypatch)
    return virtual_time_backend(backend_name) if rig.is_virtual else (backend_name, {})


@pytest.mark.process
@pytest.mark.parametrize("rig", [*RIGS, WITH_ETCD], indirect=True, ids=lambda rig: rig.name)
async def test_election_keeps_its_duties_when_it_wins(rig: Rig, tmp_path: Path) -> None:
    (make,) = rig.open(tmp_path, 1)
    await check_election(make)


@pytest.mark.process
@pytest.mark.parametrize("rig", [RAFT_RIG, LEASE_RIG, VRRP_RIG, WITH_ETCD], indirect=True, ids=lambda rig: rig.name)
async def test_competing_nodes_hand_over_one_at_a_time(rig: Rig, tmp_path: Path) -> None:
    await check_handover(rig.open(tmp_path, 3))


@pytest.mark.parametrize("rig", [LEASE_RIG], indirect=True, ids=lambda rig: rig.name)
async def test_lease_has_one_holder_when_the_api_fails(rig, tmp_path):
    cluster, config = FakeCluster(), LeaseConfig(lease="kube-system/lock")
    tokens = [cluster.add_token(User(name=f"n{node}", groups=("system:masters",))) for node in range(3)]

    def make(node):
        (tmp_path / str(node)).mkdir()
        host = make_host(tmp_path / str(node), node_name=f"n{node}")
        return open_election(config, host, cluster.api(tokens[node]), LoopClock())

    @asynccontextmanager
    async def cut_off(node):
        cluster.fail(Stall(), when=lambda request: request.token == tokens[node])
        yield
        cluster.heal()

    async def restart():
        cluster.drop_watches()

    await check_handover([partial(make, node) for node in range(3)], store=Store(cut_off=cut_off, restart=restart))


@pytest.mark.slow
@pytest.mark.parametrize("rig", [WITH_ETCD], indirect=True, ids=lambda rig: rig.name)
async def test_etcd_election_has_one_holder_when_etcd_fails(rig, tmp_path):
    def restart():
        server.kill()
        server.start([server])
        etcd_members.await_ready(server)

    with etcd_members.running(tmp_path) as (server,):
        async with AsyncExitStack() as stack:
            port = int(server.url.rpartition(":")[2])
            ways = [await stack.enter_async_context(relay("127.0.0.1", port)) for _ in range(3)]
            makes = [etcd(f"http://127.0.0.1:{way.port}", tmp_path, 3)[node] for node, way in enumerate(ways)]
            store = Store(cut_off=lambda node: ways[node].cut_off(), restart=partial(to_thread.run_sync, restart))
            await check_handover(makes, store=store, lead_within_seconds=30)
