"""A lock per network namespace, for resources such as addresses and nftables tables. Standard library only.

The lock is the name of an abstract Unix socket. Such a name belongs to the namespace, and is released when its process
exits.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import struct

_logger = logging.getLogger("kubevip.lock")
_CREDENTIALS = struct.Struct("iII")  # struct ucred: pid, uid, gid


class NameTaken(Exception):
    """Another process of root or of this user holds the lock. The message is "pid 42" or "pid unknown"."""


def lock_name(name: str) -> socket.socket:
    """Return a socket that holds the lock until it is closed. It listens, so that others learn the pid.

    :raises NameTaken: when another process has the lock.
    :raises OSError: when the kernel refuses for another reason.
    """
    lock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        lock.setblocking(False)
        lock.bind("\0" + name)
        lock.listen(1)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            lock.close()
            raise
        pid, uid = _find_holder("\0" + name)
        if uid in (0, os.geteuid()):
            lock.close()
            raise NameTaken(f"pid {pid or 'unknown'}") from None
        # Any user may take the name. That user cannot manage the network, so this process goes on.
        _logger.warning("user %d holds the name %s (pid %d)", uid, name, pid)
    return lock


def _find_holder(name: str) -> tuple[int, int]:
    """Return pid and user of the process that listens on a name; 0 and root where none listens any more."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as caller:
        caller.setblocking(False)
        try:
            caller.connect(name)
            credentials = caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        except OSError:
            return 0, 0
    pid, uid, _ = _CREDENTIALS.unpack(credentials)
    return pid, uid
