"""The tables of a fence and every change of them, as nf_tables transactions. Pure, standard library only.

A fence is two tables of one name, `arp NAME` and `inet NAME`. In each

    map  group4, group6, target6   address -> goto the chain of its group
    map  link6, linktarget6        the same for link-local addresses, each with its device
    set  alive                     keys of groups; every element times out
    set  active                    which of a group's two keys counts
    set  led0, led1                groups that a gate opens
    chain g<N>                     passes when a key of group N, or of a gate that opens it, is both alive and active;
                                   else drops

Where one lease holds a thousand groups, a gate opens all of them: it has two keys as a group has, and a renewal is that
of one group. The kernel goes through all chains at each transaction, so most of a thousand groups have none. Their
addresses lead to shared chains: those of their gate, or closed ones.

Opening and renewing take two steps, which alternate between the two keys of a group (its slots):

    1. `begin`: the other key becomes alive for so many milliseconds. It does not count yet. The clock is read after
       the commit, so how long the element can live at most is known before it has any effect.
    2. `switch`: the other key counts, the old one does not; the old element must still be alive, or the kernel
       refuses the whole.

Even if something stops the process between any two instructions, an element that counts ends when it was meant to: a
`switch` that comes late makes a key count that has run out. A single step could not promise that, since the lifetime
would be computed before the kernel takes it; nor could a permit that the renewal deletes, since the kernel (6.8 and
later) judges every element of a transaction by the time at which the transaction began.
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter.netlink import attribute
from kubevip_netfilter.nftables import ARP, INET, Change, Transaction

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping, Sequence

Key = tuple[int, int]  # the number of a group, and a slot: 0 or 1
_Memberships = dict[int, tuple[tuple[int, str, str], ...]]

FAMILIES = (ARP, INET)
#: The numbers of the gates: two, since a new lease may begin before the last group of the one before is closed.
GATES = (1 << 30, (1 << 30) + 1)
#: The number of the shared chains that let nothing pass.
CLOSED = (1 << 30) + 2
PRIORITY = -400  # before raw, defragmentation, connection tracking and any destination NAT
#: While the same groups are held, a renewal is one of few steps: two switches, and a lifetime of some milliseconds for
#: each of two keys.
_MOST_STEPS = 100
DEFAULT_LIFETIME_MS = 1000  # of an element that any program adds without one: none is ever permanent

ARP_REQUEST = b"\0\1"
ARP_SENDER, ARP_TARGET, ARP_OPERATION = 14, 24, 6  # offsets for Ethernet and IPv4 (RFC 826)
IPV4, IPV6, ICMPV6 = b"\x02", b"\x0a", b"\x3a"
SOLICITATION, ADVERTISEMENT = b"\x87", b"\x88"  # RFC 4861 4.3, 4.4


def _is_icmpv6(kind: bytes) -> bytes:
    """Return the expressions that go on only with an ICMPv6 message of one type."""
    return (
        nft.meta_is(nft.META_NFPROTO, IPV6)
        + nft.meta_is(nft.META_L4PROTO, ICMPV6)
        + nft.load(nft.TRANSPORT, 0, 1)
        + nft.equals(kind)
    )


_RULES_IN = {
    # A claim (the sender is a VIP) passes, or a follower that is a client never learns who the new holder is.
    ARP: (
        nft.load(nft.NETWORK, ARP_SENDER, 4) + nft.is_in("claims") + nft.verdict(nft.ACCEPT),
        nft.load(nft.NETWORK, ARP_OPERATION, 2)
        + nft.equals(ARP_REQUEST)
        + nft.load(nft.NETWORK, ARP_TARGET, 4)
        + nft.goes_by("group4"),
    ),
    INET: (
        nft.meta_is(nft.META_NFPROTO, IPV4) + nft.load(nft.NETWORK, 16, 4) + nft.goes_by("group4"),
        nft.meta_is(nft.META_NFPROTO, IPV6) + nft.load(nft.NETWORK, 24, 16) + nft.goes_by("group6"),
        _is_icmpv6(SOLICITATION) + nft.load(nft.TRANSPORT, 8, 16) + nft.goes_by("target6"),
        nft.meta_is(nft.META_NFPROTO, IPV6)
        + nft.load_with_device(nft.META_IIF, nft.NETWORK, 24, 16)
        + nft.goes_by_device("link6"),
        _is_icmpv6(SOLICITATION)
        + nft.load_with_device(nft.META_IIF, nft.TRANSPORT, 8, 16)
        + nft.goes_by_device("linktarget6"),
    ),
}
# By the size of a key: family, map or set, and the first letter of the chain it leads to.
_ANSWERS: _Memberships = {
    4: ((ARP, "claims", ""), (ARP, "group4", "g")),
    16: ((INET, "target6", "n"),),
    20: ((INET, "linktarget6", "n"),),
}
_PACKETS: _Memberships = {4: ((INET, "group4", "g"),), 16: ((INET, "group6", "g"),), 20: ((INET, "link6", "g"),)}
_ANSWER_MAPS: _Memberships = {size: tuple(it for it in sets if it[2]) for size, sets in _ANSWERS.items()}
# The unprompted packets of a host with the address would win back its neighbours: an ARP request that names the VIP as
# its sender (a retransmission on an open connection is enough to send one), a solicitation or advertisement.
_RULES_OUT = {
    ARP: (nft.load(nft.NETWORK, ARP_SENDER, 4) + nft.goes_by("group4"),),
    INET: (
        _is_icmpv6(ADVERTISEMENT) + nft.load(nft.TRANSPORT, 8, 16) + nft.goes_by("target6"),
        _is_icmpv6(SOLICITATION) + nft.load(nft.NETWORK, 8, 16) + nft.goes_by("target6"),
        _is_icmpv6(ADVERTISEMENT)
        + nft.load_with_device(nft.META_OIF, nft.TRANSPORT, 8, 16)
        + nft.goes_by_device("linktarget6"),
        _is_icmpv6(SOLICITATION)
        + nft.load_with_device(nft.META_OIF, nft.NETWORK, 8, 16)
        + nft.goes_by_device("linktarget6"),
    ),
}
_BASE_CHAINS = {ARP: (("input", 0, _RULES_IN[ARP]), ("output", 1, _RULES_OUT[ARP]))}
_BASE_CHAINS[INET] = (("prerouting", 0, _RULES_IN[INET]), ("output", 3, _RULES_OUT[INET]))

# The parts of a group's rules that are the same for thousands of groups.
_PASSES = nft.is_in("alive") + nft.is_in("active") + nft.verdict(nft.ACCEPT)
_PASSES_BY_GATES = tuple(
    nft.is_in(f"led{number}") + nft.constant(gate << 1 | slot) + _PASSES
    for number, gate in enumerate(GATES)
    for slot in (0, 1)
)
_DROPS = nft.verdict(nft.DROP)
_DROPS_FOR_THIS_HOST = nft.is_for_this_host() + _DROPS

_NAME = "kubevip_fence_"


def _passes_by_keys(group: int) -> list[bytes]:
    return [nft.constant(group << 1 | slot) + _PASSES for slot in (0, 1)]


def table_name(instance: str) -> str:
    """Return the name of both tables of an instance of kubevip."""
    return _NAME + instance.replace("-", "_")


def instance_of(table: str) -> str:
    """Return the instance whose tables have that name; "" if it is no fence's."""
    return table.removeprefix(_NAME).replace("_", "-") if table.startswith(_NAME) else ""


