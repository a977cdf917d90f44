"""Which hooks run when kubevip stops, and for how long. Time is virtual, so each command only sleeps."""

import math

import pytest
from anyio import current_time, move_on_after, sleep
from attrs import evolve
from tests.support.observed_node import make_node

from kubevip import Section, structure
from kubevip_exec import _running
from kubevip_exec.plugin import OBSERVER

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture
def node(tmp_path, monkeypatch):
    return make_node(tmp_path, monkeypatch)


@pytest.fixture
def stop(node, monkeypatch):
    """Return a function that stops the node during its first hook, and returns what the commands did."""
    calls = []

    async def run_command(words, environment, timeout_seconds, is_privileged):
        calls.append(words[0])
        with move_on_after(timeout_seconds):
            await sleep(float(words[1]))
            calls.append(f"{words[0]} ends")

    async def run(seconds_left=math.inf, **keys):
        config = structure(Section(provider="exec", data={"whenLate": "continue", **keys}), OBSERVER.config)
        host = evolve(node.host, stop_deadline=lambda: began + seconds_left)
        async with OBSERVER.open(config, host):
            await sleep(1.1)
            node.is_standing = False
            began = current_time()
        assert current_time() - began < min(8, seconds_left) + 0.1
        return calls

    monkeypatch.setattr(_running, "run_command", run_command)
    return run


def list_killed(caplog):
    return sorted(it.args[0] for it in caplog.records if it.levelname == "WARNING" and it.module == "_running")


@pytest.mark.parametrize("timeout", ["1s", "4s", "20s"])
async def test_stop_script_runs_behind_scripts_that_hang(stop, caplog, timeout):
    calls = await stop(onBackup=["backup", "99"], command=["any", "99"], onStopped=["stop", "2"], timeout=timeout)
    assert calls == ["backup", "any", "stop", "any", "stop ends"]
    assert list_killed(caplog) == ["any", "any", "backup"]


async def test_stop_script_waits_its_turn_and_gets_the_rest(stop, caplog):
    calls = await stop(onBackup=["backup", "3.5"], onStopped=["stop", "4.4"])
    assert calls == ["backup", "backup ends", "stop", "stop ends"]
    assert not list_killed(caplog)


async def test_stop_scripts_keep_their_order_after_a_long_drain(stop):
    calls = await stop(4.5, onStopped=["stop", "3"], command=["any", "0.05"])
    assert calls[-4:] == ["stop", "stop ends", "any", "any ends"]


async def test_stop_script_runs_behind_a_hung_script_after_a_long_drain(stop):
    assert await stop(4.5, onBackup=["backup", "99"], onStopped=["stop", "0.9"]) == ["backup", "stop", "stop ends"]


@pytest.mark.parametrize("seconds_left", [math.inf, 4.5, 0.5])
@pytest.mark.parametrize("when_late", ["kill", "continue"])
async def test_killed_stop_script_is_logged(stop, caplog, when_late, seconds_left):
    assert await stop(seconds_left, onStopped=["stop", "99"], whenLate=when_late) == ["stop"]
    assert list_killed(caplog) == ["stop"]
