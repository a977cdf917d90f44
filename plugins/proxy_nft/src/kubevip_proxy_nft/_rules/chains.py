"""Builds the nf_tables rules that balance connections with NAT. `table.py` describes the sets that they look up.

A new connection to a listener (a balanced port) passes three steps: `rules_of_destinations` find the listener, the
listener's selection chain translates the destination to a backend, and `rules_of_sources` masquerade the client. A rule
is a concatenation of encoded expressions, and ends at the first test that fails. A "word" is a four-byte register.

A selection chain picks a bucket for a new connection. Its name, such as `draw4_at_tcp_random_10_all`, encodes the IP
version, the scope (`at` one address or `any`), the transport, the algorithm, the number of buckets, and whether all
clients are allowed. Listeners that agree in all of these share a chain. A round robin listener needs its own counter,
so it has its own chain, with its key appended to the name.

The helpers of `to` and `nft` stand for these operations of nft(8):

    goes_by(MAP)                   vmap @MAP: go to the chain that the map has for the loaded key
    look_up(MAP) + lead_to         dnat to the address and port that the map has for the loaded key
    draw, digest                   numgen, jhash
    load_original, load_answering  ct original ..., ct reply ...
    is_translated, is_for_others   ct status dnat, fib daddr type != local

An administrator may save the ruleset with `nft list ruleset`, and load the file later, even without kubevip. Such a
*copy* of this table must not affect traffic. `ACCEPT_IN_A_COPY` accepts the packet in a copy, which skips the rules
after it, and does nothing in the table that kubevip wrote (see `kubevip_netfilter.nftables_writer`).

nft(8) has to list and load every rule. So no rule looks up the result of a map, a rule that reads the ports of a
connection names its transport first, and the ranges of `sources` have a set for each transport.
"""

from __future__ import annotations

from functools import cache
from itertools import product
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import nftables_sets as sets
from kubevip_netfilter import translation as to
from kubevip_netfilter.nftables_orders import load_word
from kubevip_netfilter.nftables_sets import ACCEPT_IN_A_COPY
from kubevip_netfilter.translation import FAMILIES
from kubevip_proxy_nft._rules.balanced import TRANSPORT_NAMES, TRANSPORTS

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from ipaddress import IPv4Address, IPv6Address

#: A fixed hash seed, so that all nodes choose the same backend for a client address.
SEED = 0x6B766970
#: The chain that drops the packets of listeners that wait for a first health check, so that clients retransmit.
WAITING = "waiting"


def selection_chain_name(version: int, scope: str, draws: str, buckets: int, *, has_sources: bool, key: bytes) -> str:
    """Return the name of the selection chain of a listener.

    :param draws: the algorithm: "random", "turns" (round robin) or "source" (a hash of the client's address).
    :param key: the listener's transport, address and port, as the sets encode them.
    """
    name = f"draw{version}_{scope}_{TRANSPORT_NAMES[key[0]]}_{draws}_{buckets}_{'some' if has_sources else 'all'}"
    return f"{name}_{key.hex()}" if draws == "turns" else name


def is_of_one_listener(chain: str) -> bool:
    """Return whether a selection chain belongs to a single listener, and is deleted with it."""
    return "_turns_" in chain


def selection_rules(chain: str) -> Sequence[bytes]:
    """Return the rules of a selection chain. Clients outside the source ranges get no backend."""
    return _selection_rules(*chain.removeprefix("draw").split("_")[:6])


@cache
def _selection_rules(ip: str, scope: str, transport: str, draws: str, count: str, clients: str) -> Sequence[bytes]:
    version = int(ip)
    buckets = int(count)
    family = FAMILIES[version]
    loads, word = _load_key(version, scope)
    rules: list[bytes] = []
    if clients == "some":
        key, last = _load_address_and_port(version, scope, 0)
        key += to.load_payload(last, nft.NETWORK, family.source, family.size)
        unknown = to.is_not_in(f"sources{version}_{scope}_{transport}")
        rules.append(to.is_ip(version) + key + unknown + nft.verdict(nft.ACCEPT))
    if draws == "source":
        pick_bucket = to.load_payload(word + 1, nft.NETWORK, family.source, family.size)
        pick_bucket += to.digest(word, word + 1, family.size, buckets, SEED)
    else:
        pick_bucket = to.draw(word, buckets, is_random=draws == "random")
    translate = to.look_up(f"backends{version}_{scope}", 0) + to.lead_to(family.protocol, 0, family.words)
    return [*rules, to.is_ip(version) + loads + pick_bucket + translate]


def rules_of_destinations() -> Iterator[bytes]:
    """Yield the rules that find the listener of a new connection."""
    yield ACCEPT_IN_A_COPY
    yield to.is_for_others() + nft.verdict(nft.ACCEPT)
    for scope in ("at", "any"):
        for version in FAMILIES:
            start = to.is_ip(version) + (_is_served(version) if scope == "at" else b"")
            yield start + _load_key(version, scope)[0] + to.goes_by(f"listeners{version}_{scope}")


