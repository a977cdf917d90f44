"""Clusters that `kubevip init` and `kubevip join` make, with real daemons, judged by what a client gets."""

import json
import re
import signal
import subprocess

import pytest
from tests.integration.backends import serve
from tests.integration.membership.clusters import (
    BACKEND,
    CONFIG,
    RELAXED,
    VIP,
    join,
    list_written,
    open_cluster,
    open_listed_cluster,
    read_config,
    refuse,
)
from tests.support.certificates import Authority
from tests.support.waiting import wait_until

from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow]

SITE = f"""apiVersion: kubevip/v1
loadBalancers:
- {{name: site, type: tcp, port: 80, bindTo: [web], backends: ['{BACKEND}:8080']}}
"""


def write_site(machines, name, port, more=""):
    """Write site.yaml: the machine's configuration with one load balancer."""
    start = read_config(machines, name).partition("\nloadBalancers:")[0]
    balancer = f"{{name: site, type: http, port: {port}, bindTo: [web], backends: [{{address: {BACKEND}, port: 8080}}]"
    (machines.directory / name / "site.yaml").write_text(f"{start}\nloadBalancers:\n- {balancer}{more}}}\n")


def wait_for_page(machines, url, options=""):
    wait_until(lambda: machines.run("admin", f"curl -s -m 2 --noproxy '*' {options} {url}").stdout, "hello")


def wait_for_holder(machines, *names):
    return wait_until(lambda: [it for it in [machines.list_holders(VIP)] if len(it) == 1 and it[0] in names])[0][0]


def test_machines_join_serve_https_and_fail_over():
    def body():
        with open_cluster(n2="", n3="--witness") as machines:
            assert "It cannot fail over yet" in machines.said["n1"]
            assert "does not survive a crash or power failure of n1" in machines.said["n2"]
            assert f"With 3 machines, {VIP} survives the loss of any one." in machines.said["n3"]

            authority = Authority(machines.directory / "n2")
            certificate = authority.issue(VIP)
            write_site(machines, "n2", 443, f", http: {{tls: {{certificates: [{{certFile: {certificate}}}]}}}}")
            assert "add loadBalancers[site]" in machines.check("n2", "kubevip apply site.yaml")
            certificate.unlink()  # the members have their own copies
            wait_for_page(machines, f"https://{VIP}/", f"--cacert {authority.file}")

            assert f"{VIP}:443 on n1" in machines.check("n3", "kubevip status")
            assert f"{VIP}: moved to n2" in machines.check("n3", "kubevip drain n1")
            machines.check("n3", "kubevip drain --undo n1")
            assert "drain (from n3)" in machines.check("n2", "kubevip history --all")

            machines.power_off("n2")
            wait_for_holder(machines, "n1")
            wait_for_page(machines, f"https://{VIP}/", f"--cacert {authority.file}")

    sandbox.call(body)


def test_daemons_meet_a_refusal_a_missed_version_and_a_leave():
    def body():
        with open_cluster(n2="") as machines:
            before = read_config(machines, "n2")
            site = machines.directory / "n1/site.yaml"
            site.write_text(f"{SITE}virtualIPs: [{{name: web, address: {VIP}, interface: missing0}}]")
            refuse(machines, "n1", "kubevip apply site.yaml")
            assert read_config(machines, "n1") == read_config(machines, "n2") == before

            machines.check("n2", "systemctl stop kubevip")
            site.write_text(SITE)
            machines.check("n1", "kubevip apply site.yaml")
            refuse(machines, "n1", "kubevip leave")
            machines.check("n2", "systemctl start kubevip")
            wait_until(lambda: read_config(machines, "n2"), read_config(machines, "n1"))

            wait_until(lambda: machines.run("n1", "kubevip status --check").returncode, 0)
            machines.check("n1", "kubevip leave")
            wait_for_holder(machines, "n2")
            wait_for_page(machines, f"http://{VIP}/")

    sandbox.call(body)


@pytest.mark.long
def test_apply_fails_for_a_taken_port_but_not_for_a_backend():
    def body():
        with open_cluster(n2="") as machines:
            site = machines.directory / "n2/site.yaml"
            site.write_text(SITE.replace("8080']", "9'], healthCheck: {type: tcp}"))
            assert f"{BACKEND}:9" in machines.check("n2", "kubevip apply site.yaml")
            for name in ("n1", "n2"):
                with machines.network.hosts[name].entered():
                    serve("0.0.0.0", 81, lambda *_: (200, "other"))
            site.write_text(SITE.replace("port: 80", "port: 81"))
            assert f"{VIP}:81" in refuse(machines, "n2", "kubevip apply site.yaml")

            group = "groups: {web: {whenUnfit: withdraw, healthCheck: {type: exec, command: ['false']}}}"
            site.write_text(f"{SITE}virtualIPs: [{{name: web, address: {VIP}, group: web}}]\n{group}")
            refuse(machines, "n2", "kubevip apply site.yaml")
            assert machines.list_holders(VIP) == []

    sandbox.call(body)


