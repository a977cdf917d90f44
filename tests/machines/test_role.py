"""The Ansible role on fresh machines, by the command of docs/how-to/install/bare-metal.md."""

import re
import shutil
import time
from itertools import pairwise

import pytest
from tests.machines.fleet import LATER, NODES
from tests.machines.machines import VIP, CommandError
from tests.machines.playbook import CONFIG, PLAY

from kubevip import __version__

pytestmark = pytest.mark.packaging


def play(fleet, options=""):
    """Return Ansible's output."""
    return fleet.at_desk(f"{PLAY} -e kubevip_ready_seconds=600 {options} 2>&1 | cat")


def test_role_gives_three_machines_an_address_with_keys(fleet, package):
    fleet.offer(package)
    (fleet.folder / "config.yaml").write_text(CONFIG)
    play(fleet)
    fleet.wait_for_three_members()
    assert [it for it in (fleet.folder / "keys").rglob("*") if it.stat().st_mode & 0o077] == []
    assert (fleet.folder / "keys/_ca/ca.key").exists()
    for node in NODES:
        assert fleet.sh(node, "find /etc /run /root /tmp -name ca.key 2>/dev/null || :") == ""
        assert fleet.sh(node, "stat -c %a /etc/kubevip/config.yaml; ls /dev/shm") == "640\n"


def test_second_run_changes_nothing(fleet):
    assert re.findall(r"changed=(\d+)", play(fleet)) == ["0"] * 3


def test_role_waits_for_each_restarted_voter(fleet):
    """Two voters that cannot vote at the same time would cost the quorum for several seconds."""
    for node in NODES:
        fleet.sh(node, "echo '# edited' >>/etc/kubevip/config.yaml")
    pings = fleet.folder / "pings"
    pinger = fleet.start("client", f"ping -D -i 0.1 -w 1200 {VIP}", pings.name)
    assert play(fleet, "-e kubevip_restart=true").count("changed=3") == len(NODES)
    time.sleep(8)  # noqa: TID251 -- a lease that is no longer renewed would end
    times = [*map(float, re.findall(r"\[([\d.]+)\] \d+ bytes", pings.read_text())), time.time()]  # noqa: TID251
    pinger.terminate()
    assert max(later - earlier for earlier, later in pairwise(times)) < 2


def test_role_reloads_a_node_whose_unit_is_still_starting(fleet):
    """A command after the start keeps the unit in that state for longer than raft's silence does."""
    directory = "/run/systemd/system/kubevip.service.d"
    unit = r"[Service]\nTimeoutStartSec=600\nExecStartPost=/bin/sleep 600\n"
    fleet.sh("n2", f"mkdir -p {directory}; printf '{unit}' >{directory}/slow.conf; systemctl daemon-reload")
    fleet.sh("n2", "sed -i 's/name: echo/name: outdated/' /etc/kubevip/config.yaml")
    fleet.sh("n2", "systemctl --no-block restart kubevip")
    fleet.sh("n2", "timeout 300 sh -c 'until kubevip status --local | grep differs; do sleep 1; done'")
    show = "systemctl show --property ActiveState,InvocationID kubevip"
    before = fleet.sh("n2", show)
    assert "ActiveState=activating" in before

    play(fleet, "--limit n2")
    assert "differs" not in fleet.sh("n2", "kubevip status --local")
    assert fleet.sh("n2", show) == before
    fleet.sh("n2", f"rm {directory}/slow.conf; systemctl daemon-reload; systemctl restart kubevip")


def test_role_goes_on_when_only_the_first_node_runs(fleet):
    """As after a first run that was interrupted."""
    for node in ("n2", "n3"):
        fleet.sh(node, "systemctl stop kubevip")
    fleet.sh("n1", "systemctl restart kubevip")
    play(fleet)
    fleet.wait_for_three_members()


def test_role_stops_at_the_first_node_for_a_bad_file(fleet):
    (fleet.folder / "bad.yaml").write_text(CONFIG.replace("virtualIPs", "virtualIP"))
    with pytest.raises(CommandError, match="did you mean") as failure:
        play(fleet, "-e kubevip_config=bad.yaml")
    failed = re.findall(r"left as it is, because (.+?) failed", str(failure.value))
    assert len(failed) >= 2
    assert failed[0] in NODES
    for node in NODES:
        assert fleet.sh(node, "cat /etc/kubevip/config.yaml") == CONFIG


def test_second_run_spreads_no_file_that_harmed_a_node(fleet):
    """The file passes the check, but sshd has its port. The harmed node is not the first of the inventory."""
    (fleet.folder / "bad.yaml").write_text(CONFIG + "observers: {metrics: {listen: '0.0.0.0:22'}}\n")
    for limit in ("--limit n2", ""):
        with pytest.raises(CommandError, match="not ready"):
            play(fleet, f"-e kubevip_config=bad.yaml -e kubevip_ready_seconds=6 {limit}")
    assert [fleet.sh(node, "cat /etc/kubevip/config.yaml") == CONFIG for node in NODES] == [True, False, True]
    play(fleet)
    fleet.wait_for_three_members()


def test_role_refuses_a_unit_that_hides_the_packages(fleet):
    fleet.sh("n1", "cp /lib/systemd/system/kubevip.service /etc/systemd/system; systemctl daemon-reload")
    with pytest.raises(CommandError, match="hides the package's unit"):
        play(fleet)
    fleet.sh("n1", "rm /etc/systemd/system/kubevip.service; systemctl daemon-reload")


def test_role_upgrades_node_by_node_under_a_client(fleet, later_package):
    fleet.offer(later_package)
    fleet.move_to("n2")
    with fleet.under_a_client():
        said = play(fleet)
    step_and_node = r"TASK \[kubevip : (Install|Wait until).*\n(?:FAILED - RETRYING.*\n)*(?:ok|changed): \[(n.)"
    steps = re.findall(step_and_node, said)
    # Ansible takes the nodes in the order in which its workers answer.
    order = [node for step, node in steps if step == "Install"]
    assert sorted(order) == list(NODES)
    assert steps == [(step, node) for node in order for step in ("Install", "Wait until")]
    assert [fleet.status(node)["version"] for node in NODES] == [LATER] * 3


def test_role_signs_new_keys_by_the_same_ca_only(fleet):
    fleet.sh("n3", "rm -r /etc/kubevip/pki")
    shutil.rmtree(fleet.folder / "keys/n3")
    with pytest.raises(CommandError, match="Other members have keys, but their CA is not in"):
        play(fleet, "--limit n2,n3 -e kubevip_keys=lost")
    with pytest.raises(CommandError, match="members that --limit or serial leaves out"):
        play(fleet, "--limit n3 -e kubevip_keys=lost")
    play(fleet, "--limit n3")
    assert fleet.sh("n3", "cat /etc/kubevip/pki/ca.crt") == (fleet.folder / "keys/n1/ca.crt").read_text()
    fleet.wait_for_three_members()


def test_role_restarts_a_node_after_a_refused_upgrade(fleet, package):
    """A node without a fence cannot upgrade without downtime."""
    (fleet.folder / "config.yaml").write_text(CONFIG + "announcers: {address: {fence: 'off'}}\n")
    play(fleet, "--limit n3 -e kubevip_restart=true")
    fleet.offer(package)
    with pytest.raises(CommandError, match="the upgrade failed"):
        play(fleet, "--limit n3")
    play(fleet, "--limit n3 -e kubevip_restart=true")
    assert fleet.status("n3")["version"] == __version__
