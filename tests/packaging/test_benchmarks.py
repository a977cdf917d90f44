"""The benchmarks count what a user gets."""

from __future__ import annotations

import runpy
import subprocess
import sys
from contextlib import ExitStack

import pytest
from tests.support.checkout import ROOT

MAP_FILE = """
import mmap, sys
with open(sys.argv[1]) as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
    private = pages[:]
    print(flush=True)
    sys.stdin.read()
"""


@pytest.mark.process
def test_memory_counts_a_shared_page_once_and_in_full(tmp_path) -> None:
    count_megabytes = runpy.run_path(str(ROOT / "benchmarks" / "memory.py"))["count_megabytes"]
    file = tmp_path / "library"
    file.write_bytes(bytes(50_000_000))
    command = [sys.executable, "-S", "-c", MAP_FILE, file]
    pids = []
    with ExitStack() as stack:
        for _ in range(3):
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            process.stdout.readline()
            pids.append(process.pid)

        assert 100 < count_megabytes(pids[:1]) < 140
        assert 150 < count_megabytes(pids[:2]) < 190
