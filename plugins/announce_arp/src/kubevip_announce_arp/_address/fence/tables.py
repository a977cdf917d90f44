"""Encodes the nftables tables of the fence, and all changes to them, as netlink messages. No I/O.

The fence blocks a virtual IP unless this node has a valid lease. Addresses belong to groups. A group is "open" while
its two keys exist: set elements that the kernel expires when the lease ends. `fence.py` sends what this module encodes.
Only the standard library is used, because the cleanup action after a crash imports this module too.

A fence consists of two tables with one name, `arp NAME` and `inet NAME`. They contain:

    map  group4, group6, target6   address -> goto the chain of its group
    map  link6, linktarget6        the same for link-local addresses, each with its interface
    set  open                      the two keys of each open group; they time out, and `keys.py` says how
    set  led                       groups that a gate opens, each with its gate
    chain g<N>, n<N>               pass while both keys of group N, or of a gate that opens it, are alive; else drop
    chain orders                   changes `open` and `led` when an order arrives; `done` counts the orders

The `inet` table looks at a packet's destination both before and after destination NAT:

    chain prerouting   a packet from the network, before it is translated and forwarded to a backend
    chain local        a packet of a local client, before it is translated
    chain input        a packet that was translated *to* the virtual IP, as by a forwarded port

Transactions add and remove addresses and chains. Orders open, renew and close groups. An order is a control packet on
`lo`, so it neither waits for other programs nor disturbs them (`kubevip_netfilter.nftables_orders`). A saved copy of
the tables drops no packets (`kubevip_netfilter.nftables_writer`).

If one lease covers a thousand groups, one gate opens all of them. A gate has two keys like a group, and costs as much
to renew as one group. The kernel validates all chains in each transaction, so most of these groups have no chains of
their own. Their addresses jump to shared chains instead: either those of their gate, or closed ones. Moving an address
between chains takes a transaction.

Every rule and set is one that nft(8) can list and load again, from version 1.0.6 on.
"""

from __future__ import annotations

import math
import struct
import time
from collections import Counter
from functools import cache
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import nftables_sets as sets
from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import attribute
from kubevip_netfilter.nftables import ARP, INET, Change
from kubevip_netfilter.nftables_orders import is_order, load_word
from kubevip_netfilter.nftables_sets import ACCEPT_IN_A_COPY

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

    from kubevip_netfilter.nftables_sets import Sizes

_Memberships = dict[int, tuple[tuple[int, str, str], ...]]

FAMILIES = (ARP, INET)
#: The numbers of the gates. There are two, because a new lease may begin while the old lease still has open groups.
GATES = (1 << 30, (1 << 30) + 1)
#: The number of the shared chains that let nothing pass.
CLOSED = (1 << 30) + 2
PRIORITY = -400  # in each hook, before raw, defragmentation, connection tracking, NAT and IPVS
INPUT = "input"
OPEN = "open"
LED = "led"
ORDERS = "orders"
DONE = "done"

_CLOCK_MONOTONIC_COARSE = 6  # the time module does not name it
#: One jiffy of the kernel in seconds: 1, 4 or 10 ms. The kernel counts lifetimes in jiffies.
TICK_SECONDS = time.clock_getres(_CLOCK_MONOTONIC_COARSE)
#: The timeout of the set `open`: longer than an upgrade keeps the fence open.
_LONGEST_MS = 45_000


def _lifetimes_ms() -> Iterator[int]:
    """Yield lifetimes in whole jiffies that grow by 7 % a step, and by 15 % from one second on."""
    ticks = math.ceil(max(2, 0.008 / TICK_SECONDS - 0.1))  # the kernel takes less than a tick for "none"
    while (milliseconds := math.ceil(ticks * TICK_SECONDS * 1000)) < _LONGEST_MS:
        yield milliseconds
        ticks = max(ticks + 1, int(ticks * (1.07 if milliseconds < 1000 else 1.15)))


#: The lifetimes that an order can give a key. A rule's timeout is a constant, so each lifetime takes a rule.
LIFETIMES_MS = tuple(_lifetimes_ms())
#: The other orders.
DELETE_KEY = 0
JOIN_GATE = 1
LEAVE_GATE = 2

#: A bit that is set in every stored interface index. nft would list a plain index as an interface name, and would then
#: refuse the whole saved firewall at boot, before that interface exists.
_DEVICE_FLAG = 1 << 30

