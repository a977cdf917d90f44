"""Opens a netlink socket, and reads the answers to a request. Standard library only."""

from __future__ import annotations

import errno
import os
import socket
from typing import TYPE_CHECKING

from kubevip_netfilter.netlink import DONE, ERROR, Message, messages

if TYPE_CHECKING:
    from collections.abc import Iterator

_AF_NETLINK = 16  # the socket module names it on Linux only
_ANSWER_BYTES = 1 << 18


def open_socket(protocol: int, timeout_seconds: float = 5.0) -> socket.socket:
    """Open a netlink socket. The kernel answers at once; the timeout is for an answer that it could not keep."""
    opened = socket.socket(_AF_NETLINK, socket.SOCK_RAW, protocol)
    opened.settimeout(timeout_seconds)
    return opened


def answers(opened: socket.socket, sequence: int) -> Iterator[Message]:
    """Yield the kernel's answers to one request, up to the end of the list or the acknowledgement.

    :raises OSError: when the kernel refuses.
    """
    while True:
        received = tuple(messages(opened.recv(_ANSWER_BYTES)))
        if not received:
            raise OSError(errno.EBADMSG, os.strerror(errno.EBADMSG))
        for answer in received:
            if answer.sequence != sequence:
                continue
            if answer.error:
                raise OSError(answer.error, os.strerror(answer.error))
            if answer.kind in (DONE, ERROR):
                return
            yield answer
