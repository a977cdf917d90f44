"""Traces a simulated packet through the chains of the machine's firewall, to learn whether the firewall accepts it.

This module reads only the rules of chains that the packet reaches, and looks up single set elements instead of listing
a set. Tens of thousands of kube-proxy rules, or a long blocklist, therefore do not slow it down.
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, NamedTuple

from kubevip_commands._firewall.expressions import ACCEPT, CONTINUE, DROP, GOTO, JUMP, QUEUE, Rule
from kubevip_netfilter.nftables_reader import FAMILIES
from kubevip_netfilter.uapi import NF_INET_LOCAL_IN, NF_INET_PRE_ROUTING

if TYPE_CHECKING:
    from kubevip_commands._firewall.expressions import Bytes, Match, Packet
    from kubevip_netfilter.nftables_reader import Chain, Hook, RulesetReader


class Trace(NamedTuple):
    """The possible outcomes for a packet in a chain.

    `accepted_by` has the chain name and position of each rule that may accept the packet. `may_return` says whether the
    packet may leave the chain without a verdict. `passed` has the names of the chains that the packet may visit, in
    order.
    """

    accepted_by: frozenset[tuple[str, int]]
    may_return: bool
    passed: tuple[str, ...]


class Ruleset:
    """The machine's firewall rules, without kubevip's own tables.

    The methods block, and raise OSError if the kernel rejects a request.
    """

    def __init__(self, reader: RulesetReader) -> None:
        self._reader = reader
        self._rules = cache(reader.read_rules)
        self._key_length = cache(reader.read_key_length)
        self.chains: set[Chain] = set()
        self._entries: dict[Chain, Hook] = {}  # the base chains, where the kernel starts to evaluate rules
        for family in FAMILIES:
            for chain, hook in reader.read_chains(family).items():
                if chain.table.startswith("kubevip"):
                    continue
                self.chains.add(chain)
                if hook is not None:
                    self._entries[chain] = hook

    def entries_for(self, packet: Packet) -> list[Chain]:
        """Return the base chains that an incoming packet traverses. The packet is dropped if any of them drops it."""
        other = "ip6" if packet.destination.version == 4 else "ip"
        # Skip prerouting for a packet after DNAT, because the packet had another destination there.
        hooks = (NF_INET_LOCAL_IN,) if packet.is_translated else (NF_INET_PRE_ROUTING, NF_INET_LOCAL_IN)
        return [it for it, hook in self._entries.items() if FAMILIES[it.family] != other and hook.number in hooks]

    def follow(self, packet: Packet, entry: Chain) -> Trace:
        """Trace `packet` through the base chain `entry`. The chain's policy is reported as a rule at position -1."""
        trace = self._follow(packet, entry, {})
        if trace.may_return and self._entries[entry].policy == ACCEPT:
            return trace._replace(accepted_by=trace.accepted_by | {(entry.name, -1)})
        return trace

    def _follow(self, packet: Packet, chain: Chain, known: dict[str, Trace]) -> Trace:
        """Trace `packet` through `chain`, and follow both branches of each rule whose match is uncertain.

        The recursion ends, because the kernel does not allow loops between chains. `known` caches the results by chain.
        """
        accepted_by = set[tuple[str, int]]()
        passed = {chain.name: None}
        may_return = False
        for position, expressions in enumerate(self._rules(chain.family, chain.table, chain.name)):
            (code, target), is_certain = Rule(packet, partial(self._look_up, chain)).run(expressions)
            may_continue = code == CONTINUE
            if code in (JUMP, GOTO):
                if target not in known:
                    known[target] = self._follow(packet, chain._replace(name=target), known)
                accepted_by |= known[target].accepted_by
                passed |= dict.fromkeys(known[target].passed)
                may_continue = code == JUMP and known[target].may_return
                may_return |= code == GOTO and known[target].may_return
            elif code in (ACCEPT, QUEUE):
                accepted_by.add((chain.name, position))
            elif code not in (DROP, CONTINUE):
                may_return = True
            if is_certain and not may_continue:
                break
        else:
            may_return = True
        return Trace(frozenset(accepted_by), may_return, tuple(passed))

    def _look_up(self, chain: Chain, name: str, registers: Bytes) -> tuple[Match, bytes]:
        """Look up the key at the start of `registers` in the set `name`; see `Rule`."""
        length = self._key_length(chain.family, chain.table, name)
        key = bytes(byte for byte in registers[:length] if byte is not None)
        if len(key) < length:
            return None, b""
        data = self._reader.look_up(chain.family, chain.table, name, key)
        return data is not None, data or b""
