"""Checks the model of raft's promise rule with Spin, and prints a table. `make model` starts it.

The model is in tests/model. Each search leaves its output in build/model/SEARCH, and the run that it found in the file
`steps` there. The exit status is 0 only if every search has its expected result.
"""

import re
import resource
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]
MODELS = ROOT / "tests/model"

SAFE = "safe"
TWO_HOLDERS = "two holders"
FAILOVER = "failover"
UNFINISHED = "unfinished"
OTHER_ERROR = "other error"

#: A search that reaches one of these limits is unfinished.
MAX_MEGABYTES = 10_000
MAX_DEPTH = 20_000_000


class Search(NamedTuple):
    """One run of Spin on `file`, with the preprocessor's `macros`."""

    name: str
    expected: str
    file: str
    macros: tuple[str, ...] = ()


def list_searches() -> list[Search]:
    """Return all searches, the short ones first. Each `RULE(NAME)` in the model adds a search without that rule."""
    rules = dict.fromkeys(re.findall(r"\bRULE\(([A-Z_]+)\)", (MODELS / "promise.pml").read_text()))
    causes = re.findall(r"defined\((\w+)\)", (MODELS / "failover.pml").read_text())
    return [
        *[Search(cause.lower(), FAILOVER, "failover.pml", (cause,)) for cause in causes],
        *[Search(f"without_{rule.lower()}", TWO_HOLDERS, "promise.pml", (f"WITHOUT={rule}",)) for rule in rules],
        Search("complete_3_ticks", SAFE, "promise.pml", ("TICKS=3",)),
        Search("complete_3_grants", SAFE, "promise.pml", ("GRANTS=3",)),
    ]


def read_result(output: str) -> str:
    """Return the result in the output of a verifier, whose exit status is 0 even after an error or at a limit."""
    if re.search(r"^pan:1: assertion violated .*\.up>0", output, re.MULTILINE):
        return TWO_HOLDERS
    if "pan:1: end state in claim reached" in output:
        return FAILOVER
    if "pan:1: " in output:
        return OTHER_ERROR
    is_cut_short = re.search("Search not completed|max search depth too small", output)
    is_exhaustive = "Full statespace search" in output and ", errors: 0\n" in output
    return SAFE if is_exhaustive and not is_cut_short else UNFINISHED


def run_program(command: Sequence[str], log: Path) -> str:
    """Run a program in the directory of `log`, and return the output that it wrote there. Exit if it fails."""
    with log.open("w") as file:
        status = subprocess.call(command, cwd=log.parent, stdout=file, stderr=file)
    if status != 0:
        sys.exit(f"{command[0]} failed with status {status}, see {log}")
    return log.read_text()


def run_search(search: Search, directory: Path) -> str:
    """Build and run the verifier of a search, and return its output."""
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(MODELS, directory)
    spin = ["spin", *[f"-D{macro}" for macro in search.macros]]
    compiler = ["gcc", "-O2", "-w", "-DSAFETY", "-DNOREDUCE", f"-DMEMLIM={MAX_MEGABYTES}", "-o", "pan", "pan.c"]
    verifier = ["./pan", "-n"]
    if search.expected == SAFE:
        verifier += [f"-m{MAX_DEPTH}", "-w26"]  # a hash table of 2**26 slots
    else:
        compiler.append("-DBFS")  # a breadth-first search finds a short run
    run_program([*spin, "-a", search.file], directory / "spin.log")
    run_program(compiler, directory / "gcc.log")
    output = run_program(verifier, directory / "pan.log")
    if (directory / f"{search.file}.trail").exists():
        run_program([*spin, "-t", "-T", "-B", search.file], directory / "steps")
    return output


def find_figure(pattern: str, output: str) -> str:
    """Return the number that `pattern` captures in the output of a verifier, or "" if there is none."""
    match = re.search(pattern, output)
    return f"{float(match[1]):,.0f}" if match else ""


def measure_cpu_seconds() -> float:
    """Return the CPU time of all programs that have run so far."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main(results: Path) -> int:
    """Run all searches in directories below `results`, and return the exit status."""
    if not (shutil.which("spin") and shutil.which("gcc")):
        sys.exit("the model needs the programs spin and gcc; on Debian, run `apt-get install spin gcc libc6-dev`")
    failures: list[str] = []
    print(f"| {'search':27} | {'result':11} | {'states':>10} | {'depth':>10} | CPU seconds | {'MB':>6} |")
    print("|---|---|--:|--:|--:|--:|", flush=True)
    for search in list_searches():
        began = measure_cpu_seconds()
        output = run_search(search, results / search.name)
        seconds = measure_cpu_seconds() - began
        result = read_result(output)
        states = find_figure(r"(\S+) states, stored", output)
        depth = find_figure(r"depth reached (\d+)", output)
        megabytes = find_figure(r"(\S+)\s+total actual memory usage", output)
        row = f"| {search.name:27} | {result:11} | {states:>10} | {depth:>10} | {seconds:11.0f} | {megabytes:>6} |"
        print(row, flush=True)
        if result != search.expected:
            failures.append(f"{search.name}: expected {search.expected!r}, got {result!r}; see {results / search.name}")
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(ROOT / "build/model"))