@pytest.mark.long
@pytest.mark.parametrize("options", [RELAXED, "--pair"])
def test_lost_member_is_shut_out_and_the_key_is_replaced(options):
    def list_members(machines):
        status = json.loads(machines.run("n1", "kubevip status --json").stdout)
        return [member["name"] for member in status["elections"][0].get("members", ())]

    def body():
        with open_cluster(options, n2="", n3="") as machines:
            token = machines.check("n1", "kubevip token").strip()
            machines.power_off("n3")
            command = machines.check("n1", "kubevip leave --lost n3").splitlines()[-1]
            machines.power_on("n3")
            machines.check("n3", "systemctl start kubevip")
            wait_until(lambda: "cluster-removed" in machines.run("n3", "kubevip status --json").stdout)
            refuse(machines, "n3", "kubevip apply --force")
            assert "n3" not in list_members(machines)
            machines.check("n3", "kubevip leave --force")
            wait_for_holder(machines, "n1", "n2")

            with machines.network.hosts["admin"].entered():
                ping = subprocess.Popen(["ping", "-q", "-i", "0.02", VIP], stdout=subprocess.PIPE, text=True)
            first_step = "until grep -q n1 steps; do sleep 0.05; done"
            refuse(machines, "n1", f"{command} >steps & {first_step}; kill -KILL $!; wait $!")
            machines.check("n2", command)
            ping.send_signal(signal.SIGINT)
            sent, received = re.search(r"(\d+) packets transmitted, (\d+)", ping.communicate()[0]).groups()
            assert int(sent) - int(received) <= 1  # the last one may be on its way

            refuse(machines, "n3", f"kubevip join {VIP} --token {token}")
            join(machines, "n3")
            wait_until(lambda: machines.run("n3", "kubevip status --check").returncode, 0)

    sandbox.call(body)


@pytest.mark.long
def test_init_and_join_write_nothing_when_they_refuse():
    def body():
        with open_cluster() as machines:
            token = machines.check("n1", "kubevip token").strip()
            join_command = f"kubevip join {VIP} --token {token}"
            for command, words in {
                f"kubevip init {VIP}": "is in use by 02:",
                "kubevip init 10.77.0.71": "an address of this machine",
                "kubevip init 192.0.2.1": "in no subnet",
                f"kubevip join 10.77.0.76 --token {token}": "no answer at 10.77.0.76",
                f"{join_command} --node n1": "already called n1",
                join_command.replace("kv1.1", "kv1.2"): "the token is wrong",
                join_command[:-3]: "incomplete",
            }.items():
                assert words in refuse(machines, "n2", command)
            for command in (join_command, "kubevip init 10.77.0.76"):
                assert "dry run" in machines.check("n2", f"{command} --dry-run")

            machines.check(
                "n2", "nft add table inet own; nft add chain inet own in '{type filter hook input priority 0;}'"
            )
            machines.check("n2", "nft add rule inet own in tcp dport 10000 drop")
            refusal = refuse(machines, "n2", join_command)
            assert list_written(machines, "n2") == []
            machines.check("n2", refusal.partition("\n")[2])
            machines.check("n2", join_command)

            machines.check("n3", f"echo mine > {CONFIG}")
            assert "exists" in refuse(machines, "n3", join_command)
            assert "another address" in refuse(machines, "n1", "kubevip init 10.77.0.76")

    sandbox.call(body)


@pytest.mark.long
def test_apply_protects_edits_and_reaches_absent_members():
    def body():
        with open_cluster(n2="", n3="") as machines:
            write_site(machines, "n1", 80)
            machines.check("n1", "kubevip apply site.yaml")
            applied = read_config(machines, "n1")
            assert "Nothing to change" in machines.check("n2", "kubevip apply")

            machines.check("n1", f"sed 's/^  address: .*/  address: 10.77.0.72/' {CONFIG} > own.yaml")
            assert "n3: /etc/kubevip/config.yaml:" in refuse(machines, "n1", "kubevip apply own.yaml")
            assert {read_config(machines, name) for name in ("n1", "n2", "n3")} == {applied}

            machines.check("n3", f"echo '# mine' >> {CONFIG}")
            write_site(machines, "n1", 81)
            assert f"n3: {CONFIG} has a local edit" in refuse(machines, "n1", "kubevip apply site.yaml")
            machines.power_off("n3")
            assert "n3 gets it when it returns" in machines.check("n1", "kubevip apply site.yaml")
            wait_for_page(machines, f"http://{VIP}:81/")
            machines.power_on("n3")
            machines.check("n3", "systemctl start kubevip")
            wait_until(lambda: "n3 lacks version 3" in machines.run("n1", "kubevip status").stdout)
            assert "which n3 lacks" in refuse(machines, "n3", "kubevip apply")
            machines.check("n1", "kubevip apply --force")
            assert "# mine" in machines.check("n3", f"cat {CONFIG}.local")

            write_site(machines, "n1", 82)
            machines.check("n1", "kubevip apply site.yaml")
            machines.check("n2", "kubevip apply --previous")
            wait_until(lambda: machines.run("n1", "kubevip move web n3").returncode, 0)
            wait_for_page(machines, f"http://{VIP}:81/")

            machines.check("n2", "systemctl stop kubevip")
            machines.check("n2", "mount --bind -o ro /etc/kubevip /etc/kubevip; systemctl start kubevip")
            wait_until(lambda: "ReadWritePaths=/etc/kubevip" in machines.run("n1", "kubevip apply site.yaml").stdout)

    sandbox.call(body)