def order(address: IPv4Address | IPv6Address, *, is_served: bool) -> bytes:
    """Return the control packet payload that adds an address to the set `served`, or removes it."""
    return bytes((0, 0, address.version, is_served)) + address.packed


def rules_for_orders() -> Iterator[bytes]:
    """Yield the rules that apply a control packet from `order`. This activates listeners without a transaction."""
    for (version, family), is_served in product(FAMILIES.items(), (False, True)):
        is_asked = load_word(nft.INET, 0) + nft.equals(bytes((0, 0, version, is_served)))
        change = sets.change_set(sets.ADD if is_served else sets.DELETE, f"served{version}")
        yield is_asked + load_word(nft.INET, 1, family.size) + change
    yield nft.verdict(nft.DROP)


def rules_of_sources() -> Iterator[bytes]:
    """Yield the rules that count new connections as they leave, and masquerade them if their listener needs that."""
    yield to.is_translated(is_so=False) + nft.verdict(nft.ACCEPT)
    yield ACCEPT_IN_A_COPY
    for (version, family), transport in product(FAMILIES.items(), TRANSPORTS):
        start = _is_protocol(version, transport)
        for scope in ("at", "any"):
            key, word = _load_original_key(version, scope)
            # This rule needs no verdict, because the lookup itself increments the counter of the set's element.
            yield start + key + to.is_in(f"forwarded{version}_{scope}")
            ends = to.load_payload(word, nft.NETWORK, family.source, family.size)
            ends += to.load_payload(word + family.words, nft.NETWORK, family.destination, family.size)
            # A hairpin is a backend that connects to itself. It would drop a packet that comes from its own address.
            yield start + key + ends + to.is_in(f"hairpins{version}_{scope}") + to.masquerade()
            with_backend = key + _load_backend(version, word)
            yield start + with_backend + to.look_up(f"snat{version}_{scope}", 0) + to.send_from(family.protocol, 0)
            if scope == "any":
                key = with_backend
            yield start + key + to.is_in(f"masquerade{version}_{scope}") + to.masquerade()


def rules_that_count(what: str, then: bytes) -> Iterator[bytes]:
    """Yield rules that count the packets of this table's connections in the sets `what`, and do `then` for them."""
    for scope, version, transport in product(("at", "any"), FAMILIES, TRANSPORTS):
        loads, word = _load_original_key(version, scope)
        loads += _load_backend(version, word)
        yield _is_protocol(version, transport) + loads + to.is_in(f"{what}{version}_{scope}") + then


def rules_that_refuse() -> Iterator[bytes]:
    """Yield the rules that keep clients without a backend away from this machine's own servers on a listener's port."""
    unserved = to.is_new() + to.is_translated(is_so=False)
    yield unserved + ACCEPT_IN_A_COPY
    for version, transport in product(FAMILIES, TRANSPORTS):
        has_port = _is_served(version) + _load_key(version, "at")[0] + to.is_in(f"ports{version}_at")
        yield unserved + _is_protocol(version, transport) + has_port + to.reject(is_tcp=transport == "tcp")


def _is_served(version: int) -> bytes:
    """End the rule unless this node has activated the listeners at the packet's destination address."""
    family = FAMILIES[version]
    return nft.load(nft.NETWORK, family.destination, family.size) + nft.is_in(f"served{version}")


def _is_protocol(version: int, transport: str) -> bytes:
    return to.is_ip(version) + nft.meta_is(nft.META_L4PROTO, bytes((TRANSPORTS[transport],)))


def _load_backend(version: int, word: int) -> bytes:
    """Load the address and port of a connection's backend, from `word` on. The backend is the source of replies."""
    address = to.load_answering(word, to.CT_SOURCE[version])
    return address + to.load_answering(word + FAMILIES[version].words, to.CT_SOURCE_PORT)


def _load_original_key(version: int, scope: str) -> tuple[bytes, int]:
    """Load a listener's key, as `_load_key` does, from the connection's first packet before its translation."""
    loads = to.load_meta(0, nft.META_L4PROTO)
    word = 1
    if scope == "at":
        loads += to.load_original(word, to.CT_DESTINATION[version])
        word += FAMILIES[version].words
    return loads + to.load_original(word, to.CT_DESTINATION_PORT), word + 1


def _load_key(version: int, scope: str) -> tuple[bytes, int]:
    """Load the fields of a listener's key; return these expressions, and the next word."""
    loads, word = _load_address_and_port(version, scope, 1)
    return to.load_meta(0, nft.META_L4PROTO) + loads, word


def _load_address_and_port(version: int, scope: str, word: int) -> tuple[bytes, int]:
    """Load the destination address (only in the scope `at`) and port; return the expressions and the next word."""
    family = FAMILIES[version]
    loads = b""
    if scope == "at":
        loads = to.load_payload(word, nft.NETWORK, family.destination, family.size)
        word += family.words
    return loads + to.load_payload(word, nft.TRANSPORT, 2, 2), word + 1
