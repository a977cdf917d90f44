"""The keeper starts, watches and restarts the control process."""

from __future__ import annotations

import os
import re
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.daemon.keeper.daemons import OBEDIENT, Daemon, living
from tests.support.waiting import wait_until

from kubevip_keeper._watchdog import Watchdog

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the keeper is Linux only")


@pytest.mark.process
def test_keeper_hands_on_a_graceful_stop(start: Callable[..., Daemon]) -> None:
    daemon = start('will(1, "os:mkdir", os.environ["FACTS"].encode() + b".will")\n' + OBEDIENT)
    daemon.wait_for(1)
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert daemon.facts()[1:] == [[{"stop": True}], ["stopping"]]
    assert not Path(f"{daemon.facts_path}.will").exists(), "a will is for those that died"
    assert sorted(path.name for path in daemon.state_dir.iterdir()) == ["incarnation", "lock"]
    assert daemon.state_dir.stat().st_mode & 0o7777 == 0o700
    assert living(daemon.state_dir) == []


@pytest.mark.process
def test_keeper_replaces_a_control_process_that_hangs(start: Callable[..., Daemon]) -> None:
    hang = 'will(1, "os:mkdir", os.environ["FACTS"].encode() + b".will")\nsay(alive=1)\nsignal.pause()\n'
    daemon = start(f"if incarnation == 1:\n    exec({hang!r})\n" + OBEDIENT)
    assert daemon.wait_for(1)[0][:2] == ["started", 2]
    assert "the control process has hung for 1 s: killing it" in daemon.log()
    assert Path(f"{daemon.facts_path}.will").exists()


def test_watchdog_counts_a_pause_as_one_second() -> None:
    watchdog = Watchdog(0)
    assert not any(watchdog.has_expired(now) for now in range(100)), "a start may take long"
    watchdog.feed(8, 100)
    assert [now for now in range(5000, 5020) if watchdog.has_expired(now)] == [5007]


@pytest.mark.process
def test_keeper_stops_gracefully_on_a_signal_to_its_group(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    daemon.wait_for(1)
    os.killpg(daemon.process.pid, signal.SIGINT)
    assert daemon.ended() == 0
    assert daemon.facts()[1:] == [[{"stop": True}], ["stopping"]]


@pytest.mark.process
def test_keeper_hands_on_reload_and_dumps(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    daemon.wait_for(1)
    for count, number in enumerate((signal.SIGHUP, signal.SIGUSR1, signal.SIGQUIT), 2):
        daemon.signal(number)
        daemon.wait_for(count)
    assert daemon.facts()[1:] == [[{"reload": True}], [{"dump": "status"}], [{"dump": "tasks"}]]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


@pytest.mark.process
def test_second_keeper_learns_which_process_has_the_lock(start: Callable[..., Daemon]) -> None:
    first = start(OBEDIENT)
    first.wait_for(1)
    second = start(OBEDIENT, "--state-dir", str(first.state_dir))
    assert second.ended() == 1
    assert f"held by pid {first.process.pid} and {first.facts()[0][2]}" in second.log()
    assert second.facts() == []
    first.signal(signal.SIGTERM)
    assert first.ended() == 0


@pytest.mark.process
def test_control_process_holds_the_lock_of_a_killed_keeper(start: Callable[..., Daemon]) -> None:
    first = start('note("started", os.getpid())\nos.read(read_fd, 1)\nnote("alone")\nwhile True: time.sleep(60)')
    first.wait_for(1)
    first.signal(signal.SIGKILL)
    first.ended()
    first.wait_for(2)
    second = start(OBEDIENT, "--state-dir", str(first.state_dir))
    assert second.ended() == 1
    assert f"held by pid {first.facts()[0][1]}:" in second.log()


@pytest.mark.process
def test_control_process_sees_the_end_of_a_killed_keeper(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    daemon.wait_for(1)
    daemon.signal(signal.SIGKILL)
    daemon.ended()
    assert daemon.wait_for(2)[1:] == [["end of stream"]]
    wait_until(lambda: not living(daemon.state_dir))


@pytest.mark.process
def test_keeper_starts_the_next_incarnation_after_a_kill(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    (_, _, pid) = daemon.wait_for(1)[0]
    assert (daemon.state_dir / "incarnation").read_text() == "1\n"
    assert isinstance(pid, int)
    os.kill(pid, signal.SIGKILL)
    assert [fact[:2] for fact in daemon.wait_for(2)] == [["started", 1], ["started", 2]]
    assert (daemon.state_dir / "incarnation").read_text() == "2\n"
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert "was ended by signal 9 (Killed)" in daemon.log()


@pytest.mark.process
def test_keeper_waits_for_a_disk_that_takes_nothing(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    (_, _, pid) = daemon.wait_for(1)[0]
    in_the_way = daemon.state_dir / "incarnation.new"
    in_the_way.mkdir()  # as good as a disk that is full: it cannot be written
    assert isinstance(pid, int)
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: "cannot start the control process: state directory" in daemon.log())
    assert re.search(r"state: Is a directory; trying again in [1-9]\.\d s|in 0\.[5-9] s", daemon.log())
    assert (daemon.state_dir / "incarnation").read_text() == "1\n"
    in_the_way.rmdir()
    assert daemon.wait_for(2)[1][:2] == ["started", 2]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


@pytest.mark.process
def test_keeper_that_waits_for_its_disk_obeys_a_stop(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    (_, _, pid) = daemon.wait_for(1)[0]
    (daemon.state_dir / "incarnation.new").mkdir()
    assert isinstance(pid, int)
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: "trying again in" in daemon.log())
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


@pytest.mark.process
def test_incarnation_goes_on_where_the_last_daemon_ended(start: Callable[..., Daemon]) -> None:
    first = start(OBEDIENT)
    first.wait_for(1)
    first.signal(signal.SIGTERM)
    assert first.ended() == 0
    second = start(OBEDIENT, "--state-dir", str(first.state_dir))
    assert second.wait_for(1)[0][:2] == ["started", 2]
    second.signal(signal.SIGTERM)
    assert second.ended() == 0


@pytest.mark.process
def test_keeper_kills_leftover_processes_before_the_wills(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
if incarnation == 1:
    child = sleep_as_child()
    if (middle := os.fork()) == 0:  # an orphan in a session of its own, which no group signal reaches
        os.setsid()
        note("orphan", sleep_as_child())
        os._exit(0)
    os.waitpid(middle, 0)
    will(1, "_kubevip_test_will:look", os.environ["FACTS"].encode())
    note("child", child)
    os.kill(os.getpid(), signal.SIGKILL)
note("second")
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    facts = daemon.wait_for(4)
    pids = {fact[0]: fact[1] for fact in facts if fact[0] in ("orphan", "child")}
    assert facts[2] == ["will sees", {"orphan": False, "child": False}]
    assert set(pids) == {"orphan", "child"}
    assert facts[3] == ["second"]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert living(daemon.state_dir) == []


@pytest.mark.process
def test_keeper_says_nothing_of_a_process_not_reaped_yet(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
if incarnation == 1:
    for order in (10, 100):
        will(order, "_kubevip_test_will:note", json.dumps([os.environ["FACTS"], str(order)]).encode())
    for fd in (read_fd, write_fd, *owed_fds, *map(int, os.environ["KUBEVIP_KEPT"].split(","))):
        os.close(fd)
    time.sleep(0.3)  # a keeper that took this for its end would act now
    note("lived until here")
    os.kill(os.getpid(), signal.SIGKILL)
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    assert daemon.wait_for(4)[:3] == [["lived until here"], ["will", "10"], ["will", "100"]]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
