"""A pair from `kubevip init` has a `priority`, which is the same on both machines."""

import pytest

from kubevip import Places
from kubevip_source_file._native.reader import read_native

SHARED = {"cluster": {"acceptApply": True}}
WEIGHTED = {"type": "tcp", "port": 53, "weight": -20}


def list_warned_keys(group, observers=SHARED, **election):
    data = {
        "apiVersion": "kubevip/v1",
        "elections": {"vrrp": {"id": 75, "priority": 250, **election}},
        "observers": observers,
        "groups": {"web": group},
        "virtualIPs": [{"name": "web", "address": "192.0.2.75"}],
    }
    _, warnings = read_native(data, Places())
    return [it.place.path[-1] for it in warnings]


@pytest.mark.parametrize(
    ("group", "keys"),
    [
        ({"failBack": "5s"}, ["failBack"]),
        ({"healthCheck": WEIGHTED}, ["healthCheck"]),
        ({"failBack": "5s", "prefer": ["n1"]}, []),
        ({"failBack": "5s", "healthCheck": WEIGHTED}, []),
    ],
)
def test_reader_warns_of_keys_without_an_effect(group, keys):
    assert list_warned_keys(group) == keys


def test_reader_accepts_priorities_that_may_differ():
    group = {"failBack": "5s"}
    assert list_warned_keys(group, observers={}) == []
    assert list_warned_keys(group, members=[{"name": "n1", "priority": 251}, {"name": "n2"}]) == []
    assert list_warned_keys(group, weight=-20) == []


@pytest.mark.parametrize(
    ("prefer", "of_checks", "of_election", "keys"),
    [
        (["n1"], [3], 0, []),
        (["n1"], [4], 0, ["prefer"]),
        (["n1", "n2"], [3], 0, ["prefer"]),
        (["n1"], [2, -20], 2, ["prefer"]),
        (["n1"], [-20], -20, []),
        (["n1"], [], "many", []),  # the election reports that
        ([], [20], 0, []),
    ],
)
def test_weights_that_cancel_prefer_are_warned_of(prefer, of_checks, of_election, keys):
    group = {"prefer": prefer, "failBack": "5s", "healthCheck": [WEIGHTED | {"weight": it} for it in of_checks]}
    assert list_warned_keys(group, weight=of_election) == keys
