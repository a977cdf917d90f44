"""The line that `systemctl status` shows."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import pytest

from kubevip.status import HealthRow, ListenerRow, Status, VipRow, row_to_json
from kubevip_daemon._process.status_line import MAX_CHARACTERS, summarize

HERE = VipRow(name="api", address="192.0.2.75", is_held=True, holder="n1", health=HealthRow("good"))
THERE = HERE._replace(is_held=False, holder="n2")


def line_of(**fields) -> str:
    return summarize(row_to_json(Status(node="n1", **fields)))


@pytest.mark.parametrize(
    ("fields", "line"),
    [
        ({}, "holds no address"),
        ({"vips": (HERE, THERE)}, "holds api (192.0.2.75)"),
        ({"vips": (THERE,)}, "standby for n2"),
        ({"vips": (HERE,) * 1000}, f"holds {', '.join(['api (192.0.2.75)'] * 3)} and 997 more"),
        ({"vips": (THERE,), "problems": ("line 3: wrong",)}, "standby for n2; problem: line 3: wrong"),
        (
            {"problems": ("line 3: wrong",), "listeners": (ListenerRow(name="web", on="*:80", problem="taken"),)},
            "holds no address; 2 problems, first: load balancer web on *:80: taken",
        ),
    ],
)
def test_line_says_what_is_held_and_the_worst_problem(fields, line) -> None:
    assert line_of(**fields) == line


def test_line_is_one_short_line_whatever_a_problem_says() -> None:
    line = line_of(problems=("x\nMAINPID=1\x1b" * 1000,))
    assert (len(line), line.isprintable()) == (MAX_CHARACTERS, True)


@pytest.mark.process
def test_service_manager_hears_of_a_refused_file(tmp_path) -> None:
    config = tmp_path / "config.yaml"
    config.write_text("apiVersion: kubevip/v1\nelections: {single: {}}\n")
    command = [sys.executable, "-m", "kubevip_keeper", "run", "--config", config, "--state-dir", tmp_path / "state"]
    environment = {**os.environ, "NOTIFY_SOCKET": f"@kubevip-test-{os.getpid()}", "INVOCATION_ID": "1"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(environment["NOTIFY_SOCKET"].replace("@", "\0"))
        manager.settimeout(60)
        with subprocess.Popen(command, env=environment) as keeper:
            try:
                while (heard := manager.recv(4096).decode()).partition("\n")[0] != "READY=1":
                    pass
                config.write_text("apiVersion: kubevip/v1\nelektions: {}\n")
                while "elektions" not in heard:
                    heard = manager.recv(4096).decode()
            finally:
                keeper.terminate()
    assert heard.startswith("STATUS=holds no address; problem: last configuration refused")