ARP_REQUEST = b"\0\1"
# offsets for Ethernet and IPv4 (RFC 826)
ARP_SENDER = 14
ARP_TARGET = 24
ARP_OPERATION = 6
IPV4 = b"\x02"
IPV6 = b"\x0a"
ICMPV6 = b"\x3a"
# RFC 4861 4.3, 4.4
SOLICITATION = b"\x87"
ADVERTISEMENT = b"\x88"
# offsets in the IP header
_DESTINATION4 = 16
_SOURCE6 = 8
_DESTINATION6 = 24


def _is_icmpv6(kind: bytes) -> bytes:
    """Return the expressions that match only ICMPv6 messages of one type."""
    return (
        nft.meta_is(nft.META_NFPROTO, IPV6)
        + nft.meta_is(nft.META_L4PROTO, ICMPV6)
        + nft.load(nft.TRANSPORT, 0, 1)
        + nft.equals(kind)
    )


def _goes_by_link(name: str, device: int, offset: int) -> bytes:
    """Apply the verdict that a map has for a packet's interface and one of its addresses of IPv6."""
    loads = nft.load_with_device(device, nft.NETWORK, offset, 16, flag=_DEVICE_FLAG)
    return loads + nft.goes_by_device(name)


def _rules_by_destination(device: int) -> tuple[bytes, ...]:
    """Return the rules that send an IP packet to the chain of the group that has its destination."""
    return (
        nft.meta_is(nft.META_NFPROTO, IPV4) + nft.load(nft.NETWORK, _DESTINATION4, 4) + nft.goes_by("group4"),
        nft.meta_is(nft.META_NFPROTO, IPV6) + nft.load(nft.NETWORK, _DESTINATION6, 16) + nft.goes_by("group6"),
        nft.meta_is(nft.META_NFPROTO, IPV6) + _goes_by_link("link6", device, _DESTINATION6),
    )


_RULES_IN = {
    # A claim (its sender is a virtual IP) always passes. Otherwise a standby node that is also a client would never
    # learn the new holder.
    ARP: (
        nft.load(nft.NETWORK, ARP_SENDER, 4) + nft.is_in("claims") + nft.verdict(nft.ACCEPT),
        nft.load(nft.NETWORK, ARP_OPERATION, 2)
        + nft.equals(ARP_REQUEST)
        + nft.load(nft.NETWORK, ARP_TARGET, 4)
        + nft.goes_by("group4"),
    ),
    INET: _rules_by_destination(nft.META_IIF),
}
# A host that still has the address would win back its neighbours with the packets that it sends by itself. These are
# ARP requests whose sender is the virtual IP (one TCP retransmission can cause one), and neighbour solicitations and
# advertisements. Linux sends an advertisement from the advertised address (ndisc_send_na), so the rule matches the
# source. nft 1.0.6 cannot load a rule that matches the target. So one advertisement can pass if the address is deleted
# in the microsecond in which the kernel answers a solicitation, because the kernel then chooses another source.
_RULES_OUT = {
    ARP: (nft.load(nft.NETWORK, ARP_SENDER, 4) + nft.goes_by("group4"),),
    INET: tuple(
        _is_icmpv6(kind) + goes
        for kind in (ADVERTISEMENT, SOLICITATION)
        for goes in (
            nft.load(nft.NETWORK, _SOURCE6, 16) + nft.goes_by("target6"),
            _goes_by_link("linktarget6", nft.META_OIF, _SOURCE6),
        )
    ),
}
_BASE_CHAINS = {
    ARP: (("input", uapi.NF_ARP_IN, _RULES_IN[ARP]), ("output", uapi.NF_ARP_OUT, _RULES_OUT[ARP])),
    INET: (
        ("prerouting", uapi.NF_INET_PRE_ROUTING, _RULES_IN[INET]),
        ("output", uapi.NF_INET_LOCAL_OUT, _RULES_OUT[INET]),
    ),
}
_LOCAL_CHAINS = (
    (INPUT, uapi.NF_INET_LOCAL_IN, _rules_by_destination(nft.META_IIF)),
    ("local", uapi.NF_INET_LOCAL_OUT, _rules_by_destination(nft.META_OIF)),
)
#: The base chain whose first rule takes the orders.
TAKES_ORDERS = {ARP: "input", INET: "output"}

