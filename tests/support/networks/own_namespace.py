"""Gives the process that runs tests a network namespace of its own, and the permission to make further ones."""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import sys
from contextlib import suppress
from pathlib import Path

import pytest

SIOCSIFFLAGS = 0x8914
IFF_UP = 1


def _unshare(flags: int) -> str:
    """Leave namespaces; return why that is refused, or ""."""
    try:
        os.unshare(flags)
    except OSError as error:
        return str(error.strerror)
    return ""


def _enter_network_namespace() -> None:
    if reason := _unshare(os.CLONE_NEWNET):
        raise pytest.UsageError(f"a network namespace is refused: {reason}")


def _enter_user_namespace() -> str:
    uid, gid = os.geteuid(), os.getegid()
    if uid == 0:
        return ""
    os.environ.setdefault("USER", str(uid))  # else pytest takes the temporary directory of the machine's root
    if reason := _unshare(os.CLONE_NEWUSER):
        return f"a user namespace is refused: {reason}"
    try:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {uid} 1")
        Path("/proc/self/gid_map").write_text(f"0 {gid} 1")
    except OSError as error:
        return f"a user namespace cannot be mapped: {error.strerror}"
    return ""


def become_root() -> str:
    """Get the permission to make network namespaces; return why that is impossible, or ""."""
    if sys.platform != "linux":
        return "this is not Linux"
    # A child tries first, because no process can leave a user namespace, and on Ubuntu that namespace is useless.
    if (child := os.fork()) == 0:
        os._exit(1 if _enter_user_namespace() or _unshare(os.CLONE_NEWNET) else 0)
    _, status = os.waitpid(child, 0)
    if status == 0:
        return _enter_user_namespace()
    if os.geteuid() == 0:
        return "this machine refuses network namespaces; a container needs --privileged"
    return "this machine restricts user namespaces; run the tests with sudo"


def enter_own_network() -> None:
    """Enter a new network namespace, and bring its loopback interface up."""
    _enter_network_namespace()
    # Each read of /proc/net/tcp walks the machine's whole table of connections, unless the namespace has its own
    # table. Since Linux 6.1 a namespace can ask for that, but only for the namespaces that are made from it.
    with suppress(OSError):
        Path("/proc/sys/net/ipv4/tcp_child_ehash_entries").write_text("16384")
    _enter_network_namespace()
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
