"""The log and the history name the cause of each fault of `kubevip lab failover`, and of a drain."""

import shutil
import time
from functools import partial

import pytest
from attrs import evolve
from tests.integration.failover.daemons import kubevip
from tests.integration.failover.history import CATCH_UP_SECONDS, find_failover
from tests.support.lab_hosts import eventually

from kubevip.control import Client
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._rounds.faults import FAULTS, Fault
from kubevip_lab._subjects.kubevip import prepare_kubevip
from kubevip_lab._subjects.nginx import open_nginx

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(300)]


DRAIN = Fault(
    name="drain",
    done="drained",
    undone="undrained",
    inject=lambda lab, node: Client(lab.subject.state[node]).request("drain"),
    repair=lambda lab, node: Client(lab.subject.state[node]).request("drain", {"undo": True}),
)

#: For each fault: the start of the log line, and the cause. A group leaves an unfit or drained node at most once in ten
#: seconds, so those two faults are far apart.
EXPECTED = {
    "nginx": ("WARNING failover", "{} is unfit"),
    "move": ("INFO failover planned move", "an operator ran `kubevip move`"),
    "term": ("INFO failover planned move", "{} stopped"),
    "kill": ("WARNING failover", "{} died"),
    "killall": ("WARNING failover", "{} stopped responding"),
    "partition": ("WARNING failover", "{} stopped responding"),
    "poweroff": ("WARNING failover", "{} stopped responding"),
    "drain": ("INFO failover planned move", "{} was drained"),
    "cut": ("WARNING failover", "{} stopped responding"),
    "freeze": ("WARNING failover", "{} stopped responding"),
}


def find_ready_holder(lab):
    """Return the holder, when every node is fit and follows it."""
    groups = [lab.subject.read_status(node).groups for node in lab.nodes]
    is_ready = not lab.subject.trouble() and all(it.fitness == 100 for own in groups for it in own)
    return is_ready and groups[0][0].leader


@pytest.mark.skipif(shutil.which("nginx") is None, reason="needs nginx")
def test_log_and_history_name_the_cause_of_each_fault(tmp_path):
    def body():
        nodes = evolve(plan(3), backends={}, follows_nginx=True)
        prepare = partial(prepare_kubevip, directory=tmp_path, form="native", timing="relaxed")
        with open_lab(nodes, prepare) as lab, open_nginx(lab, tmp_path):
            holders = {}
            for name, (label, cause) in EXPECTED.items():
                fault = FAULTS.get(name, DRAIN)
                eventually(partial(find_ready_holder, lab), f"ready nodes before {name}")
                time.sleep(CATCH_UP_SECONDS)  # noqa: TID251 -- the status does not show when a node has caught up
                holder = holders[name] = eventually(partial(find_ready_holder, lab), f"a holder before {name}")
                since = time.time()  # noqa: TID251
                fault.inject(lab, holder)
                record = eventually(partial(find_failover, lab, holder, since), f"a record of {name}")
                assert f"from {holder} to {record.holder}, because {cause.format(holder)}; outage " in record.message
                log = lab.subject.daemons[record.holder].log
                eventually(partial(has_line, log, f"{label}: {record.message}"), f"a log line of {name}")
                fault.repair(lab, holder)
        printed = {node: kubevip(lab.subject, node, "history").stdout for node in lab.nodes}  # no daemon runs
        assert f"{holders['nginx']} is unfit (health check: " in printed[holders["nginx"]]
        assert " ran `kubevip move " in printed[holders["move"]]
        assert " ran `kubevip drain`" in printed[holders["drain"]]
        assert f"kubevip stopped on {holders['term']}" in printed[holders["term"]]

    assert FAULTS.keys() <= EXPECTED.keys()
    sandbox.call(body)


def has_line(log, line):
    return line in log.read_text()
