"""The binary records in which the lab's probers report their results through a pipe. Uses the standard library only.

A prober is a process that pings a virtual IP, or connects to it, to measure outages. A record has these fields:

- `kind`: one of the constants below.
- `sender_id`: the index of the sender within its process.
- `number`: the probe's sequence number. Consecutive probes are one interval apart, unless the prober was delayed.
- `sent`, `received`: seconds on CLOCK_MONOTONIC, which all processes of a machine share.
- `by`: up to 16 bytes of detail.
"""

from __future__ import annotations

import os
import struct

RECORD = struct.Struct("=cBQdd16s")

_FLUSH_SECONDS = 0.02

ANSWERED = b"a"
"""`by` answered the probe: the name of a backend (http), a hardware address in hex (arp), nothing (icmp)."""

REFUSED = b"r"
"""A connection was refused or reset; `by` is "refused" or "reset"."""

OPENED = b"o"
"""A connection that is to be held open is open and was answered by the backend `by`."""

CLOSED = b"c"
"""A held connection ended. It opened at `sent` and ended at `received`; `by` is "fin" or "reset"."""

LATE = b"l"
"""The prober itself was late: a probe was due at `sent`, but went out at `received`."""


class Records:
    """A buffer of records for standard output."""

    def __init__(self) -> None:
        self._waiting = bytearray()
        self._flushed = 0.0

    def add(self, kind: bytes, sender_id: int, number: int, sent: float, received: float, by: bytes = b"") -> None:
        """Add one record."""
        self._waiting += RECORD.pack(kind, sender_id, number, sent, received, by)

    def flush(self, now: float) -> None:
        """Write the buffered records, at most every 20 ms: a reader is woken less often.

        :raises BrokenPipeError: the reader has gone.
        """
        if self._waiting and now - self._flushed > _FLUSH_SECONDS:
            os.write(1, self._waiting)
            self._waiting.clear()
            self._flushed = now
