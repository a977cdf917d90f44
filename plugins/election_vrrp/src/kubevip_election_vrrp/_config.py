"""The keys of the election "vrrp"."""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Address
from pathlib import Path
from typing import Literal

from attrs import field, frozen

from kubevip import Duration, GroupName, IPAddress, MemberName, Secret

#: The checksum variants. keepalived includes a pseudo-header. Before version 1.3.6 that header had the multicast
#: destination even for unicast.
Checksum = Literal["keepalived", "keepalived-1.3", "rfc9568"]

PASSWORD_BYTES = 8  # RFC 3768 5.3.10


@frozen(kw_only=True)
class MemberConfig:
    """A machine that takes part."""

    name: MemberName
    """Its node name: the host name, with or without the domain."""
    priority: int | None = None
    """1-255; the highest holds. None: the election's `priority`."""
    address: IPAddress | None = None
    """The source of its advertisements. Needed for `unicast`; a machine also knows itself by it."""

    def __attrs_post_init__(self) -> None:
        if self.priority is not None:
            _check_byte("priority", self.priority)

    def is_node(self, node_name: str) -> bool:
        """Return whether this member is the node of that name."""
        return self.name.lower() in (node_name.lower(), node_name.lower().partition(".")[0])


@frozen(kw_only=True)
class RouterConfig:
    """A virtual router: one ID on one segment. Routers of one group change their state together."""

    id: int
    """1-255; keepalived's `virtual_router_id`."""
    interface: str = "auto"
    """The interface for advertisements; `auto`: that of the first listed address."""
    group: GroupName = ""
    """The group that it elects for; empty: the election's only group."""
    addresses: tuple[IPAddress, ...] = ()
    """The addresses that advertisements list. Empty: those of the group, and of several routers those on its
    interface."""
    peers: tuple[IPAddress, ...] = ()
    """Send unicast to these addresses. The list may have this machine's own, which is then the source."""

    def __attrs_post_init__(self) -> None:
        _check_byte("id", self.id)
        if len(self.addresses) > 255:
            raise ValueError(f"addresses: an advert lists 255 at most, not {len(self.addresses)}")
        if len({it.version for it in (*self.addresses, *self.peers)}) > 1:
            raise ValueError("addresses and peers of one router are all IPv4 or all IPv6; add a router for the others")


