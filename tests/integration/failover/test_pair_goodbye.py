"""The goodbye of a kubevip that has closed its fence: kubevip skips its probes, and keepalived obeys it."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
from tests.support.networks.pair import find_program, open_pair

from kubevip_lab._network.sandbox import call

pytestmark = [pytest.mark.netns, pytest.mark.slow]

VIP = "10.77.0.100"
PROBED = "no machine answered"
KUBEVIP_FILE = f"""
apiVersion: kubevip/v1
elections:
  vrrp: {{id: 51, interval: 1s, members: [{{name: lb1, priority: 150}}, {{name: lb2, priority: 100}}]}}
virtualIPs:
- {{name: web, address: {VIP}}}
"""
KEEPALIVED_FILE = f"""
vrrp_instance web {{
    interface e0
    version 3
    virtual_router_id 51
    priority 100
    virtual_ipaddress {{
        {VIP}
    }}
}}
"""


def start_backup(pair, host: str, holder: str) -> None:
    """Start kubevip, and return when it has heard the holder announce the address."""
    pair.start(host, "kubevip", KUBEVIP_FILE)
    pair.announcers.clear()
    pair.wait_until(lambda: holder in pair.leaders(host).values() and holder in pair.announcers)
    rounds = iter(range(20))  # of at least 0.1 s each, in which the holder advertises again
    pair.wait_until(lambda: next(rounds, None) is None)


@pytest.mark.long
@pytest.mark.parametrize(("fault", "probes"), [("stop", 0), ("crash", 0), ("freeze", 1)])
def test_backup_probes_only_after_silence(tmp_path: Path, fault: str, probes: int) -> None:
    def body() -> None:
        with open_pair(tmp_path) as pair:
            pair.watched = [VIP]
            pair.start("lb1", "kubevip", KUBEVIP_FILE)
            pair.wait_until(lambda: pair.holds("lb1"))
            start_backup(pair, "lb2", "lb1")
            if fault == "stop":
                pair.stop("lb1", "kubevip")
            elif fault == "crash":
                os.kill(pair.daemons["lb1", "kubevip"].children()[0], signal.SIGKILL)
            else:
                pair.signal("lb1", "kubevip", signal.SIGSTOP)
            pair.wait_until(lambda: pair.holds("lb2") and "vip announced" in pair.log("lb2", "kubevip"))
            assert (pair.log("lb2", "kubevip").count(PROBED), pair.doubles) == (probes, set())

    call(body)


def test_keepalived_and_kubevip_obey_each_others_goodbye(tmp_path: Path) -> None:
    find_program("keepalived")

    def body() -> None:
        with open_pair(tmp_path) as pair:
            pair.watched = [VIP]
            pair.start("lb1", "kubevip", KUBEVIP_FILE)
            pair.wait_until(lambda: pair.holds("lb1"))
            pair.start("lb2", "keepalived", KEEPALIVED_FILE, "-D")
            pair.wait_until(lambda: "Entering BACKUP" in pair.log("lb2", "keepalived"))
            rounds = iter(range(20))
            pair.wait_until(lambda: next(rounds, None) is None)
            pair.stop("lb1", "kubevip")
            pair.wait_until(lambda: pair.holds("lb2"))
            assert "Backup received priority 0 advertisement" in pair.log("lb2", "keepalived")

            pair.start("lb1", "kubevip", KUBEVIP_FILE)
            pair.wait_until(lambda: "lb2" in pair.leaders("lb1").values())
            probed = pair.log("lb1", "kubevip").count(PROBED)
            pair.stop("lb2", "keepalived")
            pair.wait_until(lambda: pair.holds("lb1") and pair.log("lb1", "kubevip").count(PROBED) == probed + 1)
            assert not pair.doubles

    call(body)
