"""The .rpm, installed by the Ansible role with Debian's rpm. No system of the RHEL family takes part."""

import re

import pytest
from tests.machines.fleet import LATER, NODES, only
from tests.machines.machines import VIP
from tests.machines.playbook import CONFIG, PLAY

from kubevip import __version__

pytestmark = pytest.mark.packaging

#: On Debian rpm knows no installed package, so this one stands for the shell that the scripts need.
SHELL = "Name: shell\nVersion: 1\nRelease: 1\nSummary: -\nLicense: MIT\nProvides: /bin/sh\n%description\n%files\n"


def play(fleet, packages):
    fleet.offer(only(packages, "*.rpm"))
    command = PLAY.replace("kubevip_*.deb", "*.rpm")
    return fleet.at_desk(f"{command} -e kubevip_ready_seconds=600 2>&1 | cat")


def test_role_installs_the_rpm_once(fleet, packages):
    for node in NODES:
        fleet.sh(node, "cat >shell.spec; rpmbuild --quiet -bb shell.spec; rpm --install rpmbuild/RPMS/*/*.rpm", SHELL)
    (fleet.folder / "config.yaml").write_text(CONFIG)
    play(fleet, packages)
    fleet.wait_for_three_members()
    assert re.findall(r"changed=(\d+)", play(fleet, packages)) == ["0"] * 3
    assert fleet.sh("n1", "systemctl is-enabled kubevip; rpm --verify kubevip") == "enabled\n"


def test_rpm_upgrades_and_goes_back_under_a_client(fleet, packages, later_packages):
    fleet.move_to("n1")
    with fleet.under_a_client():
        play(fleet, later_packages)
        assert [fleet.status(node)["version"] for node in NODES] == [LATER] * 3
        fleet.offer(only(packages, "*.rpm"))
        fleet.at_desk("scp dist/*.rpm root@n1:; ssh root@n1 rpm --upgrade --oldpackage 'kubevip-*.rpm'")
    assert (fleet.status("n1")["version"], fleet.holders()) == (__version__, ["n1"])


def test_removal_of_the_rpm_leaves_no_address_and_no_table(fleet):
    fleet.sh("n1", "rpm --erase kubevip")
    commands = "ip address; nft list tables; ps -e -o args= | grep -v grep; ls /usr/lib /usr/bin /var/cache"
    left = fleet.sh("n1", f"{commands}; ls -R /etc/systemd/system")
    assert "kubevip" not in left
    assert VIP not in left
    assert "tls.key" in fleet.sh("n1", "ls /etc/kubevip/pki")
    fleet.wait_for_one_holder()
