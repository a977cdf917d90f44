"""The packages in root file systems of other releases, which have no Python, and those for ARM under qemu-user."""

import runpy
import subprocess

import pytest
from tests.machines.fleet import LATER, build_packages, only
from tests.machines.machines import documented
from tests.support.builds import run
from tests.support.checkout import ROOT
from tests.support.root_file_system import EMULATORS, fail_over

from kubevip import __version__

pytestmark = pytest.mark.packaging

#: Runs in a root with OpenRC. $UNPACK and $START are the commands of the manual.
WITH_OPENRC = """
mount -t proc none /proc
mkdir -p /run/openrc /etc/kubevip
(cd /run/openrc; touch softlevel; mkdir -p daemons exclusive options started starting stopping) # as after a boot
echo 'rc_need=!net' >>/etc/rc.conf
ip link add d0 up type veth peer name d1
ip link set d1 up
ip address add 198.51.100.1/24 dev d0
cat >/etc/kubevip/config.yaml <<END
apiVersion: kubevip/v1
elections: {single: {}}
virtualIPs: [{name: web, address: 198.51.100.9}]
END
eval "$UNPACK"
eval "$START"
until ip address | grep -q 198.51.100.9/; do sleep 1; done
tar -C /opt -xzf /later.tar.gz
rc-service kubevip reload
ip address | grep -q 198.51.100.9/
rc-service kubevip stop
[ -z "$(ip -o address show to 198.51.100.9)" ]
logrotate --force /etc/logrotate.d/kubevip
[ -s /var/log/kubevip/kubevip.log.1.gz ] && [ ! -s /var/log/kubevip/kubevip.log ] || exit 1
echo 'misspelt: 1' >>/etc/kubevip/config.yaml
rm /var/lib/kubevip/last-good-*
rc-service kubevip start
while pgrep supervise >/dev/null; do sleep 1; done # it gives up
"""


def make_root(folder, release, *options):
    command = ["mmdebstrap", "--quiet", "--variant=essential", "--dpkgopt=force-unsafe-io", *options]
    apt = runpy.run_path(str(ROOT / "tools/package/debian.py"))["MachineApt"](folder.with_name("apt"))
    subprocess.run(["unshare", "--mount", *command, release, folder, apt.list_debian_mirrors()[0]], check=True)
    return folder


@pytest.mark.parametrize("release", ["bullseye", "trixie"])
def test_deb_fails_over_on_another_debian(release, package, tmp_path):
    root = make_root(tmp_path / "root", release)
    run("cp", package, root)
    run("chroot", root, "dpkg", "--install", package.name)
    assert fail_over(root, "/usr/bin/kubevip")["fence"] == "nft"
    variables = {it.partition("=")[0] for it in (root / "tmp/env").read_text().splitlines()}
    assert {it for it in variables if not it.startswith("KUBEVIP_")} <= {"PATH", "PWD", "LC_CTYPE"}  # PEP 538


def test_openrc_starts_upgrades_and_stops_the_archive(packages, later_packages, tmp_path):
    root = make_root(tmp_path / "root", "bookworm", "--include=openrc,iproute2,mount,logrotate,procps")
    run("cp", only(packages, "*-linux-*"), root)
    run("cp", only(later_packages, "*-linux-*"), root / "later.tar.gz")
    unpack, _, start = documented("Any other Linux")
    variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "UNPACK": unpack, "START": start}
    apart = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--root", root)
    said = run(*apart, "sh", "-ec", WITH_OPENRC, env=variables).stdout
    assert f"kubevip {LATER} has taken over from {__version__}" in said


@pytest.fixture(scope="module")
def arm_packages(tmp_path_factory):
    return build_packages(tmp_path_factory.mktemp("arm"), __version__, "--architectures arm64 armhf")


@pytest.mark.parametrize("architecture", EMULATORS)
def test_archive_for_arm_fails_over_under_emulation(architecture, arm_packages, tmp_path):
    """qemu-user has no netlink for nf_tables, so these nodes have no fence."""
    (tmp_path / "opt").mkdir()
    run("tar", "-C", tmp_path / "opt", "-xzf", only(arm_packages, f"*-linux-{architecture}.tar.gz"))
    assert fail_over(tmp_path, "/opt/kubevip/current/bin/kubevip", architecture)["version"] == __version__
