"""Builds the nftables tables of two firewall features, as lists of netlink changes. No I/O.

- `egress` rewrites the source address of selected outgoing connections, so that a Pod connects from its virtual IP.
- `port-filter` drops new connections to a virtual IP except at its open ports, for example all but tcp/443. It can also
  limit ARP answers to some interfaces, and reset connections that began on another node before a failover.

kubevip runs each feature as an agent, which writes these changes to the kernel. A rule is a concatenation of encoded
expressions. It reads from left to right, and ends at the first test that fails.

Every `inet` table has the set `alive`, with one element that expires. The rules have no effect without that element. So
the table of a killed or hung process does no harm for long, and neither does a saved copy. An order, which is a control
packet on `lo`, renews the element without a transaction (`kubevip_netfilter.nftables_orders`). The `arp` table needs no
such set, because it only suppresses answers for addresses that disappear with the process.
"""

from __future__ import annotations

import struct
from collections import Counter
from typing import TYPE_CHECKING

from kubevip_firewall._config import DEVICE_NAME_BYTES, read_port
from kubevip_netfilter import nftables as nft
from kubevip_netfilter import nftables_sets as sets
from kubevip_netfilter import translation as to
from kubevip_netfilter import uapi
from kubevip_netfilter.netlink import attribute, attributes_of
from kubevip_netfilter.nftables_orders import is_order
from kubevip_netfilter.translation import FAMILIES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from ipaddress import IPv4Address, IPv4Network, IPv6Network

    from kubevip import IPAddress
    from kubevip_firewall._config import EgressConfig, EgressRule, PortFilterConfig
    from kubevip_netfilter.nftables import Change
    from kubevip_netfilter.nftables_sets import Sizes

#: How long the rules work after the last renewal.
ALIVE_SECONDS = 10

_NF_INET_PRE_ROUTING = 0
_NF_INET_LOCAL_IN = 1
_NF_INET_FORWARD = 2
_NF_INET_LOCAL_OUT = 3
_NF_INET_POST_ROUTING = 4
#: After connection tracking, and before the translations of kube-proxy and of network plugins, at -100.
_BEFORE_NAT_PRIORITY = -150
#: Before the filters of kube-proxy and of network plugins, at 0 and -110.
_RESET_PRIORITY = -150
#: Before connection tracking, and before any firewall.
_ORDERS_PRIORITY = -400
#: Before the masquerading of kube-proxy and of network plugins, at 100: the first chain that translates decides.
_EGRESS_PRIORITY = 90
_TYPE_TRANSPORT = 12
_TYPE_PORT = 13
_NF_ARP_IN = 0
_META_IIFNAME = 6
# offsets for Ethernet and IPv4 (RFC 826)
_ARP_REQUEST = b"\0\1"
_ARP_OPERATION = 6
_ARP_TARGET = 24
# RFC 9293 3.1
_TCP = b"\x06"
_TCP_FLAGS = 13
_SYN = b"\x02"
#: The protocol number of ICMP and the type of an echo request, by IP version (RFC 792, RFC 4443 4.1).
_ECHO_REQUESTS = {4: (b"\x01", b"\x08"), 6: (b"\x3a", b"\x80")}
_ALIVE = struct.pack("=I", 1)


def take_orders(table: str, secret: bytes) -> list[Change]:
    """Return the changes that add the chain which renews `alive` at each order that carries `secret`."""
    renews = is_order(nft.INET, secret) + nft.constant(1) + sets.change_set(sets.UPDATE, "alive")
    hooked = nft.hook("filter", _NF_INET_LOCAL_OUT, _ORDERS_PRIORITY)
    return nft.add_chain(nft.INET, table, "orders", [renews + nft.verdict(nft.DROP)], hooked)


def sizes_of(changes: Iterable[Change]) -> Sizes:
    """Return how many elements the changes that fill a table give each set."""
    sizes = Counter[tuple[int, str]]()
    for change in changes:
        if change.kind == nft.NEWSETELEM:
            found = attributes_of(change.attributes, 0)
            set_name = found[uapi.NFTA_SET_ELEM_LIST_SET][:-1].decode()
            keys = list(nft.keys_of(found[uapi.NFTA_SET_ELEM_LIST_ELEMENTS]))
            sizes[change.family, set_name] += len(keys)
    return sizes


