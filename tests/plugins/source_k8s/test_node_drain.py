"""A node that is cordoned, or excluded by its label, is drained for the groups of all Services."""

from __future__ import annotations

from ipaddress import ip_interface

import pytest
from anyio import sleep
from tests.support.k8s.objects import TAKES_PART, endpoint_slice, service
from tests.support.k8s.source import following

from kubevip._runtime.leadership.fitness import Fitness
from kubevip_k8s import ENDPOINT_SLICES, EVENTS, LEASES, NAMESPACES, NODES, SERVICES
from kubevip_k8s.testing import Delay, Drop, Fail, FakeCluster
from kubevip_source_k8s._config import K8sSourceConfig, Mode, NodeState
from kubevip_source_k8s._objects.eligibility.subnets import Subnets
from kubevip_source_k8s._objects.node import EXCLUDED

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

BOTH = tuple(NodeState)


@pytest.fixture
def cluster():
    cluster = FakeCluster()
    cluster.put(NAMESPACES, {"metadata": {"name": "shop"}})
    cluster.put(SERVICES, service("web"))
    cluster.put(SERVICES, service("www", ip="192.168.0.81", policy="Local"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("www", "10.0.0.1"))
    return cluster


def node(name, state=""):
    labels = {EXCLUDED: ""} if state == "excluded" else {}
    return {"metadata": {"name": name, "labels": labels}, "spec": {"unschedulable": state == "cordoned"}}


async def drained(source):
    await sleep(2)
    return [group.is_drained for part in (source.now, *source.now.parts.values()) for group in part.groups]


@pytest.mark.parametrize(
    ("states", "own", "other", "is_drained"),
    [
        (BOTH, "excluded", "", True),
        (BOTH, "excluded", "excluded", False),
        (BOTH, "", "cordoned", False),
        ((NodeState.CORDONED,), "excluded", "", False),
        ((), "cordoned", "", False),
    ],
)
async def test_node_is_drained_while_its_object_says_so(cluster, states, own, other, is_drained):
    cluster.put(NODES, node("n2", other))
    async with following(cluster, election="raft", drain_when=states) as source:
        assert await drained(source) == [False, False]
        cluster.put(NODES, node("n1", own))
        assert await drained(source) == [is_drained, is_drained]
        assert source.source.status()["drained"] == (own if is_drained else "")
        cluster.put(NODES, node("n1"))
        assert await drained(source) == [False, False]


async def test_source_serves_on_when_nodes_cannot_be_read(cluster):
    cluster.fail(Fail(status=403), when=lambda request: request.path == NODES.path(), times=1000)
    async with following(cluster, election="raft", drain_when=BOTH) as source:
        assert await drained(source) == [False, False]
        assert "drainWhen has no effect" in source.source.status()["problems"][0]


@pytest.mark.parametrize("more", [{"group": "api"}, {"mode": Mode.CONFIG_MAP}])
def test_source_drains_only_its_own_groups_of_services(more):
    with pytest.raises(ValueError, match="drainWhen: "):
        K8sSourceConfig(drain_when=BOTH, **more)


STRICT = {"election": "raft", "drain_when": BOTH, "last_resort": False}


@pytest.mark.parametrize("state", ["cordoned", "without network", "not ready"])
async def test_node_is_the_last_choice_and_keeps_its_addresses(cluster, state):
    condition = {"type": "NetworkUnavailable", "status": str(state == "without network")}
    ready = {"type": "Ready", "status": str(state != "not ready")}
    cluster.put(NODES, node("n1", state) | {"status": {"conditions": [condition, ready]}})
    async with following(cluster, **STRICT) as source:
        await sleep(10)
        groups = [group for part in (source.now, *source.now.parts.values()) for group in part.groups]
        assert [(it.is_drained, it.is_last_choice) for it in groups] == [(False, True)] * 2
        assert (len(source.addresses), source.source.status()["drained"]) == (2, state)


def set_ready(cluster, status):
    cluster.put(NODES, node("n1") | {"status": {"conditions": [{"type": "Ready", "status": status}]}})


def has_yielded(source):
    groups = (group for it in source.published.value for part in (it, *it.parts.values()) for group in part.groups)
    return any(it.is_last_choice or it.yields_to_equals for it in groups)


@pytest.mark.parametrize("status", ["False", "Unknown"])
async def test_node_yields_after_30_s_not_ready(cluster, status):
    set_ready(cluster, "True")
    async with following(cluster, **STRICT) as source:
        for _ in range(2):  # as when the kubelet restarts twice
            await sleep(2)
            set_ready(cluster, status)
            await sleep(28)
            set_ready(cluster, "True")
        await sleep(2)
        set_ready(cluster, status)
        await sleep(28)
        assert not has_yielded(source)
        await sleep(4)
        assert has_yielded(source)
        assert (len(source.addresses), source.source.status()["drained"]) == (2, "not ready")
        set_ready(cluster, "True")
        await sleep(1)
        assert source.source.status()["drained"] == ""


@pytest.mark.parametrize(("at_first", "flags"), [("True", (True, False)), ("False", (False, True))])
async def test_node_that_was_ready_yields_only_to_equal_nodes(cluster, at_first, flags):
    """As the last choice, it would lose its addresses to a ready node outside their subnet."""

    def list_flags():
        groups = (group for part in (source.now, *source.now.parts.values()) for group in part.groups)
        return [(it.yields_to_equals, it.is_last_choice) for it in groups]

    set_ready(cluster, at_first)
    async with following(cluster, **STRICT) as source:
        await sleep(2)
        set_ready(cluster, "Unknown")
        await sleep(32)
        assert list_flags() == [flags] * 2

        cluster.put(NODES, node("n1", "cordoned"))
        await sleep(2)
        assert list_flags() == [(False, True)] * 2


async def test_node_that_registers_late_is_the_last_choice_at_once(cluster):
    async with following(cluster, **STRICT) as source:
        await sleep(5)
        set_ready(cluster, "False")
        await sleep(1)
        assert has_yielded(source)


async def test_outage_of_the_api_does_not_count_as_not_ready(cluster):
    set_ready(cluster, "True")
    async with following(cluster, **STRICT) as source:
        await sleep(2)
        set_ready(cluster, "Unknown")
        await sleep(20)
        cluster.fail(Drop(), when=lambda request: True, times=10_000)
        cluster.drop_watches()
        await sleep(120)
        cluster.heal()
        await sleep(25)
        set_ready(cluster, "True")
        await sleep(60)
        assert not has_yielded(source)


async def test_routes_are_demoted_while_a_service_has_no_endpoint(cluster):
    def demoted():
        return [it.name for part in source.now.parts.values() for it in part.vips if "lastChoice" in str(it.options)]

    async with following(cluster, election="anycast", announce=("address", "bgp")) as source:
        await source.until(lambda: len(demoted()) == 1)
        cluster.put(ENDPOINT_SLICES, endpoint_slice("web", "10.0.0.2"))
        await source.until(lambda: not demoted())


async def test_node_moves_its_addresses_before_it_drops_them(cluster):
    cluster.put(NODES, node("n1"))
    async with following(cluster, **STRICT) as source:
        assert await drained(source) == [False, False]
        cluster.put(NODES, node("n1", "excluded"))
        assert await drained(source) == [True, True]
        await source.until_addresses(seconds=2)
        cluster.put(NODES, node("n1"))
        assert await drained(source) == [False, False]
        assert (len(source.addresses), source.source.status()["problems"]) == (2, [])


@pytest.mark.parametrize(
    ("own", "other", "dark", "remedy"),
    [
        ("excluded", "cordoned", {"www"}, f"kubectl label node n1 {EXCLUDED}-"),
        ("excluded", "excluded", {"web", "www"}, "--last-resort"),
    ],
)
async def test_service_is_told_when_no_node_may_hold_it(cluster, own, other, dark, remedy):
    """The node never stands, although it hears of the Services first."""
    cluster.put(NODES, node("n1", own))
    cluster.put(NODES, node("n2", other))
    cluster.fail(Delay(seconds=1), when=lambda request: request.path == NODES.path())
    async with following(cluster, **STRICT) as source:
        await sleep(5)
        assert {len(desired.parts) for desired in source.published.value} == {0}
        assert {it["regarding"]["name"] for it in cluster.list(EVENTS) if remedy in it["note"]} == dark
        assert len(source.source.status()["problems"]) == len(dark)


async def test_node_stays_drained_when_it_is_deleted(cluster):
    cluster.put(NODES, node("n1", "cordoned"))
    async with following(cluster, election="raft", drain_when=BOTH) as source:
        await sleep(1)
        cluster.delete(NODES, "", "n1")
        assert await drained(source) == [True, True]


async def test_excluded_node_leaves_the_lease_to_older_pods(cluster):
    cluster.put(NODES, node("n1", "excluded"))
    async with following(cluster, former_lease="kube-system/plndr-svcs-lock", **STRICT) as source:
        source.status.set(TAKES_PART)
        await sleep(60)
        assert not cluster.list(LEASES)
        cluster.put(NODES, node("n1"))
        await source.until(lambda: len(source.addresses) == 2)


def test_last_resort_is_refused_without_states():
    with pytest.raises(ValueError, match="lastResort: also set drainWhen"):
        K8sSourceConfig(last_resort=False)


NEAR, FAR = "192.168.0.11/24", "10.9.0.11/24"


async def rate_groups(cluster, own, *states, **config):
    """Return the fitness of a healthy node for each group, after its Node has passed through `states`."""
    cluster.put(NODES, states[0])
    async with following(cluster, **STRICT, **config) as source:
        addresses = frozenset(map(ip_interface, own.split()))
        source.source._on_subnets(Subnets(addresses, frozenset(("eth0", it) for it in addresses)))
        for state in states:
            cluster.put(NODES, state)
            await sleep(35)
        groups = [group for part in (source.now, *source.now.parts.values()) for group in part.groups]
    return [rate(it) for it in groups]


def rate(group):
    fitness = Fitness()
    fitness.set_choice(
        is_drained=group.is_drained,
        is_second=group.is_second_choice,
        is_last=group.is_last_choice,
        yields_to_equals=group.yields_to_equals,
        max_fitness=group.max_fitness,
        lost_ports=group.lost_ports,
    )
    return fitness.value.value


def node_with(state="", **conditions):
    return node("n1", state) | {"status": {"conditions": [{"type": k, "status": v} for k, v in conditions.items()]}}


CORDONED = node_with("cordoned", Ready="True")


@pytest.mark.parametrize(
    ("own", "states", "fitness"),
    [
        (NEAR, [node_with()], 100),
        (NEAR, [CORDONED], 26),
        (NEAR, [CORDONED, node_with("cordoned", Ready="Unknown")], 26),
        (NEAR, [node_with("cordoned", Ready="False"), CORDONED], 26),
        (FAR, [node_with()], 25),
        (FAR, [CORDONED], 2),  # also each node of a routed pool
        (NEAR, [CORDONED, node_with("cordoned", NetworkUnavailable="True")], 2),
        (NEAR, [node_with("cordoned", Ready="False")], 2),
    ],
)
async def test_cordoned_node_ranks_above_nodes_outside_the_subnet(cluster, own, states, fitness):
    assert await rate_groups(cluster, own, *states) == [fitness] * 2


@pytest.mark.parametrize("routed", [[], ["203.0.113.1"], [*(f"172.30.{it}.1" for it in range(9)), "2001:db8:7::1"]])
@pytest.mark.parametrize("interface", ["auto", "eth0"])
@pytest.mark.parametrize(("second", "address"), [(FAR, "10.9.0.80"), ("2001:db8::11/64", "2001:db8::80")])
async def test_cordoned_node_ranks_above_nodes_with_fewer_subnets(cluster, second, address, routed, interface):
    """No node is in the subnets of the routed addresses."""
    for number, ip in enumerate((address, *routed)):
        wanted = service(f"s{number}", ip=ip)
        wanted["spec"]["ipFamilies"] = ["IPv6" if ":" in ip else "IPv4"]
        cluster.put(SERVICES, wanted)
    both = f"{NEAR} {second}"
    nodes = [
        (both, node_with()),
        (both, CORDONED),
        (NEAR, node_with()),
        (NEAR, CORDONED),
        ("172.16.0.1/24", node_with()),
    ]
    ranks = [min((await rate_groups(cluster, own, state, interface=interface))[0], 50) for own, state in nodes]
    assert ranks == sorted(set(ranks), reverse=True)


async def test_service_with_its_own_interface_ranks_no_other_address(cluster):
    cluster.put(SERVICES, service("far", ip="10.9.0.80", annotations={"serviceInterface": "eth0"}))
    assert (await rate_groups(cluster, NEAR, node_with()))[0] == 100


async def test_cordoned_node_is_the_last_choice_with_bgp(cluster):
    assert await rate_groups(cluster, NEAR, CORDONED, announce=("address", "bgp")) == [2, 2]


@pytest.mark.parametrize(("own", "state", "fitness"), [(NEAR, "", 25), (NEAR, "cordoned", 24), (FAR, "", 12)])
async def test_cordoned_node_ranks_below_a_second_choice_in_the_subnet(cluster, own, state, fitness):
    """n2 has the Pods of both Services of an address, and n1 those of one."""
    ports = [{"name": "p", "port": 81, "protocol": "TCP"}]
    cluster.put(SERVICES, service("db", ip="192.168.0.81", policy="Local", ports=ports))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("db", "10.0.0.2", node="n2"))
    cluster.put(ENDPOINT_SLICES, endpoint_slice("www", "10.0.0.3", node="n2", name="second"))
    assert (await rate_groups(cluster, own, node_with(state)))[1] == fitness


@pytest.mark.parametrize(
    ("own", "interface", "state", "fitness"),
    [
        (NEAR, "eth0", "", 100),
        (NEAR, "eth0", "cordoned", 26),
        (FAR, "eth0", "", 25),
        (FAR, "eth0", "cordoned", 2),
        (FAR, "vlan7", "", 100),  # an interface without an address may be on any segment
    ],
)
async def test_named_interface_in_another_subnet_ranks_below_a_cordoned_node(cluster, own, interface, state, fitness):
    assert await rate_groups(cluster, own, node_with(state), interface=interface) == [fitness] * 2
