"""Every election of the repository keeps the duties of `kubevip.abc.Election`, on both event loops."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import pytest
from anyio import to_thread
from attrs import evolve, frozen
from tests.event_loops import virtual_time_backend
from tests.plugins.election_etcd import servers
from tests.plugins.election_k8s.leases import LoopClock
from tests.plugins.election_raft.members import stall_free_backend
from tests.plugins.election_vrrp.segment import Segment, config_of

from kubevip import Duration, Port
from kubevip._plugins.builtin import SINGLE, SingleConfig
from kubevip.abc import Election
from kubevip.testing import Store, check_election, check_handover, free_port, make_host, relay
from kubevip_announce_bgp._config import AnycastConfig
from kubevip_announce_bgp.plugin import ANYCAST
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd.plugin import ETCD
from kubevip_election_k8s._config import LeaseConfig
from kubevip_election_k8s._election.instance import open_election
from kubevip_election_raft._config import MemberConfig, RaftConfig, TimingConfig
from kubevip_election_raft.plugin import RAFT
from kubevip_k8s.testing import FakeCluster, Stall, User

pytestmark = pytest.mark.anyio

Make = Callable[[], AbstractAsyncContextManager[Election]]


@frozen(kw_only=True)
class Rig:
    """An election: `open` gives what opens each of `nodes` nodes; it runs in virtual time where it has no I/O."""

    name: str
    open: Callable[[Path, int], Sequence[Make]]
    is_virtual: bool = False
    is_asyncio_only: bool = False


def single(folder: Path, nodes: int) -> Sequence[Make]:
    return [lambda: SINGLE.open(SingleConfig(), make_host(folder))]


def raft(folder: Path, nodes: int) -> Sequence[Make]:
    """Members with loopback addresses of their own, slower than usual because other tests may keep the disk busy."""
    addresses = {f"n{number}": IPv4Address(f"127.0.0.{number}") for number in range(1, nodes + 1)}
    members = tuple(MemberConfig(name=name, address=address) for name, address in addresses.items())
    port = Port(free_port(*map(str, addresses.values())))
    timing = TimingConfig(heartbeat=Duration(0.1), promise=Duration(0.6))
    config = RaftConfig(members=members, port=port, timing=timing, insecure=True)

    def make(name: str) -> AbstractAsyncContextManager[Election]:
        (folder / name).mkdir(exist_ok=True)
        return RAFT.open(config, make_host(folder / name, node_name=name))

    return [partial(make, name) for name in addresses]


def lease(folder: Path, nodes: int) -> Sequence[Make]:
    cluster = FakeCluster()
    config = LeaseConfig(lease="kube-system/lock")

    def make(name: str) -> AbstractAsyncContextManager[Election]:
        (folder / name).mkdir(exist_ok=True)
        host = make_host(folder / name, node_name=name)
        return open_election(config, host, cluster.api(cluster.admin_token), LoopClock())

    return [partial(make, f"n{number}") for number in range(1, nodes + 1)]


def etcd(url: str, folder: Path, nodes: int) -> Sequence[Make]:
    """Nodes of an etcd that is at `url`; the keys of each test are its own."""
    config = EtcdConfig(endpoints=url, ttl=Duration(2), prefix=f"/{folder.name}")

    def make(name: str) -> AbstractAsyncContextManager[Election]:
        (folder / name).mkdir(exist_ok=True)
        return ETCD.open(config, make_host(folder / name, node_name=name))

    return [partial(make, f"n{number}") for number in range(1, nodes + 1)]


def anycast(folder: Path, nodes: int) -> Sequence[Make]:
    return [lambda: ANYCAST.open(AnycastConfig(), make_host(folder))]


ANYCAST_RIG = Rig(name="anycast", open=anycast, is_virtual=True)


def vrrp(folder: Path, nodes: int) -> Sequence[Make]:
    """Nodes on a segment in memory, with a router for each group of the checks."""
    groups = enumerate(("check", "check-a", "check-b"), 1)
    config = config_of(routers=[{"id": number, "interface": "e0", "group": group} for number, group in groups])
    segment = Segment(folder)
    return [partial(segment.open, f"n{number}", config) for number in range(1, nodes + 1)]


VRRP_RIG = Rig(name="vrrp", open=vrrp, is_virtual=True)
LEASE_RIG = Rig(name="k8s", open=lease, is_virtual=True)
ETCD_RIG = Rig(name="etcd", open=partial(etcd, ""), is_asyncio_only=True)
SINGLE_RIG, RAFT_RIG = Rig(name="single", open=single, is_virtual=True), Rig(name="raft", open=raft)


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


RIGS = [SINGLE_RIG, ANYCAST_RIG, RAFT_RIG, LEASE_RIG, VRRP_RIG]
NAMES = [it.name for it in (*RIGS, ETCD_RIG)]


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
        servers.await_ready(server)

    with servers.running(tmp_path) as (server,):
        async with AsyncExitStack() as stack:
            port = int(server.url.rpartition(":")[2])
            ways = [await stack.enter_async_context(relay("127.0.0.1", port)) for _ in range(3)]
            makes = [etcd(f"http://127.0.0.1:{way.port}", tmp_path, 3)[node] for node, way in enumerate(ways)]
            store = Store(cut_off=lambda node: ways[node].cut_off(), restart=partial(to_thread.run_sync, restart))
            await check_handover(makes, store=store, lead_within_seconds=30)
