"""Fuzzes the parsers that read the network, one target after another, and prints a table."""

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path

from tests.fuzz.parsers import DIRECTORY, TARGETS, load_target, measure_lines

ROW = "{:<18} {:>10} {:>7} {:>6} {:>9}  {}"


def write_inputs(name: str, directory: Path) -> None:
    """Write the seeds and the dictionary of a target. The corpus of earlier runs stays."""
    target = load_target(name)
    (directory / "corpus").mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.SEEDS):
        (directory / "corpus" / f"seed-{number}").write_bytes(seed)
    words = ("".join(f"\\x{byte:02x}" for byte in word) for word in target.WORDS)
    (directory / "dictionary").write_text("".join(f'"{it}"\n' for it in words))


def count_lines(name: str, directory: Path) -> str:
    """Return how many lines of the parsers the corpus reaches, and list the others in the file `missed`."""
    reached, lines = measure_lines(load_target(name), (it.read_bytes() for it in (directory / "corpus").iterdir()))
    (directory / "missed").write_text("".join(f"{file}:{number}\n" for file, number in sorted(lines - reached)))
    return f"{len(reached)}/{len(lines)}"


def find_last(pattern: str, log: str) -> str:
    """Return the last match in libFuzzer's output; "?" if the process ended before it printed one."""
    return ["?", *re.findall(pattern, log)][-1]


def fuzz(name: str, seconds: int) -> bool:
    """Run one target, and print its row. Return whether it has used all its time without a finding."""
    directory = DIRECTORY / name
    write_inputs(name, directory)
    command = [sys.executable, "-m", "tests.fuzz.engine", name, str(seconds)]
    command += [f"-dict={directory}/dictionary", f"-artifact_prefix={directory}/", f"{directory}/corpus"]
    before = os.times()
    with (directory / "log").open("w") as output:
        status = subprocess.run(command, stdout=output, stderr=output, check=False).returncode
    after = os.times()
    used = after.children_user + after.children_system - before.children_user - before.children_system

    log = (directory / "log").read_text(errors="replace")
    runs = find_last(r"number_of_executed_units: *(\d+)", log)
    edges = find_last(r" cov: (\d+)", log)
    if status != 0:
        print(ROW.format(name, runs, round(used), edges, "", f"FAILED ({status}): see {directory}/log"), flush=True)
        return False
    result = "no finding" if used >= seconds else "stopped early"
    print(ROW.format(name, runs, round(used), edges, count_lines(name, directory), result), flush=True)
    return used >= seconds


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"{', '.join(TARGETS)}; default: all")
    parser.add_argument("--seconds", type=int, default=600, help="the CPU time for each target (default: 600)")
    options = parser.parse_args()
    if unknown := set(options.targets) - set(TARGETS):
        parser.error(f"no such target: {', '.join(sorted(unknown))}")
    print(ROW.format("target", "runs", "CPU s", "edges", "lines", "result"), flush=True)
    results = [fuzz(name, options.seconds) for name in options.targets or TARGETS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
