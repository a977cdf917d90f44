"""The configuration keys of the election "vrrp", which chooses the node that holds a group of virtual IPs by VRRP.

The docstrings of the classes and their fields are the text of the configuration reference.
"""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Address
from pathlib import Path
from typing import Literal

from attrs import field, frozen

from kubevip import Duration, GroupName, IPAddress, MemberName, Secret
from kubevip_election_vrrp._password import PASSWORD_BYTES, Password

#: The checksum variants. keepalived includes a pseudo-header. Before version 1.3.6 that header had the multicast
#: destination even for unicast.
Checksum = Literal["keepalived", "keepalived-1.3", "rfc9568"]

DEFAULT_PRIORITY = 100


@frozen(kw_only=True)
class MemberConfig:
    """A member is a machine that takes part in the VRRP election."""

    name: MemberName
    """The node name of the machine: its host name, with or without the domain."""
    priority: int | None = None
    """The VRRP priority of the machine, from 1 to 255. The machine with the highest priority is chosen as the holder.
    The default is the election's `priority`. If the group lists the machine in `prefer`, kubevip raises that default,
    and raises it most for the first machine in the list.
    """
    address: IPAddress | None = None
    """The machine's own IP address, from which it sends its advertisements. A machine also uses this address to find
    its own entry in `members`. Give an address for all members or for none. `unicast` needs the addresses.
    """

    def __attrs_post_init__(self) -> None:
        if self.priority is not None:
            _check_byte("priority", self.priority)

    def is_node(self, node_name: str) -> bool:
        """Return whether this member is the node of that name."""
        return self.name.lower() in (node_name.lower(), node_name.lower().partition(".")[0])

    def is_called(self, name: str) -> bool:
        """Return whether a name in `prefer` means this member. Either of the two names may lack the domain."""
        return self.is_node(name) or MemberConfig(name=name).is_node(self.name)


@frozen(kw_only=True)
class RouterConfig:
    """A virtual router is one VRRP ID on one network segment.

    The routers of one group change their state together, like a sync group in keepalived.
    """

    id: int = field(metadata={"is_compared": True})
    """The VRRP router ID, from 1 to 255, which keepalived calls `virtual_router_id`. No other virtual router on the
    segment may use the same ID.
    """
    interface: str = "auto"
    """The network interface on which this router sends and receives advertisements. `auto` chooses the interface of the
    first address that the advertisements list.
    """
    group: GroupName = ""
    """The name of the group whose holder this router elects. You can leave this key out if the election has only one
    group. Name the group for all routers or for none. The routers of one group change their state together, like a sync
    group in keepalived.
    """
    addresses: tuple[IPAddress, ...] = ()
    """The addresses that this router's advertisements list, at most 255. The addresses must be all IPv4 or all IPv6. By
    default the router lists the virtual IPs of its group. If the group has several routers, each router lists only the
    virtual IPs on its own interface.
    """
    peers: tuple[IPAddress, ...] = ()
    """Makes this router send its advertisements by unicast to these addresses, instead of by multicast. The list may
    include this machine's own address, which then becomes the source address.
    """

    def __attrs_post_init__(self) -> None:
        _check_byte("id", self.id)
        if len(self.addresses) > 255:
            raise ValueError(f"addresses: an advertisement lists 255 at most, not {len(self.addresses)}")
        if len({it.version for it in (*self.addresses, *self.peers)}) > 1:
            raise ValueError("addresses and peers of one router are all IPv4 or all IPv6; add a router for the others")


