"""Divides the tests into stages, so that tests with deadlines never run beside tests that keep a CPU busy.

`--stage NAME` selects the tests of one stage. `make test` runs the stage `quick`, and `make test-all` runs all stages,
one after another. The markers of a test decide its stage: see `find_stage`, and tests/README.md.

A stage leaves out its tests that are marked `long`. With `--long` it runs only those, as in `make test-long`.
"""

import os
import sys
from pathlib import Path

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings
from tests.support.checkout import ROOT
from tests.support.durations import Durations
from tests.support.idle_cpu import wait_for_idle_cpu

CPUS = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1

WORKERS = {
    "quick": CPUS,
    "computing": CPUS,
    "packaging": CPUS,
    "realtime": 2 * CPUS,  # these tests mostly wait
    "timed": 0,  # one test at a time, in pytest's own process
}
"""The stages in their order, and how many tests of each run at a time."""

REAL_TIME_MARKERS = {"process", "slow", "netns", "apiserver", "etcd", "kubectl", "kubeproxy"}
STAGE_MARKERS = {"quick", "timed", "packaging", "computing", "long", *REAL_TIME_MARKERS}

DIRECTORIES_WITH_DAEMONS = ("tests/integration", "tests/judges", "tests/plugins/lab")

SEEDS_IN_CI = 30

#: The audit events by which Python starts a process.
_STARTS = {"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"}

#: Removed from the environment, because some tests run pytest on tests that have to fail.
_FAILURES = os.environ.pop("KUBEVIP_TEST_FAILURES", None)

_left_out = pytest.StashKey[int]()


def find_stage(item):
    """Return the stage of a test. The first rule that applies decides."""
    markers = _markers(item)
    is_on_trio = _is_on_trio(item)
    if "timed" in markers:
        return "timed"
    if "quick" in markers and "long" not in markers and not is_on_trio:
        return "quick"
    if "packaging" in markers:
        return "packaging"
    if markers & REAL_TIME_MARKERS:
        return "realtime"
    if "computing" in markers or is_on_trio:
        return "computing"
    if "long" in markers:
        return "realtime"
    return "quick"


def is_selected(item, stage, *, long):
    """Return whether a stage runs a test. `computing` also repeats the quick Hypothesis tests, with random input."""
    if long != ("long" in _markers(item)):
        return False
    own = find_stage(item)
    return own == stage or (own == "quick" and stage == "computing" and is_hypothesis_test(item.obj))


def needs_idle_cpu(item):
    """Return whether a test of the stage `realtime` runs for so long that it should not start on a busy machine."""
    return "slow" in _markers(item) or any(item.path.is_relative_to(ROOT / it) for it in DIRECTORIES_WITH_DAEMONS)


def two_quick(seeds):
    """Return the seeds of a simulation as parameters. `make test` runs the first two, and CI the first SEEDS_IN_CI."""

    def choose_marks(index):
        if index < 2:
            return [pytest.mark.quick]
        return [pytest.mark.computing] if index < SEEDS_IN_CI else [pytest.mark.computing, pytest.mark.long]

    return [pytest.param(seed, marks=choose_marks(index)) for index, seed in enumerate(seeds)]


def long_except(values, *in_ci):
    """Return the values as parameters, of which CI runs only those in `in_ci`."""
    return [pytest.param(value, marks=() if value in in_ci else pytest.mark.long) for value in values]


def _is_on_trio(item):
    return hasattr(item, "callspec") and "trio" in item.callspec.params.values()


def _markers(item):
    return {marker.name for marker in item.iter_markers()}


def pytest_addoption(parser):
    parser.addoption("--stage", choices=WORKERS, help="run only the tests of this stage")
    parser.addoption("--long", action="store_true", help="run the tests of the stage that are marked `long`")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config):
    return WORKERS.get(config.getoption("stage"), CPUS)


def pytest_configure(config):
    # Time decides no test: a busy machine is not a bug.
    settings.register_profile(
        "kubevip",
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
        derandomize=config.getoption("stage") != "computing",
        print_blob=True,
    )
    settings.load_profile("kubevip")
    sys.addaudithook(_guard.audit)
    if stage := config.getoption("stage"):
        config.pluginmanager.register(Durations(f"{stage} (long)" if config.getoption("long") else stage))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    for item in items:
        _add_implied_markers(item)
    if (stage := config.getoption("stage")) is None:
        return
    long = config.getoption("long")
    others = [item for item in items if not is_selected(item, stage, long=long)]
    items[:] = [item for item in items if is_selected(item, stage, long=long)]
    config.hook.pytest_deselected(items=others)
    config.stash[_left_out] = len(others)
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = len(others)


def _add_implied_markers(item):
    # The daemon runs on asyncio. CI tries trio in the conformance tests, and in all tests that wait for nothing.
    if _is_on_trio(item) and find_stage(item) == "realtime" and item.path.parent.name != "conformance":
        item.add_marker("long")
    # `--dist loadgroup` gives a group to one worker, so that only one starts the server or builds the site it shares.
    if "apiserver" in _markers(item) and "slow" not in _markers(item):
        item.add_marker(pytest.mark.xdist_group("apiserver"))
    elif any(fixtures[-1].scope == "module" for fixtures in item._fixtureinfo.name2fixturedefs.values()):
        item.add_marker(pytest.mark.xdist_group(item.path.stem))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item):
    """Let a long test wait for room, before its time limit begins."""
    if needs_idle_cpu(item) and item.config.getoption("stage") == "realtime" and hasattr(item.config, "workerinput"):
        wait_for_idle_cpu(CPUS)
    return (yield)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    if "left_out" in getattr(node, "workeroutput", {}):
        node.config.stash[_left_out] = node.workeroutput["left_out"]


def pytest_sessionfinish(session, exitstatus):
    """Let `make test-long ARGS=DIRECTORY` pass the stages in which that directory has no long test."""
    if session.config.getoption("long") and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK


def pytest_terminal_summary(terminalreporter):
    """Add the failures to the file that `.ci/run` prints after the last stage."""
    if _FAILURES is not None:
        with Path(_FAILURES).open("a") as file:
            for report in (*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")):
                print(report.nodeid, report.longreprtext[-2500:], sep="\n", end="\n\n", file=file)


def pytest_unconfigure(config):
    """Say below pytest's summary what the quick stage did not run."""
    if config.getoption("stage") == "quick" and _left_out in config.stash and not hasattr(config, "workerinput"):
        reporter = config.pluginmanager.get_plugin("terminalreporter")
        skipped = len(reporter.stats.get("skipped", ()))
        reporter.write_line(
            f"Skipped: {skipped} tests that cannot run here, and {config.stash[_left_out]} tests of other stages, "
            "which `make test-all` runs."
        )


class _ProgramGuard:
    """Fails a test that starts a program and has no marker, because it would make the quick stage slow."""

    def __init__(self):
        self.started = []

    def audit(self, event, arguments):
        if event in _STARTS:
            self.started.append(arguments[1] if event == "subprocess.Popen" else event)

    def check(self, item):
        if self.started and not _markers(item) & STAGE_MARKERS:
            pytest.fail(
                f"this test starts a program ({self.started[0]}): mark it with @pytest.mark.process", pytrace=False
            )


_guard = _ProgramGuard()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup():
    _guard.started.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    result = yield
    _guard.check(item)
    return result
