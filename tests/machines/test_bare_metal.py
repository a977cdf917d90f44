"""The wheels on a real machine, beside its firewalls, its network manager and its hypervisor."""

import json
import re
import subprocess
import sys
import time

import pytest
from tests.machines.machines import CLIENT, KUBEVIP, LISTED, MEMBERS, OWN, VIP, CommandError, documented, eventually
from tests.support.checkout import ROOT

pytestmark = pytest.mark.packaging

GUEST_MAC = "52:54:00:00:00:01"
MORE_EXTRAS = "nft,checks,exec"
PIP_CONF = f"[global]\nno-index = true\nfind-links = http://{CLIENT}:8000/wheelhouse/\ntrusted-host = {CLIENT}\n"

API_SERVERS = """\
loadBalancers:
- {name: kube-apiserver, type: tcp, port: 6443, bindTo: [web], backends: [{members: raft, port: 6444}]}
"""
#: D-Bus waits 25 s for an answer (status 254), and an emulated firewalld may need longer to reload.
PATIENT_FIREWALL_CMD = """
firewall-cmd() {
  command firewall-cmd "$@" && return
  local status=$?
  [[ $status = 254 && $1 = *reload ]] || return $status
  command firewall-cmd --state || command firewall-cmd --state
}
"""
IN_THE_KERNEL = """\
- {name: kernel, type: tcp, proxy: nft, port: 80, bindTo: [web], backends: [{address: 192.168.0.71, port: 6444}]}
"""


def at_desk(machines, script, folder=None):
    """Run commands on the administrator's own machine."""
    command = ["bash", "-e", "-o", "pipefail", "-c", script]
    subprocess.run(command, cwd=folder or machines.folder, env=machines.environment, check=True)


def systemd_says(machines):
    return machines.sh("n1", "systemctl show kubevip --property StatusText --value").strip()


def assert_all_is_well(machines, *ports):
    """Three members, one address, and balancers that serve."""

    def is_well(node):
        status = machines.status(node)
        return status["elections"][0]["quorum"] == "3/3" and status["fence"] == "nft" and not status["problem_details"]

    for node in ("n1", *MEMBERS):
        eventually(lambda: is_well(node), f"no problem on {node}")  # noqa: B023
    assert len(machines.holders()) == 1
    assert "lost a packet" not in machines.sh("n1", "journalctl --unit kubevip --output cat")
    machines.wait_until_served(*ports)


def test_manual_installs_configures_and_makes_keys(machines, python_archive):
    (build,) = documented("1. Build the wheels")
    at_desk(machines, f"rm -rf dist\n{build}\nmv kubevip.tar {machines.folder}", ROOT)
    download = "pip download -q -d wheelhouse --only-binary :all: -c dist/constraints.txt --find-links dist"
    wanted = f"pip 'kubevip[raft,arp,tcp,cluster,{MORE_EXTRAS}]'"
    at_desk(machines, f"tar xf kubevip.tar; {sys.executable} -m {download} {wanted}")
    machines.start("client", f"{sys.executable} -m http.server 8000", "files.log")
    eventually(lambda: machines.sh("n1", f"curl -sfO http://{CLIENT}:8000/kubevip.tar; echo done"), "the wheels")
    (machines.folder / "python.tar").symlink_to(python_archive)
    machines.sh("n1", f"curl -sf http://{CLIENT}:8000/python.tar | tar -C / -x")
    machines.sh("n1", "cat >/etc/pip.conf", PIP_CONF)  # the guest reaches no package index
    machines.sh("n1", *documented("2. Install kubevip on each machine"))
    machines.configure(LISTED + API_SERVERS)
    (keys,) = documented("2. Create the certificates", page="list-of-members")
    at_desk(machines, f"dist/install keytool keys; PATH=keytool/bin:$PATH\n{keys}")
    # Only n1 has a disk of its own; the other members read their certificates in the directory.
    for file in (machines.folder / "keys/n1").iterdir():
        machines.sh("n1", f"install -D -m 600 /dev/stdin /etc/kubevip/pki/{file.name}", file.read_text())
    assert "ok: config.yaml" in machines.sh("n1", "kubevip check; kubevip plan")


