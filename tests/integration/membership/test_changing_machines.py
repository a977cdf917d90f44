"""The machines of a cluster from `kubevip init` change their addresses, are replaced, and are restored from backups."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.integration.how_to.machines import into_lab, open_machines
from tests.integration.membership.clusters import (
    CONFIG,
    NODES,
    RELAXED,
    VIP,
    open_cluster,
    read_config,
    read_status,
    restore_all,
    start,
    wait_for_three_voters,
)
from tests.support.checkout import ROOT
from tests.support.waiting import wait_until

from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET

pytestmark = [pytest.mark.netns, pytest.mark.slow]

NEW_VIP = "10.77.0.76"


def wait_for_ping(machines, address=VIP):
    wait_until(lambda: machines.run("admin", f"ip neigh flush all; ping -c1 -W1 {address}").returncode == 0)


def replace(machines, name, number, via):
    """Replace a machine with one at another address, which joins at the own address of the member `via`."""
    machines.power_off(name)
    machines.reinstall(name)
    machines.network.change_address(name, SUBNET[number])
    token = machines.check(via, "kubevip token").strip()
    return start(machines, name, f"kubevip join {machines.network.hosts[via].address} --token {token}")


def change_virtual_ip(machines):
    machines.check("n1", f"sed 's/address: {VIP}/address: {NEW_VIP}/' {CONFIG} >new.yaml; kubevip apply new.yaml")


def test_quorum_of_a_moved_member_and_a_replacement():
    def body():
        with open_cluster(n2="", n3="") as machines:
            change_virtual_ip(machines)
            wait_for_ping(machines, NEW_VIP)
            held_since = read_status(machines, "n1")["vips"][0]["held_since"]
            machines.network.change_address("n2", SUBNET[91])
            wait_until(lambda: f"{SUBNET[91]}:10000\tfollower" in machines.check("n1", "kubevip raft list"))
            assert f"{NEW_VIP} survives" in replace(machines, "n3", 92, via="n2")
            assert read_status(machines, "n1")["vips"][0]["held_since"] == pytest.approx(held_since, abs=0.1)
            machines.power_off("n1")
            wait_for_ping(machines, NEW_VIP)

    sandbox.call(body)


@pytest.mark.long
def test_backups_restore_a_cluster_without_its_first_machine():
    def body():
        with open_cluster(n2="", n3="") as machines:
            change_virtual_ip(machines)
            replace(machines, "n1", 90, via="n3")
            restore_all(machines, NODES)
            for name in NODES:
                wait_until(lambda: "`kubevip init --restore`" in machines.run(name, "kubevip status").stdout)  # noqa: B023
            assert machines.list_holders(NEW_VIP) == []
            machines.check("n2", "kubevip init --restore")
            wait_for_three_voters(machines)
            machines.check("n3", f"echo '# mine' >>{CONFIG}; kubevip apply")
            machines.power_off("n2")
            wait_for_ping(machines, NEW_VIP)

    sandbox.call(body)


@pytest.mark.long
def test_survivor_joins_a_restored_cluster():
    def body():
        with open_cluster(n2="", n3="") as machines:
            machines.check("n1", f"echo '# earlier' >>{CONFIG}; kubevip apply")
            for name in NODES:
                machines.power_off(name)
            for name in "n1", "n2":
                machines.check(name, "rm -r state")
                machines.power_on(name)
            machines.check("n2", "systemctl start kubevip; kubevip init --restore")
            machines.check("n1", "systemctl start kubevip")
            wait_until(lambda: "n1" in machines.check("n2", "kubevip raft list"))
            machines.check("n2", f"echo '# later' >>{CONFIG}; kubevip apply")
            machines.power_on("n3")
            machines.check("n3", "systemctl start kubevip")
            wait_for_three_voters(machines)
            wait_until(lambda: all(read_config(machines, name).endswith("# later\n") for name in NODES))
            machines.power_off("n2")
            wait_for_ping(machines)

    sandbox.call(body)


@pytest.mark.long
def test_apply_ends_when_a_member_loses_power_meanwhile():
    def body():
        with open_cluster(n2="", n3="") as machines, ThreadPoolExecutor() as threads:
            machines.check("n2", f"cp {CONFIG} new.yaml; echo '# mine' >>new.yaml")
            command = threads.submit(machines.run, "n2", "timeout 60 kubevip apply new.yaml")
            wait_until(lambda: read_config(machines, "n1").endswith("# mine\n"))
            machines.power_off("n1")
            assert command.result().returncode in (0, 1)  # 1 unless n1 had confirmed the version
            assert "n1: " in command.result().stdout
            wait_for_ping(machines)

    sandbox.call(body)


@pytest.mark.long
def test_clone_at_another_address_takes_nothing():
    def body():
        with open_cluster(n2="", n3="") as machines:
            held_since = read_status(machines, "n1")["vips"][0]["held_since"]
            machines.check("n4", "cp -a ../n1/etc/kubevip etc; cp -a ../n1/state .")
            machines.check("n4", "KUBEVIP_NODE=n1 systemctl start kubevip")

            def has_given_up():
                assert machines.list_holders(VIP) == ["n1"]
                assert str(SUBNET[73]) not in machines.check("n2", "kubevip raft list")
                return "waiting to be replaced" in machines.run("n4", "kubevip status").stdout

            wait_until(has_given_up)
            wait_for_three_voters(machines)
            assert read_status(machines, "n1")["vips"][0]["held_since"] == pytest.approx(held_since, abs=0.1)

    sandbox.call(body)


@pytest.mark.long
@pytest.mark.parametrize("holder", ["n1", "n2"])
def test_clone_of_the_only_voter_takes_nothing(holder):
    def body():
        with open_cluster(n2="") as machines:
            machines.run("n1", f"kubevip move web {holder}")
            wait_until(lambda: machines.list_holders(VIP), [holder])
            machines.check("n4", "cp -a ../n1/etc/kubevip etc; cp -a ../n1/state .")

            def has_given_up():
                assert machines.list_holders(VIP) == [holder]
                assert str(SUBNET[73]) not in machines.check("n2", "kubevip raft list")
                return "another machine runs as n1" in machines.run("n4", "kubevip status").stdout

            for _ in range(2):  # the second start has no raft state, and the role of the first machine
                machines.check("n4", "systemctl stop kubevip; KUBEVIP_NODE=n1 systemctl start kubevip")
                wait_until(has_given_up)

    sandbox.call(body)


@pytest.mark.long
def test_machines_join_again_after_a_recovery():
    def body():
        with open_cluster(n2="", n3="") as machines:
            machines.power_off("n1")
            machines.power_off("n3")
            machines.check(
                "n2", "systemctl stop kubevip; kubevip raft recover --keep n2 --yes; systemctl start kubevip"
            )
            replace(machines, "n1", 90, via="n2")
            replace(machines, "n3", 92, via="n1")
            machines.power_off("n2")
            wait_for_ping(machines)

    sandbox.call(body)


@pytest.mark.long
def test_pair_grows_is_restored_and_changes_to_raft():
    page = (ROOT / "docs/how-to/serve/two-servers.md").read_text().replace("192.168.0.53", "192.168.0.75")
    raft = into_lab(re.search(r"## Grow a pair.*?```text\n(.*?)```", page, re.DOTALL)[1])

    def wait_until_all_know_all(machines):
        for name in NODES:
            wait_until(lambda: machines.run(name, "kubevip status").stdout.count(" running "), 3)  # noqa: B023

    def body():
        with open_cluster("--pair", n2="", n3="") as machines:
            assert "With 3 machines" in machines.said["n3"]
            wait_until_all_know_all(machines)
            restore_all(machines, NODES)
            wait_until_all_know_all(machines)

            text = re.sub(r"elections:.*?(?=observers:)", raft, read_config(machines, "n2"), flags=re.DOTALL)
            (machines.directory / "n2/new.yaml").write_text(text)
            machines.check("n2", "kubevip apply --force new.yaml")
            wait_for_three_voters(machines)
            machines.power_off("n1")
            wait_for_ping(machines)

    sandbox.call(body)


@pytest.mark.long
def test_containerd_and_kubevip_start_in_either_order():
    def listen_like_containerd(machines, name):
        with machines.network.hosts[name].entered():
            return socket.create_server(("127.0.0.1", 10010))

    def body():
        with open_machines() as machines, listen_like_containerd(machines, "n2"):
            printed = start(machines, "n1", f"kubevip init {VIP} --raft-port 7000 {RELAXED}").splitlines()[-1]
            with listen_like_containerd(machines, "n1"):
                start(machines, "n2", printed)
                machines.check("n2", f"echo '# mine' >>{CONFIG}; kubevip check; kubevip apply")
                assert read_config(machines, "n1").endswith("# mine\n")

    sandbox.call(body)