@pytest.mark.long
def test_members_are_reinstalled_and_leave_one_by_one():
    def body():
        with open_cluster(n2="", n3="") as machines:
            machines.power_off("n1")
            wait_for_holder(machines, "n2", "n3")
            assert "lose their quorum" in refuse(machines, "n2", "kubevip leave")
            machines.reinstall("n1")
            assert "survives the loss of any one" in join(machines, "n1", via="n2")

            machines.check("n2", "kubevip drain --persist n1")
            machines.check("n1", "systemctl stop kubevip; systemctl start kubevip")
            wait_until(lambda: "drained" in machines.run("n3", "kubevip status | grep '^n1 '").stdout)
            machines.check("n2", "kubevip drain --undo n1")

            left = ["n1", "n2", "n3"]
            while len(left) > 1:
                holder = wait_for_holder(machines, *left)
                assert "not told" not in machines.check(holder, "kubevip leave")
                assert machines.check(holder, "ls -A /etc/kubevip") == "config.yaml.old\n"
                left.remove(holder)
            last = wait_for_holder(machines, *left)
            status = json.loads(machines.check(last, "kubevip status --json"))
            assert [member["name"] for member in status["elections"][0]["members"]] == [last]
            assert "would go down" in refuse(machines, last, "kubevip leave")
            assert "With 2 machines" in join(machines, holder, via=last)

    sandbox.call(body)


@pytest.mark.long
def test_pair_shares_its_file_and_fails_over():
    def body():
        with open_cluster("--pair", n2="") as machines:
            assert "split brain" in machines.said["n1"]
            assert "survives the loss of either" in machines.said["n2"]
            write_site(machines, "n1", 80)
            assert "on n1, n2" in machines.check("n1", "kubevip apply site.yaml")
            holder = wait_for_holder(machines, "n1", "n2")
            other = "n2" if holder == "n1" else "n1"
            assert f"{VIP}:80 on {holder}" in machines.check(other, "kubevip status")

            machines.power_off(holder)
            wait_for_page(machines, f"http://{VIP}/")
            assert f"{holder} cannot be asked" in refuse(machines, other, "kubevip status --check")
            write_site(machines, other, 81)
            machines.check(other, "kubevip apply site.yaml")
            machines.power_on(holder)
            machines.check(holder, "systemctl start kubevip")
            wait_until(lambda: read_config(machines, holder), read_config(machines, other))
            machines.check(other, "kubevip leave")
            wait_for_page(machines, f"http://{VIP}:81/")
            machines.check(holder, "kubevip status --check")

            join(machines, "n3", via=holder)
            assert "still runs" in refuse(machines, holder, "kubevip leave --lost n3")
            machines.power_off("n3")
            machines.check(holder, "kubevip leave --lost n3")
            wait_until(lambda: machines.run(holder, "kubevip status --check").returncode, 0)

    sandbox.call(body)


@pytest.mark.long
def test_listed_members_answer_for_each_other():
    def body():
        with open_listed_cluster() as machines:
            assert "cannot ask 'n1'" in refuse(machines, "n2", "kubevip drain n1")
            for name in ("n1", "n2", "n3"):
                machines.check(name, f"echo 'observers: {{cluster: {{}}, web: {{}}}}' >> {CONFIG}; kubevip reload")
            wait_until(lambda: machines.run("n2", "kubevip status --check").returncode, 0)
            holder = wait_for_holder(machines, "n1", "n2", "n3")
            other = "n2" if holder == "n1" else "n1"
            assert "moved to n" in machines.check(other, f"kubevip drain {holder}")
            page = "curl -s --noproxy '*' 127.0.0.1:2113/"
            wait_until(lambda: '<span class="badge warn">drained' in machines.run(other, page).stdout)
            assert "acceptApply" in refuse(machines, other, "kubevip apply --force")

    sandbox.call(body)
