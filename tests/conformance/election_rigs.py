"""Opens the members of each election of the repository."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

from attrs import frozen
from tests.support.k8s.leases import LoopClock
from tests.support.networks.vrrp_segment import Segment, config_of

from kubevip import Duration, Port
from kubevip._plugins.builtin import SINGLE, SingleConfig
from kubevip.abc import Election
from kubevip.testing import free_port, make_host
from kubevip_announce_bgp._config import AnycastConfig
from kubevip_announce_bgp.plugin import ANYCAST
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd.plugin import ETCD
from kubevip_election_k8s._config import LeaseConfig
from kubevip_election_k8s._election.instance import open_election
from kubevip_election_raft._config import MemberConfig, RaftConfig, TimingConfig
from kubevip_election_raft.plugin import RAFT
from kubevip_k8s.testing import FakeCluster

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


RIGS = [SINGLE_RIG, ANYCAST_RIG, RAFT_RIG, LEASE_RIG, VRRP_RIG]
NAMES = [it.name for it in (*RIGS, ETCD_RIG)]
