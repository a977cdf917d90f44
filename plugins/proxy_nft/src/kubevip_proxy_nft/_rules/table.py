"""Builds the nf_tables table that balances connections with NAT, and the transactions that change it. No I/O.

A *listener* is one balanced port, such as tcp 192.0.2.1:80. All listeners share the same rules, and differ only in the
elements of maps and sets. For a new connection, `listeners4_at` selects a chain, the chain picks a bucket (say 3), and
`backends4_at` maps "tcp 192.0.2.1:80, bucket 3" to the backend 10.0.0.7:8080. `install` creates the empty table,
`elements_of` computes one listener's elements, and `TransactionDraft` turns their differences into changes.

The table is called `kubevip_balance_INSTANCE`, of the family inet. For each version of IP it has

    map listeners4_at    listener (transport, address and port) -> the chain that picks a bucket for it
    map backends4_at     listener and bucket -> a backend and its port
    set sources4_at_tcp  address, port, and ranges of clients: the only clients that are let in, if any
    set masquerade4_at   listeners whose backends see this machine as the client
    map snat4_at         listener, backend and its port -> the address that the backend sees instead
    set hairpins4_at     listener and a backend's address twice: masquerades a backend that connects to itself
    set forwarded4_at    listener: counts new connections that leave this machine
    set ports4_at        listener: clients that got no backend are refused, and reach no server of this machine
    set connections4_at  listener, backend and its port: counts connections
    set bytes4_at        listener, backend and its port: counts bytes

and the same without the address, called `..._any`, for listeners on every address of this machine; there the masquerade
has the backends, too, and `ports` is not needed. A connection costs the same however many listeners there are, and a
change sends only the elements that differ. Packets of existing connections are translated by the kernel's connection
tracking: they survive every change.

A standby node has all of these in the kernel too. A listener on an address is active only while the address is in the
set `served4`, and only for traffic to this machine. Control packets ("orders", see `kubevip_netfilter.nftables_orders`)
change that set without a transaction. So a node that loses an address stops balancing for it immediately.

A copy that was saved and restored with nft(8) is inactive; `kubevip_netfilter.nftables_writer` says how.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, collapse_addresses
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import nftables_sets as sets
from kubevip_netfilter import translation as to
from kubevip_netfilter.nftables import INET, Change
from kubevip_netfilter.nftables_orders import is_order
from kubevip_proxy_nft._rules import chains
from kubevip_proxy_nft._rules.balanced import TRANSPORT_NAMES, TRANSPORTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from ipaddress import IPv4Address, IPv6Address

    from kubevip_proxy_nft._rules.balanced import Balanced, Target

#: Before starboard (-105) and kube-proxy (-100): the kernel gives a connection one destination, and the first one wins.
DESTINATION_PRIORITY = -110
#: Before kube-proxy and `iptables -t nat` (100), for the same reason.
SOURCE_PRIORITY = 90
_PREROUTING = 0
_INPUT = 1
_FORWARD = 2
_OUTPUT = 3
_POSTROUTING = 4
_FLOWTABLE = "established"
# linux/netfilter/nf_tables.h, linux/netfilter.h
_NFT_MSG_NEWFLOWTABLE = 22
_NF_NETDEV_INGRESS = 0
_NFTA_CHAIN_TABLE = 1
_NFTA_CHAIN_NAME = 3
_NFTA_SET_DATA_TYPE = 6
_NFTA_SET_DATA_LEN = 7
_NFTA_DEVICE_NAME = 1
_NFTA_FLOW_TABLE_NAME = 1
_NFTA_FLOWTABLE_TABLE = 1
_NFTA_FLOWTABLE_NAME = 2
_NFTA_FLOWTABLE_HOOK = 3
_NFTA_FLOWTABLE_HOOK_NUM = 1
_NFTA_FLOWTABLE_HOOK_PRIORITY = 2
_NFTA_FLOWTABLE_HOOK_DEVS = 3
#: Before connection tracking, and before any firewall.
_ORDERS_PRIORITY = -400
#: After all translations, when the answering end is known.
COUNTING_PRIORITY = -90
# The type numbers of nft(8), which it needs to print the sets.
_PROTOCOL = 12
_PORT = 13
_NUMBER = 4
_ACCEPT = nft.verdict(nft.ACCEPT)


@frozen
class RangeEnd:
    """The upper end of a set element that is a range. The element's own key is the lower end."""

    key: bytes


#: The targets of the elements of a set or map, by their keys: a chain, a value, or nothing in a set.
Elements = Mapping[bytes, str | bytes | RangeEnd | None]


def table_name(instance: str) -> str:
    """Return the name of the table of an instance of kubevip."""
    return "kubevip_balance_" + instance.replace("-", "_")