@frozen(kw_only=True)
class VrrpConfig:
    """The election `vrrp` uses the VRRP protocol, which needs only two machines and can run together with keepalived.

    VRRP has no quorum, so a network partition can cause a split brain, in which two nodes hold the same address.

    A configuration for two machines is `vrrp: {id: 51, members: [{name: lb1}, {name: lb2}]}`. To choose the holder,
    name it in the group's `prefer`. The key `id` is the VRRP router ID, and each group of virtual IPs needs its own ID.
    For several groups or network segments, list the IDs under `routers` instead.

    An edit of priorities, weights or the members' names takes effect without downtime, and an edit of `startupDelay`
    takes effect at the next start. Any other edit restarts the election.
    """

    id: int | None = field(default=None, metadata={"is_compared": True})
    """The VRRP router ID, from 1 to 255, which keepalived calls `virtual_router_id`. No other virtual router on the
    network segment may use the same ID. This key is required unless you use `routers`.
    """
    interface: str = "auto"
    """The network interface on which the node sends and receives advertisements. `auto` chooses the interface of the
    virtual IPs.
    """
    addresses: tuple[IPAddress, ...] = ()
    """The addresses that the advertisements list. A keepalived peer must list the same addresses. By default kubevip
    lists the group's IPv4 addresses, or its IPv6 addresses if it has no IPv4 address. kubevip lists at most 255 IPv4
    addresses or 90 IPv6 addresses.
    """
    peers: tuple[IPAddress, ...] = ()
    """Makes the node send its advertisements by unicast to these addresses, instead of by multicast or to the
    `members`. The list may include this machine's own address, so that all machines can use the same list.
    """
    routers: tuple[RouterConfig, ...] = ()
    """Several virtual routers, for several groups or network segments. Each entry has its own `id`, `interface`,
    `addresses` and `peers`, so you cannot also set these four keys beside `routers`.
    """
    members: tuple[MemberConfig, ...] = ()
    """The machines that take part, so that one configuration file can give each its own priority. There may be more
    than two. The list is optional. With exactly two members, a handover is faster, because the standby knows that no
    third machine competes.
    """
    priority: int = DEFAULT_PRIORITY
    """The VRRP priority of every machine that has no priority in `members`, from 1 to 255. A group's `prefer` raises it
    for the machines that it names. A standby with a high priority takes over sooner: it waits for
    (256 - priority) / 256 of an interval after the holder has stopped.
    """
    weight: int = 0
    """Makes the group's health checks change the node's priority, like `weight` in keepalived. The range is -253 to
    253. A positive weight is added while all checks pass, and a negative weight lowers the priority while a check
    fails. With a weight, a failed check moves the group only if another node then has a higher priority, and the
    group's `failBack` lets that node take over. With the default of 0, a failed check moves the group to any fit node.
    Other faults, such as a link that is down, do so whatever the weight is. A weight never changes a priority of 255.
    """
    unicast: bool = False
    """If true, the node sends its advertisements by unicast to the addresses in `members`, instead of by multicast.
    This key needs at least two members, each with an `address`.
    """
    version: int = 3
    """The VRRP version, 2 or 3. keepalived uses version 2 for IPv4 by default. IPv6 needs version 3, so in a list of
    `routers` the IPv6 routers always use version 3.
    """
    interval: Duration = field(default=Duration(1.0))
    """The time between advertisements. A lost holder is replaced after three to four intervals. With `version: 3`, you
    can give any multiple of 10 ms up to `40.95s`. With `version: 2`, you can give whole seconds up to `255s`, and all
    machines need the same interval. With an interval of 200 ms or less, kubevip uses real-time scheduling if it has
    permission.
    """
    password: Secret = field(default="", repr=False)
    """The password for VRRP version 2, which keepalived calls `auth_pass`. Only the first 8 bytes are used. The
    password gives no security, because every advertisement contains the password in plain text. By default there is no
    password.
    """
    password_file: Path | None = None
    """A file whose first line is the password for VRRP version 2. Use this key instead of `password`."""
    checksum: Checksum = "keepalived"
    """How the node computes the checksum of its advertisements, for version 3 over IPv4. Use `rfc9568` with hardware
    routers, and with a keepalived that has `v3_checksum_as_v2`. Use `keepalived-1.3` with a keepalived that has
    `old_unicast_checksum`. The node always accepts all three variants.
    """
    gateway: IPv4Address | Literal["auto"] | None = None
    """The IPv4 address of a neighbour that the node must be able to reach, or `auto` for the gateway of the default
    route. The node becomes unfit when this neighbour has not answered ARP for 3 seconds. This moves the virtual IP away
    from a node that is cut off from the network, but it does not prevent a split brain. By default no neighbour is
    tested.
    """
    startup_delay: Duration = field(default=Duration(0.0))
    """How long the node only listens after kubevip starts, and after its link has returned, from `0s` to `1h`. Use this
    key for bonds and switch ports that lose packets for a while after the link comes up. After a link has returned, the
    delay ends as soon as the node hears a peer, or three intervals (at least 1.5 seconds) after ARP or another packet
    shows that the port forwards. An edit of the configuration or an upgrade does not repeat the delay.
    """
    cluster: str = ""
    """This key has no effect, because VRRP advertisements carry no cluster name. Only `id` keeps clusters apart. The
    key is accepted because the top-level `cluster` is copied into every election that lists `members`.
    """

    def __attrs_post_init__(self) -> None:
        self._check_routers()
        self._check_version()
        _check_byte("priority", self.priority)
        if not -253 <= self.weight <= 253:
            raise ValueError(f"weight: {self.weight} is not between -253 and 253")
        if not 0 <= self.startup_delay <= 3600:
            raise ValueError(f"startupDelay: expected 0s-1h, got {self.startup_delay:g} s")
        duplicates = [name for name, count in Counter(it.name.lower() for it in self.members).items() if count > 1]
        if duplicates:
            raise ValueError(f"members: two are called {duplicates[0]}")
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
        return float(self.interval)

    @property
    def listen_seconds(self) -> float:
        """How long a node with a `startupDelay` listens: after the delay, a holder gets three intervals to be heard."""
        return self.startup_delay + 3 * self.interval_seconds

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
        return (
            f"{node_name} is not one of the members ({names}), so it has priority {self.priority}; use the host names"
        )

    def priority_of(self, member: MemberConfig | None, prefer: tuple[str, ...] = ()) -> int:
        """Return the priority of a member. If it has none of its own, its position in `prefer` raises the default."""
        if member is None:
            return self.priority
        if member.priority is not None:
            return member.priority
        position = next((index for index, name in enumerate(prefer) if member.is_called(name)), len(prefer))
        bonus = len(prefer) - position
        return min(self.priority + bonus, max(self.priority, 254))  # 255 is reserved for the address owner

    def priority_of_node(self, node_name: str, prefer: tuple[str, ...]) -> int:
        """Return the priority of a node. Without `members`, `prefer` is matched against the node's own name."""
        return self.priority_of(self.member(node_name) if self.members else MemberConfig(name=node_name), prefer)

    def read_password(self) -> Password:
        """Return the password, from the configuration or from its file.

        :raises OSError: when its file cannot be read.
        """
        # The entry module imports this one, and must stay light.
        from kubevip_keeper.secret_files import parse_secret, read_content

        if self.password_file is None:
            return Password(self.password.encode(), self.password.encode())
        content = read_content(self.password_file)
        text = parse_secret(content)
        saved = content.partition(b"\n")[0].strip()
        if saved[:PASSWORD_BYTES].endswith(b"\0"):  # as in UTF-16LE; no peer can expect that, because NUL is padding
            return Password(text, text)
        return Password(text, saved)


def _check_byte(key: str, value: int) -> None:
    if not 1 <= value <= 255:
        raise ValueError(f"{key}: {value} is not between 1 and 255")
