"""The guide "Two servers, one address" works as it is written, with real daemons and two dnsmasq."""

import time

import pytest
from tests.integration.how_to.guide import Reader, read_block
from tests.integration.how_to.machines import open_machines
from tests.integration.how_to.steps import PAIR_STEPS, TWO_SERVERS, take
from tests.integration.membership.clusters import CONFIG, VIP, open_cluster, refuse
from tests.support.networks.pair import find_program
from tests.support.waiting import wait_until

from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow]


def test_reader_gives_two_dns_servers_one_address():
    find_program("dnsmasq")
    find_program("dig")

    def body():
        with open_machines() as machines:
            take(Reader(machines), TWO_SERVERS, PAIR_STEPS)

    sandbox.call(body)


GATEWAYS = "Run two gateways"
PING = "ping -c 1 -W 1 198.51.100.1"


def build_uplink(machines):
    """Make n4 the provider's switch and router."""
    provider = [
        "address flush dev e0",
        "link add uplink up address 02:00:00:00:08:fe type bridge",
        "address add 203.0.113.1/30 dev uplink",
        "address add 198.51.100.1/32 dev lo",
    ]
    for name in ("n1", "n2"):
        provider.append(f"link add {name} up master uplink type veth peer eth1 netns {machines.directory / name}/net")
    machines.check("n4", "echo 1 > /proc/sys/net/ipv4/conf/all/arp_ignore")  # a detached port must not be the router
    machines.check("n4", " && ".join(f"ip {it}" for it in provider))
    for name in ("n1", "n2"):
        machines.check(name, "echo 0 > /proc/sys/net/ipv6/conf/eth1/disable_ipv6; ip link set eth1 up")
    machines.check("admin", "ip route add default via 10.77.0.75")


def test_two_gateways_stay_off_a_dead_uplink():
    def body():
        with open_machines() as machines:
            reader = Reader(machines)

            def connect(*names):  # the other links keep their carrier, and their ports answer like a hypervisor
                for it in ("n1", "n2"):
                    machines.check("n4", f"ip link set {it} {'master uplink' if it in names else 'nomaster'}")

            def wait_for_holder(name):
                wait_until(lambda: machines.list_holders("203.0.113.2"), [name])
                reader.run("admin", PING)

            def count_tenures():
                return (machines.directory / "n1/log").read_text().count("leading group=gateway")

            build_uplink(machines)
            (machines.directory / "n1/gateways.yaml").write_text(read_block(TWO_SERVERS, GATEWAYS, "yaml"))
            reader.follow(TWO_SERVERS, GATEWAYS)
            wait_until(lambda: "fe80" in machines.run("n1", "cat $(find . -name peers.json)").stdout)

            connect("n2")
            wait_for_holder("n2")
            tenures = count_tenures()
            time.sleep(25)  # noqa: TID251 -- longer than a failback takes
            assert (count_tenures(), machines.list_holders("203.0.113.2")) == (tenures, ["n2"])
            problems = machines.run("n1", "kubevip status --local --json").stdout
            assert ('"vip-degraded"' in problems, '"vip-unheld"' in problems) == (True, False)

            connect("n1")
            wait_for_holder("n1")
            reader.run("n1", "kubevip status --local", "No problem on n1...")

            # Until its next check, n2 takes itself for the holder, which has no reason to try again.
            wait_until(lambda: "only a holder can ask" in machines.run("n2", "kubevip status --local").stdout)
            machines.run("n1", "kubevip move gateway n2")
            wait_until(lambda: "leading group=gateway term=2" in (machines.directory / "n2/log").read_text())
            wait_for_holder("n1")

            connect("n2")
            machines.power_off("n1")
            wait_until(lambda: "n2" in machines.list_holders("203.0.113.2"))
            reader.run("admin", PING)

    sandbox.call(body)


@pytest.mark.long
def test_pair_moves_a_thousand_addresses_from_either_node():
    vips = "".join(f"- {{address: 10.77.{1 + it // 250}.{1 + it % 250}, group: web}}\n" for it in range(1000))

    def is_drained(machines, name):
        return '"is_drained": true' in machines.check(name, "kubevip status --local --json")

    def body():
        with open_cluster("--pair", n2="") as machines:
            file = machines.directory / "n1/many.yaml"
            file.write_text(machines.check("n1", f"cat {CONFIG}").replace("\n# Without a load", f"{vips}\n#"))
            machines.check("n1", "kubevip apply many.yaml")
            for asked, to in (("n1", "n2"), ("n1", "n1"), ("n2", "n2"), ("n2", "n1")):
                assert machines.check(asked, f"kubevip move web {to}") == f"web is held by {to}\n"
                assert to in machines.list_holders("10.77.4.250")
                wait_until(lambda: machines.list_holders(VIP), [to])
                assert [name for name in ("n1", "n2") if is_drained(machines, name)] == []

            # Ctrl-C, as soon as the daemon has the request
            is_logged = "[ $(grep -c 'ran `kubevip move' log) -gt 2 ]"
            machines.run("n2", f"kubevip move web n2 & until {is_logged}; do sleep 0.01; done; kill $!")
            wait_until(lambda: machines.list_holders(VIP), ["n2"])
            wait_until(lambda: not is_drained(machines, "n1"))

            machines.power_off("n1")
            assert "kubevip drain" in refuse(machines, "n2", "kubevip move web n1")
            assert not is_drained(machines, "n2")

    sandbox.call(body)
