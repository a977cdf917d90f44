"""A cluster that the last release has made is upgraded, gets a new machine and a new key, while a client pings."""

from functools import partial

import pytest
from tests.machines.fleet import NODES
from tests.machines.machines import VIP, eventually
from tests.machines.steps import (
    KEEPER_PYTHON,
    check_apply,
    form_released_cluster,
    install,
    join,
    say,
    under_pings,
    wait_until_healthy,
)

pytestmark = pytest.mark.packaging

NEW_ADDRESS = "192.168.0.92"
READ_KEYS = "sha256sum /etc/kubevip/cluster.key /etc/kubevip/pki/ca.crt"


def change_package(fleet, node, package):
    before = fleet.sh(node, KEEPER_PYTHON)
    assert "NOT upgraded" not in install(fleet, node, package)
    assert fleet.sh(node, KEEPER_PYTHON) != before
    fleet.wait_for_three_members()


def test_released_cluster_upgrades_one_machine_at_a_time(fleet, released_package, package):
    for node in NODES:
        install(fleet, node, released_package)
    form_released_cluster(fleet)
    with under_pings(fleet):
        change_package(fleet, "n1", package)
        check_apply(fleet, "n1", "from an upgraded member")
        check_apply(fleet, "n2", "from a released member")
        for node in ("n2", "n3"):
            change_package(fleet, node, package)
        wait_until_healthy(fleet, "n1")


def test_replacement_joins_at_a_new_address(fleet, package):
    with under_pings(fleet):
        fleet.reinstall("n3")
        install(fleet, "n3", package)
        fleet.sh("n3", f"ip address del {NODES['n3']}/24 dev eth0; ip address add {NEW_ADDRESS}/24 dev eth0")
        assert "survives the loss of any one" in join(fleet, "n3", member="n2")
        assert NEW_ADDRESS in say(fleet, "n1", "kubevip raft list")


def test_all_members_get_a_new_key(fleet):
    old = fleet.sh("n1", READ_KEYS).splitlines()
    with under_pings(fleet):
        say(fleet, "n2", "kubevip raft keys renew --ca")
        wait_until_healthy(fleet, "n1")
    (new,) = {fleet.sh(node, READ_KEYS) for node in NODES}
    assert set(new.splitlines()).isdisjoint(old)


def test_running_member_follows_its_address(fleet):
    with under_pings(fleet):
        fleet.sh("n3", f"ip address del {NEW_ADDRESS}/24 dev eth0; ip address add {NODES['n3']}/24 dev eth0")
        eventually(lambda: NODES["n3"] in fleet.sh("n1", "kubevip raft list"), "the changed address")
        fleet.wait_for_three_members()


def test_downgraded_member_and_the_replacement_take_over(fleet, released_package):
    with under_pings(fleet):
        change_package(fleet, "n2", released_package)
        check_apply(fleet, "n2", "from a downgraded member")
    fleet.move_to("n1")
    fleet.tool("off", "n1")
    eventually(partial(fleet.sh, "client", f"ping -c1 -W1 {VIP}"), "the failover")
