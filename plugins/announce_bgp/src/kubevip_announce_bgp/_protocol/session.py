"""One BGP session as this node runs it, with every address known, and its form in ExaBGP's configuration."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from kubevip_announce_bgp._protocol.bfd import BfdSettings

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence


class Session(NamedTuple):
    """The settings of a session. `asn` None accepts any AS. `password` is base64. `next_hops` is keyed by family."""

    name: str
    address: str
    source: str
    local_asn: int
    asn: int | None
    router_id: str
    next_hops: Mapping[str, str]
    interface: str = ""
    port: int = 179
    is_passive: bool = False
    ttl: int = 1
    hold_seconds: int = 30
    restart_seconds: int = 0
    password: str = ""
    bfd: BfdSettings | None = None
    minimum_ttl: int = 0

    def __repr__(self) -> str:
        """Leave out the password."""
        return f"<Session {self.name} {self.source} to {self.address}>"

    @property
    def selector(self) -> str:
        """The words that direct a command of ExaBGP to this session."""
        return f"neighbor {self.address} local-ip {self.source}"

    @property
    def connection(self) -> Session:
        """The settings that belong to the TCP connection and its OPEN message. The others can change while it is up."""
        return self._replace(name="", bfd=None, next_hops={name: family_of(it) for name, it in self.next_hops.items()})

    @property
    def has_extended_next_hop(self) -> bool:
        """Whether IPv4 routes get an IPv6 next hop (RFC 8950)."""
        return ":" in self.next_hops.get("ipv4", "")


def write_session(session: Session) -> Sequence[object]:
    """Return a session as a JSON array; without `minimum_ttl` if that is off, since older versions refuse it."""
    return session if session.minimum_ttl else session[:-1]


def read_session(fields: Sequence[Any]) -> Session:  # Any: JSON
    """Return the session that was written as a JSON array."""
    session = Session(*fields)
    return session._replace(bfd=None if session.bfd is None else BfdSettings(*session.bfd))


def family_of(prefix: str) -> str:
    """Return "ipv4" or "ipv6" for an address or a prefix."""
    return "ipv6" if ":" in prefix else "ipv4"


def write_configuration(python: str, sessions: Iterable[Session]) -> str:
    """Return ExaBGP's configuration: the worker, which `python` runs, and the sessions."""
    worker = f'process worker {{\n run "{python}" -P -m kubevip_announce_bgp._worker.speaker;\n encoder json;\n}}\n'
    return worker + "".join(map(_write_neighbor, sessions))


def _write_neighbor(session: Session) -> str:
    """Write one neighbor. ExaBGP keeps no routes of it: the worker sends the newest ones when the session is up."""
    families = {*session.next_hops, "ipv6"} if session.has_extended_next_hop else set(session.next_hops)
    lines = [
        f"router-id {session.router_id};",
        f"local-address {session.source};",
        f"local-as {session.local_asn};",
        f"peer-as {session.asn or 'auto'};",
        f"hold-time {session.hold_seconds};",
        f"outgoing-ttl {session.ttl};",
        f"passive true;\n listen {session.port};" if session.is_passive else f"connect {session.port};",
        "adj-rib-in false;",
        "adj-rib-out false;",
        "manual-eor true;",
        "family {",
        *(f"{family} unicast;" for family in sorted(families)),
        "}",
        "capability {",
        f"graceful-restart {session.restart_seconds or 'disable'};",
        "route-refresh enable;",
        "}",
        "api {\n processes [ worker ];\n neighbor-changes;\n negotiated;\n fsm;",
        "receive {\n packets;\n refresh;\n }",  # not `parsed`, with which ExaBGP would decode every UPDATE
        "}",
    ]
    if session.minimum_ttl:
        lines.append(f"incoming-ttl {session.minimum_ttl};")
    if session.has_extended_next_hop:
        lines.append("nexthop {\n ipv4 unicast ipv6;\n }")
    if session.interface:
        lines.append(f'source-interface "{session.interface}";')
    if session.password:
        lines.append(f'md5-password "{session.password}";\n md5-base64 true;')
    return f"neighbor {session.address} {{\n " + "\n ".join(lines) + "\n}\n"
