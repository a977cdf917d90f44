"""Counts the memory that some processes would need alone on a machine.

Their proportional set size (PSS) is too low, because other nodes and the benchmark map the same libraries. The sum of
their resident set sizes is too high, because they also share pages with each other.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

#: The bits of a page that is in memory, and belongs to a file or to shared memory; see proc_pid_pagemap(5).
RESIDENT_FILE_PAGE = 1 << 63 | 1 << 61


def count_megabytes(pids: Iterable[int]) -> float:
    """Return the resident memory of the processes, in which each page counts once."""
    anonymous_bytes = 0
    file_pages = set[tuple[str, str, int]]()
    for pid in pids:
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
        anonymous_bytes += 1024 * int(rollup.partition("Pss_Anon:")[2].split()[0])
        file_pages.update(_list_file_pages(pid))
    return (anonymous_bytes + len(file_pages) * mmap.PAGESIZE) / 1e6


def _list_file_pages(pid: int) -> Iterator[tuple[str, str, int]]:
    with Path(f"/proc/{pid}/pagemap").open("rb") as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, _, offset, device, inode, *_ = line.split()
            if inode == "0":
                continue
            first, end = (int(it, 16) // mmap.PAGESIZE for it in addresses.split("-"))
            entries = memoryview(os.pread(pagemap.fileno(), 8 * (end - first), 8 * first)).cast("Q")
            for page, entry in enumerate(entries, int(offset, 16) // mmap.PAGESIZE):
                if entry & RESIDENT_FILE_PAGE == RESIDENT_FILE_PAGE:
                    yield device, inode, page