def install(table: str, secret: bytes) -> list[Change]:
    """Fill a new table with its sets and chains, without listeners. It accepts control packets with `secret`."""
    return [*_add_sets(table), *_add_balancing_chains(table, secret), *_add_counting_chains(table)]


def _add_sets(table: str) -> list[Change]:
    """Return the changes that create all sets and maps, empty."""
    changes: list[Change] = []
    for set_name, keys, data, more in _sets():
        if data:
            flags = nft.SET_MAP
        elif set_name.startswith("sources"):
            flags = nft.SET_INTERVAL | nft.SET_FIELDS
        else:
            flags = 0
        values = b""
        if data == _CHAIN:
            values = nft.number(_NFTA_SET_DATA_TYPE, nft.TYPE_VERDICT) + nft.number(_NFTA_SET_DATA_LEN, 0)
        elif data:
            values = nft.number(_NFTA_SET_DATA_TYPE, to.type_of(kind for kind, _ in data))
            values += nft.number(_NFTA_SET_DATA_LEN, _length(data))
        key_type = to.type_of(kind for kind, _ in keys)
        changes.append(sets.add_set(INET, table, set_name, key_type, _length(keys), flags, values + more))
    for version, family in to.FAMILIES.items():
        changes.append(sets.add_set(INET, table, f"served{version}", family.kind, family.size, sets.DYNAMIC))
    return changes


def _add_balancing_chains(table: str, secret: bytes) -> list[Change]:
    """Return the changes that create the chains for control packets, destination NAT and masquerading."""
    changes: list[Change] = []
    changes += nft.add_chain(INET, table, chains.WAITING, [nft.verdict(nft.DROP)])
    changes += nft.add_chain(INET, table, "orders", chains.rules_for_orders())
    to_orders = is_order(INET, secret) + nft.verdict(nft.GOTO, "orders")
    changes += nft.add_chain(INET, table, "take_orders", [to_orders], nft.hook("filter", _OUTPUT, _ORDERS_PRIORITY))
    for chain, hook in (("prerouting", _PREROUTING), ("output", _OUTPUT)):
        hooked = nft.hook("nat", hook, DESTINATION_PRIORITY)
        changes += nft.add_chain(INET, table, chain, chains.rules_of_destinations(), hooked)
    hooked = nft.hook("nat", _POSTROUTING, SOURCE_PRIORITY)
    changes += nft.add_chain(INET, table, "postrouting", chains.rules_of_sources(), hooked)
    return changes


def _add_counting_chains(table: str) -> list[Change]:
    """Return the changes that create the chains which count each backend's connections and bytes."""
    changes: list[Change] = []
    changes += nft.add_chain(INET, table, "count_new", chains.rules_that_count("connections", nft.verdict(nft.RETURN)))
    counting = [to.is_first() + nft.verdict(nft.JUMP, "count_new"), *chains.rules_that_count("bytes", _ACCEPT)]
    changes += nft.add_chain(INET, table, "count", counting)
    for chain, hook in (("count_received", _PREROUTING), ("count_sent", _OUTPUT)):
        rule = to.is_translated() + nft.verdict(nft.GOTO, "count")
        changes += nft.add_chain(INET, table, chain, [rule], nft.hook("filter", hook, COUNTING_PRIORITY))
    return changes


def install_refusals(table: str) -> list[Change]:
    """Add the chain that uses the sets `ports`. It needs a module of its own, nft_reject_inet."""
    return nft.add_chain(INET, table, "input", chains.rules_that_refuse(), nft.hook("filter", _INPUT, 0))


def install_flowtable(table: str, devices: Iterable[str]) -> list[Change]:
    """Add a flowtable: established connections go from one of `devices` to another, past the rules and the routing.

    It offloads only the connections of this table. Those that Docker or kube-proxy translate still pass their rules.
    """
    hooked = nft.nested(_NFTA_FLOWTABLE_HOOK_DEVS, *(nft.text(_NFTA_DEVICE_NAME, interface) for interface in devices))
    hook = nft.nested(
        _NFTA_FLOWTABLE_HOOK,
        nft.number(_NFTA_FLOWTABLE_HOOK_NUM, _NF_NETDEV_INGRESS),
        nft.number(_NFTA_FLOWTABLE_HOOK_PRIORITY, 0),
        hooked,
    )
    names = nft.text(_NFTA_FLOWTABLE_TABLE, table) + nft.text(_NFTA_FLOWTABLE_NAME, _FLOWTABLE)
    offload = nft.expression("flow_offload", nft.text(_NFTA_FLOW_TABLE_NAME, _FLOWTABLE))
    rules = [to.is_translated() + rule for rule in chains.rules_that_count("bytes", offload + _ACCEPT)]
    return [
        Change(INET, _NFT_MSG_NEWFLOWTABLE, nft.CREATE, names + hook),
        *nft.add_chain(INET, table, _FLOWTABLE, rules, nft.hook("filter", _FORWARD, 0)),
    ]


