"""Tells `kubevip check` and `kubevip plan` what this plugin would do, and warns of settings that cause trouble.

There is a function for each of the announcers "bgp" and "route", which advertise virtual IPs, and for the election
"anycast". An `Outlook` has the facts that these functions need: the node's name, and the virtual IPs that it may hold.
"""

from __future__ import annotations

from base64 import b64decode
from functools import partial
from typing import TYPE_CHECKING

from kubevip import Description, Opening, Places, Severity
from kubevip.errors import AnnounceError
from kubevip.status import list_some
from kubevip_announce_bgp._advertisements import make_routes
from kubevip_announce_bgp._config import BgpOptions, WhenUnfit
from kubevip_announce_bgp._protocol.session import family_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import Outlook, Problem, VirtualIP
    from kubevip_announce_bgp._config import AnycastConfig, BgpConfig, PeerConfig, RouteConfig

#: A shorter BFD interval causes false alarms on a busy machine.
_SAFE_BFD_SECONDS = 0.05

_BFD_PORT = 3784  # RFC 5881
_MULTIHOP_BFD_PORT = 4784  # RFC 5883
#: How many prefixes a line names before it only counts the rest.
_NAMED_PREFIXES = 4


def describe_bgp(config: BgpConfig, outlook: Outlook) -> Description:
    """Say which routes go to which peer: "BGP 192.0.2.10/32 to rack1 (10.0.1.1, AS 65000, BFD 100 ms x 3)"."""
    peers = config.peers_of(outlook.node_name)
    problems = [problem for peer in peers.values() for problem in _check_peer(peer, config.peers.index(peer))]
    prefixes: dict[str, list[str]] = {name: [] for name in peers}
    known = {it.title for it in config.peers}
    groups = dict[str, str]()  # the group that announces each prefix
    cannot_hold: list[str] = []
    for vip in outlook.vips:
        try:
            routes = make_routes(vip)
        except AnnounceError as error:
            problems.append(vip.places.problem(str(error), "announce"))
            continue

        unknown = [name for it in routes for name in it.peers if name not in known]
        if unknown:
            message = f"there is no peer {unknown[0]!r} (peers: {', '.join(sorted(known)) or 'none'})"
            problems.append(vip.places.problem(message, "announce"))
            continue

        taken = [it.prefix for it in routes if groups.setdefault(it.prefix, vip.group) != vip.group]
        if taken:
            message = f"group {groups[taken[0]]} announces {taken[0]} already; put all its addresses into one group"
            problems.append(vip.places.problem(message, "announce"))
            continue

        family = family_of(routes[0].prefix)
        sent = [(name, it.prefix) for it in routes for name in it.peers or peers]
        sent = [(name, prefix) for name, prefix in sent if name in peers and family in peers[name].carried]
        for name, prefix in sent:
            prefixes[name].append(prefix)
        if not sent:
            cannot_hold.append(vip.name)
            message = f"{outlook.node_name} has no peer for {family} routes, so it cannot hold {vip.name}"
            problems.append(vip.places.problem(message, "announce", severity=Severity.WARNING))

    problems += _check_failover(config, outlook)
    lines = [f"BGP {_list(some)} to {_describe_peer(peers[name])}" for name, some in prefixes.items() if some]
    firewall = [text for peer in peers.values() for text in _describe_ports(peer)]
    openings = [opening for peer in peers.values() for opening in _find_openings(peer)]
    return Description(
        lines=tuple(lines),
        firewall=tuple(firewall),
        problems=tuple(problems),
        openings=tuple(openings),
        cannot_hold=tuple(cannot_hold),
    )


def describe_route(config: RouteConfig, outlook: Outlook) -> Description:
    """Say which routes go into the table: "table 198 += 192.0.2.10/32 (protocol 248)"."""
    prefixes = [f"{it.address}/{it.address.max_prefixlen}" for it in outlook.vips]
    return Description(lines=(f"table {config.table} += {_list(prefixes)} (protocol {config.protocol})",))


def describe_anycast(config: AnycastConfig, outlook: Outlook) -> Description:
    """Describe the election, and warn of an address that all nodes would answer for on one network segment."""
    effect = "stay with the worst preference" if config.when_unfit is WhenUnfit.DEMOTE else "are withdrawn"
    line = f"every fit node holds; an unfit node's routes {effect}; a drained one answers for {config.linger:g} s more"
    problems = [*filter(None, map(_check_interface, outlook.vips))]
    vip = next((it for it in outlook.vips if "route" in it.announcers), None)
    if config.when_unfit is WhenUnfit.DEMOTE and vip is not None:
        message = (
            f"a route in the kernel has no preference, so an unfit node keeps its clients of {vip.name}; "
            "set whenUnfit: withdraw"
        )
        problems.append(Places().problem(message, "whenUnfit", severity=Severity.WARNING))
    return Description(lines=(line,), problems=tuple(problems))


