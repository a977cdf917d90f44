"""`make test-all` runs every test once, and a test cannot slow down `make test` by starting a program."""

import re
import subprocess
import sys
from itertools import combinations
from types import SimpleNamespace

import pytest
from tests.stages import DIRECTORIES_WITH_DAEMONS, STAGE_MARKERS, WORKERS, needs_idle_cpu
from tests.support.checkout import ROOT

pytestmark = pytest.mark.process


def run_pytest(folder, text, *arguments):
    """Run pytest with this checkout's settings on a file of tests, and return its output."""
    file = folder / "test_sample.py"
    file.write_text(f"import subprocess, hypothesis, pytest\n{text}")
    settings = ["-p", "tests.stages", "-o", f"cache_dir={folder}", "--config-file", ROOT / "pyproject.toml"]
    command = [sys.executable, "-m", "pytest", *settings, file, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout


def list_stages_of_make(target):
    """Return the options that select the tests, for each pytest command of a target."""
    command = ["make", "--dry-run", target, "ARGS="]
    printed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    return [re.findall(r"--stage=\w+|--long", line) for line in printed.splitlines() if " -m pytest " in line]


def test_stages_together_select_every_test_once(tmp_path):
    choices = [it for count in range(3) for it in combinations(sorted(STAGE_MARKERS), count)]
    text = ""
    for number, markers in enumerate(choices):
        text += "".join(f"@pytest.mark.{it}\n" for it in markers)
        text += f"@pytest.mark.parametrize('backend', ['asyncio', 'trio'])\ndef test_{number}(backend): pass\n"
    stages = list_stages_of_make("test-all")
    listings = [run_pytest(tmp_path, text, *options, "--collect-only", "--quiet") for options in stages]
    selected = re.findall(r"::(test_\S+)", "".join(listings))

    assert sorted(selected) == sorted(f"test_{n}[{it}]" for n in range(len(choices)) for it in ("asyncio", "trio"))


def test_ci_runs_every_stage_without_its_long_tests():
    assert list_stages_of_make("test-ci") == [[f"--stage={stage}"] for stage in WORKERS]


def test_only_realtime_tests_leave_ci_on_trio(tmp_path):
    both = "@pytest.mark.parametrize('backend', ['asyncio', 'trio'])\n"
    text = f"{both}def test_virtual(backend): pass\n{both}@pytest.mark.process\ndef test_real(backend): pass\n"
    listing = run_pytest(tmp_path, text, "-m", "long", "--collect-only", "--quiet")

    assert re.findall(r"::(test_\S+)", listing) == ["test_real[trio]"]


def test_tests_with_daemons_wait_for_an_idle_cpu():
    def waits(path):
        return needs_idle_cpu(SimpleNamespace(path=path, iter_markers=list))

    for directory in DIRECTORIES_WITH_DAEMONS:
        assert {waits(path) for path in (ROOT / directory).rglob("test_*.py")} == {True}
    assert not any(waits(path) for path in (ROOT / "tests/core").rglob("test_*.py"))


def test_one_worker_builds_a_shared_fixture(tmp_path):
    builds = tmp_path / "builds"
    text = f"@pytest.fixture(scope='module')\ndef site():\n    with open('{builds}', 'a') as file: file.write('x')\n"
    text += "@pytest.mark.parametrize('number', range(8))\ndef test_site(site, number): pass\n"

    assert " 8 passed " in run_pytest(tmp_path, text, "--numprocesses", "2", "--dist", "loadgroup")
    assert builds.read_text() == "x"


def test_stage_prints_its_duration_and_its_slowest_tests(tmp_path):
    text = "import time\ndef test_fast(): pass\n"
    text += "def test_busy():\n    end = time.process_time() + 1\n    while time.process_time() < end: pass\n"
    output = run_pytest(tmp_path, text, "--stage", "quick", "--numprocesses", "1")

    assert re.search(r"slowest files =+\n.*\n +[\d.]+ +1\.\d +2  ", output)
    assert re.search(r"slowest tests =+\n.*\n +[\d.]+ +1\.\d +1  .*::test_busy\n", output)
    assert re.search(r"Stage quick took \d+ s\. Its 2 tests used 1 s of CPU\.", output)


@pytest.mark.parametrize(("stage", "is_fixed"), [("quick", True), ("computing", False)])
def test_hypothesis_input_is_fixed_only_in_the_quick_run(tmp_path, stage, is_fixed):
    text = "@hypothesis.given(hypothesis.strategies.none())\n"
    text += f"def test_input(value): assert hypothesis.settings().derandomize is {is_fixed}\n"
    assert " 1 passed " in run_pytest(tmp_path, text, "--stage", stage)


def test_unmarked_test_fails_when_it_starts_a_program(tmp_path):
    text = "def test_unmarked(): subprocess.run(['true'])\n"
    text += "@pytest.mark.process\ndef test_marked(): subprocess.run(['true'])\n"
    output = run_pytest(tmp_path, text)

    assert "this test starts a program (['true']): mark it with @pytest.mark.process" in output
    assert " 1 failed, 1 passed " in output


def test_last_line_counts_the_tests_that_did_not_run(tmp_path):
    text = "def test_skipped(): pytest.skip()\n"
    text += "@pytest.mark.slow\n@pytest.mark.parametrize('number', [1, 2])\ndef test_slow(number): pass\n"
    output = run_pytest(tmp_path, text, "--stage", "quick", "--numprocesses", "1")

    assert output.splitlines()[-1] == (
        "Skipped: 1 tests that cannot run here, and 2 tests of other stages, which `make test-all` runs."
    )
