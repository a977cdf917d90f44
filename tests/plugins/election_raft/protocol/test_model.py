"""The model of the promise rule agrees with the code, and its runner accepts only a finished search. Needs no Spin."""

import pkgutil
import re
import runpy
from types import FunctionType

import pytest
from tests.support.checkout import ROOT

from kubevip_election_raft._consensus.values.timing import CLOCK_RATIO

MODEL = (ROOT / "tests/model/promise.pml").read_text()
RUNNER = runpy.run_path(str(ROOT / "tools/check_model.py"))

#: The lines of a verifier's output that the runner reads.
FINISHED = """\
Full statespace search for:
State-vector 88 byte, depth reached 328816, errors: 0
  2506414 states, stored
 2071.424\ttotal actual memory usage
"""
STOPPED = "Warning: Search not completed\n" + FINISHED
FAILED = STOPPED.replace("errors: 0", "errors: 1")
TWO_HOLDERS = "pan:1: assertion violated  !(((process[0].up>0)&&(process[1].up>0))) (at depth 9)\n" + FAILED


@pytest.mark.parametrize("name", sorted({*re.findall(r"^ \* Code: (.*)", MODEL, re.MULTILINE)}))
def test_model_names_a_function_that_exists(name):
    package = "kubevip_election_raft._consensus" if name.startswith(".") else ""
    assert isinstance(pkgutil.resolve_name(package + name), FunctionType | property)


def test_model_has_the_drift_factor_of_the_code():
    assert f"#define CLOCK_RATIO {CLOCK_RATIO * 1000:.0f}\n" in MODEL


def test_runner_removes_each_rule_of_the_model_once():
    numbers = dict(re.findall(r"^#define (\w+) +([1-9])$", MODEL.partition("-DWITHOUT")[2], re.MULTILINE))
    macros = [macro for search in RUNNER["list_searches"]() for macro in search.macros if "WITHOUT" in macro]

    assert sorted(macros) == sorted(f"WITHOUT={rule}" for rule in numbers)
    assert len({*numbers.values()}) == len(numbers) > 0


@pytest.mark.parametrize(
    ("output", "result"),
    [
        pytest.param(FINISHED, "safe", id="finished"),
        pytest.param("error: max search depth too small\n" + FINISHED, "unfinished", id="depth limit"),
        pytest.param("pan: reached -DMEMLIM bound\n" + STOPPED, "unfinished", id="memory limit"),
        pytest.param(FINISHED.replace("Full", "Bit"), "unfinished", id="bitstate hashing"),
        pytest.param("", "unfinished", id="no output"),
        pytest.param(TWO_HOLDERS, "two holders", id="two holders"),
        pytest.param("pan:1: end state in claim reached (at depth 15)\n" + FAILED, "failover", id="failover"),
        pytest.param("pan:1: assertion violated - invalid array index\n" + FAILED, "other error", id="bad index"),
    ],
)
def test_runner_reads_the_result_of_a_search(output, result):
    assert RUNNER["read_result"](output) == result


@pytest.mark.parametrize(("output", "status"), [(FINISHED, 0), (STOPPED, 1), (TWO_HOLDERS, 1)], ids=range(3))
def test_runner_fails_unless_the_model_is_safe(monkeypatch, tmp_path, output, status):
    complete = RUNNER["list_searches"]()[-1]
    monkeypatch.setattr("shutil.which", lambda name: name)
    monkeypatch.setitem(RUNNER["main"].__globals__, "list_searches", lambda: [complete])
    monkeypatch.setitem(RUNNER["main"].__globals__, "run_search", lambda *_: output)
    assert RUNNER["main"](tmp_path) == status


def test_runner_names_the_package_when_spin_is_missing(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemExit, match="apt-get install spin"):
        RUNNER["main"](tmp_path)
