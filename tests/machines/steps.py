"""Runs an operator's steps on the machines: installs the package, forms a cluster, and applies a file."""

import re
from contextlib import contextmanager
from functools import partial

from tests.machines.fleet import NODES
from tests.machines.machines import TIMING, VIP, eventually

KEEPER_PYTHON = "readlink /proc/$(systemctl show --value --property MainPID kubevip)/exe"


def say(fleet, node, command):
    """Run a command, and return its output. `pytest --capture no` shows the session."""
    output = fleet.sh(node, f"{command} 2>&1")
    print(f"{node}# {command}\n{output}")
    return output


def copy_package(fleet, node, package):
    fleet.offer(package)
    fleet.at_desk(f"scp dist/*.deb root@{node}:")


def join(fleet, node, *, member):
    return say(fleet, node, f"kubevip join {VIP} --token {fleet.sh(member, 'kubevip token').strip()}")


def wait_until_healthy(fleet, node):
    eventually(partial(fleet.sh, node, "kubevip status --check"), f"a healthy cluster on {node}")


def install(fleet, node, package):
    fleet.offer(package)
    return fleet.at_desk(
        f"scp dist/*.deb root@{node}:; ssh root@{node} apt-get install -y --allow-downgrades ./{package.name} 2>&1"
    )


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
