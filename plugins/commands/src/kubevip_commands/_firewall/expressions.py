"""Evaluates one nf_tables rule for a simulated packet, as the kernel would. This module does no I/O.

`kubevip doctor` uses the result to tell whether the firewall blocks a port. A rule is a list of expressions that share
registers. For example, `tcp dport 22 accept` loads the protocol into a register and compares it, does the same with the
port, and then sets the verdict. An expression's fields are netlink attributes, which are addressed by number.

The simulation cannot know some values: the packet's mark, the state of a rate limit, and the result of any expression
that this module does not implement. A test of such a value has the result "unknown" (None) instead of true or false. A
missing feature of this module therefore never makes an open port look blocked.

The constants and struct layouts come from include/uapi/linux/netfilter/nf_tables.h, and from xt_*.h for rules that
iptables created.
"""

from __future__ import annotations

import operator
import struct
from typing import TYPE_CHECKING, NamedTuple

from kubevip_netfilter.netlink import attributes_of
from kubevip_netfilter.nftables_reader import read_name

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kubevip import IPAddress
    from kubevip_netfilter.nftables_reader import Expression

TCP = 6
UDP = 17
DROP = 0
ACCEPT = 1
QUEUE = 3
CONTINUE = -1
BREAK = -2
JUMP = -3
GOTO = -4
RETURN = -5

# Attribute numbers (NFTA_...). SREG is the source register, and DREG the destination register.
_LOAD_DREG = 1  # of `payload`, `meta` and `ct`
_IMMEDIATE_DREG = 1
_IMMEDIATE_DATA = 2
_BITWISE_OP = 6
_LOOKUP_SET = 1
_LOOKUP_SREG = 2
_LOOKUP_DREG = 3
_LOOKUP_FLAGS = 5

_CLIENT_PORT = 49152
# The headers that a `payload` expression can read (enum nft_payload_bases).
_NETWORK = 1
_TRANSPORT = 2
_CT_STATE = 0
_CT_STATUS = 2
_NEW = 0x8
_STATUS_DNAT = 0x20
_XT_STATE_DNAT = 0x80
_REGISTER_BYTES = 80
_COMPARISONS = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge)  # nft_cmp_ops
_LESS_OR_EQUAL = 3
_GREATER_OR_EQUAL = 5
_WITHOUT_EFFECT = ("counter", "log")
#: The iptables targets that end the evaluation. Queues and proxies are treated as ACCEPT, because they may accept.
_TARGETS = {"REJECT": DROP, "NFQUEUE": ACCEPT, "SYNPROXY": ACCEPT, "TPROXY": ACCEPT}

#: A sequence of bytes in which None represents an unknown byte.
Bytes = list[int | None]
#: The result of a test: True, False, or None if the result is unknown.
Match = bool | None


class Packet(NamedTuple):
    """The simulated first packet of a connection. A `source` of None means that the sender is unknown."""

    protocol: int
    port: int
    source: IPAddress | None
    destination: IPAddress
    device: str
    device_index: int
    is_translated: bool = False


class Verdict(NamedTuple):
    """The result of a rule. `code` is a constant such as ACCEPT, and `chain` is the target of a JUMP or GOTO."""

    code: int
    chain: str = ""


def read_verdict(data: bytes) -> Verdict:
    """Decode an attribute of the type nft_data that holds a verdict."""
    fields = attributes_of(attributes_of(data, 0).get(2, b""), 0)
    return Verdict(int.from_bytes(fields.get(1, b""), "big", signed=True), read_name(fields.get(2, b"")))


