"""The guide "Two servers, one address" works as it is written, with real daemons and two dnsmasq."""

import pytest
from tests.integration.how_to.guide import Reader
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
