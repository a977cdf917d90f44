"""Programs follow the election of their machine: `examples/job.py` by `holding`, others by `kubevip events`."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import anyio
import pytest
from tests.integration.failover.daemons import RAFT, SINGLE, VIP, holders, holding
from tests.support.checkout import ROOT
from tests.support.lab_hosts import eventually

from kubevip import control
from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow]


class Program:
    """Runs beside one node's daemon, and writes into a file."""

    def __init__(self, stack, state_dir, *arguments):
        self._file = state_dir.with_name(f"{state_dir.name}-{len(arguments)}.out")
        environment = os.environ | {"KUBEVIP_STATE_DIR": str(state_dir)}
        with self._file.open("w") as out:
            process = stack.enter_context(subprocess.Popen([sys.executable, *arguments], stdout=out, env=environment))
        stack.callback(process.kill)

    @property
    def lines(self):
        return self._file.read_text().splitlines()


def test_job_and_events_follow_every_takeover(tmp_path):
    def body():
        text = RAFT + f"virtualIPs: [{{name: web, address: {VIP}}}]\n"
        with holding(3, tmp_path, text) as (lab, subject, first), ExitStack() as stack:
            jobs = {node: Program(stack, subject.state[node], ROOT / "examples/job.py") for node in lab.nodes}
            events = {node: Program(stack, subject.state[node], "-m", "kubevip", "events") for node in lab.nodes}

            def only_on(but=None):
                working = [node for node, it in jobs.items() if it.lines[-1:] == ["working"]]
                last = {node: json.loads(it.lines[-1])["event"] for node, it in events.items() if it.lines}
                gained = [node for node, event in last.items() if event == "gained"]
                return len(last) == 3 and len(working) == 1 and working == gained != [but] and working[0]

            assert eventually(only_on, "the job on one node") == first
            subject.move(first, to := next(it for it in lab.nodes if it != first))
            assert eventually(lambda: only_on(but=first), "the job after a move") == to
            os.kill(frozen := subject.control_process(to), signal.SIGSTOP)
            third = eventually(lambda: only_on(but=to), "the job after the daemon hung")
            os.kill(frozen, signal.SIGKILL)
            eventually(lambda: not subject.trouble() and holders(lab) == [third], "all three members")
            os.kill(subject.control_process(third), signal.SIGKILL)
            eventually(lambda: "stopped" in jobs[third].lines and only_on(), "the job after the daemon died")
            return [{**json.loads(it), "time": 0} for it in events[first].lines[:2]], first

    (gained, lost), first = sandbox.call(body)
    assert gained == {"time": 0, "event": "gained", "group": "web", "holder": first}
    assert (lost["event"], lost["group"]) == ("lost", "web")


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_body_ends_by_itself_or_raises_its_own_error(backend, tmp_path):
    async def use(lab, place):
        async with control.holding("web", state_dir=place) as scope:
            assert holders(lab) == ["n1"]
        assert not scope.cancelled_caught
        with pytest.raises(KeyError):
            async with control.holding("web", state_dir=place):
                raise KeyError
        with anyio.move_on_after(0.5):
            async with control.holding("another", state_dir=place):
                pytest.fail("this node has no such group")

    def body():
        with holding(1, tmp_path, SINGLE) as (lab, subject, _):
            anyio.run(use, lab, subject.state["n1"], backend=backend)

    sandbox.call(body)
