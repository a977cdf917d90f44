"""A whole cluster goes from the last release to this checkout and back, by the manual's commands. A client judges."""

import subprocess
import sys
from functools import partial

import pytest
from tests.machines.fleet import BALANCER, NODES, Fleet, copy_last_release
from tests.machines.machines import documented, eventually, fresh
from tests.machines.steps import check_apply, form_released_cluster, install, under_pings, wait_until_healthy
from tests.support.builds import copy_as_release

from kubevip import __version__

pytestmark = pytest.mark.packaging

PIP_CONF = "[global]\nno-index = true\nfind-links = /root/wheelhouse\n"


@pytest.fixture
def fleet(tmp_path):
    """Fresh machines for each test."""
    with fresh(Fleet, tmp_path) as made:
        made.boot()
        yield made


def form_cluster(fleet):
    form_released_cluster(fleet)
    fleet.sh("n1", "cat /etc/kubevip/config.yaml - >site.yaml; kubevip apply site.yaml", BALANCER)


def change_all(fleet, change, version):
    """Bring one node after another to a version. The client may lose no connection and no ping."""
    with fleet.under_a_client(), under_pings(fleet):
        for node in NODES:
            change(node)
            assert fleet.status(node)["version"] == version
            wait_until_healthy(fleet, node)
        check_apply(fleet, "n2", f"from {version}")


def check_failover(fleet, node):
    """Cut the power of `node` while it holds the address. It has to join again with the state on its disk."""
    fleet.move_to(node)
    fleet.sh(node, "sync")
    fleet.tool("off", node)
    fleet.wait_for_the_balancer()
    fleet.power_on(node)
    fleet.wait_for_three_members()


def check_round_trip(fleet, upgrade, go_back):
    form_cluster(fleet)
    released = fleet.status("n1")["version"]
    assert released != __version__
    change_all(fleet, upgrade, __version__)
    check_failover(fleet, "n2")
    eventually(partial(fleet.sh, "n2", "kubevip status --ready"), "the vote of n2")
    change_all(fleet, go_back, released)
    check_failover(fleet, "n3")


def pack_wheels(checkout, python):
    """Return an archive with the wheels of a checkout and their dependencies, because the nodes reach no index."""
    download = documented("Install without a package index")[0]
    pip = f"{sys.executable} -m {download} --python-version {python}"
    script = f"tools/wheels dist\n{pip}\ntar cf kubevip.tar dist wheelhouse"
    subprocess.run(["sh", "-ec", script], cwd=checkout, stdout=subprocess.DEVNULL, check=True)
    return checkout / "kubevip.tar"


def test_deb_upgrades_all_nodes_and_goes_back(fleet, released_package, package):
    install_released = partial(install, fleet, package=released_package)
    for node in NODES:
        install_released(node)
    check_round_trip(fleet, partial(install, fleet, package=package), install_released)


def test_wheels_upgrade_all_nodes_and_go_back(fleet, python_archive, tmp_path_factory):
    """The release runs on Debian 12's Python."""
    released = pack_wheels(copy_last_release(tmp_path_factory.mktemp("released")), "3.11")
    current = pack_wheels(copy_as_release(tmp_path_factory.mktemp("current"), __version__), "3.15")
    (installation,) = documented("2. Install kubevip on each machine")
    install_beside, *switch, verify = documented("With wheels", page="upgrade")[0].splitlines()
    for node in NODES:
        fleet.at_desk(f"scp {released} root@{node}:")
        fleet.sh(node, "cat >/etc/pip.conf", PIP_CONF)
        fleet.sh(node, installation.replace(__version__, "released"))
        fleet.sh(node, *documented("3. Install the systemd unit"))
        # pip runs before the daemon starts, because it stalls an emulated machine for longer than a lease lasts.
        fleet.at_desk(f"scp {current} {python_archive} root@{node}:")
        fleet.sh(node, f"tar -C / -xf python.tar; rm -r dist; tar xf kubevip.tar; {install_beside}")

    def upgrade(node):
        fleet.sh(node, "\n".join(switch))
        eventually(partial(fleet.sh, node, verify), "the check")  # a follower may not have heard the leader yet

    def go_back(node):
        fleet.sh(node, "ln -sfn /opt/kubevip/released /opt/kubevip/current; systemctl reload kubevip")

    check_round_trip(fleet, upgrade, go_back)
