"""After a single fault, the history states the outage that a client has seen."""

from functools import partial

import pytest
from attrs import evolve
from tests.integration.failover.history import CATCH_UP_SECONDS, find_failover

from kubevip_lab._chaos.audit import find_outages
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import VIP, open_lab, plan
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._subjects.kubevip import prepare_kubevip
from kubevip_lab._watch.arp_monitor import open_arp_monitor

pytestmark = [pytest.mark.netns, pytest.mark.timed, pytest.mark.long, pytest.mark.timeout(150)]

#: A frozen or partitioned holder goes on answering for a while after its last heartbeat, which the others cannot know.
#: Any lost holder may have answered one request after that heartbeat. The estimate can then be half of the outage.
TOLERANCE_SECONDS = {"term": 0.5, "kill": 0.5, "cut": 0.75, "poweroff": 0.75, "freeze": 1.0, "partition": 1.0}


@pytest.mark.parametrize("fault", TOLERANCE_SECONDS)
def test_history_states_the_outage_of_a_single_fault(fault, tmp_path):
    def body():
        prepare = partial(prepare_kubevip, directory=tmp_path, form="native", timing="relaxed")
        nodes = evolve(plan(3), backends={})
        with open_lab(nodes, prepare) as lab, open_arp_monitor(lab, [VIP], interval=0.02) as monitor:
            monitor.wait_until_ready(60)
            monitor.begin()
            monitor.watch_holders(CATCH_UP_SECONDS)
            (holder,) = monitor.find_holders(VIP)
            find_record = partial(find_failover, lab, holder, since=0)

            FAULTS[fault].inject(lab, holder)
            assert monitor.watch_holders(30, find_record)
            record = find_record()
            assert monitor.watch_holders(30, lambda: monitor.find_holders(VIP) == [record.holder])

            seen = max(outage.seconds for outage in find_outages(monitor.wire.stretches(), {str(VIP): ""}))
            assert record.outage_ms
            assert sum(record.outage_ms) / 1000 == pytest.approx(seen, abs=TOLERANCE_SECONDS[fault])

    sandbox.call(body)