def egress_table(table: str, config: EgressConfig) -> list[Change]:
    """Return the changes that fill the table of the agent `egress`; none if it has no rules."""
    if not config.rules:
        return []
    changes = _alive_set(table)
    inside = [_goes_to(network) + nft.verdict(nft.ACCEPT) for network in config.cluster]
    # DNAT has already given a connection to a Service its Pod's address, which may be in any network.
    changes += nft.add_chain(nft.INET, table, "inside", [to.is_translated() + nft.verdict(nft.ACCEPT), *inside])
    # A Pod in the host's network has the node's address, and the node's own connections must keep that.
    dispatch = [_is_from_this_host() + nft.verdict(nft.ACCEPT)]
    for position, rule in enumerate(config.rules):
        chain = f"rule{position}"
        changes += nft.add_chain(nft.INET, table, chain, _egress_rules(rule))
        dispatch += (_comes_from(source) + nft.verdict(nft.JUMP, chain) for source in rule.sources)
    return changes + _guarded_chains(table, dispatch, nft.hook("nat", _NF_INET_POST_ROUTING, _EGRESS_PRIORITY))


def port_filter_table(table: str, config: PortFilterConfig) -> list[Change]:
    """Return the changes that fill the table of the agent `port-filter`; none if it has no addresses."""
    if not config.open and not config.devices and not config.reset_unknown:
        return []
    changes = _alive_set(table) + _arp_table(table, config.devices)
    rules = list[bytes]()
    early_rules = list[bytes]()
    for version, family in FAMILIES.items():
        changes += _port_sets(table, config, version)
        if config.allow_ping:
            rules.append(_is_ping(version) + nft.verdict(nft.ACCEPT))
        rules += _port_rules(version)
        # These addresses are also filtered before destination NAT, which closes their NodePorts and hostPorts.
        before_nat = sorted({it.packed for it in config.before_nat if it.version == version})
        if before_nat:
            changes += _set(table, f"early{version}", family.kind, family.size, before_nat)
            is_listed = nft.load(nft.NETWORK, family.destination, family.size) + nft.is_in(f"early{version}")
            early_rules.append(to.is_ip(version) + is_listed + _goto_rules_if_alive())

    changes += _guarded_chains(table, rules, nft.hook("filter", _NF_INET_LOCAL_IN, 0))
    if early_rules:
        hooked = nft.hook("filter", _NF_INET_PRE_ROUTING, _BEFORE_NAT_PRIORITY)
        changes += nft.add_chain(nft.INET, table, "early", early_rules, hooked)
    return changes + _reset_chain(table, config.reset_unknown)


def _port_sets(table: str, config: PortFilterConfig, version: int) -> list[Change]:
    """Return the changes that create the set of filtered addresses and the set of open ports, for one IP version."""
    family = FAMILIES[version]
    opened = {address.packed: ports for address, ports in config.open.items() if address.version == version}
    keys = {
        to.words(bytes([transport]), port.to_bytes(2, "big"), packed)
        for packed, ports in opened.items()
        for transport, port in map(read_port, ports)
    }
    key_type = to.type_of((_TYPE_TRANSPORT, _TYPE_PORT, family.kind))
    return [
        *_set(table, f"addresses{version}", family.kind, family.size, list(opened)),
        *_set(table, f"open{version}", key_type, 8 + family.size, sorted(keys)),
    ]


def _port_rules(version: int) -> list[bytes]:
    """Return the rules that accept packets to open ports, and drop other connections to the filtered addresses."""
    family = FAMILIES[version]
    is_open = to.load_meta(0, nft.META_L4PROTO) + to.load_payload(1, nft.TRANSPORT, 2, 2)
    is_open += to.load_payload(2, nft.NETWORK, family.destination, family.size) + to.is_in(f"open{version}")
    is_filtered = nft.load(nft.NETWORK, family.destination, family.size) + nft.is_in(f"addresses{version}")
    return [
        to.is_ip(version) + is_open + nft.verdict(nft.ACCEPT),
        # Only new connections are dropped, so that neighbour discovery and ICMP errors pass.
        to.is_ip(version) + is_filtered + to.is_new() + nft.verdict(nft.DROP),
    ]


