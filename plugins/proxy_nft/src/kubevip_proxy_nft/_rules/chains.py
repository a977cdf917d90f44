"""The rules of nf_tables with which the table's chains handle a packet.

Chains that draw a turn are called `draw4_at_random_10_all`: the version of IP, the place of their listeners, how they
draw, among how many turns, and whose clients are let in. Listeners that agree in all of this share a chain. A listener
whose backends take turns needs a counter, so it has a chain of its own, with its key behind that name.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from kubevip_netfilter import nftables as nft
from kubevip_netfilter import translation as to
from kubevip_netfilter.translation import FAMILIES
from kubevip_proxy_nft._rules.balanced import TRANSPORTS

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

#: All nodes draw alike for a client address.
_SEED = 0x6B766970


def chain_that_draws(version: int, place: str, draws: str, turns: int, *, has_sources: bool, key: bytes) -> str:
    """Return the name of the chain for a listener, whose key is `key`."""
    name = f"draw{version}_{place}_{draws}_{turns}_{'some' if has_sources else 'all'}"
    return f"{name}_{key.hex()}" if draws == "turns" else name


def is_of_one_listener(chain: str) -> bool:
    """Whether a chain that draws goes with its listener."""
    return "_turns_" in chain


def rules_that_draw(chain: str) -> Sequence[bytes]:
    """Return the rules of a chain that draws: barred clients end here; others get a backend, which counts them."""
    start, place, draws, turns, clients = chain.split("_")[:5]
    return _rules_that_draw(int(start.removeprefix("draw")), place, draws, int(turns), has_sources=clients == "some")


@cache
def _rules_that_draw(version: int, place: str, draws: str, turns: int, *, has_sources: bool) -> Sequence[bytes]:
    family = FAMILIES[version]
    loads, word = _load_key(version, place)
    client = to.load_payload(word, nft.NETWORK, family.source, family.size)
    rules: list[bytes] = []
    if has_sources:
        unknown = to.is_not_in(f"sources{version}_{place}")
        rules.append(to.is_ip(version) + loads + client + unknown + nft.verdict(nft.ACCEPT))
    if draws == "source":
        drawn = to.load_payload(word + 1, nft.NETWORK, family.source, family.size)
        drawn += to.digest(word, word + 1, family.size, turns, _SEED)
    else:
        drawn = to.draw(word, turns, is_random=draws == "random")
    leads = to.look_up(f"backends{version}_{place}", word) + to.is_in(f"connections{version}_{place}")
    leads += to.lead_to(family.protocol, word, word + family.words)
    return [*rules, to.is_ip(version) + loads + drawn + leads]


def rules_of_destinations() -> Iterator[bytes]:
    """Yield the rules that find the listener of a new connection."""
    yield to.is_for_others() + nft.verdict(nft.ACCEPT)
    for place in ("at", "any"):
        for version in FAMILIES:
            yield to.is_ip(version) + _load_key(version, place)[0] + to.goes_by(f"listeners{version}_{place}")


def rules_of_sources() -> Iterator[bytes]:
    """Yield the rules that count new connections as they leave, and make this machine their source if need be."""
    for version, family in FAMILIES.items():
        start = to.is_ip(version) + to.is_translated() + to.load_meta(0, nft.META_L4PROTO)
        original_port = to.CT_DESTINATION_PORT
        for place in ("at", "any"):
            key, word = _load_original_key(version, place)
            yield to.is_ip(version) + to.is_translated() + key + to.is_in(f"forwarded{version}_{place}")
            ends = to.load_payload(word, nft.NETWORK, family.source, family.size)
            ends += to.load_payload(word + family.words, nft.NETWORK, family.destination, family.size)
            hairpin = to.is_in(f"hairpins{version}_{place}") + to.masquerade()
            yield to.is_ip(version) + to.is_translated() + key + ends + hairpin
        at = to.load_original(1, to.CT_DESTINATION[version]) + to.load_original(1 + family.words, original_port)
        yield start + at + to.is_in(f"masquerade{version}_at") + to.masquerade()
        backend = to.load_payload(2, nft.NETWORK, family.destination, family.size)
        backend += to.load_payload(2 + family.words, nft.TRANSPORT, 2, 2)
        any_ = to.load_original(1, original_port) + backend
        yield start + any_ + to.is_in(f"masquerade{version}_any") + to.masquerade()


def rules_that_count(then: bytes = b"") -> Iterator[bytes]:
    """Yield rules that count the bytes of this table's connections, whichever way they go, and do `then` for them."""
    for place in ("at", "any"):
        for version, family in FAMILIES.items():
            loads, word = _load_original_key(version, place)
            loads += to.load_answering(word, to.CT_SOURCE[version])
            loads += to.load_answering(word + family.words, to.CT_SOURCE_PORT)
            yield to.is_ip(version) + loads + to.is_in(f"bytes{version}_{place}") + then + nft.verdict(nft.ACCEPT)


def rules_that_refuse() -> Iterator[bytes]:
    """Yield the rules that keep clients without a backend away from this machine's own servers on a listener's port."""
    for version in FAMILIES:
        unserved = to.is_new() + to.is_translated(is_so=False) + to.is_ip(version)
        unserved += _load_key(version, "at")[0] + to.is_in(f"ports{version}_at")
        yield unserved + nft.meta_is(nft.META_L4PROTO, bytes((TRANSPORTS["tcp"],))) + to.reject(is_tcp=True)
        yield unserved + to.reject(is_tcp=False)


def _load_original_key(version: int, place: str) -> tuple[bytes, int]:
    """Load a listener's key, as `_load_key` does, from the connection's first packet before its translation."""
    loads, word = to.load_meta(0, nft.META_L4PROTO), 1
    if place == "at":
        loads += to.load_original(word, to.CT_DESTINATION[version])
        word += FAMILIES[version].words
    return loads + to.load_original(word, to.CT_DESTINATION_PORT), word + 1


def _load_key(version: int, place: str) -> tuple[bytes, int]:
    """Load the fields of a listener's key; return these expressions, and the next word."""
    family = FAMILIES[version]
    loads = to.load_meta(0, nft.META_L4PROTO)
    word = 1
    if place == "at":
        loads += to.load_payload(word, nft.NETWORK, family.destination, family.size)
        word += family.words
    return loads + to.load_payload(word, nft.TRANSPORT, 2, 2), word + 1
