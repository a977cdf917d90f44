"""Counts Envoy's responses for each backend, by reading Envoy's access log from a named pipe.

kubevip's status and metrics show status classes and latency per backend, which Envoy's own statistics lack.
"""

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
        fd = os.open(self.path, os.O_RDWR | os.O_NONBLOCK)  # O_RDWR prevents EOF when Envoy exits (fifo(7))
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
    """Count a log line that occurred `times` times. `_resources/listeners.py` defines the format."""
    try:
        name, backend, code, headers_ms, total_ms = line.split()
        is_from_envoy = headers_ms == "-"  # no backend answered
        status = int(code)
        milliseconds = int(total_ms if is_from_envoy else headers_ms)
    except ValueError:
        return  # Envoy was killed in the middle of a line
    if 100 <= status <= 999 and name in balancers:  # 0: the client left first
        seconds = (milliseconds + 0.5) / 1000  # Envoy rounds down
        balancers[name].responses.count("" if is_from_envoy else backend, status, seconds, times)
