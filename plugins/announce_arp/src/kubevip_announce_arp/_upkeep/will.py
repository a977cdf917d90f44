"""The last will of an instance: the parent process withdraws the addresses of a process that died.

Standard library only, and no more of this package than the pure encoders: the calling process may have nothing else.
"""

from __future__ import annotations

import errno
import json
import socket
import time
from ipaddress import ip_address

from kubevip_announce_arp._fence.tables import FenceTables
from kubevip_announce_arp._netlink import route as rt
from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink import numbered

FUNCTION = "kubevip_announce_arp._upkeep.will:withdraw"
ORDER = 10  # before any election's, which lets another node take over

_DELETED_AT_ONCE = 100  # their answers fit the smallest buffer, should the kernel refuse all
#: The next holder may share this machine's processors, so tidying up begins this much later.
_QUIET_SECONDS, _QUIET_SECONDS_PER_ADDRESS = 0.05, 0.00015

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Iterator

#: To close such a socket takes 25 ms: the kernel waits until everything that was deleted is gone. The change itself has
#: been in force since its acknowledgement, so the process reports first and then ends.
_left_open: list[socket.socket] = []


def make(table: str, addresses: dict[str, int]) -> bytes:
    """Write a will: the fence's tables ("" = none), and the index of the device that each address may be on."""
    return json.dumps({"table": table, "addresses": addresses}).encode()


def withdraw(payload: bytes) -> Iterator[None]:
    """Close the fence, then remove the addresses; end when the kernel has acknowledged both.

    Yields when nothing answers any more, which is all that others wait for: to remove a thousand addresses takes the
    kernel tens of milliseconds.

    :raises OSError: when the kernel refuses: something of the instance may still be up.
    """
    will = json.loads(payload)
    if will["table"] and _close(will["table"]):
        yield
        quiet_seconds = _QUIET_SECONDS + _QUIET_SECONDS_PER_ADDRESS * len(will["addresses"])
        time.sleep(quiet_seconds)  # noqa: TID251 -- in a process of its own
    if will["addresses"]:
        _delete(will["addresses"])


def _close(table: str) -> bool:
    """Close the fence; return False if another program has removed the fence, or a part of it."""
    netlink, is_whole = _open(nft.NETLINK_NETFILTER), True
    _left_open.append(netlink)
    for number, change in enumerate(FenceTables(table).close_all()):  # one by one: a table may have been removed
        data, last = nft.batch([change], 10 * number + 1)
        error = _ask(netlink, data, last)
        if error not in (0, errno.ENOENT):
            raise OSError(error, f"the fence {table} cannot be closed")
        is_whole = is_whole and error == 0
    return is_whole


def _delete(addresses: dict[str, int]) -> None:
    with _open(rt.NETLINK_ROUTE) as netlink:
        places = list(addresses.items())
        for first in range(0, len(places), _DELETED_AT_ONCE):
            chunk = places[first : first + _DELETED_AT_ONCE]
            encoded = [rt.delete_address(ip_address(address), index) for address, index in chunk]
            for number, error in _answers(netlink, numbered(encoded, 1), len(encoded)).items():
                if error not in (0, errno.EADDRNOTAVAIL, errno.ENODEV):
                    address, index = chunk[number - 1]
                    raise OSError(error, f"{address} cannot be removed from device number {index}")


def _open(protocol: int) -> socket.socket:
    netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
    netlink.settimeout(5)
    netlink.bind((0, 0))
    return netlink


def _ask(netlink: socket.socket, data: bytes, sequence: int) -> int:
    """Send a message to the kernel and return the first error that it names, or 0 for its acknowledgement.

    :raises TimeoutError: after 5 s without an answer.
    """
    netlink.send(data)
    while True:
        for answered, error in rt.acknowledgements(netlink.recv(1 << 16)):
            if error or answered == sequence:
                return error


def _answers(netlink: socket.socket, data: bytes, last: int) -> dict[int, int]:
    """Send messages to the kernel; return its answers by their numbers, when it has answered the last one.

    :raises TimeoutError: after 5 s without an answer.
    """
    netlink.send(data)
    answered: dict[int, int] = {}
    while last not in answered:
        answered |= rt.acknowledgements(netlink.recv(1 << 16))
    return answered