# The sets that hold an address, by the size of its key (4: IPv4, 16: IPv6, 20: link-local IPv6 with its interface).
# Each set is given as its family, its name, and the first letter of the target chain ("" if it is not a map).
# _ANSWERS block the ARP and NDP answers for the address, and _PACKETS block the IP packets to it.
_ANSWERS: _Memberships = {
    4: ((ARP, "claims", ""), (ARP, "group4", "g")),
    16: ((INET, "target6", "n"),),
    20: ((INET, "linktarget6", "n"),),
}
_PACKETS: _Memberships = {4: ((INET, "group4", "g"),), 16: ((INET, "group6", "g"),), 20: ((INET, "link6", "g"),)}
_ANSWER_MAPS: _Memberships = {
    size: tuple((family, name, goto) for family, name, goto in found if goto) for size, found in _ANSWERS.items()
}
_KEY_TYPES = {4: nft.TYPE_IPV4, 16: nft.TYPE_IPV6, 20: nft.TYPE_DEVICE_AND_IPV6}

_DROPS = nft.verdict(nft.DROP)
_DROPS_FOR_THIS_HOST = nft.is_for_this_host() + _DROPS

_NAME = "kubevip_fence_"


def order(what: int, group: int, which: int) -> bytes:
    """Encode an order.

    If `what` is a lifetime or DELETE_KEY, `which` is the group's key, 0 or 1. If `what` is JOIN_GATE or LEAVE_GATE,
    `which` is the gate, 0 or 1.
    """
    return struct.pack("!I", what) + key_in_set(group, which)


def key_in_set(group: int, which: int) -> bytes:
    """Return the element of `open` for a group's key, or that of `led` for its gate."""
    return struct.pack("=I", group << 1 | which)


def _passes_by_keys(group: int) -> bytes:
    """Return the rule that accepts a packet while both keys of a group or a gate exist."""
    return b"".join(nft.constant(group << 1 | slot) + nft.is_in(OPEN) for slot in (0, 1)) + nft.verdict(nft.ACCEPT)


_PASSES_BY_GATES = tuple(nft.is_in(LED) + _passes_by_keys(gate) for gate in GATES)


@cache
def _rules_for_orders(family: int) -> list[bytes]:
    """Return the rules of the chain `orders`, which has one rule for each kind of order and each lifetime."""

    def rule(what: int, action: bytes) -> bytes:
        is_asked = load_word(family, 0) + nft.equals(struct.pack("!I", what))
        return is_asked + load_word(family, 1) + action + nft.verdict(nft.GOTO, DONE)

    return [
        rule(DELETE_KEY, sets.change_set(sets.DELETE, OPEN)),
        rule(JOIN_GATE, sets.change_set(sets.ADD, LED)),
        rule(LEAVE_GATE, sets.change_set(sets.DELETE, LED)),
        # An element keeps the timeout that it was created with, and nft cannot load an element that expires later than
        # its timeout. So a key is created with the longest timeout. That is safe because only the spare key is ever
        # written.
        load_word(family, 1) + sets.change_set(sets.UPDATE, OPEN),
        *(rule(lifetime, sets.change_set(sets.UPDATE, OPEN, lifetime)) for lifetime in LIFETIMES_MS),
        _DROPS,
    ]


def table_name(instance: str) -> str:
    """Return the name of both tables of an instance of kubevip."""
    return _NAME + instance.replace("-", "_")


def instance_of(table: str) -> str:
    """Return the instance whose tables have this name; "" if the table is not a fence."""
    return table.removeprefix(_NAME).replace("_", "-") if table.startswith(_NAME) else ""


def key_of(address: IPv4Address | IPv6Address) -> bytes:
    """Return the key of an address in the fence: its bytes, preceded by the interface index if it has a scope.

    The same link-local address on another interface is a different address, and may belong to another group.
    """
    scope = address.scope_id if isinstance(address, IPv6Address) else None
    return address.packed if scope is None else flag_device(struct.pack("=I", int(scope)) + address.packed)


def flag_device(key: bytes) -> bytes:
    """Return the key of an address with `_DEVICE_FLAG`, if it has an interface."""
    return struct.pack("=I", struct.unpack_from("=I", key)[0] | _DEVICE_FLAG) + key[4:] if len(key) == 20 else key


def map_of(key: bytes) -> str:
    """Return the map of the `inet` table that has all fenced addresses with a key as long as this one."""
    ((_, name, _),) = _PACKETS[len(key)]
    return name


