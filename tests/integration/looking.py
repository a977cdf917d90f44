"""What the tests with whole daemons look with: until something is true, into a host, through the virtual IP."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from kubevip.errors import KubevipError
from kubevip_lab._network.host import Host
from kubevip_lab._network.subject import Subject


def eventually(see: Callable[[], Any], what: str, seconds: float) -> Any:
    """Return the first true thing that `see` returns; errors of kubevip and the network count as not yet."""
    end = time.monotonic() + seconds
    while True:
        try:
            if seen := see():
                return seen
        except (KubevipError, OSError):
            pass
        assert time.monotonic() < end, f"not within {seconds:.0f} s: {what}"
        time.sleep(0.05)  # noqa: TID251 -- plain code that polls a real system


def addresses(host: Host) -> list[str]:
    """Return what a host answers for in IPv4, beside loopback, in order.

    It starts no program, as some tests look all the time.
    """
    with host.entered():
        table = Path("/proc/thread-self/net/fib_trie").read_text()
    found = re.findall(r"\|-- (\S+)\n\s+/32 host LOCAL", table.partition("Local:")[2])
    return [address for address in dict.fromkeys(found) if not address.startswith("127.")]


def output(host: Host, *arguments: str) -> str:
    process = host.start(arguments, output=subprocess.PIPE)
    text, _ = process.communicate(timeout=60)
    return text.decode()


def starts(subject: Subject) -> int:
    """Return how often a control process was started on any node."""
    lines = [line for it in subject.daemons.values() for line in it.last_lines(100_000)]
    return sum("started the control process" in line for line in lines)
