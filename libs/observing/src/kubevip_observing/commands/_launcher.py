"""Starts a user's health check or hook: drops the privileges inherited from kubevip, then executes the command.

Usage: `_launcher.py KEPT PROGRAM WORD...`. KEPT is the bit mask of the capabilities to keep, or "all".

The launcher is a separate Python process, because a multithreaded process cannot safely drop privileges between fork
and exec. The kernel has already reset real-time scheduling (SCHED_RESET_ON_FORK).
"""

import ctypes
import os
import resource
import signal
import sys

_PR_SET_NO_NEW_PRIVS = 38  # linux/prctl.h
_CAPABILITY_VERSION_3 = 0x20080522  # linux/capability.h


def drop_capabilities(kept: int) -> None:
    """Permanently drop all capabilities except those in `kept`, a mask of the first 32 capabilities.

    Without no_new_privs, root would get its capabilities back at the next exec (capabilities(7)).
    """
    if sys.platform == "linux":
        libc = ctypes.CDLL(None, use_errno=True)
        header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
        sets = (ctypes.c_uint32 * 6)()
        has_failed = libc.capget(header, sets)
        sets = (ctypes.c_uint32 * 6)(*(mask & kept for mask in sets[:3]))  # effective, permitted, inheritable; twice
        if (
            has_failed
            or libc.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
            or libc.capset(header, sets)
        ):
            raise OSError(ctypes.get_errno(), "the capabilities cannot be dropped")


def drop_priority() -> None:
    """Give up the permission to use real-time scheduling or to lower the nice value."""
    if sys.platform == "linux":
        for limit in (resource.RLIMIT_RTPRIO, resource.RLIMIT_NICE):
            resource.setrlimit(limit, (0, 0))


def reset_signals() -> None:
    """Reset the signals that kubevip and Python ignore or block, because exec would preserve that state."""
    for number in signal.valid_signals():
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


if __name__ == "__main__":
    try:
        if sys.argv[1] != "all":
            drop_capabilities(int(sys.argv[1]))
        drop_priority()
        reset_signals()
        os.execv(sys.argv[2], sys.argv[3:])
    except OSError as error:
        print(f"cannot be run: {error.strerror}", file=sys.stderr)
        sys.exit(126)
