"""Reads the kernel's receive timestamps, so that a process that reads a packet late still knows when it arrived.

The kernel uses the wall clock. This module converts the timestamps to CLOCK_MONOTONIC. Standard library only.
"""

from __future__ import annotations

import struct
from time import CLOCK_REALTIME, clock_gettime, monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import socket

ANCILLARY_BYTES = 64
"""The size of the ancillary buffer that `recvmsg` needs for a timestamp."""

_SOL_SOCKET = 1
_SO_TIMESTAMPNS = 35  # socket(7); not in the socket module
_STAMP = struct.Struct("qq")


def ask_for_stamps(receiver: socket.socket) -> None:
    """Ask the kernel to stamp the packets that `receiver` receives from now on."""
    receiver.setsockopt(_SOL_SOCKET, _SO_TIMESTAMPNS, 1)


def wall_clock_ahead() -> float:
    """Return by how many seconds the wall clock is ahead of CLOCK_MONOTONIC now; it changes when the clock is set."""
    return clock_gettime(CLOCK_REALTIME) - monotonic()


def received_at(ancillary: list[tuple[int, int, bytes]], clock_offset: float) -> float:
    """Return the packet's receive time on the monotonic clock, or the current time if it has no timestamp.

    `ancillary` comes from `recvmsg`. Pass `wall_clock_ahead()` as `clock_offset`, which is subtracted from the
    timestamp. With an offset of 0, the timestamp stays on the wall clock.
    """
    for level, kind, data in ancillary:
        if level == _SOL_SOCKET and kind == _SO_TIMESTAMPNS:
            seconds, nanoseconds = _STAMP.unpack(data[: _STAMP.size])
            return float(seconds + nanoseconds / 1e9) - clock_offset
    return monotonic()
