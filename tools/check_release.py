"""Runs the checks that a release has to pass on one commit, and prints a table. `make check-release` starts it.

Each attempt leaves its log and its result in build/release-checks/COMMIT/CHECK/ATTEMPT. A check that has passed on this
commit does not run again. The exit status is 0 only if every check has passed, including those that were not named.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import NamedTuple

CHAOS = '.venv/bin/kubevip lab chaos --logs "$ATTEMPT/nodes" --picture "$ATTEMPT/holders.svg"'
CHAOS_FROM_RELEASE = f"make build/released && {CHAOS} --seed 1 --upgrade-from build/released/bin/kubevip"
SEEDS = range(1, 6)

#: The shell command of each check. $ATTEMPT is a directory for its files.
CHECKS = {
    "model": "make model",  # first, because it fails at once if Spin is missing
    "ci": ".ci/run",
    "long": ".ci/run test-long",
    "readme": """make check-readme ARGS='--logs "$$ATTEMPT"'""",
    **{f"chaos-raft-{seed}": f"{CHAOS} --seed {seed}" for seed in SEEDS},
    **{f"chaos-vrrp-{seed}": f"{CHAOS} --seed {seed} --election vrrp" for seed in SEEDS},
    **{f"chaos-init-{seed}": f"{CHAOS} --seed {seed} --init" for seed in SEEDS},
    "upgrade-chaos-raft": CHAOS_FROM_RELEASE,
    "upgrade-chaos-vrrp": f"{CHAOS_FROM_RELEASE} --election vrrp",
    "upgrade-deb": "make test-machines TESTS=round_trip ARGS='-k test_deb'",
    "upgrade-wheels": "make test-machines TESTS=round_trip ARGS='-k test_wheels'",
    "machines": "make test-machines ARGS='--deselect tests/machines/test_round_trip.py'",
    "cluster": "make test-cluster",
    **{f"simulate-{part}": f"make simulate PART={part} PARTS=10" for part in range(1, 11)},
    "fuzz": "make fuzz",
}

#: A check does not inherit these variables, because they would make it test less, or test another build.
IGNORED_VARIABLES = (
    *("MAKEFLAGS", "ARGS", "TESTS", "LONG", "SEEDS", "FIRST"),
    *("PYTEST_ADDOPTS", "PYTHONPATH", "KUBEVIP_REWRITE", "MACHINES_FIRST", "MACHINES_PACKAGES"),
    *("KUBEVIP_SEEDS", "KUBEVIP_STEPS", "KUBEVIP_FUZZ", "KUBEVIP_SOAK_SECONDS", "KEEP_CLUSTER", "KEEP_MACHINES"),
)

#: An interrupted check has this long to take down its machines and clusters.
CLEANUP_SECONDS = 120


class Attempt(NamedTuple):
    """One run of a check. `result` is "passed", "failed" or "unfinished"."""

    directory: Path
    result: str = "unfinished"
    seconds: int = 0


def read_attempts(directory: Path) -> list[Attempt]:
    """Return the attempts in the directory of a check, oldest first."""
    attempts: list[Attempt] = []
    for each in sorted(directory.glob("[0-9][0-9][0-9]")):
        try:
            attempts.append(Attempt(each, **json.loads((each / "result.json").read_text())))
        except FileNotFoundError, json.JSONDecodeError:
            attempts.append(Attempt(each))
    return attempts


def has_passed(directory: Path) -> bool:
    """Return whether the check with this directory has passed."""
    return any(attempt.result == "passed" for attempt in read_attempts(directory))


def read_clean_commit() -> str:
    """Return the commit that is checked out. Exit if any file differs from it."""
    changes = subprocess.check_output(["git", "status", "--porcelain", "--untracked-files=normal"], text=True)
    if changes:
        sys.exit(f"results count only for a commit, so commit or remove these changes:\n{changes.rstrip()}")
    return subprocess.check_output(["git", "rev-parse", "--short=12", "HEAD"], text=True).strip()


def run_command(command: str, attempt: Path) -> int:
    """Run a shell command with its output in the attempt's log, and return its exit status."""
    variables = {name: value for name, value in os.environ.items() if name not in IGNORED_VARIABLES}
    variables["ATTEMPT"] = str(attempt.resolve())
    variables["KUBEVIP_TEST_PROGRAMS"] = "require"  # a skipped test fails
    with (attempt / "log").open("w") as log:
        shell = ["bash", "-xc", command]
        child = subprocess.Popen(
            shell, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
        )
    try:
        return child.wait()
    except KeyboardInterrupt:
        stop(child)
        raise


def stop(child: subprocess.Popen[bytes]) -> None:
    """Interrupt the child's process group. Kill what is left after its cleanup, or after a second Ctrl-C."""
    with suppress(subprocess.TimeoutExpired, KeyboardInterrupt, ProcessLookupError):
        os.killpg(child.pid, signal.SIGINT)
        child.wait(CLEANUP_SECONDS)
    with suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGKILL)
    child.wait()


def run_check(command: str, directory: Path, commit: str) -> None:
    """Make the next attempt at a check, and save its result."""
    number = 1 + max((int(it.directory.name) for it in read_attempts(directory)), default=0)
    attempt = directory / f"{number:03}"
    attempt.mkdir(parents=True)
    print(f"{directory.name}: running, see {attempt}/log", flush=True)
    began = monotonic()
    status = run_command(command, attempt)
    if read_clean_commit() != commit:
        sys.exit(f"the checkout left {commit} while {directory.name} ran, so that result does not count")
    result = "passed" if status == 0 else "failed"
    (attempt / "result.json").write_text(json.dumps({"result": result, "seconds": round(monotonic() - began)}))
    print(f"{directory.name}: {result}", flush=True)


def print_table(directories: Sequence[Path], commit: str) -> None:
    """Print the last result of each check, and those of its earlier attempts, as Markdown."""
    print(f"\n| {'check':18} | {'result':10} | minutes | earlier attempts |\n|---|---|--:|---|")
    for directory in directories:
        *earlier, last = read_attempts(directory) or [Attempt(directory, "not run")]
        minutes = f"{last.seconds / 60:.1f}" if last.seconds else ""
        history = ", ".join(attempt.result for attempt in earlier)
        print(f"| {directory.name:18} | {last.result:10} | {minutes:>7} | {history:16} |")
    print(f"\n{sum(map(has_passed, directories))} of {len(directories)} checks have passed on commit {commit}.")


def select_checks(words: Sequence[str], checks: Mapping[str, str]) -> list[str]:
    """Return the names that `words` stand for, in that order; all names if there is no word."""
    selected: list[str] = []
    for word in words:
        names = [name for name in checks if name == word or name.startswith(f"{word}-")]
        if not names:
            sys.exit(f"there is no check {word!r} (checks: {', '.join(checks)})")
        selected += [name for name in names if name not in selected]
    return selected or list(checks)


def main(checks: Mapping[str, str]) -> int:
    """Run the command line in the root of a checkout, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="run only these checks; `chaos` stands for all `chaos-...`")
    parser.add_argument("--table", action="store_true", help="run nothing, and print the table")
    options = parser.parse_args()
    selected = [] if options.table else select_checks(options.names, checks)
    commit = read_clean_commit()
    results = Path("build/release-checks", commit)
    directories = [results / name for name in checks]
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job would ignore it
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        for name in selected:
            if not has_passed(results / name):
                run_check(checks[name], results / name, commit)
    print_table(directories, commit)
    return 0 if all(map(has_passed, directories)) else 1


if __name__ == "__main__":
    os.chdir(Path(__file__).resolve().parents[1])
    sys.exit(main(CHECKS))