class TransactionDraft:
    """Collects changed elements into one transaction, and adds or deletes the chains that they jump to.

    :param chains: the names of such chains that the table already has.
    :param rules_of: returns the rules of such a chain, given its name.
    """

    def __init__(
        self,
        table: str,
        chains: Iterable[str],
        family: int = INET,
        rules_of: Callable[[str], Iterable[bytes]] = chains.selection_rules,
    ) -> None:
        self._table = table
        self.chains = set(chains)
        self._family = family
        self._rules_of = rules_of
        self._new_chains: list[Change] = []
        self._old_chains: dict[str, None] = {}
        self.size = 0
        """The number of elements that the transaction changes."""
        self._removed: defaultdict[str, dict[bytes, RangeEnd | None]] = defaultdict(dict)
        self._added: defaultdict[str, dict[bytes, str | bytes | RangeEnd | None]] = defaultdict(dict)

    def replace(self, before: Mapping[str, Elements], after: Mapping[str, Elements]) -> None:
        """Replace the elements `before` of one listener by `after`."""
        for set_name in before.keys() | after.keys():
            old = before.get(set_name, {})
            new = after.get(set_name, {})
            self.size += len(old) + len(new)
            for key, value in old.items():
                if key not in new or new[key] != value:
                    self._removed[set_name][key] = value if isinstance(value, RangeEnd) else None
                    if isinstance(value, str) and chains.is_of_one_listener(value):
                        self._old_chains[value] = None
            for key, value in new.items():
                if key not in old or old[key] != value:
                    self._added[set_name][key] = value
                    if isinstance(value, str):
                        self._ensure_chain(value)

    def _ensure_chain(self, chain: str) -> None:
        """Keep a chain that a new element jumps to, or create the chain if the table lacks it."""
        self._old_chains.pop(chain, None)
        if chain not in self.chains and chain != chains.WAITING:
            self.chains.add(chain)
            self._new_chains += nft.add_chain(self._family, self._table, chain, self._rules_of(chain))

    def changes(self) -> list[Change]:
        """Return the changes of the transaction."""
        changes = [*self._new_chains, *self._elements(nft.DELSETELEM, self._removed)]
        for chain in self._old_chains:
            self.chains.discard(chain)
            names = nft.text(_NFTA_CHAIN_TABLE, self._table) + nft.text(_NFTA_CHAIN_NAME, chain)
            changes.append(Change(self._family, nft.DELCHAIN, 0, names))
        return [*changes, *self._elements(nft.NEWSETELEM, self._added)]

    def _elements(self, kind: int, found: Mapping[str, Elements]) -> Iterator[Change]:
        for set_name, elements in found.items():
            yield from nft.change_elements(kind, self._family, self._table, set_name, list(_encode(elements)))


def elements_of(balanced: Balanced, order: Callable[[Sequence[Target]], Sequence[int]]) -> dict[str, Elements]:
    """Return the elements that the listener `balanced` needs, by the name of their set.

    :param order: returns the index of the target of each bucket.
    """
    found: dict[str, Elements] = {}
    scope = "any" if balanced.address is None else "at"
    key = key_of(balanced)
    for version in balanced.versions:
        targets = [target for target in balanced.targets if target.address.version == version]
        if balanced.address is not None:
            found[f"ports{version}_at"] = {key: None}
        found[f"forwarded{version}_{scope}"] = {key: None}
        if balanced.is_waiting:
            found[f"listeners{version}_{scope}"] = {key: chains.WAITING}
        if not targets:
            continue
        ends = [end_of(target.address, target.port) for target in targets]
        buckets = order(targets)
        chain = chains.selection_chain_name(
            version, scope, balanced.draws, len(buckets), has_sources=bool(balanced.sources), key=key
        )
        found[f"listeners{version}_{scope}"] = {key: chain}
        found[f"backends{version}_{scope}"] = {
            key + struct.pack("=I", bucket): ends[index] for bucket, index in enumerate(buckets)
        }
        if balanced.sources:
            found[f"sources{version}_{scope}_{TRANSPORT_NAMES[balanced.transport]}"] = sources_of(balanced, version)
        if balanced.source_address is not None and balanced.source_address.version == version:
            found[f"snat{version}_{scope}"] = {key + end: balanced.source_address.packed for end in ends}
        elif balanced.is_masqueraded:
            keys = [key] if balanced.address is not None else [key + end for end in ends]
            found[f"masquerade{version}_{scope}"] = dict.fromkeys(keys)
        else:  # a backend would drop a packet that comes from its own address
            found[f"hairpins{version}_{scope}"] = dict.fromkeys(key + target.address.packed * 2 for target in targets)
    return {**found, **_counter_elements(balanced, key, scope)}