def _check_interface(vip: VirtualIP) -> Problem | None:
    if vip.interface != "auto" or "address" not in vip.announcers:
        return None
    message = f"every node will have {vip.address}, and nodes on one segment would refuse each other: set interface: lo"
    return vip.places.problem(message, "interface", severity=Severity.WARNING)


def _check_failover(config: BgpConfig, outlook: Outlook) -> Iterator[Problem]:
    """Recommend BFD if the MED of a new holder cannot override the route of a dead holder."""
    single = [it for it in outlook.vips if it.group not in outlook.groups_with_many_holders]
    without = [index for index, it in enumerate(config.peers) if it.bfd is None]
    routers = {it.ends for it in config.peers if it.nodes or it.node_selector}
    has_own_med = any(
        isinstance(it, BgpOptions) and it.med is not None for vip in single for it in vip.options.values()
    )
    if single and without and (len(routers) > 1 or has_own_med):
        why = (
            "its own `med` does not override the route of a former holder"
            if has_own_med
            else "a MED does not pass from one rack to another"
        )
        message = (
            f"{single[0].name} has one holder, and {why}: after a power cut its clients wait for the hold time; "
            "add `bfd: {}`"
        )
        yield Places().problem(message, "peers", without[0], severity=Severity.WARNING)


def _check_peer(peer: PeerConfig, index: int) -> Iterator[Problem]:
    from kubevip_announce_bgp._control.peers import read_password
    from kubevip_keeper.secret_files import to_utf8

    try:
        password = b64decode(read_password(peer))
    except AnnounceError as error:
        yield Places().problem(str(error), "peers", index, "passwordFile")
    else:
        if peer.password_file is not None and to_utf8(password) != password:
            message = (
                "the file's byte-order mark counts as a part of the password; "
                "save it as UTF-8 without the mark, unless the router's password has the mark too"
            )
            yield Places().problem(message, "peers", index, "passwordFile", severity=Severity.WARNING)
    if peer.bfd is not None and peer.bfd.passive and (peer.multihop or 1) == 1:
        message = "it has no effect over one hop, where both sides have to begin (RFC 5881)"
        yield Places().problem(message, "peers", index, "bfd", "passive", severity=Severity.WARNING)
    if peer.bfd is not None and min(peer.bfd.interval, peer.bfd.receive_interval or 1) < _SAFE_BFD_SECONDS:
        message = "below 50 ms a busy machine misses packets of BFD, and the router drops all its routes"
        yield Places().problem(message, "peers", index, "bfd", severity=Severity.WARNING)


def _describe_peer(peer: PeerConfig) -> str:
    facts = [_describe_router(peer), f"AS {peer.asn}"]
    if peer.password or peer.password_file is not None:
        facts.append("MD5")
    if peer.bfd is not None:
        facts.append(f"BFD {1000 * peer.bfd.interval:g} ms x {peer.bfd.multiplier}")
    return f"{peer.title} ({', '.join(facts)})"


def _describe_ports(peer: PeerConfig) -> Iterator[str]:
    """Yield the text about a peer's ports. An `Opening` cannot describe the outgoing BGP connection."""
    if not peer.passive:
        yield f"out {peer.port}/tcp to {_describe_router(peer)}"
    for opening in _find_openings(peer):
        yield opening.describe()


def _find_openings(peer: PeerConfig) -> Iterator[Opening]:
    """Yield the packets from a peer that the node's firewall has to allow."""
    sources = () if peer.address is None else (peer.address,)
    from_router = partial(Opening, sources=sources, senders=_describe_router(peer), device=peer.interface)
    if peer.passive:
        yield from_router(purpose="BGP", port=peer.port)
    if peer.bfd is not None:
        is_multihop = (peer.multihop or 1) > 1
        yield from_router(purpose="BFD", protocol="udp", port=_MULTIHOP_BFD_PORT if is_multihop else _BFD_PORT)


def _describe_router(peer: PeerConfig) -> str:
    return str(peer.address or f"the neighbour on {peer.interface}")


def _list(prefixes: Sequence[str]) -> str:
    return list_some([*dict.fromkeys(prefixes)], _NAMED_PREFIXES)
