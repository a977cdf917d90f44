"""Measure what the cloud provider spends on the address of the 10th, the 1,000th and the 10,000th Service.

`make bench-pools`, or python benchmarks/pools.py [--json FILE] [--rounds N] [--services N ...]. Twice: the allocator
alone, in pools of IPv4 and IPv6, for an address that is given and one that is released; and the whole cloud provider
with an API server in memory (`kubevip_k8s.testing`), from a new Service until its status names the address. There are
50 namespaces. Touches nothing.
"""

from __future__ import annotations

import time
from functools import partial
from ipaddress import ip_network
from random import Random
from typing import Any

import anyio
from report import Row, argument_parser, publish, row

from kubevip import Health
from kubevip_cloud_provider._allocation.allocator import Allocator
from kubevip_cloud_provider._allocation.claim import ADDRESSES, FINALIZER, Claim, Rules, read_claim
from kubevip_cloud_provider._cluster.agent import CloudProvider
from kubevip_cloud_provider._config import CloudProviderConfig
from kubevip_k8s import CONFIG_MAPS, NAMESPACES, SERVICES
from kubevip_k8s.pools import ALLOCATED, read_pools
from kubevip_k8s.testing import FakeCluster

NAMES = [f"ns{number}" for number in range(50)]
SETTLED_SECONDS = 3.0


def key_of(number: int) -> tuple[str, str]:
    return NAMES[number % len(NAMES)], f"web{number}"


def claim_of(number: int, version: int, **more: Any) -> Claim:
    ports = (("TCP", 80), ("TCP", 443))
    return Claim(key=key_of(number), uid=f"u{number}", created=f"{number:06}", versions=(version,), ports=ports, **more)


def give(allocator: Allocator, number: int, version: int) -> None:
    """Give a Service an address, and see it in the cluster."""
    allocator.set_claim(key_of(number), claim_of(number, version))
    (outcome,) = allocator.settle(10)
    assert outcome.addresses
    allocator.set_claim(key_of(number), claim_of(number, version, given=outcome.addresses))
    allocator.settle(10)


def allocator_alone(network: str, counts: list[int], rounds: int) -> list[Row]:
    allocator = Allocator()
    version = ip_network(network).version
    there = 0
    allocator.set_pools(read_pools({"data": {"cidr-global": network}}))
    rows: list[Row] = []
    for count in counts:
        for number in range(there, count - 1):
            give(allocator, number, version)
        given: list[float] = []
        released: list[float] = []
        for _ in range(rounds):
            began = time.perf_counter()
            give(allocator, count - 1, version)
            middle = time.perf_counter()
            allocator.set_claim(key_of(count - 1), None)
            allocator.settle(10)
            given.append((middle - began) * 1e6)
            released.append((time.perf_counter() - middle) * 1e6)
        there = count - 1
        rows += [
            row(f"allocator, {network}: Service {count}", given, "us"),
            row(f"allocator, {network}: Service {count} goes", released, "us"),
        ]
    return rows


def put_service(cluster: FakeCluster, number: int, address: str = "") -> None:
    """Make a Service; with an address it was served before."""
    namespace, name = key_of(number)
    metadata: dict[str, Any] = {"namespace": namespace, "name": name}
    spec: dict[str, Any] = {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}]}
    status: dict[str, Any] = {}
    if address:
        metadata |= {"annotations": {ADDRESSES: address}, "finalizers": [FINALIZER]}
        spec["loadBalancerIP"] = address
        status = {"conditions": [{"type": ALLOCATED, "status": "True", "message": address}]}
    cluster.put(SERVICES, {"metadata": metadata, "spec": spec, "status": status})


def has_address(cluster: FakeCluster, number: int) -> bool:
    found = cluster.get(SERVICES, *key_of(number))
    return found is not None and bool(read_claim(found, Rules()).given)


def ignore(health: Health) -> None:
    """Take a report of the agent."""


async def whole(count: int, rounds: int) -> list[Row]:
    """Start a cloud provider where all Services but the last are served; give that one its address again and again."""
    cluster = FakeCluster()
    for name in NAMES:
        cluster.put(NAMESPACES, {"metadata": {"name": name}})
    pools = {"metadata": {"namespace": "kube-system", "name": "plndr"}, "data": {"cidr-global": "10.0.0.0/15"}}
    cluster.put(CONFIG_MAPS, pools)
    for number in range(count - 1):
        put_service(cluster, number, f"10.0.{number // 250}.{number % 250 + 1}")
    agent = CloudProvider(cluster.api(), CloudProviderConfig(), node="n1", rng=Random(1))
    took: list[float] = []
    used: list[float] = []
    start = 0.0
    async with anyio.create_task_group() as tg:
        cpu = time.process_time()
        tg.start_soon(agent.run, ignore)
        for name in NAMES[: count - 1]:  # the last that it writes then
            while cluster.get(CONFIG_MAPS, name, "plndr") is None:
                await anyio.sleep(0.05)
        await anyio.sleep(SETTLED_SECONDS)
        start = time.process_time() - cpu
        for _ in range(rounds + 1):
            cpu = time.process_time()
            began = time.perf_counter()
            put_service(cluster, count - 1)
            while not has_address(cluster, count - 1):
                await anyio.sleep(0.001)
            took.append((time.perf_counter() - began) * 1e3)
            used.append((time.process_time() - cpu) * 1e3)
            cluster.delete(SERVICES, *key_of(count - 1))
            await anyio.sleep(0.2)
        tg.cancel_scope.cancel()
    return [
        # without the first round, which waits for the rest of the start
        row(f"cloud provider: Service {count}", took[1:], "ms"),
        row(f"cloud provider: CPU of it, and of the API in memory, for Service {count}", used[1:], "ms"),
        row(f"cloud provider: CPU of its start with {count - 1} Services", [start], "s"),
    ]


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=50)
    parser.add_argument("--services", type=int, nargs="+", default=[10, 1000, 10000])
    options = parser.parse_args()
    found = allocator_alone("10.0.0.0/29", [5], options.rounds)
    for network in ("10.0.0.0/15", "fd00::/64"):
        found += allocator_alone(network, options.services, options.rounds)
    for count in options.services:
        found += anyio.run(partial(whole, count, options.rounds))
    publish(found, options.json)
