"""Rows of a benchmark: {case, subject, median, unit, worst, peer, ratio}.

`ratio` is the subject's median divided by the peer's; both are null without a peer.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from attrs import asdict, frozen

#: The subjects' names in the manual.
TITLES = {
    "haproxy": "HAProxy",
    "haproxy-http": "HAProxy, HTTP",
    "haproxy-tcp": "HAProxy, TCP",
    "kernel": "kubevip, `proxy: nft`",
    **{it: f"`{it}`" for it in ("http", "tcp", "nft")},
}

if sys.path[0] == str(Path(__file__).parent):  # last from now on: http.py beside this would hide a standard module
    sys.path.append(sys.path.pop(0))


@frozen(kw_only=True)
class Row:
    case: str
    subject: str
    median: float
    unit: str
    worst: float
    peer: str | None = None
    ratio: float | None = None


def row(case: str, values: Sequence[float], unit: str, *, subject: str = "kubevip", peer: str | None = None) -> Row:
    return Row(case=case, subject=subject, median=statistics.median(values), unit=unit, worst=max(values), peer=peer)


def measure(case: str, rounds: int, act: Callable[[], object]) -> Row:
    """How long `act` takes, in microseconds, when it was done once before."""
    act()
    took: list[float] = []
    for _ in range(rounds):
        started = time.perf_counter()
        act()
        took.append((time.perf_counter() - started) * 1e6)
    return row(case, took, "us")


def publish(rows: Sequence[Row], file: Path | None) -> None:
    width = max(len(each.case) for each in rows)
    print(f"{'case':<{width}}  {'subject':<12}  {'median':>10}  {'worst':>10}")
    for each in rows:
        beside = "" if each.ratio is None else f"  {each.ratio:.2f} of {each.peer}"
        figures = f"{each.median:>10.4g}  {each.worst:>10.4g}  {each.unit}"
        print(f"{each.case:<{width}}  {each.subject:<12}  {figures}{beside}")
    if file is not None:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps([asdict(each) for each in rows], indent=1) + "\n")


def print_markdown(rows: Sequence[Row]) -> None:
    """Print the medians as a table for the manual, with the ratios in brackets."""
    cells: dict[tuple[str, str], str] = {}
    for it in rows:
        ratio = "" if it.ratio is None else f" ({format_figure(it.ratio)})"
        cells[f"{it.case}, {it.unit}", it.subject] = format_figure(it.median) + ratio
    print_table("Measure", cells)


def print_table(heading: str, cells: Mapping[tuple[str, str], str]) -> None:
    """Print cells, given by line and subject, in Markdown. Subjects of further releases, as in `tcp #2`, stay out."""
    subjects = dict.fromkeys(subject for _, subject in cells if "#" not in subject)
    print(f"\n| {heading} | {' | '.join(TITLES.get(it, it) for it in subjects)} |")
    print("|---" * (1 + len(subjects)) + "|")
    for line in dict.fromkeys(line for line, _ in cells):
        print(f"| {line} | {' | '.join(cells.get((line, it), '') for it in subjects)} |")


def format_figure(value: float) -> str:
    """Round to two significant digits, or to three from 100 on."""
    return f"{value:#.2g}" if value < 9.95 else f"{float(f'{value:.3g}'):,.0f}"


def arguments(description: str | None, *, rounds: int) -> argparse.Namespace:
    return argument_parser(description, rounds=rounds).parse_args()


def argument_parser(description: str | None, *, rounds: int) -> argparse.ArgumentParser:
    """Return the options that every benchmark has. Call this first, because it may start the program again."""
    _restart_with_openssl_defaults()
    parser = argparse.ArgumentParser(description=(description or "").splitlines()[0])
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the rows here")
    parser.add_argument("--rounds", type=int, default=rounds)
    return parser


def _restart_with_openssl_defaults() -> None:
    """Make this program and its children ignore the machine's `openssl.cnf`.

    That file can choose a curve that makes each handshake several times slower. OpenSSL reads it when `ssl` or
    `hashlib` is imported, so setting the variable in the running process would reach only the children.
    """
    if os.environ.get("OPENSSL_CONF") != os.devnull:
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "OPENSSL_CONF": os.devnull})


def enter_network_namespace() -> None:
    """Leave the machine's network; exits with 77 where that is refused."""
    try:
        os.unshare(os.CLONE_NEWNET)
    except OSError as error:
        sys.exit(f"no network namespace: {error.strerror}; try as root")
