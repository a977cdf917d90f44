"""The timing of new clusters under systemd, and in a guest whose hypervisor stops its clock."""

import sys
import time
from functools import partial

import pytest
from tests.machines.fleet import BALANCER, FIRST_KIND, NODES
from tests.machines.machines import CLIENT, VIP, eventually
from tests.machines.steps import copy_package, join, say, wait_until_healthy

pytestmark = pytest.mark.packaging

LEASE_SECONDS = 2.42

#: A configuration in which no member has an address of these machines.
ELSEWHERE = f"""
apiVersion: kubevip/v1
elections:
  raft:
    members: [{{name: a, address: 192.0.2.1}}, {{name: b, address: 192.0.2.2}}, {{name: c, address: 192.0.2.3}}]
virtualIPs: [{{name: web, address: {VIP}}}]
"""

#: Asks one machine for the virtual IP every 10 ms, and prints the time of each reply.
ASKER = f"""
import socket, sys, time
from ipaddress import ip_address
from kubevip_netfilter import frames
asked = bytes.fromhex(sys.argv[1].replace(":", ""))
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
link.bind((next(name for _, name in socket.if_nameindex() if name.startswith("e")), frames.ETHERTYPE_ARP))
link.settimeout(0.01)
own, vip = link.getsockname()[4], ip_address("{VIP}")
while True:
    try:
        reply = frames.read_reply(link.recv(256), own)
        if reply and (reply.hardware_address, reply.address) == (asked, vip):
            print(time.monotonic(), flush=True)
    except TimeoutError:
        link.send(asked + frames.arp_request(vip, own, ip_address("{CLIENT}"))[6:])
"""


@pytest.fixture(scope="module")
def cluster(fleet, package):
    for node in NODES:
        copy_package(fleet, node, package)
        fleet.sh(node, "apt-get install -y ./kubevip_*.deb")
    say(fleet, "n2", f"kubevip init {VIP}")
    for node in ("n3", "n1"):
        join(fleet, node, member="n2")
        fleet.sh(node, "systemctl is-active kubevip")
    fleet.wait_for_three_members()
    fleet.sh("n2", "cat /etc/kubevip/config.yaml - >site.yaml; kubevip apply site.yaml", BALANCER)
    return fleet


@pytest.mark.skipif(FIRST_KIND != "guest", reason="only a guest's clock can stop")
@pytest.mark.parametrize("is_cut_off", [False, True])
def test_resumed_holder_answers_for_at_most_its_lease(cluster, is_cut_off):
    others = ("n2", "n3")
    wait_until_healthy(cluster, "n2")
    cluster.move_to("n1")
    mac = cluster.sh("n1", "cat /sys/class/net/eth0/address").strip()
    (cluster.folder / "asker.py").write_text(ASKER)
    replies = cluster.folder / f"replies-{is_cut_off}"
    cluster.start("client", f"timeout 40 {sys.executable} asker.py {mac}", replies.name)
    eventually(replies.read_text, "the holder's reply")

    cluster.tool("pause", "n1")
    try:
        for node in others if is_cut_off else ():
            cluster.sh(node, f"ip route add blackhole {NODES['n1']}")
        eventually(lambda: any(f" {VIP}/" in cluster.sh(it, "ip -o address") for it in others), "a successor")
        time.sleep(3)  # noqa: TID251 -- for all of the successor's announcements
        earlier = len(replies.read_text().split())
    finally:
        cluster.tool("resume", "n1")
    time.sleep(2 * LEASE_SECONDS)  # noqa: TID251 -- a command would keep the guest busy

    times = [float(line) for line in replies.read_text().split()[earlier:]] or [0.0]
    print(f"the resumed holder answered for {times[-1] - times[0]:.2f} s")
    for node in others if is_cut_off else ():
        cluster.sh(node, f"ip route del blackhole {NODES['n1']}")
    assert times[-1] - times[0] <= LEASE_SECONDS
    cluster.wait_for_three_members()


def test_restart_returns_when_the_node_can_vote(cluster):
    for node in ("n2", "n3"):
        cluster.sh(node, "systemctl restart kubevip; kubevip status --ready")


def read_pid(cluster):
    return cluster.sh("n3", "systemctl show --property MainPID kubevip")


def restart_without_a_vote(cluster):
    """Restart n3 so that it cannot vote for a minute; return its process."""
    cluster.move_to("n2")
    cluster.sh("n3", "sed -i 's/promise: 2900ms/promise: 60s/' /etc/kubevip/config.yaml")
    cluster.sh("n3", "systemctl stop kubevip; systemctl start --no-block kubevip")
    eventually(lambda: cluster.status("n3")["elections"][0]["quorum"] == "3/3", "the members")
    return read_pid(cluster)


def test_package_upgrades_a_node_that_cannot_vote_yet(cluster, rebuilt_package):
    copy_package(cluster, "n3", rebuilt_package)
    pid = restart_without_a_vote(cluster)

    cluster.sh("n3", "dpkg -i kubevip_*.deb")

    assert cluster.sh("n3", "systemctl is-active kubevip || :") == "activating\n"
    eventually(partial(cluster.sh, "n3", "systemctl is-active kubevip"), "the end of the start")
    assert read_pid(cluster) == pid
    assert "has taken over" in cluster.sh("n3", "journalctl -u kubevip")


def test_refused_upgrade_leaves_a_starting_node_running(cluster, package):
    cluster.sh("n3", "rm kubevip_*.deb")
    copy_package(cluster, "n3", package)
    pid = restart_without_a_vote(cluster)
    cluster.sh("n3", "cp /etc/kubevip/config.yaml good; echo 'misspelt: 1' >>/etc/kubevip/config.yaml")

    said = cluster.sh("n3", "dpkg -i kubevip_*.deb 2>&1")

    assert cluster.sh("n3", "systemctl is-active kubevip || :") == "activating\n"
    cluster.sh("n3", "cp good /etc/kubevip/config.yaml")
    eventually(partial(cluster.sh, "n3", "systemctl is-active kubevip"), "the end of the start")
    assert read_pid(cluster) == pid
    assert "NOT upgraded" in said


def test_package_restarts_a_node_that_waits_for_its_address(cluster, rebuilt_package):
    """That daemon serves nothing, and refuses an upgrade."""
    cluster.sh("n3", "rm kubevip_*.deb")
    copy_package(cluster, "n3", rebuilt_package)
    cluster.sh("n3", "systemctl stop kubevip")
    cluster.sh("n3", "rm -r /etc/kubevip/* /var/lib/kubevip/* /etc/systemd/system/kubevip.service.d")
    cluster.sh("n3", "cat >/etc/kubevip/config.yaml", ELSEWHERE)
    cluster.sh("n3", "systemctl daemon-reload; systemctl start --no-block kubevip")
    eventually(partial(cluster.sh, "n3", "kubevip status --local | grep 192.0.2.1"), "the missing address")
    pid = read_pid(cluster)

    assert "NOT upgraded" not in cluster.sh("n3", "dpkg -i kubevip_*.deb 2>&1")

    eventually(lambda: read_pid(cluster) != pid, "the restart")
