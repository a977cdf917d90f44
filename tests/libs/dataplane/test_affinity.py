"""Sticky sessions by client address choose a machine, whatever its ports are."""

from collections import Counter

import pytest

from kubevip_dataplane._backends.backends import Backends
from kubevip_dataplane._backends.target import Target

CLIENTS = [f"10.{number // 250}.7.{number % 250}" for number in range(1500)]


def make_targets(keys):
    return [Target(key, key[0], int(key[2:])) for key in keys.split()]


def choose(targets, route=""):
    backends = Backends(targets)
    among = backends.of_route(frozenset(route.split())) if route else None
    return [backends.choose(0.0, client=it, among=among).key for it in CLIENTS]


@pytest.mark.parametrize(("one", "other"), [("a:1 b:1 c:1", "c:2 a:3 b:4"), ("a:1 a:2 b:1", "a:3 b:3 a:4")])
def test_client_gets_one_machine_on_every_port_and_route(one, other):
    machines = [key[0] for key in choose(make_targets(one))]
    assert [key[0] for key in choose(make_targets(other))] == machines
    assert [key[0] for key in choose(make_targets(f"{one} {other} a:9"), route=other)] == machines


@pytest.mark.parametrize(("attribute", "value"), [("illness", "refused"), ("weight", 0)])
def test_backends_of_a_machine_share_and_keep_clients(attribute, value):
    targets = make_targets("a:1 a:2 b:1")
    before = choose(targets)
    setattr(targets[0], attribute, value)
    after = choose(targets)
    assert [*Counter(before).values()] == pytest.approx([500] * 3, rel=0.1)
    assert [*Counter(after).values()] == pytest.approx([750] * 2, rel=0.1)
    assert {old for old, new in zip(before, after, strict=True) if old != new} == {"a:1"}
