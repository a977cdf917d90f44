"""Builds the nf_tables rules for direct server return (DSR), as netlink bytes. No I/O.

With DSR, this node forwards a client's packet to a backend without changing its addresses, and the backend answers the
client directly. A *listener* is one balanced port, such as tcp 192.0.2.1:80. Its *targets* are the backends that may
get new connections. A *flow* records which backend has a client's connection. A packet for a listener goes this way:

1. A hash of the client selects one of 256 buckets, and the bucket names a backend. All nodes get the same result.
2. If the client has a flow to that backend, or to any other backend, the packet follows the flow.
3. Otherwise the rules record a flow to the backend of the hash, and send the packet there.

A rule is a concatenation of encoded expressions. It reads from left to right, and ends at the first test that fails.
There is one table for the family ip and one for ip6, because only these have `dup`, which sends a packet to a
neighbour. Each table has these maps and sets:

    map listeners    transport, address and port of a listener -> the chain that handles its packets
    map pools        listener -> the number of its pool; listeners with the same targets share one
    map backends     pool and bucket -> the number of a backend; all nodes fill it alike
    map addresses    listener and backend number -> the address of each backend that may still have connections
    set connections  listener and backend number: counts new connections
    map members      listener and an index from 0 -> the number of each backend in `addresses`
    set sources_tcp  address, port, and ranges of clients: the only clients that are let in, if any
    set flows_tcp    address and port of a listener and of a client, and the number of their backend
    set closed       flows, for a minute after the client's FIN or RST
    map errors       virtual IP -> the chain that copies an ICMP error to all backends of the address
    map everybody    virtual IP and an index from 0 -> the address of a backend
    sets reached, refused, accepted    the answers to the TCP probes that test whether a backend is set up for DSR

A node that has just got the virtual IP has no flows, but its hash picks the same backends as on the previous node. So
flows matter only after the set of backends has changed, and a full set of flows affects only that case.

The rules run after the fence and before connection tracking. A node that is also a backend recognizes packets forwarded
by another node by their TTL, so no packet is forwarded twice.

nft(8) has to list and load every rule. It cannot use the result of a map in a key, so the number of the backend goes
through the packet's mark, which is cleared before the packet leaves. Version 1.0.6 aborts at a rule that writes to a
map with keys as long as those of IPv6. So flows are sets, and the rules try the backend of the hash first, then each.

`ACCEPT_IN_A_COPY` skips the rules after it in a copy of this table that was saved and loaded again with nft(8).
`goes_by` is nft's `vmap`, `mark_by` sets the packet's mark from a map, and `digest` is `jhash`.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import nftables_sets as sets
from kubevip_netfilter import translation as to
from kubevip_netfilter.netlink import attribute
from kubevip_netfilter.nftables import INET, Change
from kubevip_netfilter.nftables_orders import is_order, load_word
from kubevip_netfilter.nftables_sets import ACCEPT_IN_A_COPY
from kubevip_proxy_nft._rules.balanced import TRANSPORT_NAMES, TRANSPORTS
from kubevip_proxy_nft._rules.chains import SEED
from kubevip_proxy_nft._rules.table import key_of, sources_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence
    from ipaddress import IPv4Address, IPv6Address

    from kubevip_proxy_nft._rules.balanced import Balanced, Target
    from kubevip_proxy_nft._rules.table import Elements

#: After the fence and the reassembly of fragments (-400), before the table raw and connection tracking.
PRIORITY = -350
BUCKETS = 256
#: The capacity of each set of flows. Programs that list the ruleset need a second for this many.
MAX_FLOWS = 65_536
#: The TTL that marks forwarded packets. Hosts start with 64, 128 or 255, so no client packet arrives with a TTL near
#: it.
PASSED_HOPS = 190
_MIN_PASSED_HOPS = 160
#: How long a flow is kept after its last packet (by transport), after its first packet, and after the client's FIN or
#: RST.
_FLOW_MS = {"tcp": 3_600_000, "udp": 120_000}
_NEW_FLOW_MS = 5_000
_CLOSED_MS = 60_000
#: The sets for probe replies: a RST for the ACK, a RST for the SYN, and a SYN-ACK. A later entry overrides an earlier
#: one.
ANSWERS = ("reached", "refused", "accepted")
ANSWER_SECONDS = 1.0

# as in `segments`, which opens sockets and so cannot be imported here
_FIN = 0x01
_SYN = 0x02
_RST = 0x04
_PREROUTING = 0
_OUTPUT = 3
# The type numbers of nft(8), which it needs to print the sets.
_PROTOCOL = 12
_PORT = 13
_NUMBER = 4
# linux/netfilter/nf_tables.h
_NFT_REG_1 = 1
_NFT_CMP_EQ = 0
_NFT_CMP_NEQ = 1
_NFTA_DATA_VALUE = 1
_NFTA_META_KEY = 2
_NFTA_META_SREG = 3
_NFTA_SET_DATA_TYPE = 6
_NFTA_SET_DATA_LEN = 7
_NFTA_BITWISE_SREG = 1
_NFTA_BITWISE_DREG = 2
_NFTA_BITWISE_LEN = 3
_NFTA_BITWISE_MASK = 4
_NFTA_BITWISE_XOR = 5
_NFTA_CMP_SREG = 1
_NFTA_CMP_OP = 2
_NFTA_CMP_DATA = 3
#: The offset of the flags in the TCP header, and of the TTL or hop limit in the IP header.
_TCP_FLAGS_AT = 13
_HOPS_AT = {4: 8, 6: 7}
#: ICMP and its type "destination unreachable"; ICMPv6 and that type, and "packet too big".
_ERRORS = {4: (b"\x01", b"\x03", b"\x03"), 6: (b"\x3a", b"\x01", b"\x02")}
_ACCEPT = nft.verdict(nft.ACCEPT)
_DROP = nft.verdict(nft.DROP)
_PASS = nft.verdict(nft.JUMP, "pass")


def number_of(backend: IPv4Address | IPv6Address) -> bytes:
    """Return the number by which all nodes know a backend."""
    return backend.packed if backend.version == 4 else blake2b(backend.packed, digest_size=4).digest()


def probe_sequence(secret: bytes) -> int:
    """Return the sequence number of the probes whose answers the table with this secret records."""
    return int.from_bytes(blake2b(secret, digest_size=3).digest(), "big") << 8


def elements_of(
    balanced: Balanced, pool: bytes, kept: Collection[IPv4Address | IPv6Address], *, is_leaving: bool
) -> dict[str, Elements]:
    """Return the elements of each set that a listener needs.

    :param pool: the number of the pool that has its targets.
    :param kept: the backends that may still have connections, including its targets.
    :param is_leaving: the listener is being removed, and forwards only its existing connections.
    """
    key = key_of(balanced)
    transport = TRANSPORT_NAMES[balanced.transport]
    if is_leaving:
        draws = "leaving"
    elif balanced.is_waiting:
        draws = "waiting"
    else:
        draws = balanced.draws
    clients = "some" if balanced.sources else "all"
    chain = f"direct_{transport}_{draws}_{clients}_{_round_up(kept)}"  # `DirectRules.rules_of` parses this name
    addresses = {key + number_of(it): it.packed for it in kept}
    return {
        "listeners": {key: chain},
        "members": {key + struct.pack("=I", count): it for count, it in enumerate(sorted(map(number_of, kept)))},
        "pools": {key: pool},
        "addresses": addresses,
        "connections": dict.fromkeys(addresses),
        f"sources_{transport}": sources_of(balanced, balanced.versions[0]),
    }


def elements_of_pool(pool: bytes, targets: Sequence[Target], buckets: Sequence[int]) -> dict[str, Elements]:
    """Return the elements of a pool. `buckets` gives the index of the target of each bucket."""
    numbers = [number_of(target.address) for target in targets]
    return {"backends": {pool + struct.pack("=I", bucket): numbers[index] for bucket, index in enumerate(buckets)}}


def elements_for_errors(address: bytes, backends: Collection[bytes]) -> dict[str, Elements]:
    """Return the elements by which `backends` get the errors of ICMP for an address.

    Only the quoted packet identifies the connection, and nft(8) cannot load a rule that looks it up. So every backend
    gets a copy.
    """
    return {
        "errors": {address: f"errors_{_round_up(backends)}"},
        "everybody": {address + struct.pack("=I", count): it for count, it in enumerate(sorted(backends))},
    }


def _round_up(backends: Collection[object]) -> int:
    """Return for how many backends a chain has rules: a power of two, so that few chains are enough."""
    return 1 << (len(backends) - 1).bit_length() if backends else 0


def order(flow: bytes, secret: bytes, *, is_added: bool) -> tuple[bytes, bytes]:
    """Return the endpoints and the UDP datagram of the control packet that adds or deletes a flow.

    The packet carries the flow's addresses and ports in its headers, because only header fields have the types that a
    set key needs. `flow` has the format that `read_flows` yields.
    """
    own, own_port, client, port = split_flow(flow)
    header = port + own_port + struct.pack("!HH", 24, 0)
    return client + own + port + own_port, header + secret[4:] + bytes((0, 0, flow[0], is_added)) + flow[-4:]


def split_flow(flow: bytes) -> tuple[bytes, bytes, bytes, bytes]:
    """Return address and port of a flow's listener, and those of its client."""
    # A flow is the transport (one byte), the listener's address and port, the client's address and port, and the
    # backend's number (four bytes). Each port is padded to four bytes.
    middle = len(flow) // 2 - 1
    return flow[1 : middle - 4], flow[middle - 4 : middle - 2], flow[middle:-8], flow[-8:-6]


