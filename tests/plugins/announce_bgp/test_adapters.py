"""The changes to ExaBGP that need no router."""

import subprocess
import sys
from importlib.metadata import requires, version

import pytest

STEP_OF_THE_CLOCK = """
import time
wall, step = time.time, 0
time.time = lambda: wall() + step

from kubevip_announce_bgp._worker.adapters import adapt_exabgp
adapt_exabgp()
from exabgp.bgp.message.open.holdtime import HoldTime
from exabgp.bgp.timer import ReceiveTimer, SendTimer
from exabgp.logger import log

log.debug = lambda *_, **__: None
receiving, sending = ReceiveTimer(lambda: "", HoldTime(300), 4, 0), SendTimer(lambda: "", HoldTime(300))
step = 3600
receiving.check_ka()
assert not sending.need_ka()
"""


@pytest.mark.process
def test_step_of_the_wall_clock_moves_no_timer():
    done = subprocess.run([sys.executable, "-c", STEP_OF_THE_CLOCK], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_plugin_allows_only_the_exabgp_that_is_tested():
    assert f"exabgp=={version('exabgp')}" in requires("kubevip-announce-bgp")