def _counter_elements(balanced: Balanced, key: bytes, scope: str) -> Mapping[str, Elements]:
    """Return the elements that count the traffic of a listener's current and former backends."""
    counters: dict[str, dict[bytes, None]] = {}
    for target in (*balanced.targets, *balanced.former):
        counted = key + end_of(target.address, target.port)
        for set_name in ("connections", "bytes"):
            counters.setdefault(f"{set_name}{target.address.version}_{scope}", {})[counted] = None
    return counters


def sources_of(balanced: Balanced, version: int) -> Elements:
    """Return the elements for the clients that a listener lets in."""
    key = key_of(balanced)[4:]  # without the transport, which is part of the set's name
    return {key + first: RangeEnd(key + last) for first, last in _ranges(balanced.sources, version)}


def describe_elements(found: Mapping[str, Elements]) -> dict[str, dict[str, object]]:
    """Return the elements of a listener, JSON-compatible."""

    def describe(value: str | bytes | RangeEnd | None) -> object:
        if isinstance(value, RangeEnd):
            return {"last": value.key.hex()}
        return {"value": value.hex()} if isinstance(value, bytes) else value

    return {set_name: {key.hex(): describe(it) for key, it in elements.items()} for set_name, elements in found.items()}


def read_elements(described: Mapping[str, Mapping[str, str | dict[str, str] | None]]) -> dict[str, Elements]:
    """Undo `describe_elements`."""

    def read(value: str | dict[str, str] | None) -> str | bytes | RangeEnd | None:
        if not isinstance(value, dict):
            return value
        return RangeEnd(bytes.fromhex(value["last"])) if "last" in value else bytes.fromhex(value["value"])

    return {
        set_name: {bytes.fromhex(key): read(it) for key, it in keys.items()} for set_name, keys in described.items()
    }


def _ranges(networks: Iterable[IPv4Network | IPv6Network], version: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the first and the last address of each network of an IP version, after merging those that overlap."""
    ipv4 = (it for it in networks if isinstance(it, IPv4Network))
    ipv6 = (it for it in networks if isinstance(it, IPv6Network))
    for network in collapse_addresses(ipv4) if version == 4 else collapse_addresses(ipv6):
        yield network.network_address.packed, network.broadcast_address.packed


def key_of(balanced: Balanced) -> bytes:
    """Return the prefix of a listener's keys."""
    address = b"" if balanced.address is None else balanced.address.packed
    return to.words(bytes((balanced.transport,)), address, struct.pack("!H", balanced.port))


def end_of(address: IPv4Address | IPv6Address, port: int) -> bytes:
    """Encode a backend's address and port for use in keys and map values."""
    return to.words(address.packed, struct.pack("!H", port))


#: Type and size of each field.
_Fields = Sequence[tuple[int, int]]
#: The data of a map that leads to chains.
_CHAIN: _Fields = ((nft.TYPE_VERDICT, 0),)


def _sets() -> Iterator[tuple[str, _Fields, _Fields, bytes]]:
    """Yield name, keys, data and further attributes of each set; a set that is no map has no data."""
    for version, family in to.FAMILIES.items():
        address = (family.kind, family.size)
        port = (_PORT, 2)
        for scope, key in (("at", [(_PROTOCOL, 1), address, port]), ("any", [(_PROTOCOL, 1), port])):
            ends = [*key, address, port]
            yield f"listeners{version}_{scope}", key, _CHAIN, b""
            end = [sets.OF_ADDRESS[version], sets.OF_PORT]
            typeof = sets.typeof([sets.OF_TRANSPORT, *(end if scope == "at" else end[1:]), sets.OF_NUMBER], end)
            yield f"backends{version}_{scope}", [*key, (_NUMBER, 4)], (address, port), typeof
            for transport in TRANSPORTS:
                fields = [*key[1:], address]
                yield f"sources{version}_{scope}_{transport}", fields, (), to.fields_of(size for _, size in fields)
            yield f"masquerade{version}_{scope}", key if scope == "at" else ends, (), b""
            yield f"snat{version}_{scope}", ends, (address,), b""
            yield f"hairpins{version}_{scope}", [*key, address, address], (), b""
            yield f"forwarded{version}_{scope}", key, (), to.counts()
            if scope == "at":
                yield f"ports{version}_at", key, (), b""
            for set_name in ("connections", "bytes"):
                yield f"{set_name}{version}_{scope}", ends, (), to.counts()


def _length(fields: _Fields) -> int:
    """Return how many bytes keys of such fields have: each field is padded to a multiple of four."""
    return sum(-(-size // 4) * 4 for _, size in fields)


def _encode(elements: Elements) -> Iterator[bytes]:
    for key, value in elements.items():
        if isinstance(value, RangeEnd):
            yield to.range_element(key, value.key)
        elif isinstance(value, bytes):
            yield to.value_element(key, value)
        else:
            yield nft.element(key, goto=value)
