"""The addresses are on a network that no election uses. Every election moves them off a node that is cut off there."""

import os
import subprocess
import time
from contextlib import ExitStack

import pytest
from tests.integration.failover.fitness_site import NODES, Site
from tests.support.networks.routed import ip

from kubevip_commands._history.file import FILE_NAME, read_records

pytestmark = [pytest.mark.netns, pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(400)]

ELECTIONS = ("raft", "k8s", "etcd", "vrrp")
#: Longer than a holder needs to count a dead link, and than a standby needs to count its return.
SETTLE_SECONDS = 6.0


def connect(site, *names):
    """Attach only these nodes to the switch. The links of the others keep their carrier."""
    ip(site.hosts["router"], *(f"link set data-{it} {'master data' if it in names else 'nomaster'}" for it in NODES))


def list_answering(site):
    """Return the elections whose address answers ARP. The router asks, as the gateway of the clients would."""
    ip(site.hosts["router"], "neighbour flush dev data")
    with site.hosts["router"].entered():
        pings = [
            subprocess.Popen(["ping", "-qc1", "-W0.5", f"10.8.0.{100 + number}"], stdout=subprocess.DEVNULL)
            for number in range(4)
        ]
    return [election for election, ping in zip(ELECTIONS, pings, strict=True) if ping.wait() == 0]


def test_groups_leave_a_dead_link_unless_all_are_dead(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        # A bridge takes the MAC address of a port by default, and that port would still answer ARP when it is detached.
        ip(site.hosts["router"], "link add data up address 02:00:00:00:08:fe type bridge")
        ip(site.hosts["router"], "address add 10.8.0.254/24 dev data")
        vips = [
            {"name": f"{election}-arp", "address": f"10.8.0.{100 + number}", "interface": "data", "group": election}
            for number, election in enumerate(ELECTIONS)
        ]
        for name in NODES:
            place = f"/proc/{os.getpid()}/fd/{site.hosts[name].namespace}"
            ip(site.hosts["router"], f"link add data-{name} up master data type veth peer name data netns {place}")
            ip(site.hosts[name], f"address add 10.8.0.{name[1]}/24 dev data", "link set data up")
            site.configure(name, vips=vips)
        site.wait_for(lambda: len(list_answering(site)) == 4)
        site.wait_until_well()
        time.sleep(SETTLE_SECONDS)  # noqa: TID251 -- the nodes find each other
        before = site.tenures()

        connect(site)
        site.wait_for(lambda: all("vip-degraded" in site.kinds(name) for name in NODES))
        time.sleep(SETTLE_SECONDS)  # noqa: TID251
        connect(site, *NODES)
        site.wait_until_well()
        assert site.tenures() == before

        connect(site, "n2", "n3")
        began = time.time()  # noqa: TID251 -- records have wall-clock times
        site.wait_for(lambda: len(list_answering(site)) == 4, explain=site.tenures)

        def list_outages():
            found = ((name, it) for name in NODES for it in read_records(site.nodes[name].state / FILE_NAME))
            return [it for name, it in found if it.kind == "failover" and it.holder == name and it.time > began]

        site.wait_for(
            lambda: {group for it in list_outages() for group in it.groups} == set(ELECTIONS), explain=list_outages
        )
        for record in list_outages():
            # One of the two standby nodes asks the holder a second after the other.
            assert began - 1.0 < record.time - sum(record.outage_ms) / 1000 < began + 2.1
