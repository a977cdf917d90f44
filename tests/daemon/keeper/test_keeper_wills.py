"""The keeper carries out last wills, and refuses bad processes and directories."""

from __future__ import annotations

import errno
import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.daemon.keeper.daemons import OBEDIENT, STATEMENT, Daemon, living
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the keeper is Linux only"), pytest.mark.process]


def test_keeper_releases_descriptors_after_the_wills(start: Callable[..., Daemon]) -> None:
    """So the release of a descriptor delays neither the reaping nor the notices to peers."""
    daemon = start(
        """
import socket
fifo = os.environ["FACTS"] + ".fifo"
if incarnation == 1:
    os.mkfifo(fifo)
    sending = socket.socket(fileno=int(os.environ["KUBEVIP_KEPT"].split(",")[0]))
    socket.send_fds(sending, [b"0"], [os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)])
    will(100, "_kubevip_test_will:note_whether_read", json.dumps([os.environ["FACTS"], fifo]).encode())
    os.kill(os.getpid(), signal.SIGKILL)
try:
    os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
except OSError as error:
    note("then", error.strerror)
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    assert daemon.wait_for(2)[:2] == [["will", "is read"], ["then", os.strerror(errno.ENXIO)]]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_keeper_carries_out_all_wills_in_order(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
if incarnation == 1:
    for order, function, text in (
        (30, "note", "third"), (10, "note", "first"), (20, "fail", "second"), (40, "leave", "fourth"),
        (50, "note", "fifth"), (60, "note", "withdrawn"), (100, "note", "a statement that rests on the others"),
    ):
        will(order, "_kubevip_test_will:" + function, json.dumps([os.environ["FACTS"], text]).encode())
    will(50, "_kubevip_test_will:note", json.dumps([os.environ["FACTS"], "replaced"]).encode())
    say(will={"order": 60, "function": "_kubevip_test_will:note", "payload": None})
    os.kill(os.getpid(), signal.SIGKILL)
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    facts = daemon.wait_for(4)
    assert facts[:3] == [["will", "first"], ["will", "third"], ["will", "replaced"]]
    assert facts[3][:2] == ["started", 2]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert (
        "cleaning up after the dead process failed: RuntimeError: second function=_kubevip_test_will:fail order=20"
        in daemon.log()
    )
    assert "telling others that the process is dead: skipped" in daemon.log()


@pytest.mark.parametrize(
    "last",
    [
        'say(will={"order": 10, "function": "no function", "payload": ""})',
        'os.write(write_fd, b\'{"will": {"order": 10\')',
        "os.write(write_fd, b'no message\\n')",
        "os.write(owed_fds[1], b'!')",
    ],
    ids=["refused", "cut short", "not understood", "waiting in a process whose pipe was full"],
)
def test_keeper_tells_nobody_when_a_will_was_unreadable(start: Callable[..., Daemon], last: str) -> None:
    """The missing will may have been the one that takes an address down."""
    daemon = start(
        f"""
if incarnation == 1:
    for order, text in ((10, "a deed"), (100, "a statement")):
        will(order, "_kubevip_test_will:note", json.dumps([os.environ["FACTS"], text]).encode())
    {last}
    os.kill(os.getpid(), signal.SIGKILL)
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    facts = daemon.wait_for(2)
    assert facts[0] == ["will", "a deed"]
    assert facts[1][:2] == ["started", 2]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert "telling others that the process is dead: skipped" in daemon.log()


def test_keeper_tells_others_when_all_deeds_worked(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
if incarnation == 1:
    for order, text in ((100, "statement"), (10, "deed")):
        will(order, "_kubevip_test_will:note", json.dumps([os.environ["FACTS"], text]).encode())
    os.kill(os.getpid(), signal.SIGKILL)
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    assert daemon.wait_for(3)[:2] == [["will", "deed"], ["will", "statement"]]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_keeper_prepares_statements_beside_the_deeds(start: Callable[..., Daemon]) -> None:
    daemon = start(
        STATEMENT.replace("DEED", "wait_for_preparations") + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    assert daemon.wait_for(4)[:3] == [["will prepares", "statement"], ["will", "deed"], ["will", "statement"]]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_keeper_makes_statements_while_a_deed_tidies_up(start: Callable[..., Daemon]) -> None:
    daemon = start(
        STATEMENT.replace("DEED", "tidy_up_last") + OBEDIENT, PYTHONPATH=str(Path(__file__).parent / "wills")
    )
    facts = [fact for fact in daemon.wait_for(5) if fact[0] != "will prepares"]
    assert facts[:3] == [["will", "deed"], ["will", "statement"], ["will tidies up", "deed"]]
    assert facts[3][0] == "started"  # the next process begins when all is tidy
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_keeper_drops_a_statement_when_a_deed_failed(start: Callable[..., Daemon]) -> None:
    daemon = start(
        STATEMENT.replace("DEED", "fail_at_last") + OBEDIENT, PYTHONPATH=str(Path(__file__).parent / "wills")
    )
    facts = daemon.wait_for(3)
    assert facts[:2] == [["will prepares", "statement"], ["will", "deed"]]
    assert facts[2][0] == "started"
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert ["will", "statement"] not in daemon.facts()
    assert "skipped, because the cleanup failed function=_kubevip_test_will:say order=100" in daemon.log()


def test_keeper_kills_a_will_that_hangs(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
if incarnation == 1:
    will(2, "_kubevip_test_will:hang", b"")
    will(3, "_kubevip_test_will:note", json.dumps([os.environ["FACTS"], "after"]).encode())
    os.kill(os.getpid(), signal.SIGKILL)
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    facts = daemon.wait_for(2)
    assert facts[0] == ["will", "after"]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert "not done within 3 s function=_kubevip_test_will:hang" in daemon.log()


@pytest.mark.parametrize("status", [2, 77, 78])
def test_keeper_passes_on_a_final_status_at_the_start(start: Callable[..., Daemon], status: int) -> None:
    daemon = start(f'note("started")\nsys.exit({status})')
    assert daemon.ended() == status
    assert daemon.facts() == [["started"]]


def test_keeper_restarts_a_process_that_had_been_ready(
    start: Callable[..., Daemon],
) -> None:
    daemon = start("if incarnation == 1:\n    say(ready=True)\n    sys.exit(78)\n" + OBEDIENT)
    assert daemon.wait_for(1)[0][:2] == ["started", 2]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_second_signal_kills_at_once_and_wills_follow(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
will(1, "_kubevip_test_will:note", json.dumps([os.environ["FACTS"], "done"]).encode())
note("started")
while True:
    note(hear()[0])
"""
        + OBEDIENT,
        PYTHONPATH=str(Path(__file__).parent / "wills"),
    )
    daemon.wait_for(1)
    daemon.signal(signal.SIGTERM)
    daemon.wait_for(2)
    daemon.signal(signal.SIGINT)
    assert daemon.ended() == 0
    assert daemon.facts() == [["started"], [{"stop": True}], ["will", "done"]]
    assert living(daemon.state_dir) == []


def test_signal_ends_a_keeper_that_waits_for_a_restart(start: Callable[..., Daemon]) -> None:
    daemon = start('note("started")\nsys.exit(1)')
    wait_until(lambda: "starting the control process again" in daemon.log())
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_keeper_replaces_a_process_that_breaks_the_protocol(start: Callable[..., Daemon]) -> None:
    daemon = start('if incarnation == 1:\n    os.write(write_fd, b"[1]\\n")\n' + OBEDIENT)
    facts = daemon.wait_for(4)
    assert [fact[0] for fact in facts] == ["started", {"stop": True}, "stopping", "started"]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert "it violated the protocol: a line is not a JSON object" in daemon.log()


def test_keeper_refuses_a_damaged_incarnation(start: Callable[..., Daemon], tmp_path: Path) -> None:
    state_dir = tmp_path / "given"
    state_dir.mkdir(mode=0o700)
    (state_dir / "incarnation").write_text("seven\n")
    daemon = start(OBEDIENT, "--state-dir", str(state_dir))
    assert daemon.ended() == 1
    assert "incarnation is damaged: write a number into it" in daemon.log()
    assert daemon.facts() == []


def test_keeper_names_the_state_directory_in_its_error(start: Callable[..., Daemon], tmp_path: Path) -> None:
    state_dir = tmp_path / "given"
    (state_dir / "incarnation").mkdir(parents=True)  # read(2) says no more than EISDIR, like write(2) ENOSPC
    state_dir.chmod(0o700)
    daemon = start(OBEDIENT, "--state-dir", str(state_dir))
    assert daemon.ended() == 1
    assert f"state directory {state_dir}: Is a directory" in daemon.log()


def test_keeper_refuses_a_directory_others_may_write_to(start: Callable[..., Daemon], tmp_path: Path) -> None:
    state_dir = tmp_path / "shared"
    state_dir.mkdir()
    state_dir.chmod(0o1777)
    daemon = start(OBEDIENT, "--state-dir", str(state_dir))
    assert daemon.ended() == 78
    assert "may be written by others (mode 1777)" in daemon.log()
    assert state_dir.stat().st_mode & 0o7777 == 0o1777


def test_control_process_has_only_its_own_descriptors(start: Callable[..., Daemon]) -> None:
    daemon = start(
        """
lock = int(os.environ["KUBEVIP_LOCK"])
kept_fds = map(int, os.environ["KUBEVIP_KEPT"].split(","))
note(sorted({int(fd) for fd in os.listdir("/proc/self/fd") if os.path.exists("/proc/self/fd/" + fd)})
     == sorted({0, 1, 2, read_fd, write_fd, *owed_fds, *kept_fds, lock}), os.readlink(f"/proc/self/fd/{lock}"))
"""
        + OBEDIENT
    )
    assert daemon.wait_for(1)[0] == [True, str(daemon.state_dir / "lock")]
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0


def test_keeper_imports_only_the_standard_library(start: Callable[..., Daemon]) -> None:
    daemon = start(OBEDIENT)
    daemon.wait_for(1)
    lines = Path(f"/proc/{daemon.process.pid}/smaps_rollup").read_text().splitlines()
    private_kib = sum(int(line.split()[1]) for line in lines if line.startswith("Private_"))
    maps = Path(f"/proc/{daemon.process.pid}/maps").read_text()
    daemon.signal(signal.SIGTERM)
    assert daemon.ended() == 0
    assert private_kib < 15 * 1024
    assert "site-packages" not in maps