def test_plan_prints_the_commands_for_ufw(machines):
    machines.sh("n1", "ufw --force enable")
    said = machines.doctor()
    assert f"firewall: ufw blocks port 6443/tcp to {VIP}" in said
    assert f"firewall: ufw blocks port 10000/tcp from 192.168.0.71, 192.168.0.72 to {OWN}" in said
    assert [it.split()[0] for it in machines.open_firewall()] == ["ufw"] * 3
    machines.sh("n1", "systemd-run --unit port --quiet python3 -m http.server 10000")
    eventually(lambda: machines.sh("n2", f"curl --silent --max-time 5 http://{OWN}:10000/"), "the open port")
    with pytest.raises(CommandError):
        machines.sh("client", f"curl --silent --max-time 3 http://{OWN}:10000/")
    machines.sh("n1", "systemctl stop port")
    assert "ok  firewall: no rule blocks port 10000/tcp, port 6443/tcp" in machines.doctor()
    machines.sh("n1", "ufw disable; nft flush ruleset")


def test_manual_opens_firewalld_and_starts_the_unit(machines):
    machines.sh("n1", "cat >/etc/profile.d/patient.sh; systemctl enable --now firewalld", PATIENT_FIREWALL_CMD)
    assert f"firewall: firewalld blocks port 6443/tcp to {VIP}" in machines.doctor()
    machines.sh("n1", "firewall-cmd --permanent --add-port 6444/tcp")  # for the backend
    commands = machines.open_firewall()
    shown = re.findall(r"firewall-cmd --.*", (ROOT / "docs" / "reference/ports-and-files.md").read_text())
    assert set(shown) <= set(commands)
    for node in MEMBERS:
        (machines.folder / f"www-{node}").mkdir()
        (machines.folder / f"www-{node}" / "index.html").write_text(node)
        machines.start(node, f"{sys.executable} -m http.server -d www-{node} 6444", f"www-{node}.log")
        state = f"--node {node} --state-dir {machines.folder}/{node}"
        machines.start(node, f"{KUBEVIP} run --config {node}.yaml {state}", f"{node}.log")
    machines.sh("n1", "cat >/etc/nginx/sites-enabled/default", "server { listen 6444; return 200 n1; }")
    machines.sh("n1", "systemctl enable --now nginx")
    machines.sh("n1", *documented("3. Install the systemd unit"))
    machines.sh("n1", "systemctl enable --now kubevip")
    machines.move_to("n1")
    assert_all_is_well(machines)
    eventually(lambda: systemd_says(machines) == f"holds web ({VIP})", "the line of systemctl status")


def test_doctor_names_a_port_that_was_closed_later(machines):
    (rule,) = (it for it in machines.sh("n1", "firewall-cmd --list-rich-rules").splitlines() if "6443" in it)
    machines.sh("n1", f"firewall-cmd --remove-rich-rule '{rule}'")
    with pytest.raises(CommandError):
        machines.ask()
    assert f"!!  firewall: firewalld blocks port 6443/tcp to {VIP}" in machines.doctor()
    machines.sh("n1", "firewall-cmd --reload")
    machines.wait_until_served()


