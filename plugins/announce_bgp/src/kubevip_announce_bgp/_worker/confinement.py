"""Ties a worker's life to its parent, and takes away the capabilities that it does not need (capabilities(7))."""

from __future__ import annotations

import ctypes
import signal

# linux/capability.h
CAP_DAC_OVERRIDE = 1
CAP_NET_BIND_SERVICE = 10
CAP_NET_RAW = 13
_CAPABILITY_VERSION_3 = 0x20080522
_PR_SET_PDEATHSIG = 1
_PR_SET_NO_NEW_PRIVS = 38

_libc = ctypes.CDLL(None, use_errno=True)


def die_with_parent() -> None:
    """Ask the kernel to kill this process when its parent dies, even while it is frozen."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def keep_only(*capabilities: int) -> None:
    """Give up all other capabilities for good, also for the programs that this process starts.

    :raises OSError: when the kernel refuses.
    """
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()
    _libc.capget(header, sets)
    kept = sum(1 << it for it in capabilities)
    lower = [it & kept for it in sets[:3]]  # effective, permitted, inheritable; the numbers from 32 on follow
    if _libc.capset(header, (ctypes.c_uint32 * 6)(*lower)):
        raise OSError(ctypes.get_errno(), "capabilities cannot be dropped")
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def _prctl(option: int, value: int) -> None:
    _libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))
