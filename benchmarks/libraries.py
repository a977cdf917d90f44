"""The cost of each library that docs/explanation/architecture.md names, beside the code that kubevip uses in its place.

All times are processor times, so a busy machine changes them little. Imports are measured in a new process that has
loaded anyio, attrs and ssl, as a daemon has. Netlink is measured without a kernel: it is the same for both.

`make bench-libraries`, or python benchmarks/libraries.py [--json FILE] [--rounds N].
"""

# pyright: basic

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import IPv4Address
from typing import Any

from attrs import evolve
from report import Row, arguments, publish, row

from kubevip import PersistentMap
from kubevip_announce_arp._netlink import route
from kubevip_netfilter import sock_diag
from kubevip_netfilter.devices import events
from kubevip_netfilter.frames import announcement
from kubevip_netfilter.netlink import numbered
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_proxy_nft._rules import connections

COUNT = 1000
ADDRESSES = [IPv4Address("10.0.0.1") + number for number in range(COUNT)]
MAC = bytes.fromhex("020000000001")
IMPORTS = {
    "pyroute2": "pyroute2",
    "scapy": "scapy.layers.l2",
    "kubernetes": "kubernetes.config",
    "kubernetes.aio": "kubernetes.aio.client.api.core_v1_api",
    "aiohttp": "aiohttp",
}
IMPORT = """
import anyio, attrs, importlib, ssl, sys, time
def resident(): return int(open("/proc/self/statm").read().split()[1]) * 4096 / 1e6
memory, began = resident(), time.process_time()
importlib.import_module(sys.argv[1])
print((time.process_time() - began) * 1000, resident() - memory)
"""
Case = tuple[str, str, Callable[[], object], Callable[[], object]]


def imports(rounds: int) -> Iterator[Row]:
    for name, module in IMPORTS.items():
        runs = [subprocess.check_output([sys.executable, "-I", "-c", IMPORT, module]).split() for _ in range(rounds)]
        yield row(f"import {name}", [float(ms) for ms, _ in runs], "ms", subject="library")
        yield row(f"memory of {name}", [float(mb) for _, mb in runs], "MB", subject="library")


def encoded(message: Any) -> bytes:
    message.encode()
    return bytes(message.data)


def decoded(message: Any) -> Any:
    message.decode()
    return message


def address_cases() -> Iterator[Case]:
    from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
    from scapy.layers import l2

    def prepared() -> list[bytes]:
        return [route.set_address(it, 2, 32, lifetime_seconds=10, is_new=True) for it in ADDRESSES]

    def by_pyroute2(address: str) -> bytes:
        message = ifaddrmsg()
        attributes = [("IFA_LOCAL", address), ("IFA_ADDRESS", address)]
        message.update(family=socket.AF_INET, prefixlen=32, index=2, attrs=attributes)
        return encoded(message)

    def by_scapy(address: str) -> bytes:
        ether = l2.Ether(src=MAC.hex(":"), dst="ff:ff:ff:ff:ff:ff")
        return bytes(ether / l2.ARP(hwsrc=MAC.hex(":"), psrc=address, pdst=address))

    texts = list(map(str, ADDRESSES))
    messages = prepared()
    yield "encode addresses", "pyroute2", lambda: numbered(prepared(), 1), lambda: list(map(by_pyroute2, texts))
    yield (
        "decode events",
        "pyroute2",
        lambda: [list(events(it)) for it in messages],
        lambda: [decoded(ifaddrmsg(it)).get_attr("IFA_LOCAL") for it in messages],
    )
    yield (
        "build frames",
        "scapy",
        lambda: [announcement(it, MAC, is_router=False) for it in ADDRESSES],
        lambda: list(map(by_scapy, texts)),
    )


def conntrack_case() -> Case:
    from pyroute2.netlink.nfnetlink.nfctsocket import NFCTAttrTuple, nfct_msg

    ends = NFCTAttrTuple(saddr="192.0.2.1", daddr="192.0.2.2", proto=6, sport=1, dport=2)
    message = nfct_msg.create_from(tuple_orig=ends, tuple_reply=ends.reverse(), status=1, timeout=3, id=5)
    message["nfgen_family"] = socket.AF_INET
    entry = encoded(message)
    assert connections.read(entry[16:]).listener == (IPv4Address("192.0.2.2"), 2)

    def by_pyroute2() -> object:
        found = decoded(nfct_msg(entry))
        return [
            NFCTAttrTuple.from_netlink(socket.AF_INET, found.get_attr(f"CTA_TUPLE_{it}")) for it in ("ORIG", "REPLY")
        ]

    return (
        "decode conntrack",
        "pyroute2",
        lambda: [connections.read(entry[16:]) for _ in range(COUNT)],
        lambda: [by_pyroute2() for _ in range(COUNT)],
    )


def sockets_case(stack: ExitStack) -> Case:
    """Search the sockets of one address among those of others, on loopback. pyroute2 cannot let the kernel filter."""
    from pyroute2 import DiagSocket

    server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=COUNT))
    for _ in range(COUNT // 2):
        stack.enter_context(socket.create_connection(server.getsockname()))
    own = stack.enter_context(NetlinkSocket(sock_diag.NETLINK_SOCK_DIAG))
    theirs = stack.enter_context(DiagSocket())
    return (
        "search sockets",
        "pyroute2",
        lambda: list(sock_diag._list(own, socket.AF_INET, ADDRESSES[:1])),
        lambda: theirs.get_sock_stats(family=socket.AF_INET),
    )


def map_case() -> Case:
    plain = dict.fromkeys(range(COUNT), 0)
    persistent = PersistentMap[int, int]()
    for key in plain:
        persistent = persistent.with_item(key, 0)
    return (
        "find a change",
        "dict",
        lambda: list(persistent.with_item(7, 1).changed_since(persistent)),
        lambda: [key for key, value in (plain | {7: 1}).items() if plain[key] != value],
    )


def milliseconds(act: Callable[[], object], rounds: int) -> list[float]:
    took: list[float] = []
    for _ in range(rounds + 1):
        began = time.process_time()
        act()
        took.append((time.process_time() - began) * 1000)
    return took[1:]


def main() -> None:
    options = arguments(__doc__, rounds=3)
    rows = list(imports(options.rounds))
    with ExitStack() as stack:
        for name, peer, own, theirs in (*address_cases(), conntrack_case(), sockets_case(stack), map_case()):
            case = f"{name}, {COUNT:,}"
            other = row(case, milliseconds(theirs, options.rounds), "ms", subject=peer)
            ours = row(case, milliseconds(own, options.rounds), "ms", peer=peer)
            rows += [evolve(ours, ratio=ours.median / other.median), other]
    publish(rows, options.json)


if __name__ == "__main__":
    main()
