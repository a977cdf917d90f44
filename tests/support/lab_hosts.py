"""Observes the hosts of a lab: their addresses, the output of their commands, and the restarts of their daemons."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.waiting import LIMIT_SECONDS, wait_until

from kubevip.errors import KubevipError
from kubevip_lab._network.host import Host
from kubevip_lab._network.subject import Subject


def eventually(see: Callable[[], Any], what: str, seconds: float = LIMIT_SECONDS) -> Any:
    """Return the first true thing that `see` returns; errors of kubevip and the network count as not yet."""
    return wait_until(see, seconds=seconds, explain=lambda: what, ignoring=(KubevipError, OSError))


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
