"""The Debian package on fresh machines: with a list of members, upgrades, and removal."""

import re
import subprocess

import pytest
from tests.machines.fleet import BALANCER, LATER, NODES, with_steady_timing
from tests.machines.machines import LISTED, VIP, CommandError, documented, eventually
from tests.machines.steps import KEEPER_PYTHON, copy_package, install, say, wait_until_healthy
from tests.support.checkout import ROOT

from kubevip import __version__

pytestmark = pytest.mark.packaging


def set_up_by_the_manual(fleet, package):
    for node in NODES:
        install(fleet, node, package)
    (fleet.folder / "config.yaml").write_text(with_steady_timing(LISTED))
    (keys,) = documented("2. Create the certificates", page="list-of-members")
    (start,) = documented("3. Start kubevip", page="list-of-members")
    fleet.at_desk(f"rm -rf keys; PATH=$PATH:.venv/bin\n{keys}\n{start}")


def builds(fleet, node):
    return [it.partition("-")[0] for it in fleet.sh(node, "ls /usr/lib/kubevip").split() if it[0].isdigit()]


def read_python_version(fleet, node):
    return fleet.sh(node, f"$({KEEPER_PYTHON}) -V")


def wait_for_python(fleet, node, version):
    eventually(lambda: version in read_python_version(fleet, node), f"a keeper on {version}")


def has_failed_upgrade(fleet, node):
    return any(it["kind"] == "upgrade-failed" for it in fleet.status(node)["problem_details"])


def install_without_raft(fleet, node, package):
    """Install a package as if it had been built without the extra that the configuration needs."""
    copy_package(fleet, node, package)
    fleet.sh(node, f"dpkg --unpack {package.name}")
    fleet.sh(node, "find /usr/lib/kubevip/package -name 'kubevip_election_raft*' -prune -exec rm -r {} +")
    return say(fleet, node, "dpkg --configure kubevip")


def test_lintian_accepts_the_package(package):
    subprocess.run(["lintian", "--allow-root", "--fail-on", "error,warning", package], check=True)


def test_manual_gives_three_machines_an_address_with_keys(fleet, package):
    set_up_by_the_manual(fleet, package)
    fleet.wait_for_three_members()
    for node in NODES:
        assert fleet.status(node)["fence"] == "nft"
        assert fleet.sh(node, "systemctl is-enabled kubevip; dpkg --verify kubevip | grep -v /doc/ || :") == "enabled\n"
        assert "without certificates" not in fleet.sh(node, "journalctl --unit kubevip --output cat")


def test_later_build_of_the_same_version_takes_over(fleet, rebuilt_package):
    before = fleet.sh("n3", KEEPER_PYTHON)
    assert "NOT upgraded" not in install(fleet, "n3", rebuilt_package)
    eventually(lambda: fleet.sh("n3", KEEPER_PYTHON) != before, "the keeper of the later build")
    assert fleet.status("n3")["version"] == __version__


def test_package_upgrades_under_a_client_that_loses_nothing(fleet, later_package):
    for node in NODES:
        fleet.sh(node, "cat >>/etc/kubevip/config.yaml", BALANCER)
    fleet.move_to("n1")
    with fleet.under_a_client():
        for node in NODES:
            assert "NOT upgraded" not in install(fleet, node, later_package)
            assert fleet.status(node)["version"] == LATER
            assert fleet.holders() == ["n1"]
            eventually(lambda: LATER in fleet.sh(node, KEEPER_PYTHON), "the keeper of the later release")  # noqa: B023
        assert builds(fleet, "n1") == [__version__, LATER]  # the old worker still has the client's connection


def test_package_goes_back_under_a_client(fleet, package):
    fleet.move_to("n2")
    with fleet.under_a_client():
        install(fleet, "n2", package)
    assert (fleet.status("n2")["version"], fleet.holders()) == (__version__, ["n2"])


def test_old_version_goes_on_when_the_upgrade_is_refused(fleet, later_package):
    fleet.sh("n2", "cp /etc/kubevip/config.yaml good; echo 'misspelt: 1' >>/etc/kubevip/config.yaml")
    with fleet.under_a_client():
        assert "the running daemon was NOT upgraded" in install(fleet, "n2", later_package)
        assert fleet.status("n2")["version"] == __version__
        assert __version__ in builds(fleet, "n2")
        assert has_failed_upgrade(fleet, "n2")
        fleet.sh("n2", "cp good /etc/kubevip/config.yaml; systemctl reload kubevip")
    assert fleet.status("n2")["version"] == LATER
    assert not has_failed_upgrade(fleet, "n2")