@frozen(kw_only=True)
class VrrpConfig:
    """`elections: {vrrp: {id: 51, members: [{name: lb1, priority: 150}, {name: lb2}]}}`."""

    id: int | None = None
    """The ID of the only router, which no other cluster of the segment may use."""
    interface: str = "auto"
    """As in `routers`, for the only router."""
    addresses: tuple[IPAddress, ...] = ()
    """As in `routers`, for the only router."""
    peers: tuple[IPAddress, ...] = ()
    """As in `routers`, for the only router."""
    routers: tuple[RouterConfig, ...] = ()
    """Several routers. Use this instead of the four keys above."""
    members: tuple[MemberConfig, ...] = ()
    """The machines, so that one file serves all of them."""
    priority: int = 100
    """The priority of a machine for which `members` names none."""
    weight: int = 0
    """keepalived's arithmetic: added to the priority while the group's checks pass, or if negative while one fails.
    0: a failed check gives the group to any fit node, as all other faults do. A check may have a weight of its own."""
    unicast: bool = False
    """Send to the addresses of `members`, not by multicast."""
    version: int = 3
    """2 or 3. keepalived speaks 2 over IPv4 by default. Of several routers, those of IPv6 always speak 3."""
    interval: Duration | None = None
    """Between advertisements; a lost holder is replaced after three to four. None: 100 ms, or 1 s with version 2."""
    password: Secret = field(default="", repr=False)
    """Version 2: keepalived's `auth_pass`. Every advertisement shows it, so it only keeps clusters apart."""
    password_file: Path | None = None
    """A file whose first line is that password."""
    checksum: Checksum = "keepalived"
    """Version 3 over IPv4: the kind that is sent. All kinds are accepted."""
    gateway: IPv4Address | Literal["auto"] | None = None
    """A node is unfit while this neighbour answers no ARP; `auto`: the gateway of the default route."""
    startup_delay: Duration = field(default=Duration(0.0))
    """How long after its start kubevip only listens: for links that lose packets for a while after a boot."""
    cluster: str = ""
    """The file's `cluster`. VRRP has no field for it: only `id` keeps clusters apart."""

    def __attrs_post_init__(self) -> None:
        self._check_routers()
        self._check_version()
        _check_byte("priority", self.priority)
        if not -253 <= self.weight <= 253:
            raise ValueError(f"weight: {self.weight} is not between -253 and 253")
        if not 0 <= self.startup_delay <= 3600:
            raise ValueError(f"startupDelay: expected 0s-1h, got {self.startup_delay:g} s")
        if twice := [name for name, count in Counter(it.name.lower() for it in self.members).items() if count > 1]:
            raise ValueError(f"members: two are called {twice[0]}")
        if len({it.address is None for it in self.members}) > 1:
            raise ValueError("members: give all of them an address, or none")
        if self.unicast and (len(self.members) < 2 or self.members[0].address is None):
            raise ValueError("unicast: list the members, each with its address")

    def _check_routers(self) -> None:
        if self.routers and (self.id is not None or self.interface != "auto" or self.addresses or self.peers):
            raise ValueError("routers: move id, interface, addresses and peers into its entries")
        if not self.all_routers:
            raise ValueError("id: required; choose a number of 1-255 that no other VRRP router of the segment has")
        if len({bool(it.group) for it in self.routers}) > 1:
            raise ValueError("routers: name the group of all routers, or of none")
        if len({(it.id, it.interface, it.addresses[:1]) for it in self.routers}) < len(self.routers):
            raise ValueError("routers: two have the same id and interface")

    def _check_version(self) -> None:
        seconds = self.interval_seconds
        if self.version not in (2, 3):
            raise ValueError(f"version: expected 2 or 3, got {self.version}")
        if self.version == 2 and not (1 <= seconds <= 255 and seconds % 1 == 0):
            raise ValueError(f"interval: version 2 takes whole seconds from 1 to 255, not {seconds:g} s")
        if self.version == 3 and not (0.01 <= seconds <= 40.95 and abs(seconds - round(seconds, 2)) < 1e-9):
            raise ValueError(f"interval: version 3 takes steps of 10 ms up to 40.95 s, not {seconds:g} s")
        if self.password and self.password_file is not None:
            raise ValueError("password: either this or passwordFile")
        if self.version == 3 and (self.password or self.password_file is not None):
            raise ValueError("version: only version 2 has a password; set `version: 2`, or remove the password")

    @property
    def interval_seconds(self) -> float:
        """The time between advertisements."""
        if self.interval is not None:
            return float(self.interval)
        return 1.0 if self.version == 2 else 0.1

    @property
    def all_routers(self) -> tuple[RouterConfig, ...]:
        """The routers, in whichever form they were written."""
        if self.id is None:
            return self.routers
        return (RouterConfig(id=self.id, interface=self.interface, addresses=self.addresses, peers=self.peers),)

    def routers_of(self, group: str) -> tuple[RouterConfig, ...]:
        """Return the routers that elect for a group."""
        return tuple(it for it in self.all_routers if it.group in ("", group))

    def member(self, node_name: str) -> MemberConfig | None:
        """Return the entry of a node, if `members` has one."""
        return next((it for it in self.members if it.is_node(node_name)), None)

    def explain_non_member(self, node_name: str) -> str:
        """Return a warning for a node that `members` should list and does not; else ""."""
        if not self.members or self.member(node_name) is not None:
            return ""
        names = ", ".join(it.name for it in self.members)
        return f"{node_name} is none of the members ({names}), so it has priority {self.priority}; use the host names"

    def priority_of(self, member: MemberConfig | None, prefer: tuple[str, ...] = ()) -> int:
        """Return the priority of a member. If it has none of its own, its position in `prefer` raises the default."""
        if member is not None and member.priority is not None:
            return member.priority
        if member is not None and member.name in prefer:
            return min(self.priority + len(prefer) - prefer.index(member.name), max(self.priority, 254))
        return self.priority

    def read_password(self) -> bytes:
        """Return the whole password; b"" if there is none.

        :raises OSError: when its file cannot be read.
        """
        if self.password_file is None:
            return self.password.encode()
        with self.password_file.open("rb") as file:
            return file.readline(1024).strip()


def _check_byte(key: str, value: int) -> None:
    if not 1 <= value <= 255:
        raise ValueError(f"{key}: {value} is not between 1 and 255")
