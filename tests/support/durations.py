"""Says at the end of a stage where its time went: in total, for its slowest files, and for its slowest tests.

A test's time includes its fixtures and its wait for an idle CPU. Its CPU time includes the programs that ended during
the test. CPU time depends little on what else the machine does, so it is the better figure to compare.
"""

import os
import time
from collections import defaultdict
from dataclasses import dataclass

import pytest

SHOWN_FILES = 40
SHOWN_TESTS = 25


@dataclass
class Cost:
    tests: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0


class Durations:
    """A plugin of pytest. Workers attach their measurements to the reports, and pytest's own process adds them up."""

    def __init__(self, stage):
        self._stage = stage
        self._stage_began = _read_clocks()
        self._test_began = self._stage_began
        self._files = defaultdict(Cost)
        self._tests = defaultdict(Cost)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self):
        self._test_began = _read_clocks()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown":
            report.cost = _measure_since(self._test_began)
        return report

    def pytest_runtest_logreport(self, report):
        if not hasattr(report, "cost"):
            return
        seconds, cpu_seconds = report.cost
        file = report.nodeid.partition("::")[0]
        for cost in (self._files[file], self._tests[report.nodeid]):
            cost.tests += 1
            cost.seconds += seconds
            cost.cpu_seconds += cpu_seconds

    def pytest_terminal_summary(self, terminalreporter):
        _write_slowest(terminalreporter, "slowest files", self._files, SHOWN_FILES)
        _write_slowest(terminalreporter, "slowest tests", self._tests, SHOWN_TESTS)
        seconds, _ = _measure_since(self._stage_began)
        cpu_seconds = sum(cost.cpu_seconds for cost in self._files.values())
        terminalreporter.write_line(
            f"Stage {self._stage} took {seconds:.0f} s. Its {len(self._tests)} tests used {cpu_seconds:.0f} s of CPU."
        )


def _read_clocks():
    used = os.times()
    return time.monotonic(), used.user + used.system + used.children_user + used.children_system


def _measure_since(began):
    return [now - then for now, then in zip(_read_clocks(), began, strict=True)]


def _write_slowest(reporter, title, costs, count):
    reporter.section(title)
    reporter.write_line("seconds     CPU  tests")
    for name in sorted(costs, key=lambda name: -costs[name].seconds)[:count]:
        cost = costs[name]
        reporter.write_line(f"{cost.seconds:7.1f} {cost.cpu_seconds:7.1f} {cost.tests:6}  {name}")