def test_status_fails_while_the_package_lacks_a_plugin(fleet, rebuilt_package, later_package):
    with fleet.under_a_client():
        assert "check` fails" in install_without_raft(fleet, "n2", rebuilt_package)
        assert has_failed_upgrade(fleet, "n2")
        with pytest.raises(CommandError):
            say(fleet, "n2", "kubevip status --check")
        assert "NOT upgraded" not in install(fleet, "n2", later_package)
        wait_until_healthy(fleet, "n2")
    assert fleet.holders() == ["n2"]


def test_package_removes_the_builds_that_nothing_runs(fleet, later_package):
    fleet.sh("n3", "dpkg-reconfigure kubevip")
    assert builds(fleet, "n3") == [LATER]


def test_package_names_the_files_that_hide_its_own(fleet):
    for file in ("/etc/systemd/system/kubevip.service", "/usr/local/bin/kubevip"):
        said = fleet.sh(
            "n3", f"cp /lib/systemd/system/kubevip.service {file}; dpkg-reconfigure kubevip 2>&1; rm {file}"
        )
        assert f"{file} hides the package's" in said
    assert "hides" not in fleet.sh("n3", "dpkg-reconfigure kubevip 2>&1")


def test_removal_fails_while_the_daemon_goes_on(fleet):
    fleet.sh("n3", "install /dev/stdin /usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n")
    with pytest.raises(CommandError, match="still runs from /usr/lib/kubevip"):
        fleet.sh("n3", "apt-get remove -y kubevip")
    fleet.sh("n3", "rm /usr/sbin/policy-rc.d; kubevip status --ready")


def test_refused_removal_starts_the_daemon_again(fleet):
    fleet.sh("n3", "systemd-run --unit stray /usr/lib/kubevip/current/bin/python -c 'import time; time.sleep(600)'")
    with pytest.raises(CommandError, match="still runs from /usr/lib/kubevip"):
        fleet.sh("n3", "apt-get remove -y kubevip")
    fleet.sh("n3", "systemctl stop stray")
    fleet.wait_for_three_members()


def test_removal_leaves_no_address_and_no_table(fleet):
    fleet.move_to("n1")
    for node in NODES:
        fleet.sh(node, "apt-get remove -y kubevip")
        left = fleet.sh(node, "ip address; nft list tables; ps -e -o args= | grep -v grep; ls /usr/lib /usr/bin")
        assert "kubevip" not in left
        assert VIP not in left
        if node == "n1":
            fleet.wait_for_one_holder()
    for node in NODES:
        assert "tls.key" in fleet.sh(node, "ls /etc/kubevip/pki")
        fleet.sh(node, "apt-get purge -y kubevip")
        assert fleet.sh(node, "find /etc /usr/lib /var/lib /var/log -maxdepth 4 -name '*kubevip*'") == ""


def test_package_replaces_the_released_one_under_a_client(fleet, released_package, package, later_package):
    set_up_by_the_manual(fleet, released_package)
    fleet.wait_for_three_members()
    for node in NODES:
        fleet.sh(node, "cat >>/etc/kubevip/config.yaml", BALANCER)
    fleet.move_to("n1")
    released_python = read_python_version(fleet, "n1")  # that of the system that has built the package
    with fleet.under_a_client():
        assert "check` fails" in install_without_raft(fleet, "n1", later_package)
        for node in NODES:
            assert "NOT upgraded" not in install(fleet, node, package)
            assert (fleet.status(node)["version"], fleet.holders()) == (__version__, ["n1"])
        wait_for_python(fleet, "n1", "Python 3.15.")
        assert "NOT upgraded" not in install(fleet, "n1", released_package)
        wait_for_python(fleet, "n1", released_python)
        assert fleet.status("n1")["version"] != __version__
        assert fleet.holders() == ["n1"]
    for node in NODES:
        fleet.sh(node, "apt-get purge -y kubevip")


def test_manual_gives_a_pair_an_address(fleet, package):
    """The machines keep their names, and an emulated one needs a longer interval."""
    file = re.search(r"```yaml\n(.*?)```", (ROOT / "docs/how-to/serve/choose-an-election.md").read_text(), re.DOTALL)[1]
    file = file.replace("name: lb", "name: n").replace("    id: 51\n", "    id: 51\n    interval: 3s\n")
    for node in ("n1", "n2"):
        fleet.sh(node, "rm kubevip*.deb; systemctl start nginx")
        install(fleet, node, package)
        fleet.sh(node, "cat >/etc/kubevip/config.yaml; systemctl enable --now kubevip", file)
    eventually(lambda: all(fleet.status(node)["groups"] for node in ("n1", "n2")), "both daemons")
    fleet.wait_for_one_holder()
    (holder,) = fleet.holders()
    fleet.sh(holder, "systemctl stop nginx")
    eventually(lambda: fleet.holders() == list({"n1", "n2"} - {holder}), "the takeover")
