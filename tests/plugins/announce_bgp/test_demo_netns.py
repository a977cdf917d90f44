"""`kubevip lab demo --announce bgp`."""

import json
import os
import subprocess
import sys

import pytest
from tests.support.servers.routers import Bird

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long]


@pytest.mark.skipif(bool(Bird.why_missing()), reason="there is no bird")
def test_demo_survives_every_fault_behind_a_router(tmp_path):
    command = [sys.executable, "-m", "kubevip", "lab", "demo", "--announce", "bgp", "--json"]
    done = subprocess.run(command, env={**os.environ, "TMPDIR": str(tmp_path)}, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    rounds = json.loads(done.stdout)["rounds"]
    assert [(it["fault"], it["two_holders_ms"]) for it in rounds] == [
        (it, 0) for it in ("term", "kill", "freeze", "cut")
    ]
