"""Finds the programs that would keep load balancers from listening, for `kubevip apply`.

The command refuses a change because of the result, so a socket counts only if it certainly is in the way.
"""

from __future__ import annotations

import errno
import socket
from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from kubevip_dataplane._control.port_owner import ListeningSocket, find_processes, read_listening_sockets

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from kubevip import IPAddress

_IP_FREEBIND = 15  # linux/in.h


class Endpoint(NamedTuple):
    """The address and the TCP port of a listener. The address None stands for all addresses."""

    address: IPAddress | None
    port: int


def find_programs(wanted: Collection[Endpoint], own: Collection[Endpoint]) -> Mapping[Endpoint, str]:
    """Return the `wanted` endpoints that are taken, each with the program's name, or "" if it is not visible. Blocks.

    The sockets of this process do not count. A configuration is valid only if its plugins leave the ports of its load
    balancers free, so the daemon is about to close such a socket.

    :param own: the endpoints of kubevip's listeners, whose sockets do not count.
    """
    by_port = defaultdict[int, list[ListeningSocket]](list)
    for found in read_listening_sockets() if wanted else ():
        is_own_wildcard = found.address.is_unspecified and Endpoint(None, found.port) in own
        if not is_own_wildcard and Endpoint(found.address, found.port) not in own:
            by_port[found.port].append(found)
    obstacles = [(it, found.inode) for it in wanted for found in by_port[it.port] if _is_in_the_way(found, it)]
    processes = find_processes(inode for _, inode in obstacles)
    programs: dict[Endpoint, str] = {}
    for endpoint, inode in obstacles:
        process = processes.get(inode)
        if process is None or process.pid != "self":
            programs.setdefault(endpoint, process.name if process else "")
    return programs


def _is_in_the_way(found: ListeningSocket, endpoint: Endpoint) -> bool:
    if not found.conflicts_with(endpoint.address, endpoint.port):
        return False
    if endpoint.address is None or endpoint.address.version == found.address.version:
        return True
    # /proc does not say whether a socket on [::] also has the IPv4 addresses. A socket that only binds disturbs nobody.
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        try:
            probe.bind((str(endpoint.address), endpoint.port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False
