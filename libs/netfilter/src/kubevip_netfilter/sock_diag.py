"""Lists the sockets of other programs, and ends their TCP connections, through sock_diag(7), as `ss --kill` does.

The layouts are those of include/uapi/linux/inet_diag.h; ports and addresses are in network byte order.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import batched
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter.devices import address_family
from kubevip_netfilter.netlink import DUMP, REQUEST, attribute, attributes_of, message
from kubevip_netfilter.netlink_socket import NetlinkSocket

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence

#: One end of a connection: an address and a port.
End = tuple[IPv4Address | IPv6Address, int]

NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_SOCK_DESTROY = 21
_INET_DIAG_REQ_BYTECODE = 1
_INET_DIAG_SKV6ONLY = 11
_MESSAGE_BYTES = 72  # of struct inet_diag_msg
# include/net/tcp_states.h
_TCPF_ESTABLISHED = 1 << 1
_TCPF_SYN_SENT = 1 << 2
_TCPF_SYN_RECV = 1 << 3
_TCPF_FIN_WAIT1 = 1 << 4
_TCPF_FIN_WAIT2 = 1 << 5
_TCPF_TIME_WAIT = 1 << 6
_TCPF_CLOSE = 1 << 7
_TCPF_CLOSE_WAIT = 1 << 8
_TCPF_LAST_ACK = 1 << 9
_TCPF_LISTEN = 1 << 10
_TCPF_CLOSING = 1 << 11
#: The states in which the peer may be waiting for data.
_AWAITED = _TCPF_ESTABLISHED | _TCPF_FIN_WAIT1 | _TCPF_CLOSE_WAIT
#: The states in which a local program may be waiting: all except LISTEN, CLOSE and TIME_WAIT.
_CONNECTIONS = _AWAITED | _TCPF_SYN_SENT | _TCPF_SYN_RECV | _TCPF_FIN_WAIT2 | _TCPF_LAST_ACK | _TCPF_CLOSING
_REQUEST = struct.Struct("=BBBBI48s")  # struct inet_diag_req_v2; the last is struct inet_diag_sockid
# struct inet_diag_bc_op and inet_diag_hostcond
_OPERATION = struct.Struct("=BBH")
_HOST = struct.Struct("=BBxxi")
_INET_DIAG_BC_JMP = 1
_INET_DIAG_BC_S_COND = 7
_INET_DIAG_BC_D_COND = 8
_MAPPED = bytes(10) + b"\xff\xff"  # the prefix of IPv4 addresses on a dual-stack socket
_ANY_COOKIE = b"\xff" * 8  # INET_DIAG_NOCOOKIE
_ADDRESSES_AT_ONCE = 32  # the kernel compares each connection with all of them


class _Socket(NamedTuple):
    """One end of a connection. The kernel finds it again by `identity`, which holds a cookie of its own."""

    family: int
    identity: bytes
    own: tuple[bytes, bytes]
    other: tuple[bytes, bytes]


def end_connections(addresses: Collection[IPv4Address | IPv6Address]) -> int:
    """End all connections to and from `addresses` on this machine; return how many sockets that were.

    Use this for addresses that have left the machine, because a local client would otherwise wait for a reply that
    never comes. If both ends are local, the next call on each fails with ECONNABORTED. Listening sockets are not
    affected, and neither are connections to the same address on another machine. Blocks while the kernel scans its
    connections.

    :raises OSError: EOPNOTSUPP or ENOENT where the kernel can end none of them, EPERM without CAP_NET_ADMIN.
    """
    errors = list[int]()
    ordered = sorted(addresses, key=lambda address: (address.version, address))
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        for chunk in batched(ordered, _ADDRESSES_AT_ONCE, strict=False):
            found = [each for family in (socket.AF_INET, socket.AF_INET6) for each in _list(netlink, family, chunk)]
            lost = {address.packed for address in chunk}
            ends = {each.own for each in found if each.own[0] in lost}
            targets = [(each.family, each.identity) for each in found if each.own in ends or each.other in ends]
            errors += _end(netlink, targets)
    return _count_ended(errors)


def end_connections_between(pairs: Iterable[tuple[End, End]]) -> int:
    """End the connections from the first end of each pair, on this machine, to the second; return how many there were.

    :raises OSError: as `end_connections`.
    """
    targets = [
        (address_family(own), struct.pack("!HH16s16s4x", own_port, port, own.packed, other.packed) + _ANY_COOKIE)
        for (own, own_port), (other, port) in pairs
    ]
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        return _count_ended(_end(netlink, targets))


def end_time_waits(addresses: Collection[IPv4Address | IPv6Address]) -> None:
    """Remove the sockets in TIME_WAIT at `addresses`, which have left this machine.

    Should an address return within a minute, such a socket would answer a newer connection from the same port with an
    ACK and not with a reset, and its client would hang.

    :raises OSError: as `end_connections`; EOPNOTSUPP also where the kernel cannot end a socket in this state.
    """
    lost = {address.packed for address in addresses}
    errors: list[int] = []
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        for family in (socket.AF_INET, socket.AF_INET6):
            listed = [it for part in netlink.dump(_request_for_all(family, _TCPF_TIME_WAIT)) for it in part]
            errors += _end(netlink, [(family, body[4:52]) for body in listed if _address(family, body[8:24]) in lost])
    _count_ended(errors)


def list_served(addresses: Collection[bytes]) -> Iterator[list[bytes]]:
    """Yield, in chunks, the connections of sockets at `addresses`: local address, peer address and both ports.

    :raises OSError: where the kernel cannot list sockets.
    """
    is_few = len(addresses) <= _ADDRESSES_AT_ONCE
    program = program_for([*map(ip_address, addresses)]) if is_few else None
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        for family in (socket.AF_INET, socket.AF_INET6):
            for bodies in netlink.dump(_request_for_all(family, _AWAITED, program)):
                found: list[bytes] = []
                for body in bodies:
                    # the offsets of the local address; the peer's address follows 16 bytes later
                    if family == socket.AF_INET:
                        at = 8
                        end = 12
                    else:
                        at = 20 if body[8:20] == _MAPPED else 8
                        end = 24
                    if (own := body[at:end]) in addresses and (peer := body[at + 16 : end + 16]) != own:
                        found.append(own + peer + body[4:8])
                yield found


def list_listening(transport: int) -> set[End]:
    """Return where sockets of TCP or UDP wait for clients. A dual-stack socket is listed with both 0.0.0.0 and ::.

    :raises OSError: where the kernel cannot list sockets.
    """
    states = _TCPF_LISTEN if transport == socket.IPPROTO_TCP else _TCPF_CLOSE  # the state of UDP without a peer
    found: set[End] = set()
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        for family in (socket.AF_INET, socket.AF_INET6):
            for answer in netlink.ask(_request_for_all(family, states, transport=transport)):
                address = ip_address(_address(family, answer.body[8:24]))
                port = int.from_bytes(answer.body[4:6], "big")
                found.add((address, port))
                is_wildcard = address.version == 6 and address.is_unspecified
                if is_wildcard and attributes_of(answer.body, _MESSAGE_BYTES).get(_INET_DIAG_SKV6ONLY) != b"\1":
                    found.add((IPv4Address(0), port))
    return found


def _list(netlink: NetlinkSocket, family: int, addresses: Sequence[IPv4Address | IPv6Address]) -> Iterator[_Socket]:
    """Yield every connected socket of a family at one of whose ends is one of `addresses`."""
    for answer in netlink.ask(_request_for_all(family, _CONNECTIONS, program_for(addresses))):
        identity = answer.body[4:52]  # of struct inet_diag_msg: ports, addresses, interface, cookie
        own = _address(family, identity[4:20])
        other = _address(family, identity[20:36])
        yield _Socket(family, identity, (own, identity[:2]), (other, identity[2:4]))


def _request_for_all(
    family: int, states: int, program: bytes | None = None, *, transport: int = socket.IPPROTO_TCP
) -> bytes:
    """Ask for the sockets in these states; with a program of `program_for`, for those that it accepts."""
    request = _REQUEST.pack(family, transport, 0, 0, states, bytes(48))
    if program is not None:
        request += attribute(_INET_DIAG_REQ_BYTECODE, program)
    return message(_SOCK_DIAG_BY_FAMILY, REQUEST | DUMP, 0, request)


def _address(family: int, data: bytes) -> bytes:
    if family == socket.AF_INET:
        return data[:4]
    return data[12:] if data.startswith(_MAPPED) else data


def program_for(addresses: Sequence[IPv4Address | IPv6Address]) -> bytes:
    """Return a program that accepts a socket if one of its ends is one of `addresses`.

    A comparison that fails skips the jump behind it. The kernel accepts a socket when the program reaches its very end;
    the last comparison leads past it.
    """
    program = b""
    for address in addresses:
        condition = _HOST.pack(address_family(address), address.max_prefixlen, -1) + address.packed
        size = _OPERATION.size + len(condition)
        for operation in (_INET_DIAG_BC_S_COND, _INET_DIAG_BC_D_COND):
            jump = _OPERATION.pack(_INET_DIAG_BC_JMP, 4, 4 + len(program)) if program else b""
            program = _OPERATION.pack(operation, size, size + 4) + condition + jump + program
    return program


def _end(netlink: NetlinkSocket, targets: Sequence[tuple[int, bytes]]) -> Sequence[int]:
    """End the sockets with these families and identities; return the errno of each, 0 where it has ended."""
    requests = (_REQUEST.pack(family, socket.IPPROTO_TCP, 0, 0, 0, identity) for family, identity in targets)
    return netlink.apply([message(_SOCK_DESTROY, REQUEST, 0, request) for request in requests])


def _count_ended(errors: Sequence[int]) -> int:
    """Return how many sockets were ended.

    ENOENT means that a socket has ended meanwhile. Before Linux 6.0 one that its program has closed gets EOPNOTSUPP, so
    that errno is a failure only if no socket could be ended.

    :raises OSError: for any other errno.
    """
    harmless = (0, errno.ENOENT, errno.EOPNOTSUPP) if 0 in errors else (errno.ENOENT,)
    for error in errors:
        if error not in harmless:
            raise OSError(error, os.strerror(error))
    return errors.count(0)