def sizes_of(addresses: Iterable[bytes], parked: Container[bytes]) -> Sizes:
    """Return how many elements each map and set of addresses has while these addresses are fenced."""
    kinds = Counter((len(key), key in parked) for key in addresses)
    sizes: Sizes = {}
    for size in _KEY_TYPES:
        sizes |= {(family, name): kinds[size, True] + kinds[size, False] for family, name, _ in _ANSWERS[size]}
        sizes |= {(family, name): kinds[size, False] for family, name, _ in _PACKETS[size]}
    return sizes


class FenceTables:
    """The changes of the two tables called `name`. Groups are numbered from 0."""

    def __init__(self, name: str) -> None:
        self.name = name

    def install(self, secret: bytes) -> list[Change]:
        """Return the changes that fill new tables with sets and base chains. They accept orders that have `secret`."""
        changes = self.add_keys({})
        for size, key_type in _KEY_TYPES.items():
            for family, name, goto in (*_ANSWERS[size], *_PACKETS[size]):
                flags = nft.SET_MAP if goto else 0
                verdicts = nft.number(uapi.NFTA_SET_DATA_TYPE, nft.TYPE_VERDICT) if goto else b""
                changes.append(sets.add_set(family, self.name, name, key_type, size, flags, verdicts))
        for family in FAMILIES:
            changes.append(sets.add_set(family, self.name, LED, nft.TYPE_MARK, 4, sets.DYNAMIC))
            # A saved copy counts no orders, so it is never mistaken for the original.
            changes += nft.add_chain(family, self.name, DONE, (ACCEPT_IN_A_COPY, nft.expression("counter") + _DROPS))
            changes += nft.add_chain(family, self.name, ORDERS, _rules_for_orders(family))
            for name, hook, rules in _BASE_CHAINS[family]:
                first: list[bytes] = []
                if name == TAKES_ORDERS[family]:
                    first.append(is_order(family, secret) + nft.verdict(nft.GOTO, ORDERS))
                changes += nft.add_chain(family, self.name, name, (*first, *rules), nft.hook("filter", hook, PRIORITY))
        return changes + self.add_local_chains()

    def add_local_chains(self) -> list[Change]:
        """Add the base chains `input` and `local` of the `inet` table, which the tables of 0.3.0 lack."""
        return [
            change
            for name, hook, rules in _LOCAL_CHAINS
            for change in nft.add_chain(INET, self.name, name, rules, nft.hook("filter", hook, PRIORITY))
        ]

    def add_keys(self, lifetimes_ms: Mapping[int, int]) -> list[Change]:
        """Create the set `open` if needed, and add both keys of some groups. Unsafe if a rule already uses the set."""
        keys = [_timed(key_in_set(group, slot), ms) for group, ms in lifetimes_ms.items() for slot in (0, 1)]
        timeout = sets.lasting(_LONGEST_MS)
        made = [sets.add_set(it, self.name, OPEN, nft.TYPE_MARK, 4, sets.DYNAMIC, timeout) for it in FAMILIES]
        return made + self._elements(OPEN, keys)

    def remove(self) -> list[Change]:
        """Remove both tables, whether they are there or not."""
        return [change for family in FAMILIES for change in nft.remove_table(family, self.name)]

    def add_group(self, group: int) -> list[Change]:
        """Add the chains of a group, closed."""
        by_gates = [nft.constant(group << 1 | which) + rest for which, rest in enumerate(_PASSES_BY_GATES)]
        return self._chains(group, [_passes_by_keys(group), *by_gates])

    def add_shared_chains(self) -> list[Change]:
        """Add the chains of the gates, and the closed ones."""
        gates = [change for gate in GATES for change in self._chains(gate, [_passes_by_keys(gate)])]
        return gates + self._chains(CLOSED, [])

    def _chains(self, group: int, passes: list[bytes]) -> list[Change]:
        """Add the three chains of a group. Each accepts a packet by one of the rules `passes`, or else drops it."""
        passes = [*passes, ACCEPT_IN_A_COPY]
        return [
            *nft.add_chain(ARP, self.name, f"g{group}", (*passes, _DROPS)),
            # without `fib` a standby node that routes traffic for the address would drop it
            *nft.add_chain(INET, self.name, f"g{group}", (*passes, _DROPS_FOR_THIS_HOST)),
            *nft.add_chain(INET, self.name, f"n{group}", (*passes, _DROPS)),
        ]

    def add_addresses(self, members: Sequence[tuple[int, bytes]], parked: Container[bytes] = ()) -> list[Change]:
        """Fence addresses, given by their keys (`key_of`), each with its group.

        This machine stops answering ARP and NDP for all of them. Packets to `parked` ones, which another program
        keeps on this machine, still pass.
        """
        stopped = [(group, key) for group, key in members if key not in parked]
        return self._members(nft.NEWSETELEM, _ANSWERS, members) + self.stop_packets(stopped)

    def remove_addresses(self, members: Sequence[tuple[int, bytes]], parked: Container[bytes]) -> list[Change]:
        """Undo `add_addresses`; refused (ENOENT) when an address is not in the fence."""
        stopped = [(group, key) for group, key in members if key not in parked]
        return self._members(nft.DELSETELEM, _ANSWERS, members) + self.let_packets_pass(stopped)

    def stop_packets(self, members: Iterable[tuple[int, bytes]]) -> list[Change]:
        """Add addresses to the maps that block IP packets to them."""
        return self._members(nft.NEWSETELEM, _PACKETS, members)

    def let_packets_pass(self, members: Iterable[tuple[int, bytes]]) -> list[Change]:
        """Undo `stop_packets`; refused (ENOENT) when that was not done."""
        return self._members(nft.DELSETELEM, _PACKETS, members)

    def redirect(self, members: Sequence[tuple[int, bytes]], parked: Container[bytes]) -> list[Change]:
        """Point fenced addresses, given as (chain number, key), at other chains.

        Packets to `parked` ones still pass.
        """
        stopped = [(group, key) for group, key in members if key not in parked]
        return [
            change
            for kind in (nft.DELSETELEM, nft.NEWSETELEM)
            for change in self._members(kind, _ANSWER_MAPS, members) + self._members(kind, _PACKETS, stopped)
        ]

    def lead(self, members: Iterable[tuple[int, int]]) -> list[Change]:
        """Attach groups to gates, given as (group, gate), as the order JOIN_GATE would."""
        return self._elements(LED, [nft.element(key_in_set(group, GATES.index(gate))) for group, gate in members])

    def close_all(self) -> list[Change]:
        """Delete the keys of all groups."""
        return [
            Change(
                family,
                nft.DELSETELEM,
                0,
                nft.text(uapi.NFTA_SET_ELEM_LIST_TABLE, self.name) + nft.text(uapi.NFTA_SET_ELEM_LIST_SET, OPEN),
            )
            for family in FAMILIES
        ]

    def _members(self, kind: int, memberships: _Memberships, members: Iterable[tuple[int, bytes]]) -> list[Change]:
        """Return the changes that add addresses to their sets, or delete them, as `kind` says."""
        by_group_and_size: dict[tuple[int, int], list[bytes]] = {}
        for group, packed in members:
            by_group_and_size.setdefault((group, len(packed)), []).append(packed)
        by_set: dict[tuple[int, str], list[bytes]] = {}
        for (group, size), keys in by_group_and_size.items():
            for family, name, goto in memberships[size]:
                chain = f"{goto}{group}" if goto and kind == nft.NEWSETELEM else None
                placeholder = b"\xff" * size
                head, _, tail = nft.element(placeholder, goto=chain).partition(
                    placeholder
                )  # encoded once for all of them
                by_set.setdefault((family, name), []).extend([head + key + tail for key in keys])
        return [
            change
            for (family, name), elements in by_set.items()
            for change in nft.change_elements(kind, family, self.name, name, elements)
        ]

    def _elements(self, name: str, elements: list[bytes]) -> list[Change]:
        return [
            it for family in FAMILIES for it in nft.change_elements(nft.NEWSETELEM, family, self.name, name, elements)
        ]


def _timed(key: bytes, lifetime_ms: int) -> bytes:
    """Encode an element with the longest timeout, which expires after its lifetime."""
    timeout, expiration = (struct.pack("!Q", ms) for ms in (_LONGEST_MS, lifetime_ms))
    return nft.nested(
        uapi.NFTA_LIST_ELEM,
        nft.nested(uapi.NFTA_SET_ELEM_KEY, attribute(uapi.NFTA_DATA_VALUE, key)),
        attribute(uapi.NFTA_SET_ELEM_TIMEOUT, timeout),
        attribute(uapi.NFTA_SET_ELEM_EXPIRATION, expiration),
    )
