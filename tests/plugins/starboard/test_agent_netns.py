"""The agent between a cluster in memory and a real kernel."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import ip_interface, ip_network
from pathlib import Path
from random import Random
from typing import Any

import anyio
import pytest
from attrs import evolve
from tests.support.waiting import until

from kubevip import Health, Interface, Level, Machine
from kubevip._plugins.machine import read_machine
from kubevip.testing import make_host
from kubevip_k8s import CONFIG_MAPS, PoolMaps
from kubevip_k8s.testing import FakeCluster
from kubevip_lab._network import sandbox
from kubevip_starboard._agent import Starboard
from kubevip_starboard._backends.choice import make_backend
from kubevip_starboard._backends.nftables import NftablesBackend
from kubevip_starboard._config import BackendKind, StarboardConfig
from kubevip_starboard._rules.ranges import without_own
from kubevip_starboard.plugin import STARBOARD

pytestmark = pytest.mark.netns

TABLE = "kubevip_pools_test"
Scene = Callable[[Starboard, FakeCluster, list[Health]], Awaitable[None]]


def run(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=20).stdout


def kept() -> list[str]:
    """Return the ranges that the kernel has."""
    if TABLE not in (listed := run("nft", "list", "ruleset")):
        return []
    return [part for pool in listed.split("elements = {")[1:] for part in pool.partition("}")[0].split()]


def hold(*addresses: str) -> None:
    """Put addresses up as kubevip does: without a subnet, and with a lifetime."""
    for address in addresses:
        run("ip", "address", "add", address, "dev", "lo", "valid_lft", "100", "preferred_lft", "0")


def put(cluster: FakeCluster, name: str, **data: str) -> None:
    data = {key.replace("_", "-"): value for key, value in data.items()}
    cluster.put(CONFIG_MAPS, {"metadata": {"namespace": "kube-system", "name": name}, "data": data})


def with_agent(
    scene: Callable[[Starboard, FakeCluster, list[Health]], Awaitable[None]], backend: str = "asyncio"
) -> None:
    """Run a scenario beside an agent that checks often."""

    async def play() -> None:
        cluster, said = FakeCluster(), list[Health]()
        pools = PoolMaps(cluster.api(), StarboardConfig(), Random(1))
        agent = Starboard(make_backend(BackendKind.NFTABLES, "test"), read_machine, pools=pools)
        async with anyio.create_task_group() as tg:
            tg.start_soon(agent.run, said.append)
            await scene(agent, cluster, said)
            tg.cancel_scope.cancel()

    def body() -> None:
        NftablesBackend.look_seconds = 0.05
        anyio.run(play, backend=backend)

    sandbox.call(body)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_agent_follows_the_pools(backend: str) -> None:
    """Keys come, change and go, in both ConfigMaps; an invalid value is reported, and the rest counts."""

    async def scene(agent: Starboard, cluster: FakeCluster, said: list[Health]) -> None:
        hold("10.1.0.9", "10.1.0.17", "10.2.0.2", "10.9.0.1", "fd01::1")
        put(cluster, "plndr", cidr_default="10.1.0.8/29")
        await until(kept, ["10.1.0.9"])
        put(cluster, "kubevip", range_shop="10.2.0.1-10.2.0.6", cidr_default="10.9.0.0/29")
        await until(kept, ["10.1.0.9,", "10.2.0.2"])
        put(cluster, "plndr", cidr_default="10.1.0.16/29,nonsense,fd01::/120")
        await until(kept, ["10.1.0.17,", "10.2.0.2", "fd01::1"])
        status: dict[str, Any] = dict(agent.status())
        (problem,) = status.pop("problems")
        assert "kube-system/plndr: data.cidr-default: expected a network" in problem
        assert status == {"backend": "nftables", "networks": 6}
        run("nft", "flush", "ruleset")
        await until(kept, ["10.1.0.17,", "10.2.0.2", "fd01::1"])
        cluster.delete(CONFIG_MAPS, "kube-system", "kubevip")
        cluster.delete(CONFIG_MAPS, "kube-system", "plndr")
        await until(kept, [])
        put(cluster, "plndr", cidr_default="10.1.0.8/29")
        await until(kept, ["10.1.0.9"])
        await agent.remove()
        assert said == []

    with_agent(scene, backend)


def test_agent_leads_only_held_addresses_past_kube_proxy() -> None:
    """Neither the node's own address, nor one that kube-vip has put up for good, nor one that has moved away."""

    async def scene(agent: Starboard, cluster: FakeCluster, said: list[Health]) -> None:
        run("ip", "address", "add", "10.1.0.2/24", "dev", "lo", "valid_lft", "100", "preferred_lft", "100")
        run("ip", "address", "add", "10.1.0.4/32", "dev", "lo")
        put(cluster, "plndr", cidr_default="10.1.0.0/24")
        hold("10.1.0.9")
        await until(kept, ["10.1.0.9"])
        run("ip", "address", "delete", "10.1.0.9/32", "dev", "lo")
        await until(kept, [])

    with_agent(scene)


def test_fixed_ranges_leave_out_the_address_of_the_node() -> None:
    machine = Machine(interfaces=(Interface(name="eth0", addresses=(ip_interface("10.1.0.2/24"),)),))
    ranges = {"ranges": (ip_network("10.1.0.0/30"), ip_network("fd01::/120"))}
    assert [*map(str, without_own(ranges, machine)["ranges"])] == ["10.1.0.0/31", "10.1.0.3/32", "fd01::/120"]


def test_agent_says_once_that_it_has_no_right() -> None:
    """The agent goes on trying, and reports when it works."""

    async def scene(agent: Starboard, cluster: FakeCluster, said: list[Health]) -> None:
        hold("10.1.0.9")
        read_machine()  # imports modules that an ordinary user may be unable to read
        os.seteuid(65534)
        put(cluster, "plndr", cidr_default="10.1.0.8/29")
        reason = "no permission to change the packet filter: give kubevip the capability CAP_NET_ADMIN"
        await until(partial(list, said), [Health(level=Level.DEGRADED, reason=reason)])
        await anyio.sleep(0.2)
        os.seteuid(0)
        await until(partial(len, said), 2)
        assert said[1] == Health()
        assert kept() == ["10.1.0.9"]

    with_agent(scene)


@pytest.mark.parametrize("keep_rules", [False, True])
def test_rules_go_with_the_agent_unless_they_are_to_stay(keep_rules: bool, tmp_path: Path) -> None:
    """`kubevip cleanup` removes the rules that stayed."""
    config = StarboardConfig(ranges=(ip_network("10.1.0.8/29"),), keep_rules=keep_rules)
    host = evolve(make_host(tmp_path), instance="test")

    async def play() -> None:
        async with STARBOARD.open(config, host) as agent, anyio.create_task_group() as tg:
            tg.start_soon(agent.run, lambda health: None)
            await until(kept, ["10.1.0.8/29"])
            tg.cancel_scope.cancel()

    def body() -> list[object]:
        anyio.run(play)
        left = kept()
        assert STARBOARD.cleanup is not None
        return [left, [*STARBOARD.cleanup("test", tmp_path)], kept()]

    stayed = [["10.1.0.8/29"], ["rules of starboard for address pools"]]
    assert sandbox.call(body) == [*(stayed if keep_rules else [[], []]), []]
