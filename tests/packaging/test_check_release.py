"""tools/check_release.py, with small commands as its checks."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.checkout import ROOT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

COMMIT = "git -c user.name=kubevip -c user.email=kubevip@example.com commit -q --allow-empty -m next"
PASSED = ("passed", "")
NOT_RUN = ("not run", "")


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    subprocess.run(f"git init -q && echo build >.gitignore && git add . && {COMMIT}", shell=True, check=True)


def start(checks, *arguments):
    program = f"import runpy, sys; sys.exit(runpy.run_path('{ROOT}/tools/check_release.py')['main']({checks}))"
    return subprocess.Popen([sys.executable, "-c", program, *arguments], stdout=subprocess.PIPE, text=True)


def finish(tool):
    """Return the exit status, and the result and the earlier attempts in each row of the table."""
    lines = tool.communicate(timeout=60)[0].splitlines()
    rows = [line.split("|") for line in lines if line.startswith("|")][2:]
    return tool.returncode, [(row[2].strip(), row[4].strip()) for row in rows]


def run(checks, *arguments):
    return finish(start(checks, *arguments))


def test_second_run_repeats_only_the_failure_and_shows_it():
    checks = {"flaky": "ls build/once", "steady": "mkdir build/once"}
    assert run(checks) == (1, [("failed", ""), PASSED])
    assert run(checks) == (0, [("passed", "failed"), PASSED])
    assert len([*Path("build").glob("release-checks/*/flaky/*/log")]) == 2


def test_results_do_not_count_for_the_next_commit():
    assert run({"a": "true"}) == (0, [PASSED])
    subprocess.run(COMMIT, shell=True, check=True)
    assert run({"a": "true"}, "--table") == (1, [NOT_RUN])


def test_subset_does_not_pass_for_the_whole():
    checks = dict.fromkeys(("a-1", "a-10", "b"), "true")
    assert run(checks, "a", "misspelt") == (1, [])
    assert run(checks, "a-1") == (1, [PASSED, NOT_RUN, NOT_RUN])
    assert run(checks, "a") == (1, [PASSED, PASSED, NOT_RUN])


def test_check_without_its_program_fails():
    assert run({"a": "./missing"}) == (1, [("failed", "")])


@pytest.mark.parametrize("name", ["TESTS", "KUBEVIP_SEEDS", "KUBEVIP_FUZZ", "KEEP_CLUSTER"])
def test_check_may_neither_skip_nor_leave_out_tests(monkeypatch, name):
    monkeypatch.setenv(name, "1")
    monkeypatch.setenv("KUBEVIP_TEST_PROGRAMS", "")
    assert run({"a": f'[ "${name}$KUBEVIP_TEST_PROGRAMS" = require ]'}) == (0, [PASSED])


def test_dirty_tree_is_refused():
    Path("new").touch()
    assert run({"a": "true"}) == (1, [])
    assert not Path("build").exists()


@pytest.mark.parametrize("change", ["touch new", COMMIT], ids=["file", "commit"])
def test_result_is_dropped_when_the_checkout_changes(change):
    assert run({"a": change}) == (1, [])
    assert not [*Path("build").rglob("result.json")]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_check_cleans_up_and_does_not_pass(number):
    """The background job ignores SIGINT, and has a lock for as long as it runs."""
    job = "flock build/lock sh -c 'touch build/begun; sleep 100'"
    tool = start({"a": f"trap 'touch build/cleaned; exit 0' INT; {job} & wait", "b": "true"})
    wait_until(Path("build/begun").exists)
    tool.send_signal(number)
    assert finish(tool) == (1, [("unfinished", ""), NOT_RUN])
    assert Path("build/cleaned").exists()
    subprocess.run(["flock", "--wait", "30", "build/lock", "true"], check=True)
