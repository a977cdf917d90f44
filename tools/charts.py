"""Draw the charts of docs/reference/performance.md from the benchmarks' JSON.

Usage: python tools/charts.py BENCHMARKS PICTURES

`make charts` does it after `make bench-failover bench-tcp bench-http`.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any, NamedTuple

WIDTH = 720
LEFT = 220
LONGEST_BAR = 300
BAR_HEIGHT = 15
GAP = 10
COLOURS = ("#1f7a4d", "#9aa5b1", "#7cc79f", "#d0a24c")

FAULTS = {
    "term": "graceful stop",
    "kill": "control process killed",
    "killall": "all processes killed",
    "freeze": "frozen",
    "cut": "link cut",
    "poweroff": "powered off",
}
THROUGHPUTS = {
    ("tcp", "New connections"): "TCP, new connections",
    ("tcp", "Keep-alive connections"): "TCP, keep-alive connections",
    ("http", "Browsers"): "HTTP, browsers",
    ("http", "API calls"): "HTTP, API calls",
    ("http", "Browsers, HTTPS"): "HTTPS, browsers",
    ("http", "Bodies of 1 MB"): "HTTP, 1 MB",
}
BALANCERS = {"kubevip": "kubevip", "haproxy": "HAProxy", "kernel": "kubevip, proxy: nft", "nginx": "nginx"}

Rows = Mapping[tuple[str, str], Mapping[str, Any]]


class Bar(NamedTuple):
    """One bar: whose it is, its length in the chart's unit, and the text at its end."""

    subject: str
    value: float
    text: str


def read_rows(file: Path) -> Rows:
    """Return the rows of a benchmark, by case and subject."""
    return {(row["case"], row["subject"]): row for row in json.loads(file.read_text())}


def takeovers(rows: Rows) -> dict[str, list[Bar]]:
    """Return, for each fault, the median silence of each product, and whether two machines answered."""
    groups: dict[str, list[Bar]] = {}
    for (case, subject), row in rows.items():
        fault, _, asked = case.partition(", ")
        if asked == "HTTP" and fault in FAULTS:
            overlap = rows[f"{fault}, two that answer (worst)", subject]["worst"]
            text = f"{row['median']:,.0f} ms" + (", and two holders" if overlap else "")
            groups.setdefault(FAULTS[fault], []).append(Bar(subject, row["median"], text))
    return groups


def throughputs(benchmarks: Mapping[str, Rows]) -> dict[str, list[Bar]]:
    """Return, for each kind of traffic, each balancer's ratio to HAProxy."""
    groups: dict[str, list[Bar]] = {}
    for (benchmark, case), title in THROUGHPUTS.items():
        for subject, name in BALANCERS.items():
            if (row := benchmarks[benchmark].get((case, subject))) is not None:
                ratio = row["ratio"] or 1.0
                groups.setdefault(title, []).append(Bar(name, ratio, f"{ratio:.2f}"))
    return groups


def draw(title: str, groups: Mapping[str, Sequence[Bar]]) -> Iterator[str]:
    """Yield the lines of an SVG with horizontal bars, which begin at zero."""
    bars = [bar for group in groups.values() for bar in group]
    colours = dict(zip(dict.fromkeys(bar.subject for bar in bars), COLOURS, strict=False))
    height = 62 + len(bars) * BAR_HEIGHT + len(groups) * GAP
    scale = LONGEST_BAR / max(bar.value for bar in bars)
    yield f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}"'
    yield ' font-family="sans-serif" font-size="12" fill="#1f2933">'
    yield f'<rect width="{WIDTH}" height="{height}" fill="#fff"/>'
    yield f'<text x="10" y="20" font-size="14" font-weight="bold">{escape(title)}</text>'
    for index, (subject, colour) in enumerate(colours.items()):
        yield f'<rect x="{10 + 170 * index}" y="32" width="12" height="12" fill="{colour}"/>'
        yield f'<text x="{28 + 170 * index}" y="42">{escape(subject)}</text>'
    top = 60
    for name, group in groups.items():
        middle = top + len(group) * BAR_HEIGHT / 2 + 3
        yield f'<text x="{LEFT - 10}" y="{middle:g}" font-size="13" text-anchor="end">{escape(name)}</text>'
        for subject, value, text in group:
            length = max(1, round(value * scale))
            yield f'<rect x="{LEFT}" y="{top}" width="{length}" height="{BAR_HEIGHT - 2}" fill="{colours[subject]}"/>'
            yield f'<text x="{LEFT + length + 6}" y="{top + 11}">{escape(text)}</text>'
            top += BAR_HEIGHT
        top += GAP
    yield "</svg>"


def main(benchmarks: Path, pictures: Path) -> None:
    """Write takeovers.svg and throughput.svg, each only if its benchmarks have run."""
    files = [benchmarks / f"{name}.json" for name in ("failover", "tcp", "http")]
    rows = {file.stem: read_rows(file) for file in files if file.exists()}
    charts: dict[str, Iterator[str]] = {}
    if "failover" in rows:
        title = "Median time without an answer to HTTP; shorter is better"
        charts["takeovers"] = draw(title, takeovers(rows["failover"]))
    if "tcp" in rows and "http" in rows:
        title = "Throughput of one worker, as a ratio to HAProxy; longer is better"
        charts["throughput"] = draw(title, throughputs(rows))
    if not charts:
        sys.exit(f"{benchmarks} lacks results: run make bench-failover, or make bench-tcp bench-http")
    for name, lines in charts.items():
        (pictures / f"{name}.svg").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