def _is_ping(version: int) -> bytes:
    """End the rule unless the packet is an echo request."""
    protocol, kind = _ECHO_REQUESTS[version]
    return (
        to.is_ip(version) + nft.meta_is(nft.META_L4PROTO, protocol) + nft.load(nft.TRANSPORT, 0, 1) + nft.equals(kind)
    )


def _reset_chain(table: str, addresses: Sequence[IPAddress]) -> list[Change]:
    """Return the changes that reset the connections which another node translated before a failover of `addresses`.

    Connection tracking treats their next segment as a new connection, and kube-proxy may send it to a Pod on the dead
    node, so the client would wait forever. The rule sees only forwarded packets after destination NAT. So it does not
    affect direct server return, IPVS, or the sockets of this machine.
    """
    changes = list["Change"]()
    rules = list[bytes]()
    lacks_syn = nft.meta_is(nft.META_L4PROTO, _TCP) + nft.load(nft.TRANSPORT, _TCP_FLAGS, 1)
    lacks_syn += _bitwise_and(_SYN) + nft.equals(b"\0")
    for version, family in FAMILIES.items():
        if listed := sorted({it.packed for it in addresses if it.version == version}):
            changes += _set(table, f"reset{version}", family.kind, family.size, listed)
            is_listed = (
                to.is_ip(version) + to.load_original(0, to.CT_DESTINATION[version]) + to.is_in(f"reset{version}")
            )
            rules.append(
                to.is_new() + to.is_translated() + lacks_syn + is_listed + _is_alive() + to.reject(is_tcp=True)
            )
    hooked = nft.hook("filter", _NF_INET_FORWARD, _RESET_PRIORITY)
    return changes and changes + nft.add_chain(nft.INET, table, "resets", rules, hooked)


def _arp_table(table: str, devices: Mapping[IPv4Address, tuple[str, ...]]) -> list[Change]:
    """Return the changes that drop ARP requests on other interfaces; addresses with the same interfaces share a set."""
    by_devices: dict[tuple[str, ...], list[bytes]] = {}
    for address, names in devices.items():
        by_devices.setdefault(names, []).append(address.packed)
    changes = list["Change"]()
    # This rule disables the chain in a copy of the table that was saved and loaded again with nft(8).
    rules = [sets.ACCEPT_IN_A_COPY]
    for number, (names, addresses) in enumerate(by_devices.items()):
        changes += _set(table, f"addresses{number}", FAMILIES[4].kind, 4, addresses, family=nft.ARP)
        is_request = nft.load(nft.NETWORK, _ARP_OPERATION, 2) + nft.equals(_ARP_REQUEST)
        is_request += nft.load(nft.NETWORK, _ARP_TARGET, 4) + nft.is_in(f"addresses{number}")
        for name in names:
            is_named = nft.meta_is(_META_IIFNAME, name.encode().ljust(DEVICE_NAME_BYTES, b"\0"))
            rules.append(is_request + is_named + nft.verdict(nft.ACCEPT))
        rules.append(is_request + nft.verdict(nft.DROP))
    return changes and changes + nft.add_chain(nft.ARP, table, "input", rules, nft.hook("filter", _NF_ARP_IN, 0))


def _egress_rules(rule: EgressRule) -> Iterator[bytes]:
    """Yield the nftables rules of one egress rule: skip the excluded destinations, then apply source NAT."""
    if not rule.internal:
        yield nft.verdict(nft.JUMP, "inside")
    for network in rule.denied:
        yield _goes_to(network) + nft.verdict(nft.RETURN)
    networks = [_goes_to(it) for it in rule.allowed] or [b""]
    ports = [_goes_to_port(*read_port(it)) for it in rule.ports] or [b""]
    source = nft.expression(
        "immediate",
        nft.number(uapi.NFTA_IMMEDIATE_DREG, uapi.NFT_REG_1),
        nft.nested(uapi.NFTA_IMMEDIATE_DATA, attribute(uapi.NFTA_DATA_VALUE, rule.address.packed)),
    )
    protocol = FAMILIES[rule.address.version].protocol
    source += nft.expression(
        "nat",
        nft.number(uapi.NFTA_NAT_TYPE, uapi.NFT_NAT_SNAT),
        nft.number(uapi.NFTA_NAT_FAMILY, protocol),
        nft.number(uapi.NFTA_NAT_REG_ADDR_MIN, uapi.NFT_REG_1),
    )
    yield from (network + port + source for network in networks for port in ports)


