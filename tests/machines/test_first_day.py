"""The README's six commands on three fresh machines with systemd, and what an operator does next."""

import re
from functools import partial

import pytest
from tests.machines.fleet import NODES
from tests.machines.machines import CLIENT, VIP, CommandError, documented, eventually
from tests.machines.steps import check_apply, copy_package, install, join, say, wait_until_healthy
from tests.support.certificates import Authority
from tests.support.checkout import ROOT

pytestmark = pytest.mark.packaging

README = (ROOT / "README.md").read_text()
#: Each command of the README's set-up: its machine, its words, and the output that the README shows.
SET_UP = re.findall(r"^(n\d)# (.*)\n((?:(?!n\d#|```).+\n)*)", README.partition("### See a failover")[0], re.MULTILINE)
TOKEN = "kv1...."

SITE = f"""
loadBalancers:
- name: site
  type: http
  port: 443
  bindTo: [web]
  http: {{tls: {{certificates: [{{certFile: /root/site.pem}}]}}}}
  backends: [{{address: {CLIENT}, port: 8000}}]
"""


def wait_for_site(fleet):
    curl = f"curl --silent --fail --max-time 5 --noproxy '*' --cacert {fleet.folder}/ca.crt https://{VIP}/page"
    eventually(lambda: fleet.sh("client", curl) == "hello", "the site")


def check_site_survives_power_cut(fleet, node):
    """Make `node` the holder, cut its power, and start it again."""
    fleet.move_to(node)
    wait_for_site(fleet)
    fleet.tool("off", node)
    wait_for_site(fleet)
    fleet.power_on(node)
    fleet.wait_for_three_members()


def test_six_commands_make_a_cluster(fleet, package):
    assert len(SET_UP) == 6
    for node in NODES:
        copy_package(fleet, node, package)
    token = ""
    for node, command, shown in SET_UP:
        output = say(fleet, node, command.replace(TOKEN, token))
        if " init " in command:
            token = output.split()[-1]
        if "apt-get" in command:
            assert "kubevip init ADDRESS" in output
        assert shown.replace(TOKEN, token) in output
    assert fleet.holders() == ["n1"]


def test_address_answers_after_the_holder_has_lost_power(fleet):
    """The power fails right after the last `join`, whose message has promised that this is safe."""
    fleet.sh("n1", "sync")
    fleet.sh("client", f"ping -c1 -W5 {VIP}")
    fleet.tool("off", "n1")
    eventually(partial(fleet.sh, "client", f"ping -c1 -W1 {VIP}"), "the failover")
    eventually(lambda: "group web moved from n1 to n" in say(fleet, "n2", "kubevip history"), "the record")
    fleet.power_on("n1")
    fleet.wait_for_three_members()
    assert [fleet.status(node)["fence"] for node in NODES] == ["nft"] * 3


def test_apply_serves_an_https_site_from_every_machine(fleet):
    """The certificate is in a directory that the unit hides from the daemon."""
    (fleet.folder / "www").mkdir()
    (fleet.folder / "www/page").write_text("hello")
    fleet.start("client", f"python3 -m http.server --bind {CLIENT} --directory www 8000", "www.log")
    fleet.sh("n2", "umask 077; cat >site.pem", Authority(fleet.folder).issue(VIP).read_text())
    fleet.sh("n2", "cat /etc/kubevip/config.yaml - >site.yaml", SITE)
    assert "on n1, n2, n3" in say(fleet, "n2", "kubevip apply site.yaml")
    for node in NODES:
        fleet.move_to(node)
        wait_for_site(fleet)
    assert f"{VIP}:443 on n3" in say(fleet, "n1", "kubevip status")


def test_site_is_back_after_a_reboot_of_all(fleet):
    for node in NODES:
        fleet.sh(node, "sync")
    for node in NODES:
        fleet.tool("off", node)
    for node in NODES:
        fleet.power_on(node)
    wait_for_site(fleet)
    fleet.wait_for_three_members()
    for node in NODES:
        fleet.tool("reboot", node)
        wait_for_site(fleet)
        fleet.wait_for_three_members()
    wait_until_healthy(fleet, "n1")


def test_reinstalled_first_machine_joins_and_gets_the_site(fleet, package):
    fleet.reinstall("n1")
    wait_for_site(fleet)
    copy_package(fleet, "n1", package)
    fleet.sh("n1", "apt-get install -y ./kubevip_*.deb")
    with pytest.raises(CommandError, match="is in use"):
        fleet.sh("n1", f"kubevip init {VIP}")
    assert "survives the loss of any one" in join(fleet, "n1", member="n2")
    check_site_survives_power_cut(fleet, "n2")  # the quorum needs n1's vote
    fleet.move_to("n1")
    wait_for_site(fleet)


def test_cluster_is_restored_from_backups_and_takes_edits(fleet, package):
    """The package starts kubevip as soon as it finds the restored file, before `init` has run."""
    backups = {node: fleet.sh(node, "tar -C /etc -c kubevip | base64") for node in NODES}
    for node in NODES:
        fleet.tool("off", node)
    for node in NODES:
        fleet.reinstall(node)
        fleet.sh(node, "base64 -d | tar -C /etc -x", backups[node])
        install(fleet, node, package)
    say(fleet, "n2", "kubevip init --restore")
    for node in ("n1", "n3"):
        say(fleet, node, f"kubevip init {VIP}")
    fleet.wait_for_three_members()
    for node in NODES:
        check_apply(fleet, node, f"from the restored {node}")
    wait_for_site(fleet)
    wait_until_healthy(fleet, "n1")


def test_member_runs_without_root(fleet):
    (drop_in,) = documented("Run without root", "ini")
    fleet.sh("n3", "cat >/etc/systemd/system/kubevip.service.d/override.conf; systemctl daemon-reload", drop_in)
    fleet.sh("n3", documented("Run without root")[0])
    fleet.wait_for_three_members()
    say(fleet, "n3", "kubevip check; kubevip raft keys show /etc/kubevip/pki")
    fleet.sh("n3", "sed 's/name: site$/name: shop/' /etc/kubevip/config.yaml >site.yaml")
    assert "on n1, n2, n3" in say(fleet, "n3", "kubevip apply site.yaml")
    fleet.move_to("n3")
    wait_for_site(fleet)
    wait_until_healthy(fleet, "n3")


def test_holder_leaves_for_good_and_can_join_again(fleet):
    assert "The cluster now has n1, n2." in say(fleet, "n3", "kubevip leave")
    wait_for_site(fleet)
    assert "kubevip" not in fleet.sh("n3", "nft list tables")
    assert "n3" not in fleet.holders()
    fleet.tool("reboot", "n3")
    assert fleet.sh("n3", "systemctl is-active kubevip || :") == "inactive\n"
    wait_until_healthy(fleet, "n1")
    assert "survives the loss of any one" in join(fleet, "n3", member="n1")
    check_site_survives_power_cut(fleet, "n1")


def test_purge_leaves_no_file_of_init_or_join(fleet):
    fleet.sh("n2", "apt-get purge -y kubevip")
    assert fleet.sh("n2", "find /etc /usr/lib /var/lib /var/log -maxdepth 4 -name '*kubevip*'") == ""
    wait_for_site(fleet)
