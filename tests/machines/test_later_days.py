"""A cluster that the last release has made is upgraded, gets a new machine and a new key, while a client pings."""

import re
from contextlib import contextmanager
from functools import partial

import pytest
from tests.machines.fleet import NODES
from tests.machines.machines import TIMING, VIP, eventually
from tests.machines.test_first_day import join, say, wait_until_healthy
from tests.machines.test_package import KEEPER_PYTHON, install

pytestmark = pytest.mark.packaging

NEW_ADDRESS = "192.168.0.92"
READ_KEYS = "sha256sum /etc/kubevip/cluster.key /etc/kubevip/pki/ca.crt"


@contextmanager
def under_pings(fleet):
    """Fail if a ping to the virtual IP is lost during the block."""
    log = fleet.folder / "ping.log"

    def list_answered():
        return [int(number) for number in re.findall(r"icmp_seq=(\d+) ttl", log.read_text())]

    fleet.start("client", f"sh -c 'echo $$ >ping.pid; exec ping -n -i 0.05 {VIP}'", log.name)
    try:
        eventually(list_answered, "the first answer")
        yield
        count = len(list_answered())
        eventually(lambda: len(list_answered()) > count, "a further answer")
    finally:
        fleet.sh("client", f"kill $(cat {fleet.folder}/ping.pid)")
    answered = list_answered()
    assert answered == list(range(1, len(answered) + 1))
    print(f"the client sent {len(answered)} pings, and lost none")


def change_package(fleet, node, package):
    before = fleet.sh(node, KEEPER_PYTHON)
    assert "NOT upgraded" not in install(fleet, node, package)
    assert fleet.sh(node, KEEPER_PYTHON) != before
    fleet.wait_for_three_members()


def check_apply(fleet, node, comment):
    fleet.sh(node, "cat /etc/kubevip/config.yaml - >site.yaml", f"# {comment}\n")
    say(fleet, node, "kubevip apply site.yaml")
    for member in NODES:
        assert comment in fleet.sh(member, "cat /etc/kubevip/config.yaml")


def form_released_cluster(fleet):
    """Form a cluster with the timing `steady`, which `init` of the last release does not offer."""
    say(fleet, "n1", f"kubevip init {VIP} --timing relaxed")
    fleet.sh("n1", f"sed 's/timing: relaxed/timing: {TIMING}/' /etc/kubevip/config.yaml >site.yaml")
    say(fleet, "n1", "kubevip apply site.yaml")
    for node in ("n2", "n3"):
        join(fleet, node, member="n1")
        assert TIMING in fleet.sh(node, "cat /etc/kubevip/config.yaml")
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