def test_firewalld_works_beside_the_fence_and_proxy_nft(machines):
    machines.sh("n1", f"dist/install /opt/kubevip/0.8.0 {MORE_EXTRAS}")
    machines.sh("n1", "echo net.ipv4.ip_forward=1 >/etc/sysctl.d/forward.conf; sysctl --system")
    for node in MEMBERS:
        machines.sh(node, "sysctl net.ipv4.ip_forward=1")
    machines.configure(machines.config + IN_THE_KERNEL)
    machines.sh("n1", "systemctl restart kubevip")  # for the new plugins
    machines.move_to("n1")
    machines.wait_until_served(6443, 80)
    for command in ("firewall-cmd --complete-reload", "systemctl restart firewalld"):
        assert machines.sh("n1", f"{command} >/dev/null; firewall-cmd --state") == "running\n"
        assert "kubevip_fence_default" in machines.sh("n1", "nft list ruleset")
        assert json.loads(machines.sh("n1", "nft --json list ruleset"))["nftables"]
        machines.sh("n1", "timeout 60 iptables-save")
        machines.wait_until_served(6443, 80)
    machines.move_to("n1")
    assert_all_is_well(machines, 6443, 80)


def test_own_address_is_first_after_nmcli_con_up(machines):
    def listed():
        return machines.sh("n1", "hostname -I").split()

    machines.sh("n1", "sed -i s/managed=false/managed=true/ /etc/NetworkManager/NetworkManager.conf")
    machines.sh("n1", "systemctl start NetworkManager")
    profile = f"type ethernet con-name wired ifname eth0 ipv4.method manual ipv4.addresses {OWN}/24 ipv6.method ignore"
    machines.sh("n1", f"nmcli con add {profile}; nmcli con up wired")
    machines.move_to("n1")
    machines.sh("n1", "nmcli con up wired")
    machines.move_to("n1")
    eventually(lambda: listed() == [OWN, VIP], "the own address first")
    machines.wait_until_served(6443, 80)
    machines.sh("n1", "systemctl kill --signal KILL NetworkManager; systemctl stop NetworkManager")


NOTIFY = """#!/bin/sh
nginx -t || exit 1
echo "$3" | mail -s "$2" root
echo "$3" >>/var/log/moves.log
"""
SCRIPTS = """\
observers:
  exec: {command: [/root/notify.sh], arguments: keepalived, timeout: 2m%s}
groups:
  web:
    healthCheck:
    - {type: exec, command: [ping, -c1, 192.168.0.71], interval: 30s, timeout: 25s}
    - {type: process, pidFile: /srv/db/server.pid, interval: 5s, timeout: 4s}
"""


def test_scripts_work_under_the_unit_with_the_named_lines(machines):
    def write(more):
        """Only n1 has the files, so only it gets the sections."""
        added = SCRIPTS % more
        machines.sh("n1", "sed -i '/^observers:/,$d' /etc/kubevip/config.yaml; cat >>/etc/kubevip/config.yaml", added)

    def problems():
        return "\n".join(it["message"] for it in machines.status("n1")["problem_details"])

    machines.sh("n1", "install /dev/stdin /root/notify.sh", NOTIFY)
    machines.sh("n1", "install -d -m 700 -o nobody /srv/db; echo 1 >/srv/db/server.pid")
    write("")
    said = machines.sh("n1", "kubevip check")
    assert "/root/notify.sh is hidden, nginx needs privileges, mail needs privileges and 1 more" in said
    assert "add `privileged: true` to its section" in said
    (line,) = re.findall(r"add (CapabilityBoundingSet=\w+) to the unit", said)
    eventually(lambda: "server.pid: Permission denied" in problems(), "the failure that check has foreseen")

    write(", privileged: true")
    drop_in = "install -D -m 644 /dev/stdin /etc/systemd/system/kubevip.service.d/override.conf"
    machines.sh("n1", drop_in, f"[Service]\n{line}\n")
    assert "warning" not in machines.sh("n1", "kubevip check")
    machines.sh("n1", "systemctl daemon-reload; systemctl restart kubevip")
    machines.move_to("n1")
    eventually(lambda: "MASTER" in machines.sh("n1", "cat /var/log/moves.log"), "the hook's line")
    eventually(lambda: "MASTER" in machines.sh("n1", "cat /var/mail/*"), "the hook's mail")
    (group,) = machines.status("n1")["groups"]
    assert (group["fitness"], group["problem"]) == (100, "")

    machines.sh("n1", "systemctl stop kubevip")
    assert machines.sh("n1", "systemctl list-units --no-legend 'run-*.service'") == ""
    machines.configure(machines.config)
    machines.sh("n1", "systemctl start kubevip")


