"""The charts of the manual are drawn from the rows of the benchmarks."""

from __future__ import annotations

import json
import sys
from xml.etree import ElementTree

import pytest
from tests.support.builds import run
from tests.support.checkout import ROOT


def row(case, subject, median, ratio=None):
    return {"case": case, "subject": subject, "median": median, "worst": median, "ratio": ratio}


@pytest.mark.process
def test_charts_show_medians_overlaps_and_ratios(tmp_path) -> None:
    benchmarks = {
        "failover": [
            row("freeze, HTTP", "kubevip", 160),
            row("freeze, two that answer (worst)", "kubevip", 0),
            row("freeze, HTTP", "keepalived", 40),
            row("freeze, two that answer (worst)", "keepalived", 2000),
        ],
        "tcp": [row("New connections", "kubevip", 900, 0.9), row("New connections", "haproxy", 1000)],
        "http": [],
    }
    for name, rows in benchmarks.items():
        (tmp_path / f"{name}.json").write_text(json.dumps(rows))

    run(sys.executable, ROOT / "tools" / "charts.py", tmp_path, tmp_path)

    takeovers, throughput = (ElementTree.parse(tmp_path / f"{it}.svg").getroot() for it in ("takeovers", "throughput"))
    assert [it.text for it in takeovers if it.text][-3:] == ["frozen", "160 ms", "40 ms, and two holders"]
    assert [it.get("width") for it in takeovers if it.get("width")][-2:] == ["300", "75"]
    assert [it.text for it in throughput if it.text][-3:] == ["TCP, new connections", "0.90", "1.00"]