class Rule:
    """Evaluates one rule for one packet.

    :param look_up: looks a key up in an nf_tables set. Its arguments are the name of the set, and the register bytes
        that start with the key. It returns whether the set contains the key, and the element's data if the set is a
        map.
    """

    def __init__(self, packet: Packet, look_up: Callable[[str, Bytes], tuple[Match, bytes]]) -> None:
        self._packet = packet
        self._look_up = look_up
        self._registers: Bytes = [None] * _REGISTER_BYTES
        self._verdict = Verdict(CONTINUE)

    def run(self, expressions: Iterable[Expression]) -> tuple[Verdict, bool]:
        """Return the rule's verdict, and whether the rule certainly matches.

        If the match is uncertain, the packet may instead continue with the next rule.
        """
        is_certain = True
        for expression in expressions:
            match = self._run_one(expression)
            if match is False or self._verdict.code == BREAK:
                return Verdict(CONTINUE), True
            is_certain = is_certain and match is True
            if self._verdict.code != CONTINUE:
                break
        return self._verdict, is_certain

    def _run_one(self, it: Expression) -> Match:
        """Evaluate one expression, and return whether the rule still matches."""
        match it.name:
            case "payload" | "meta" | "ct" if _LOAD_DREG in it.fields:  # without that field, they modify the packet
                self._store(it.number(_LOAD_DREG), _load(it, self._packet))
            case "immediate" if it.number(_IMMEDIATE_DREG):  # register 0 is the verdict
                self._store(it.number(_IMMEDIATE_DREG), [*it.value(_IMMEDIATE_DATA)])
            case "immediate":
                self._verdict = read_verdict(it.fields[_IMMEDIATE_DATA])
            case "bitwise" if not it.number(_BITWISE_OP):  # mask and xor, not a shift
                self._run_bitwise(it)
            case "cmp":
                return _compare(self._read(it.number(1)), operation=it.number(2), wanted=it.value(3))
            case "range":
                is_inside = _is_between(self._read(it.number(1)), minimum=it.value(3), maximum=it.value(4))
                return _negate(is_inside, is_negated=it.number(2))
            case "lookup":
                return self._run_lookup(it)
            case "match":
                return _match_of_iptables(
                    name=it.text(1), revision=it.number(2), info=it.fields.get(3, b""), packet=self._packet
                )
            case "target":
                self._verdict = Verdict(_TARGETS.get(it.text(1), CONTINUE))
            case "reject":
                self._verdict = Verdict(DROP)
            case "queue" | "synproxy":
                self._verdict = Verdict(ACCEPT)
            case name if name not in _WITHOUT_EFFECT:
                self._registers = [None] * _REGISTER_BYTES  # an unknown expression may have written any register
                return None
            case _:
                pass
        return True

    def _run_bitwise(self, it: Expression) -> None:
        """Compute `(register & mask) ^ xor`. An unknown byte stays unknown unless the mask clears all of it."""
        source = it.number(1)
        destination = it.number(2)
        triples = zip(self._read(source), it.value(4), it.value(5), strict=False)
        masked = [None if byte is None and mask else (byte or 0) & mask ^ xor for byte, mask, xor in triples]
        self._store(destination, masked)

    def _run_lookup(self, it: Expression) -> Match:
        """Look a register up in a set. If the set is a map, store the element's value, or apply it as the verdict."""
        match, data = self._look_up(it.text(_LOOKUP_SET), self._read(it.number(_LOOKUP_SREG)))
        is_map = _LOOKUP_DREG in it.fields
        if is_map and it.number(_LOOKUP_DREG):
            self._store(it.number(_LOOKUP_DREG), [*attributes_of(data, 0).get(1, b"")] if match else None)
        elif is_map and match is not False:  # a verdict map; assume ACCEPT if the key is unknown
            self._verdict = read_verdict(data) if match else Verdict(ACCEPT)
        return _negate(match, it.number(_LOOKUP_FLAGS) & 1)

    def _read(self, register: int) -> Bytes:
        return self._registers[_offset(register) :]

    def _store(self, register: int, value: Bytes | None) -> None:
        """Store `value` in the registers, padded to a multiple of four bytes.

        If `value` is unknown (None), its length is unknown too, so all following registers become unknown.
        """
        start = _offset(register)
        filled: Bytes = [None] * (_REGISTER_BYTES - start) if value is None else value + [0] * (-len(value) % 4)
        self._registers[start : start + len(filled)] = filled


def _offset(register: int) -> int:
    """Return the byte offset of a register.

    Registers 1 to 4 have 16 bytes each. Registers 8 to 23 address the same bytes in units of four.
    """
    return 16 * register if register <= 4 else 4 * (register - 4)


