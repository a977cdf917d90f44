"""The commands as a user gives them, with the trivial subject in the place of kubevip."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from typing import TYPE_CHECKING, Any

import pytest

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_lab import plugin
from kubevip_lab._commands import demo, run, subcommands

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network
    from kubevip_lab._network.subject import Subject


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


@pytest.fixture
def lab(
    prepare_lock_subject: Callable[[Network, Plan, Path], Subject], monkeypatch: pytest.MonkeyPatch
) -> Callable[..., int]:
    def prepare(network: Network, what: Plan, directory: Path, *_: object, **__: object) -> Subject:
        return prepare_lock_subject(network, what, directory)

    monkeypatch.setattr(subcommands, "prepare_kubevip", prepare)
    parser = argparse.ArgumentParser()
    plugin.configure(parser)
    return lambda *arguments: run.run_command(parser.parse_args(arguments))


def figures(capfd: pytest.CaptureFixture[str]) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads(capfd.readouterr().out)
    return answer


@pytest.mark.netns
def test_failover_prints_one_object_and_leaves_no_files(
    lab: Callable[..., int], capfd: pytest.CaptureFixture[str], temporary: Path
) -> None:
    assert lab("failover", "--fault", "term", "--rounds", "1", "--interval", "5ms", "--json") == 0

    report = figures(capfd)
    assert (report["fault"], report["subject"], len(report["rounds"])) == ("term", "lock", 1)
    assert {"outage_ms", "tcp_outage_ms", "holder_before", "holder_after", "two_holders_ms"} <= set(report["rounds"][0])
    assert report["worst_ms"] >= report["median_ms"] > 0
    assert list(temporary.iterdir()) == []


@pytest.mark.netns
def test_failover_exits_1_and_keeps_logs_after_a_failed_takeover(
    lab: Callable[..., int], capfd: pytest.CaptureFixture[str], temporary: Path
) -> None:
    assert lab("failover", "--fault", "cut", "--rounds", "1", "--interval", "5ms", "--timeout", "4s") == 1

    output = capfd.readouterr()
    assert "no node took over" in output.out
    assert "--- n1.log" in output.err
    assert [path.name for path in temporary.glob("*/n?.log")] != []


@pytest.mark.long
@pytest.mark.netns
def test_demo_fails_when_the_subject_does_not_survive_a_freeze(
    lab: Callable[..., int], capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(demo, "TIMEOUT_SECONDS", 4.0)
    monkeypatch.setattr(demo, "FAULT_NAMES", ("term", "freeze"))

    assert lab("demo", "--json") == 1

    report = figures(capfd)
    took_over = {each["fault"]: each["holder_after"] is not None for each in report["rounds"]}
    assert took_over == {"term": True, "freeze": False}
    assert report["is_good"] is False


@pytest.mark.long
@pytest.mark.netns
def test_demo_ends_when_its_time_is_over(lab: Callable[..., int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo, "LIMIT_SECONDS", 1.0)

    with pytest.raises(KubevipError, match="took more than 1 s"):
        lab("demo", "--json")


@pytest.mark.netns
def test_shell_is_on_its_host_and_reaches_others(prepare_lock_subject: object, temporary: Path) -> None:
    script = (
        "import argparse, sys; from kubevip_lab import plugin; parser = argparse.ArgumentParser();"
        "plugin.configure(parser); sys.exit(plugin.run(parser.parse_args(['up', '--host', 'b2']), None))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script],
        input="hostname; on n2 cat /proc/net/fib_trie | grep -o 10.77.0.12 | head -1; ls $KUBEVIP_LAB; on nowhere\n",
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "SHELL": "/bin/sh", "TMPDIR": str(temporary)},
    )

    lines = done.stdout.splitlines()
    assert done.returncode == 0
    assert {"b2", "10.77.0.12", "n1.yaml", "n3.log"} <= set(lines)
    assert "hosts: n1 n2 n3 client watch b1 b2 b3" in done.stderr
    assert list(temporary.iterdir()) == []


@pytest.mark.netns
def test_up_refuses_an_unknown_host(lab: Callable[..., int]) -> None:
    with pytest.raises(KubevipError, match="there is no host 'n7'; the hosts are n1, n2, n3"):
        lab("up", "--host", "n7")


@pytest.mark.process
def test_lab_leaves_no_directory_when_the_machine_refuses(
    lab: Callable[..., int], temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unshare(flags: int) -> None:
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "unshare", unshare)

    with pytest.raises(NotPermittedError, match="refuses to create a user namespace"):
        lab("demo")
    assert list(temporary.iterdir()) == []
