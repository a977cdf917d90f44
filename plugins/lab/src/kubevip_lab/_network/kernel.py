"""Wraps the Linux system calls that the lab needs, and that Python or some of its builds lack. All raise OSError."""

from __future__ import annotations

import ctypes
import os
import signal
from functools import cache

_MS_NOSUID_NODEV_NOEXEC = 0x2 | 0x4 | 0x8
_MS_REC = 0x4000
_MS_PRIVATE = 0x4_0000
_PR_SET_PDEATHSIG = 1
# the same on every architecture but Alpha and MIPS
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def make_mounts_private() -> None:
    """Keep future mounts private to this mount namespace."""
    _check(_libc().mount(b"none", b"/", None, ctypes.c_ulong(_MS_REC | _MS_PRIVATE), None))


def mount(kind: str, target: str) -> None:
    """Mount a file system that has no device ("proc", "sysfs") at `target`."""
    name = kind.encode()
    _check(_libc().mount(name, target.encode(), name, ctypes.c_ulong(_MS_NOSUID_NODEV_NOEXEC), None))


def open_pidfd(pid: int) -> int:
    """Return a descriptor of a process. Some builds of Python lack `os.pidfd_open`."""
    descriptor: int = _libc().syscall(*map(ctypes.c_long, (_PIDFD_OPEN, pid, 0)))
    _check(descriptor)
    return descriptor


def signal_pidfd(descriptor: int, number: int) -> None:
    """Send a signal to the process of such a descriptor."""
    _check(_libc().syscall(*map(ctypes.c_long, (_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0))))


def die_with_parent() -> None:
    """Ask the kernel to send SIGKILL to this process when its parent ends, however it ends."""
    _check(_libc().prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL), 0, 0, 0))
