"""The units that a change of the configuration starts, stops and updates."""

from __future__ import annotations

from ipaddress import IPv4Address

from attrs import evolve

from kubevip import Backend, Group, LoadBalancer, NodeCheck, Place, Places, VirtualIP
from kubevip._runtime.plan import Plan, Units, plan, units
from kubevip._runtime.resolved import Resolved

VIP = VirtualIP(name="api4", address=IPv4Address("192.0.2.1"), group="api")
WEB = VirtualIP(name="web", address=IPv4Address("192.0.2.2"), group="web")
BOUND = LoadBalancer(name="kube-apiserver", protocol="tcp", proxy="tcp", port=6443, bind_to=("api4",))
EVERYWHERE = LoadBalancer(name="shop", protocol="tcp", proxy="tcp", port=80)
RESOLVED = Resolved(
    groups=(
        Group(name="api", election="raft"),
        Group(name="web", election="raft"),
        Group(name="idle", election="raft"),
    ),
    vips=(VIP, WEB),
    load_balancers=(BOUND, EVERYWHERE),
)
RUNNING = dict(units(RESOLVED))


def change(resolved: Resolved) -> Plan:
    return plan(dict(units(resolved)), RUNNING)


def test_plan_starts_items_before_candidacies() -> None:
    assert plan(RUNNING, {}).start == (
        ("vip", "api4"),
        ("vip", "web"),
        ("listener", "shop"),
        ("group", "api"),
        ("group", "web"),
    )


def test_plan_does_nothing_without_a_change() -> None:
    assert change(RESOLVED) == Plan()


def test_plan_does_nothing_for_a_comment() -> None:
    moved = evolve(VIP, places=Places(root=Place(file="config.yaml", line=99)))
    assert change(evolve(RESOLVED, vips=(moved, WEB))) == Plan()


def test_plan_stops_addresses_before_candidacies() -> None:
    assert change(Resolved()).stop == (
        ("vip", "api4"),
        ("vip", "web"),
        ("listener", "shop"),
        ("group", "api"),
        ("group", "web"),
    )


def test_plan_passes_backends_to_the_task_of_the_address() -> None:
    changed = (evolve(BOUND, backends=(Backend(address="192.0.2.9", port=80),)), EVERYWHERE)
    assert change(evolve(RESOLVED, load_balancers=changed)) == Plan(update=(("vip", "api4"),))


def test_plan_restarts_only_the_listener_with_a_new_port() -> None:
    changed = (BOUND, evolve(EVERYWHERE, port=81))
    assert change(evolve(RESOLVED, load_balancers=changed)) == Plan(restart=(("listener", "shop"),))


def test_plan_keeps_an_address_when_its_listeners_change() -> None:
    assert change(evolve(RESOLVED, load_balancers=(EVERYWHERE,))) == Plan(update=(("vip", "api4"),))


def test_plan_raises_a_new_address_before_the_old_one_goes() -> None:
    moved = evolve(VIP, address=IPv4Address("192.0.2.7"))
    assert change(evolve(RESOLVED, vips=(moved, WEB))) == Plan(replace=(("vip", "api4"),))


def test_plan_stops_an_address_before_it_starts_elsewhere() -> None:
    moved = evolve(VIP, interface="eth1")
    assert change(evolve(RESOLVED, vips=(moved, WEB))) == Plan(restart=(("vip", "api4"),))


def test_plan_keeps_addresses_when_their_group_changes() -> None:
    groups = (Group(name="api", election="k8s"), *RESOLVED.groups[1:])
    assert change(evolve(RESOLVED, groups=groups)) == Plan(restart=(("group", "api"),))


def test_plan_keeps_a_candidacy_when_its_check_changes() -> None:
    def checked(check: NodeCheck | None) -> Resolved:
        return evolve(RESOLVED, groups=(Group(name="api", election="raft", health_check=check), RESOLVED.groups[1]))

    slow = NodeCheck(check="api")
    fast = NodeCheck(check="api", interval_seconds=1)
    assert change(checked(slow)) == Plan(start=(("check", "api", "1"),))
    assert plan(dict(units(checked(fast))), dict(units(checked(slow)))) == Plan(restart=(("check", "api", "1"),))
    assert plan(dict(units(RESOLVED)), dict(units(checked(slow)))) == Plan(stop=(("check", "api", "1"),))


def test_units_know_the_virtual_ips_of_each_group() -> None:
    known = Units()
    moved = evolve(WEB, group="api")
    list(known.apply_resolved(RESOLVED))
    assert [*known.vips_of("api"), *known.vips_of("web")] == [VIP, WEB]
    list(known.apply_resolved(Resolved(groups=RESOLVED.groups, vips=(moved,))))
    assert (list(known.vips_of("api")), list(known.vips_of("web"))) == ([moved], [])