def _load(it: Expression, packet: Packet) -> Bytes | None:
    """Return the bytes that a `payload`, `meta` or `ct` expression loads, or None if they are unknown."""
    key = it.number(2)
    if it.name == "payload":
        header: Bytes = []
        if key == _NETWORK:
            header = _network_header(packet)
        elif key == _TRANSPORT:
            header = _transport_header(packet)
        offset = it.number(3)
        length = it.number(4)
        loaded = header[offset : offset + length]
        return loaded if len(loaded) == length else None

    is_ipv4 = packet.destination.version == 4
    if it.name == "ct":
        known = {
            _CT_STATE: struct.pack("=I", _NEW),
            _CT_STATUS: struct.pack("=I", _STATUS_DNAT if packet.is_translated else 0),
        }
    else:
        known = {
            1: b"\x08\x00" if is_ipv4 else b"\x86\xdd",  # protocol
            4: struct.pack("=I", packet.device_index),  # iif
            6: packet.device.encode().ljust(16, b"\0"),  # iifname
            15: b"\2" if is_ipv4 else b"\x0a",  # nfproto
            16: bytes((packet.protocol,)),  # l4proto
        }
    return [*known[key]] if key in known else None


def _network_header(packet: Packet) -> Bytes:
    destination = packet.destination.packed
    source: Bytes = [None] * len(destination) if packet.source is None else [*packet.source.packed]
    if packet.destination.version == 4:  # RFC 791: no options, no fragment
        return [0x45, None, None, None, None, None, 0x40, 0, None, packet.protocol, None, None, *source, *destination]
    return [None, None, None, None, None, None, packet.protocol, None, *source, *destination]  # RFC 8200


def _transport_header(packet: Packet) -> Bytes:
    ports: Bytes = [*struct.pack("!HH", _CLIENT_PORT, packet.port)]
    if packet.protocol == TCP:
        return [*ports, *[None] * 9, 0x02]  # only the SYN flag is set
    return ports if packet.protocol == UDP else []


def _negate(match: Match, is_negated: int) -> Match:
    return match if match is None else match != bool(is_negated)


def _compare(found: Bytes, operation: int, wanted: bytes) -> Match:
    for byte, other in zip(found, wanted, strict=False):
        if byte is None:
            return None
        if byte != other:
            return bool(_COMPARISONS[operation](byte, other))
    return bool(_COMPARISONS[operation](0, 0))


def _is_between(found: Bytes, minimum: bytes, maximum: bytes) -> Match:
    results = (_compare(found, _GREATER_OR_EQUAL, minimum), _compare(found, _LESS_OR_EQUAL, maximum))
    if False in results:
        return False
    return None if None in results else True


def _match_of_iptables(name: str, revision: int, info: bytes, packet: Packet) -> Match:
    """Evaluate an iptables match extension. `info` is the extension's C struct, in the machine's byte order."""
    match name:
        case "comment":
            return True
        case "tcp" | "udp":  # struct xt_tcp and xt_udp
            ports: Sequence[int] = struct.unpack_from("=4H", info)
            option, mask, wanted, negated = info[8:12] if name == "tcp" else (0, 0, 0, info[8])
            tests = (ports[0] <= _CLIENT_PORT <= ports[1], ports[2] <= packet.port <= ports[3], mask & 0x02 == wanted)
            is_met = all(_negate(test, negated >> bit & 1) for bit, test in enumerate(tests))
            return None if is_met and option else is_met
        case "multiport" if revision == 1:  # struct xt_multiport_v1: a flagged port begins a range
            side = info[0]
            count = info[1]
            ports = struct.unpack_from("=15H", info, 2)
            starts_range = info[32:47]
            ranges = [(ports[at], ports[at + bool(starts_range[at])]) for at in range(count)]
            own = ((_CLIENT_PORT,), (packet.port,), (_CLIENT_PORT, packet.port))[side]
            return _negate(any(minimum <= port <= maximum for port in own for minimum, maximum in ranges), info[47])
        case "conntrack" if revision >= 2:  # struct xt_conntrack_mtinfo2 and 3
            tested, negated, states = struct.unpack_from("=146x3H", info)
            is_met = bool(states & (_NEW | (_XT_STATE_DNAT if packet.is_translated else 0))) != bool(negated & 1)
            if tested & 1 and not is_met:
                return False
            return True if tested == 1 else None  # the other tests of this match are not implemented
        case "state":
            return bool(struct.unpack_from("=I", info)[0] & _NEW)
        case _:
            return None
