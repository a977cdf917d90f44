"""Creates files that exist only in memory (memfd_create(2)), for private keys and for the state of an upgrade.

The module is in this package because proxy workers and cleanup actions need it, and must not import all of kubevip.
"""

from __future__ import annotations

import errno
import os
import sys

_CLOSE_ON_EXEC = 1  # MFD_CLOEXEC


def open_memory() -> int:
    """Return the descriptor of an empty file in memory, which `/proc/self/fd/N` opens again. No child inherits it.

    :raises OSError: where the system has no such files.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        return os.memfd_create("kubevip")
    import ctypes  # a Python that was built for an old C library lacks the function, even on a newer one

    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise OSError(errno.ENOSYS, "neither this Python nor the C library has memfd_create")
    descriptor = int(create(b"kubevip", _CLOSE_ON_EXEC))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