def listener_of(flow: bytes) -> bytes:
    """Return the key of a flow's listener."""
    return b"%c\0\0\0%b" % (flow[0], flow[1 : len(flow) // 2 - 1])


def read_flows(elements: bytes, transport: int, version: int) -> Iterator[bytes]:
    """Yield each listed element of a set of flows: a byte for the transport, and the key."""
    at = 0
    end = 12 + 2 * (to.FAMILIES[version].size + 4) + 4
    while at < len(elements):
        yield b"%c%b" % (transport, elements[at + 12 : at + end])
        at += struct.unpack_from("=H", elements, at)[0]


class DirectRules:
    """The sets and chains of the table for one version of IP."""

    def __init__(self, version: int) -> None:
        self._version = version
        self._family = to.FAMILIES[version]
        self._listener_words = 2 + self._family.words
        # These expressions load the lookup keys of a packet: its listener, its flow, and its listener with a backend.
        self._listener = to.load_meta(0, nft.META_L4PROTO) + self._load_endpoint(1, is_client=False)
        self._flow = self._load_endpoint(0, is_client=False) + self._load_endpoint(
            1 + self._family.words, is_client=True
        )
        self._flow += to.load_meta(2 + 2 * self._family.words, nft.META_MARK)
        self._backend = self._listener + to.load_meta(self._listener_words, nft.META_MARK)

    def install(self, table: str, secret: bytes) -> list[Change]:
        """Fill a new table with its sets and chains, without listeners. It accepts control packets with `secret`."""
        protocol = self._family.protocol
        changes = [sets.add_set(protocol, table, *it) for it in self._sets()]
        to_orders = is_order(INET, secret) + nft.verdict(nft.GOTO, "orders")
        for name, rules, hooked in (
            ("pass", [self._backend + self._dup("addresses") + _DROP], b""),
            (
                "close",
                [self._change_flow(sets.UPDATE, "closed"), self._change_flow(sets.DELETE, "flows_tcp"), _PASS],
                b"",
            ),
            *((f"follow_{it}", self._follow_flow(it), b"") for it in TRANSPORTS),
            ("orders", self._rules_for_orders(), b""),
            ("take_orders", [to_orders], nft.hook("filter", _OUTPUT, PRIORITY)),
            ("prerouting", self._prerouting_rules(secret), nft.hook("filter", _PREROUTING, PRIORITY)),
        ):
            changes += nft.add_chain(protocol, table, name, rules, hooked)
        return changes

    def rules_of(self, chain: str) -> list[bytes]:
        """Return the rules of a chain that a map element jumps to. The chain's name describes the rules.

        For example, "direct_tcp_source_all_4" serves TCP, hashes only the client's address, admits all clients, and
        has rules for up to 4 backends. "errors_4" copies an ICMP error to up to 4 backends.
        """
        kind, *parts = chain.split("_")
        rules = [to.is_for_others() + _ACCEPT, ACCEPT_IN_A_COPY]
        if kind == "errors":
            return rules + self._copy_to_all_backends(int(parts[0]))

        transport, draws, clients, count = parts
        max_backends = int(count)
        choose = self._choose_by_hash(by_source=draws == "source")
        if clients == "some":
            rules.append(self._refuse_other_clients(transport))
        rules += self._forward_only_once()
        rules += self._forward_known_flows(transport, choose, max_backends)
        if draws == "leaving":  # new clients are left alone, because another listener may take over the port
            return rules
        if draws == "waiting":  # the first health check is still running, and the client will retransmit
            return [*rules, _DROP]
        return rules + self._forward_new_flows(transport, choose, max_backends)

    def _copy_to_all_backends(self, max_backends: int) -> list[bytes]:
        """Return the rules that send a copy of an ICMP error to every backend of its destination address."""
        address = to.load_payload(0, nft.NETWORK, self._family.destination, self._family.size)
        key = address + to.load_meta(self._family.words, nft.META_MARK)
        copies = (to.put_mark(index) + key + self._dup("everybody") for index in range(max_backends))
        return [*self._forward_only_once(), *copies, to.put_mark(0)]

    def _refuse_other_clients(self, transport: str) -> bytes:
        """Return the rule that refuses a client outside the listener's source ranges."""
        client = to.load_payload(1 + self._family.words, nft.NETWORK, self._family.source, self._family.size)
        key = self._load_endpoint(0, is_client=False) + client
        return key + to.is_not_in(f"sources_{transport}") + self._refuse(transport)

    def _forward_known_flows(self, transport: str, choose: bytes, max_backends: int) -> list[bytes]:
        """Return the rules that look for the packet's flow: first at the backend of the hash, then at each backend."""
        follow = nft.verdict(nft.JUMP, f"follow_{transport}")
        try_each = (to.put_mark(it) + self._backend + to.mark_by("members") + follow for it in range(max_backends))
        return [choose + follow, *try_each, to.put_mark(0)]

    def _forward_new_flows(self, transport: str, choose: bytes, max_backends: int) -> list[bytes]:
        """Return the rules that record a flow to the backend of the hash, and refuse the client if there is none."""
        # Create the element with the set's long timeout, then shorten its expiry. An element keeps the timeout that it
        # was made with, and nft(8) cannot load an element that expires later than that.
        record = b"".join(self._change_flow(sets.UPDATE, f"flows_{transport}", it) for it in (0, _NEW_FLOW_MS))
        rules = [choose + self._backend + to.is_in("connections") + record, _PASS]
        if transport == "tcp" and max_backends:
            # Every backend is down or drained, but one may still have this connection. So only a SYN gets a reset.
            return [*rules, _has_flags(_SYN, _SYN) + to.reject(is_tcp=True), _DROP]
        return [*rules, self._refuse(transport)]

    def _refuse(self, transport: str) -> bytes:
        return _is_transport(transport) + to.reject(is_tcp=transport == "tcp", version=self._version)

    def _prerouting_rules(self, secret: bytes) -> Iterator[bytes]:
        """Yield the rules for every received packet: dispatch to listeners, copy ICMP errors, record probe answers."""
        family = self._family
        yield nft.meta_is(nft.META_IIF, struct.pack("=I", 1)) + _ACCEPT  # from lo: this node is the backend
        yield self._listener + to.goes_by("listeners")
        icmp, first, last = _ERRORS[self._version]
        is_error = nft.meta_is(nft.META_L4PROTO, icmp) + nft.load(nft.TRANSPORT, 0, 1) + nft.is_between(first, last)
        yield is_error + nft.load(nft.NETWORK, family.destination, family.size) + nft.goes_by("errors")
        sequence = probe_sequence(secret)
        key = self._load_endpoint(0, is_client=True) + to.load_payload(1 + family.words, nft.TRANSPORT, 2, 2)
        # An answer repeats the probe's number as its sequence number (offset 4), or acknowledges it (offset 8, plus 1).
        for name, (flag, offset, increment) in zip(ANSWERS, ((_RST, 4, 0), (_RST, 8, 1), (_SYN, 8, 1)), strict=True):
            answers = nft.load(nft.TRANSPORT, offset, 4) + nft.equals(struct.pack("!I", sequence + increment))
            yield _has_flags(flag, flag) + answers + key + sets.change_set(sets.UPDATE, name) + _DROP

    def _forward_only_once(self) -> list[bytes]:
        """Return the rules that deliver an already forwarded packet locally, and mark other packets as forwarded."""
        at = _HOPS_AT[self._version]
        hops = bytes((PASSED_HOPS,))
        was_passed = nft.load(nft.NETWORK, at, 1) + nft.is_between(bytes((_MIN_PASSED_HOPS,)), hops)
        return [was_passed + _ACCEPT, to.put_hops(self._version, hops)]

    def _follow_flow(self, transport: str) -> Iterator[bytes]:
        """Yield the rules that pass a packet to the backend of its mark, if its flow leads there."""
        flows = f"flows_{transport}"
        if transport == "tcp":  # a SYN begins another connection from the same port
            forget = self._change_flow(sets.DELETE, flows) + self._change_flow(sets.DELETE, "closed")
            yield _has_flags(_SYN, _SYN) + forget + nft.verdict(nft.RETURN)
            yield _has_flags(_FIN | _RST, None) + self._flow + to.is_in(flows) + nft.verdict(nft.JUMP, "close")
        for name in (flows, "closed") if transport == "tcp" else (flows,):
            yield self._flow + to.is_in(name) + self._change_flow(sets.UPDATE, name) + _PASS

    def _choose_by_hash(self, *, by_source: bool) -> bytes:
        """Mark the packet with the backend that the hash of its client chooses; end the rule if there is none."""
        family = self._family
        client = self._load_endpoint(2, is_client=True)
        length = family.size + 4
        if by_source:
            client = to.load_payload(2, nft.NETWORK, family.source, family.size)
            length = family.size
        pool = self._listener + to.mark_by("pools") + to.load_meta(0, nft.META_MARK)
        return pool + client + to.digest(1, 2, length, BUCKETS, SEED) + to.mark_by("backends")

    def _rules_for_orders(self) -> Iterator[bytes]:
        """Yield the rules that add or delete a flow when kubevip sends a control packet (an "order"); see `order`."""
        yield ACCEPT_IN_A_COPY
        for name, number in TRANSPORTS.items():
            for is_added in (False, True):
                rule = load_word(INET, 0) + nft.equals(bytes((0, 0, number, is_added)))
                rule += load_word(INET, 1)
                rule += nft.expression(
                    "meta", nft.number(_NFTA_META_KEY, nft.META_MARK), nft.number(_NFTA_META_SREG, _NFT_REG_1)
                )
                yield rule + self._change_flow(sets.UPDATE if is_added else sets.DELETE, f"flows_{name}")
        yield _DROP

    def _load_endpoint(self, word: int, *, is_client: bool) -> bytes:
        """Load the client's or the listener's address and port into the 4-byte registers from number `word` on."""
        family = self._family
        address = to.load_payload(word, nft.NETWORK, family.source if is_client else family.destination, family.size)
        return address + to.load_payload(word + family.words, nft.TRANSPORT, 0 if is_client else 2, 2)

    def _change_flow(self, operation: int, name: str, milliseconds: int = 0) -> bytes:
        """Change the element of a set for the packet's flow to the backend of its mark."""
        return self._flow + sets.change_set(operation, name, milliseconds)

    def _dup(self, name: str) -> bytes:
        """Send a copy without a mark to the address that a map has for the loaded key; end the rule without one."""
        return to.look_up(name, 0) + to.put_mark(0) + to.duplicate(0)

    def _sets(self) -> Iterator[tuple[str, int, int, int, bytes]]:
        """Yield name, type and length of the keys, flags and further attributes of each set."""
        address = (self._family.kind, self._family.size)
        port = (_PORT, 2)
        mark = (nft.TYPE_MARK, 4)
        listener = [(_PROTOCOL, 1), address, port]
        chain = (nft.TYPE_VERDICT, 0)
        bucket = [sets.OF_MARK, sets.OF_NUMBER]
        yield _set("listeners", listener, chain)
        yield _set("pools", listener, mark, more=sets.of_marks())
        yield _set("backends", [mark, (_NUMBER, 4)], mark, more=sets.typeof(bucket, [sets.OF_MARK]))
        yield _set("addresses", [*listener, mark], address)
        yield _set("members", [*listener, mark], mark, more=sets.of_marks())
        yield _set("connections", [*listener, mark], more=to.counts())
        yield _set("errors", [address], chain)
        yield _set("everybody", [address, mark], address)
        for name, milliseconds in (*((f"flows_{it}", ms) for it, ms in _FLOW_MS.items()), ("closed", _CLOSED_MS)):
            more = sets.lasting(milliseconds) + sets.holding(MAX_FLOWS)
            yield _set(name, [address, port, address, port, mark], None, sets.DYNAMIC, more)
        for name in ANSWERS:
            more = sets.lasting(int(ANSWER_SECONDS * 1000)) + sets.holding(MAX_FLOWS)
            yield _set(name, [address, port, port], None, sets.DYNAMIC, more)
        for transport in TRANSPORTS:
            fields = [address, port, address]
            more = to.fields_of(size for _, size in fields)
            yield _set(f"sources_{transport}", fields, None, nft.SET_INTERVAL | nft.SET_FIELDS, more)


def _set(
    name: str, keys: Iterable[tuple[int, int]], value: tuple[int, int] | None = None, flags: int = 0, more: bytes = b""
) -> tuple[str, int, int, int, bytes]:
    """Return the arguments of `add_set`. Each field is a type and a size; with a `value`, the set is a map."""
    kinds, sizes = zip(*keys, strict=True)
    if value is not None:
        data_type, data_length = value
        flags = flags | nft.SET_MAP
        more = nft.number(_NFTA_SET_DATA_TYPE, data_type) + nft.number(_NFTA_SET_DATA_LEN, data_length) + more
    return name, to.type_of(kinds), sum(size + -size % 4 for size in sizes), flags, more


def _is_transport(transport: str) -> bytes:
    return nft.meta_is(nft.META_L4PROTO, bytes((TRANSPORTS[transport],)))


def _has_flags(mask: int, value: int | None) -> bytes:
    """End the rule unless the flags of TCP in `mask` are `value`; None: unless any of them is set."""
    masked = nft.expression(
        "bitwise",
        nft.number(_NFTA_BITWISE_SREG, _NFT_REG_1),
        nft.number(_NFTA_BITWISE_DREG, _NFT_REG_1),
        nft.number(_NFTA_BITWISE_LEN, 1),
        nft.nested(_NFTA_BITWISE_MASK, attribute(_NFTA_DATA_VALUE, bytes((mask,)))),
        nft.nested(_NFTA_BITWISE_XOR, attribute(_NFTA_DATA_VALUE, b"\0")),
    )
    compared = nft.expression(
        "cmp",
        nft.number(_NFTA_CMP_SREG, _NFT_REG_1),
        nft.number(_NFTA_CMP_OP, _NFT_CMP_NEQ if value is None else _NFT_CMP_EQ),
        nft.nested(_NFTA_CMP_DATA, attribute(_NFTA_DATA_VALUE, bytes((value or 0,)))),
    )
    return _is_transport("tcp") + nft.load(nft.TRANSPORT, _TCP_FLAGS_AT, 1) + masked + compared