def key_of(address: IPv4Address | IPv6Address) -> bytes:
    """Return the bytes by which an address is fenced: its own, behind the number of the device if it has a scope.

    A link-local address is another one on another device, and may belong to another group there.
    """
    scope = address.scope_id if isinstance(address, IPv6Address) else None
    return address.packed if scope is None else struct.pack("=I", int(scope)) + address.packed


def map_of(key: bytes) -> str:
    """Return the map of the `inet` table that has all fenced addresses with a key as long as this one."""
    ((_, name, _),) = _PACKETS[len(key)]
    return name


def base_rules(family: int) -> dict[str, int]:
    """Return the number of rules in each base chain, which distinguishes an emptied table from a whole one."""
    return {name: len(rules) for name, _, rules in _BASE_CHAINS[family]}


class FenceTables:
    """The changes of the two tables called `name`. Groups are numbered from 0."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._table = nft.text(1, name)
        self._steps: dict[tuple[tuple[object, ...], tuple[object, ...]], Transaction] = {}

    def install(self) -> list[Change]:
        """Replace the tables by empty ones, in one transaction: never a moment without a fence."""
        changes = self.remove()
        for family in FAMILIES:
            changes.append(Change(family, nft.NEWTABLE, nft.CREATE, self._table))
            changes.append(self._set(family, 1, "alive", nft.SET_TIMEOUT, nft.TYPE_MARK, 4, DEFAULT_LIFETIME_MS))
            changes.append(self._set(family, 2, "active", 0, nft.TYPE_MARK, 4))
            changes.append(self._set(family, 3, "group4", nft.SET_MAP, nft.TYPE_IPV4, 4))
            for number in range(len(GATES)):
                changes.append(self._set(family, 6 + number, f"led{number}", 0, nft.TYPE_MARK, 4))
        changes.append(self._set(ARP, 4, "claims", 0, nft.TYPE_IPV4, 4))
        changes.append(self._set(INET, 4, "group6", nft.SET_MAP, nft.TYPE_IPV6, 16))
        changes.append(self._set(INET, 5, "target6", nft.SET_MAP, nft.TYPE_IPV6, 16))
        for number, name in enumerate(("link6", "linktarget6"), start=6 + len(GATES)):
            changes.append(self._set(INET, number, name, nft.SET_MAP, nft.TYPE_DEVICE_AND_IPV6, 20))
        for family in FAMILIES:
            for name, hook, rules in _BASE_CHAINS[family]:
                changes += nft.add_chain(family, self.name, name, rules, nft.hook("filter", hook, PRIORITY))
        return changes

    def remove(self) -> list[Change]:
        """Remove both tables, whether they are there or not."""
        return [change for family in FAMILIES for change in nft.remove_table(family, self.name)]

    def add_group(self, group: int) -> list[Change]:
        """Add the chains of a group, closed."""
        own = nft.constant(group)
        return self._chains(group, _passes_by_keys(group) + [own + rest for rest in _PASSES_BY_GATES])

    def add_shared_chains(self) -> list[Change]:
        """Add the chains of the gates, and the closed ones."""
        gates = [change for gate in GATES for change in self._chains(gate, _passes_by_keys(gate))]
        return gates + self._chains(CLOSED, [])

    def _chains(self, group: int, passes: list[bytes]) -> list[Change]:
        return [
            *nft.add_chain(ARP, self.name, f"g{group}", (*passes, _DROPS)),
            # without `fib` a follower that routes traffic for the address would drop it
            *nft.add_chain(INET, self.name, f"g{group}", (*passes, _DROPS_FOR_THIS_HOST)),
            *nft.add_chain(INET, self.name, f"n{group}", (*passes, _DROPS)),
        ]

    def add_addresses(self, members: Sequence[tuple[int, bytes]], parked: Container[bytes] = ()) -> list[Change]:
        """Fence addresses, given by their keys (`key_of`), each with its group.

        This machine stops answering ARP and NDP for all of them. Packets to `parked` ones still pass.
        """
        stopped = [member for member in members if member[1] not in parked]
        return self._members(nft.NEWSETELEM, _ANSWERS, members) + self.stop_packets(stopped)

    def remove_addresses(self, members: Sequence[tuple[int, bytes]], parked: Container[bytes]) -> list[Change]:
        """Undo `add_addresses`; refused (ENOENT) when an address is not in the fence."""
        stopped = [member for member in members if member[1] not in parked]
        return self._members(nft.DELSETELEM, _ANSWERS, members) + self.let_packets_pass(stopped)

    def stop_packets(self, members: Iterable[tuple[int, bytes]]) -> list[Change]:
        """Fence addresses as far as packets to them go."""
        return self._members(nft.NEWSETELEM, _PACKETS, members)

    def let_packets_pass(self, members: Iterable[tuple[int, bytes]]) -> list[Change]:
        """Undo `stop_packets`; refused (ENOENT) when that was not done."""
        return self._members(nft.DELSETELEM, _PACKETS, members)

    def redirect(self, members: Sequence[tuple[int, bytes]], parked: Container[bytes]) -> list[Change]:
        """Lead fenced addresses to other chains: (number of the chains, key). Packets to `parked` ones still pass."""
        stopped = [member for member in members if member[1] not in parked]
        return [
            change
            for kind in (nft.DELSETELEM, nft.NEWSETELEM)
            for change in self._members(kind, _ANSWER_MAPS, members) + self._members(kind, _PACKETS, stopped)
        ]

    def lead(self, members: Iterable[tuple[int, int]]) -> list[Change]:
        """Let groups pass whenever a gate does: (group, gate)."""
        return self._led(nft.NEWSETELEM, members)

    def stop_leading(self, members: Sequence[tuple[int, int]]) -> list[Change]:
        """Let groups pass by their own keys alone, whether their gates opened them or not: (group, gate)."""
        return self._led(nft.NEWSETELEM, members) + self._led(nft.DELSETELEM, members)

    def begin(self, lifetimes_ms: Mapping[Key, int]) -> Transaction:
        """Let keys live for so many milliseconds, without effect until `switch`."""
        step = tuple(lifetimes_ms), tuple(lifetimes_ms.values())
        return self._steps.get(step) or self._keep(
            step,
            self._elements(nft.NEWSETELEM, "alive", [_timed(key, lifetime) for key, lifetime in lifetimes_ms.items()]),
        )

    def discard(self, keys: Iterable[Key]) -> list[Change]:
        """Delete the elements of keys, whether they live or not."""
        dirty = list(keys)
        lasting = [_timed(key, DEFAULT_LIFETIME_MS) for key in dirty]
        return self._elements(nft.NEWSETELEM, "alive", lasting) + self._keys(nft.DELSETELEM, "alive", dirty)

    def switch(self, keys: Iterable[Key], instead_of: Iterable[Key]) -> Transaction:
        """Make `keys` count, and `instead_of`, all of which must still be alive, not any more."""
        new, old = step = tuple(keys), tuple(instead_of)
        return self._steps.get(step) or self._keep(
            step,
            [
                *self._keys(nft.DELSETELEM, "alive", old),
                *self._keys(nft.DELSETELEM, "active", old),
                *self._keys(nft.NEWSETELEM, "active", new),
            ],
        )

    def _keep(self, step: tuple[tuple[object, ...], tuple[object, ...]], changes: list[Change]) -> Transaction:
        """Return the changes of a step, and keep them: encoding them again would make a renewal a third slower."""
        if len(self._steps) >= _MOST_STEPS:
            self._steps.clear()
        self._steps[step] = transaction = Transaction(changes)
        return transaction

    def close(self, groups: Iterable[int]) -> list[Change]:
        """Make no key of these groups count any more."""
        keys = [(group, slot) for group in groups for slot in (0, 1)]
        return self._keys(nft.NEWSETELEM, "active", keys) + self._keys(nft.DELSETELEM, "active", keys)

    def close_all(self) -> list[Change]:
        """Make no key of any group count."""
        return [Change(family, nft.DELSETELEM, 0, self._table + nft.text(2, "active")) for family in FAMILIES]

    def _set(
        self, family: int, identity: int, name: str, flags: int, key_type: int, key_size: int, lifetime_ms: int = 0
    ) -> Change:
        body = self._table + nft.text(2, name) + nft.number(3, flags) + nft.number(4, key_type)
        body += nft.number(5, key_size)
        if flags & nft.SET_MAP:
            body += nft.number(6, nft.TYPE_VERDICT)
        if lifetime_ms:
            body += attribute(11, struct.pack("!Q", lifetime_ms))
        return Change(family, nft.NEWSET, nft.CREATE, body + nft.number(10, identity))

    def _members(self, kind: int, memberships: _Memberships, members: Iterable[tuple[int, bytes]]) -> list[Change]:
        alike: dict[tuple[int, int], list[bytes]] = {}
        for group, packed in members:
            alike.setdefault((group, len(packed)), []).append(packed)
        sorted_out: dict[tuple[int, str], list[bytes]] = {}
        for (group, size), keys in alike.items():
            for family, name, goto in memberships[size]:
                chain, gap = f"{goto}{group}" if goto and kind == nft.NEWSETELEM else None, b"\xff" * size
                head, _, tail = nft.element(gap, goto=chain).partition(gap)  # encoded once for all of them
                sorted_out.setdefault((family, name), []).extend([head + key + tail for key in keys])
        return [
            change
            for (family, name), elements in sorted_out.items()
            for change in nft.change_elements(kind, family, self.name, name, elements)
        ]

    def _led(self, kind: int, members: Iterable[tuple[int, int]]) -> list[Change]:
        by_gate: dict[int, list[bytes]] = {}
        for group, gate in members:
            by_gate.setdefault(gate, []).append(nft.element(_mark(group)))
        return [
            change
            for gate, elements in by_gate.items()
            for change in self._elements(kind, f"led{GATES.index(gate)}", elements)
        ]

    def _keys(self, kind: int, name: str, keys: Iterable[Key]) -> list[Change]:
        return self._elements(kind, name, [nft.element(_mark(group << 1 | slot)) for group, slot in keys])

    def _elements(self, kind: int, name: str, elements: list[bytes]) -> list[Change]:
        return [
            change for family in FAMILIES for change in nft.change_elements(kind, family, self.name, name, elements)
        ]


def _mark(number: int) -> bytes:
    return struct.pack("=I", number)


def _timed(key: Key, lifetime_ms: int) -> bytes:
    """Encode the element of a key with its lifetime."""
    group, slot = key
    named = nft.nested(1, attribute(1, _mark(group << 1 | slot)))
    return nft.nested(1, named, attribute(4, struct.pack("!Q", lifetime_ms)))
