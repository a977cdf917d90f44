"""Schedules of two Kubernetes nodes, with faults that last long enough for a lease to expire or to be given up.

With an odd seed, nodes are also rolled back to the agent of 0.4.0, which comes from Git, and upgraded again. The
election needs no second version, because it only carries the agents' messages about leases.

    python -m tests.simulators.raft.pairs --seeds 100      # or --replay 4711
"""

import logging
import subprocess
import sys
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from tests.simulators.raft.epochs import InKubernetes
from tests.simulators.raft.scenarios import Scenario
from tests.simulators.raft.simulator import main
from tests.support.checkout import ROOT

RELEASE = "9f08c301"
PACKAGE = "kubevip_source_k8s"

HARMS = (
    *("stop", "leave_without_api", "return_cut_off", "mend"),
    *["reboot_into_partition"] * 8,
    *("cut_off", "cut_api", "crash", "crash_quickly", "freeze_for_long", "cordon", "start_one"),
)


@cache
def load_released_agent():
    """Return the class `GroupAgent` of `RELEASE`, imported beside the present one."""
    with TemporaryDirectory() as directory:
        archive = f"{directory}/release.zip"
        tree = f"{RELEASE}:plugins/source_k8s/src"
        subprocess.run(["git", "-C", ROOT, "archive", "--output", archive, tree], check=True, capture_output=True)
        with patch.dict(sys.modules), patch.object(sys, "path", [archive, *sys.path]):
            for name in [name for name in sys.modules if name.startswith(PACKAGE)]:
                del sys.modules[name]
            module = import_module(f"{PACKAGE}._group.agent")
    assert Path(module.__file__).is_relative_to(archive)
    return module.GroupAgent


class Pair(InKubernetes):
    def __init__(self, seed, *, trace=False):
        scenario = Scenario(members=2, seconds=120.0, faults_per_second=0.06, slow=0.05, groups=1, harms=HARMS)
        super().__init__(seed, scenario=scenario, trace=trace)
        self._is_mixed = seed % 2 == 1

    def start(self, machine):
        self.agent_classes.pop(machine.name, None)
        if self._is_mixed and self.rng.random() < 0.5:
            self.agent_classes[machine.name] = load_released_agent()
        super().start(machine)

    def _start_one(self, machine):
        self.start(machine)

    def _freeze_for_long(self, machine):
        self._freeze(machine, self.rng.uniform(1, 15))

    def _leave_without_api(self, machine):
        self.without_api = set(self.machines)
        self._stop(machine)

    def _reboot_into_partition(self, machine):
        """Let the pair recover, and then play the sequence that single faults would rarely form."""
        self._mend(machine)
        leaves_at = self.now + self.rng.uniform(2, 12)
        returns_at = leaves_at + self.rng.uniform(1, 6)
        if returns_at < self.scenario.seconds:
            self.at(leaves_at, partial(self._leave_without_api, machine))
            self.at(returns_at, partial(self._return_cut_off, machine))

    def _return_cut_off(self, machine):
        """Start a node that is off, if there is one. Only that node reaches the API server."""
        off = [pod.machine for pod in self.pods.values() if not pod.is_alive]
        if off:
            machine = off[0]
            if not self._is_mixed and self.record.index and self.rng.random() < 0.3:
                self.reinstall(machine.name)
        self.leave_alone_with_api(machine)
        self.start(machine)


if __name__ == "__main__":
    logging.disable()
    sys.exit(main(sys.argv[1:], Pair, "pairs"))