LISTENER = f"""
import socket
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x0806))
print("listening", flush=True)
while frame := wire.recv(100):
    if frame[28:32] == frame[38:42] == socket.inet_aton("{VIP}"):
        print(frame[6:12].hex(":"), flush=True)
"""


def test_paused_holder_announces_nothing_when_it_resumes(machines):
    (machines.folder / "listener.py").write_text(LISTENER)
    machines.start("client", f"{sys.executable} listener.py", "announcers")

    def announcers():
        return (machines.folder / "announcers").read_text().split()

    eventually(announcers, "the listener")
    for _ in range(2):
        machines.move_to("n1")
        assert_all_is_well(machines, 6443, 80)
        machines.tool("pause", "n1")
        try:
            eventually(lambda: any(f" {VIP}/" in machines.sh(it, "ip -o address") for it in MEMBERS), "a successor")
            time.sleep(3)  # noqa: TID251 -- for all of the successor's announcements
            before = len(announcers())
        finally:
            machines.tool("resume", "n1")
        eventually(lambda: "n1" not in machines.holders(), "the end of n1's tenure")
        assert GUEST_MAC not in announcers()[before:]
        machines.wait_until_served(6443, 80)
    eventually(lambda: systemd_says(machines).startswith("standby for n"), "the line of systemctl status")


def test_saved_firewall_loads_and_survives_a_reboot(machines):
    """The usual way to keep rules on Debian, on the holder. The file has kubevip's tables, too."""
    machines.move_to("n1")
    machines.sh("n1", "(echo flush ruleset; nft list ruleset) >/etc/nftables.conf; nft -f /etc/nftables.conf")
    assert_all_is_well(machines, 6443, 80)
    machines.sh("n1", "systemctl disable firewalld; systemctl enable nftables")
    machines.tool("reboot", "n1")
    eventually(lambda: machines.sh("n1", "systemctl is-active kubevip"), "the unit")
    assert machines.sh("n1", "systemctl is-active nftables") == "active\n"
    assert "table inet firewalld" in machines.sh("n1", "nft list tables")
    machines.wait_until_served(6443, 80)
    machines.move_to("n1")
    assert_all_is_well(machines, 6443, 80)


def test_daemon_and_ping_work_without_root(machines):
    (settings,) = documented("Run without root", "ini")
    machines.sh("n1", "cat >/etc/systemd/system/kubevip.service.d/override.conf; systemctl daemon-reload", settings)
    check = "{type: exec, command: [ping, -c1, 192.168.0.71], interval: 30s, timeout: 25s}"
    machines.configure(f"{machines.config}groups: {{web: {{healthCheck: {check}}}}}\n")
    machines.sh("n1", *documented("Run without root"))
    machines.move_to("n1")
    assert_all_is_well(machines, 6443, 80)


def test_uninstalling_leaves_nothing(machines):
    machines.sh("n1", *documented("Uninstall"))
    assert "kubevip" not in machines.sh("n1", "nft list tables; ps -e -o args=")
    eventually(lambda: machines.holders() in (["n2"], ["n3"]), "another holder")
    machines.wait_until_served()


def test_saved_fence_drops_nothing_when_kubevip_is_gone(machines):
    for node in MEMBERS:
        machines.sh(node, "ip link set eth0 down")
    machines.sh("n1", f"nft -f /etc/nftables.conf; ip address add {VIP}/24 dev eth0")
    assert "kubevip_fence_default" in machines.sh("n1", "nft list tables")
    eventually(lambda: machines.sh("client", f"ip neighbour flush all; ping -c1 -W5 {VIP}"), "an answer")
