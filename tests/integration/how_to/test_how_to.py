"""The tutorial and the guides work as they are written, one after another on one cluster."""

import pytest
from tests.integration.databases import find_server
from tests.integration.how_to.guide import Reader
from tests.integration.how_to.site import open_site
from tests.integration.how_to.steps import HTTP, STEPS, TUTORIAL, VIP, take
from tests.integration.membership.clusters import LIST, open_listed_cluster
from tests.support.servers.pebble import find_pebble
from tests.support.waiting import wait_until

from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow]


def test_reader_makes_a_cluster_and_serves_https():
    nginx = find_server("nginx")
    find_pebble()

    def body():
        with open_site([nginx]) as site:
            take(site, TUTORIAL, STEPS[TUTORIAL])
            site.start_ca()
            site.follow(HTTP, "Serve HTTPS sites")

    sandbox.call(body)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_reader_follows_all_guides_on_one_cluster():
    programs = [find_server(name) for name in ("nginx", "dnsmasq", "dig", "bird", "initdb", "mariadbd", "mariadb")]
    find_pebble()

    def body():
        with open_site(programs) as site:
            for page, steps in STEPS.items():
                take(site, page, steps)

    sandbox.call(body)


def check_member_serves(reader, name):
    reader.run(name, "kubevip status --check")
    reader.run(name, f"kubevip move web {name}")
    wait_until(lambda: reader.machines.list_holders(VIP), [name])
    reader.run("admin", f"ping -c 1 {VIP}")


def rotate_ca_one_step(reader):
    def count_reloads(name):
        return (reader.machines.directory / name / "log").read_text().count("uses new keys")

    before = {name: count_reloads(name) for name in ("n1", "n2", "n3")}
    reader.follow(LIST, "Rotate the CA")
    wait_until(lambda: all(count_reloads(name) > count for name, count in before.items()))


@pytest.mark.long
@pytest.mark.timeout(600)
def test_reader_changes_a_list_of_members():
    def body():
        with open_listed_cluster() as machines:
            reader = Reader(machines)
            reader.follow(LIST, "Add a member")
            check_member_serves(reader, "n4")
            reader.follow(LIST, "Remove a member")

            machines.power_off("n3")
            machines.reinstall("n3")
            reader.follow(LIST, "Replace a member")

            trusted = machines.directory / "n1/etc/kubevip/pki/ca.crt"
            old_ca = trusted.read_text()
            for _ in range(3):
                rotate_ca_one_step(reader)
            assert old_ca not in trusted.read_text()

            check_member_serves(reader, "n3")
            machines.power_off("n3")
            reader.run("admin", f"ping -c 1 -W 2 {VIP}")

    sandbox.call(body)
