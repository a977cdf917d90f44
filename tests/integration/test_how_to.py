"""The tutorial for three nodes and the how-to guides work as they are written, and show the promised output."""

import os
import re
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.integration.how_to.guide import Guide
from tests.integration.how_to.machines import open_machines
from tests.integration.test_balancing_examples import find_server, serve
from tests.plugins.proxy_http.authority import Authority
from tests.waiting import wait_until

from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow]

VIP = "192.168.0.75"


@contextmanager
def cluster_of_the_tutorial():
    """Yield three running nodes, of which n1 holds the address."""
    with open_machines() as machines:
        Guide("how-to/install/list-of-members.md", machines).follow(1, 2, 3, 4)
        yield machines


def wait_for_holder(machines, name):
    wait_until(lambda: machines.list_holders(VIP), [name])


def test_tutorial_for_three_nodes_works():
    def body():
        with open_machines() as machines:
            guide = Guide("how-to/install/list-of-members.md", machines)
            guide.follow(1, 2, 3, 4)
            wait_for_holder(machines, "n1")
            machines.power_off("n1")
            guide.follow(5, 6)
            wait_for_holder(machines, "n2")
            machines.power_on("n1")
            guide.follow()

    sandbox.call(body)


@pytest.mark.long
def test_guide_replaces_a_node():
    def body():
        with cluster_of_the_tutorial() as machines:
            guide = Guide("how-to/operate/members.md", machines)
            machines.power_off("n3")
            guide.follow(1)
            machines.reinstall("n3")
            guide.follow()
            wait_for_holder(machines, "n3")

    sandbox.call(body)


@pytest.mark.long
def test_guide_adds_and_removes_a_node():
    def body():
        with cluster_of_the_tutorial() as machines:
            guide = Guide("how-to/operate/members.md", machines)
            guide.follow(1, 2, 3, 4, 5)
            wait_for_holder(machines, "n4")
            guide.follow()
            wait_for_holder(machines, "n1")

    sandbox.call(body)


@pytest.mark.long
def test_guide_recovers_a_lost_quorum():
    def body():
        with cluster_of_the_tutorial() as machines:
            guide = Guide("how-to/operate/members.md", machines)
            machines.power_off("n2")
            machines.power_off("n3")
            guide.follow(1, 2, 3, 4)
            wait_for_holder(machines, "n1")
            machines.reinstall("n2")
            machines.reinstall("n3")
            guide.follow()
            machines.power_off("n1")
            wait_for_holder(machines, "n2")

    sandbox.call(body)


@pytest.mark.long
def test_guide_finds_the_cause_of_a_failover():
    def body():
        with cluster_of_the_tutorial() as machines:
            machines.network.cut("n1")
            wait_for_holder(machines, "n2")
            wait_until(lambda: "carrier" in machines.check("n1", "kubevip history"))
            machines.network.restore("n1")
            Guide("how-to/operate/history.md", machines).follow()

    sandbox.call(body)


@pytest.mark.long
def test_guide_serves_several_https_sites():
    def body():
        with cluster_of_the_tutorial() as machines:
            authority = Authority(machines.directory / "admin")
            machines.environment |= {"CURL_CA_BUNDLE": str(authority.file), "no_proxy": "*"}
            for site, numbers in {"shop": (81, 82), "blog": (83,)}.items():
                authority.issue(f"{site}.example.org")
                for number in numbers:
                    machines.check("admin", f"ip address add 10.77.0.{number}/32 dev e0")
                    with machines.network.hosts["admin"].entered():
                        serve(f"10.77.0.{number}", 8080, lambda *_, site=site: (200, f"Welcome to the {site}\n"))
            Guide("how-to/serve/http.md", machines).follow()

    sandbox.call(body)


@pytest.mark.long
def test_guide_follows_the_primary_of_postgresql():
    programs = Path(find_server("initdb")).parent

    def body():
        os.environ["PATH"] = f"{programs}{os.pathsep}{os.environ['PATH']}"
        with open_machines() as machines:
            start_postgresql(machines)
            guide = Guide("how-to/serve/databases.md", machines)
            guide.follow(1, 2, 3, 4, 5)
            wait_for_holder(machines, "n1")
            guide.follow()
            wait_for_holder(machines, "n2")

    sandbox.call(body)


def start_postgresql(machines):
    """Start a primary on n1, and replicas on n2 and n3."""
    machines.check("n1", "sudo -u postgres initdb --no-sync -U postgres --auth-host scram-sha-256 postgresql")
    machines.check("n1", "echo \"listen_addresses = '*'\" >>postgresql/postgresql.conf")
    machines.check("n1", "echo 'host replication all samenet trust' >>postgresql/pg_hba.conf")
    machines.check("n1", "echo 'host all all samenet scram-sha-256' >>postgresql/pg_hba.conf")
    machines.check("n1", "systemctl start postgresql")
    for replica in ("n2", "n3"):
        machines.check(replica, "sudo -u postgres pg_basebackup -h 10.77.0.70 -c fast --no-sync -R -D postgresql")
        machines.check(replica, "systemctl start postgresql")


@pytest.mark.long
def test_guide_chooses_an_election():
    page = "how-to/serve/choose-an-election.md"

    def body():
        with open_machines() as machines:
            guide = Guide(page, machines)
            guide.follow()
            wait_until(lambda: len(machines.list_holders(VIP)), 1)
            others = re.findall(r"^```yaml\n(elections:\n.*?)^```$", guide.text, re.MULTILINE | re.DOTALL)
            assert len(others) == 3
            for section in others:
                addresses = "virtualIPs: [{name: web, address: 10.77.0.75}]"
                (machines.directory / "admin/other.yaml").write_text(f"apiVersion: kubevip/v1\n{section}{addresses}")
                machines.check("admin", "kubevip check other.yaml")

    sandbox.call(body)