def _is_from_this_host() -> bytes:
    """End the rule unless the source is a local address (`fib saddr type local`)."""
    looked_up = nft.expression(
        "fib",
        nft.number(uapi.NFTA_FIB_DREG, uapi.NFT_REG_1),
        nft.number(uapi.NFTA_FIB_RESULT, uapi.NFT_FIB_RESULT_ADDRTYPE),
        nft.number(uapi.NFTA_FIB_FLAGS, uapi.NFTA_FIB_F_SADDR),
    )
    return looked_up + nft.equals(struct.pack("=I", uapi.RTN_LOCAL))


def _comes_from(address: IPAddress) -> bytes:
    version = address.version
    family = FAMILIES[address.version]
    return to.is_ip(version) + nft.load(nft.NETWORK, family.source, family.size) + nft.equals(address.packed)


def _goes_to(network: IPv4Network | IPv6Network) -> bytes:
    """End the rule unless the destination is in `network`."""
    family = FAMILIES[network.version]
    masked = nft.load(nft.NETWORK, family.destination, family.size) + _bitwise_and(network.netmask.packed)
    return to.is_ip(network.version) + masked + nft.equals(network.network_address.packed)


def _bitwise_and(mask: bytes) -> bytes:
    """Clear the bits of the loaded value that are not in `mask`."""
    return nft.expression(
        "bitwise",
        nft.number(uapi.NFTA_BITWISE_SREG, uapi.NFT_REG_1),
        nft.number(uapi.NFTA_BITWISE_DREG, uapi.NFT_REG_1),
        nft.number(uapi.NFTA_BITWISE_LEN, len(mask)),
        nft.nested(uapi.NFTA_BITWISE_MASK, attribute(uapi.NFTA_DATA_VALUE, mask)),
        nft.nested(uapi.NFTA_BITWISE_XOR, attribute(uapi.NFTA_DATA_VALUE, bytes(len(mask)))),
    )


def _goes_to_port(transport: int, port: int) -> bytes:
    is_transport = nft.meta_is(nft.META_L4PROTO, bytes([transport]))
    return is_transport + nft.load(nft.TRANSPORT, 2, 2) + nft.equals(port.to_bytes(2, "big"))


def _alive_set(table: str) -> list[Change]:
    """Return the changes that create the set `alive` with its one expiring element."""
    return _set(table, "alive", nft.TYPE_MARK, 4, [_ALIVE], sets.DYNAMIC, sets.lasting(ALIVE_SECONDS * 1000))


def _is_alive() -> bytes:
    return nft.constant(1) + nft.is_in("alive")


def _goto_rules_if_alive() -> bytes:
    return _is_alive() + nft.verdict(nft.GOTO, "rules")


def _guarded_chains(table: str, rules: Iterable[bytes], hooked: bytes) -> list[Change]:
    """Return the chain `rules`, and the base chain that leads there while the table is alive."""
    return [
        *nft.add_chain(nft.INET, table, "rules", rules),
        *nft.add_chain(nft.INET, table, "entry", [_goto_rules_if_alive()], hooked),
    ]


def _set(
    table: str,
    name: str,
    kind: int,
    size: int,
    keys: Sequence[bytes],
    flags: int = 0,
    more: bytes = b"",
    *,
    family: int = nft.INET,
) -> list[Change]:
    """Return the changes that create a set and fill it with `keys`. `kind` and `size` describe one key."""
    elements = nft.change_elements(nft.NEWSETELEM, family, table, name, [nft.element(key) for key in keys])
    return [sets.add_set(family, table, name, kind, size, flags, more), *elements]
