"""Counts Envoy's responses for each backend. Its own statistics have no classes of status or latency for a backend."""

from __future__ import annotations

import os
from collections import Counter
from typing import TYPE_CHECKING

from anyio import wait_readable

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip_proxy_envoy._balancer import Balancer

#: The bytes that are counted at a time: some 400 lines, in less than a millisecond.
_READ_BYTES = 16 << 10


class RequestLog:
    """A named pipe at `path` for Envoy's access log, so that no request causes a write to disk."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path, 0o600)
        self.path = path

    async def count(self, balancers: Mapping[str, Balancer]) -> None:
        """Count each line for the load balancer that it names, until cancelled."""
        fd = os.open(self.path, os.O_RDWR | os.O_NONBLOCK)  # with a writer of its own it has no end (fifo(7))
        try:
            rest = b""
            while True:
                await wait_readable(fd)
                *lines, rest = (rest + os.read(fd, _READ_BYTES)).split(b"\n")
                for line, times in Counter(lines).items():
                    _count_line(line.decode(errors="replace"), times, balancers)
        finally:
            os.close(fd)


def _count_line(line: str, times: int, balancers: Mapping[str, Balancer]) -> None:
    try:
        name, backend, code, until_head, until_end = line.split()
        is_own = until_head == "-"  # no backend answered
        status = int(code)
        milliseconds = int(until_end if is_own else until_head)
    except ValueError:
        return  # Envoy was killed within a line
    if 100 <= status <= 999 and name in balancers:  # 0: the client left first
        seconds = (milliseconds + 0.5) / 1000  # Envoy rounds down
        balancers[name].responses.count("" if is_own else backend, status, seconds, times)
