"""The lab's network: hosts on one switch, and the faults that can be injected into their links.

The switch is a bridge in the namespace of the process that builds it. That process must be the first process of a
sandbox (`sandbox.call`), so that it cannot touch the machine's own interfaces. Each host is an unnamed network
namespace that an open descriptor keeps alive. A veth pair connects it to the bridge: the host's end is called `e0`, and
the switch's end has the host's name.
"""

from __future__ import annotations

import errno
import os
import socket
import time
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import define, evolve, field
from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError
from pyroute2.nftables.main import NFTables

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_lab._network.host import DEVICE, IPV6_SUBNET, SECOND_DEVICE, Host

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable

SUBNET = IPv4Network("10.77.0.0/16")

# Fixed sysctls make the hosts behave the same on every distribution. The probers need many ports for their short-lived
# connections.
_SETTINGS = {
    "ipv4/tcp_congestion_control": "reno",
    "ipv4/ip_local_port_range": "1024 65500",
    "ipv4/tcp_max_syn_backlog": "65536",
    "ipv4/tcp_tw_reuse": "1",
    "ipv4/conf/all/send_redirects": "0",
    "ipv4/conf/default/send_redirects": "0",
    "ipv4/conf/all/rp_filter": "0",
    "ipv4/conf/default/rp_filter": "0",
}

_ETH_P_ARP = 0x0806
_IFA_F_NODAD = 0x02  # linux/if_addr.h: skip duplicate address detection
_NUD_PERMANENT = 0x80  # linux/neighbour.h
_LINK_UP_SECONDS = 30
_BRIDGE = "switch"
_SECOND_BRIDGE = "switch2"
_TABLE = "lab"
_NFPROTO_UNSPEC = 0
_NFPROTO_INET = 1
_NFPROTO_BRIDGE = 7
_META_IIFNAME = 6
_META_OIFNAME = 7
_NF_DROP = 0
_NF_ACCEPT = 1
_VERDICT_REGISTER = 0
_REGISTER_1 = 1
_EQUAL = 0
_IFNAMSIZ = 16


@define
class Network:
    """Hosts on a switch. Made by `open_network`."""

    hosts: dict[str, Host] = field(factory=dict[str, Host])
    _route: Any = None  # pyroute2 is untyped
    _bridge: int = 0

    def add_host(self, name: str, address: IPv4Address) -> Host:
        """Add a host with `address` in the lab's subnet; its link is up."""
        if address not in SUBNET or name in self.hosts:
            raise ValueError(f"host {name} with {address}: not a new host of {SUBNET}")
        mac = "02:00:" + ":".join(f"{octet:02x}" for octet in address.packed)
        host = Host(name=name, address=address, mac=mac, namespace=_new_namespace())
        self.plug(host)
        return host

    def plug(self, host: Host) -> None:
        """Create a host's interface, with the addresses that `host` names; its link is up."""
        with _translate_errors(f"add host {host.name}"):
            peer = {"ifname": DEVICE, "net_ns_fd": host.namespace, "address": host.mac}
            self._route.link("add", ifname=host.name, kind="veth", peer=peer)
            self._route.link("set", index=self._port(host.name), master=self._bridge, state="up")
            with host.netlink() as inside:
                _apply(_SETTINGS)
                device = inside.link_lookup(ifname=DEVICE)[0]
                inside.addr("add", index=device, address=str(host.address), prefixlen=SUBNET.prefixlen)
                inside.link("set", index=device, state="up")
                inside.link("set", index=inside.link_lookup(ifname="lo")[0], state="up")
            self._wait_until_up(host.name)
        self.hosts[host.name] = host

    def change_address(self, name: str, address: IPv4Address) -> None:
        """Replace the host's own address while its link stays up, as a DHCP client does."""
        host = self.hosts[name]
        with _translate_errors(f"change the address of {name}"), host.netlink() as inside:
            device = inside.link_lookup(ifname=DEVICE)[0]
            inside.addr("del", index=device, address=str(host.address), prefixlen=SUBNET.prefixlen)
            inside.addr("add", index=device, address=str(address), prefixlen=SUBNET.prefixlen)
        self.hosts[name] = evolve(host, address=address)

    def add_ipv6(self, name: str) -> None:
        """Give the host an IPv6 address as well."""
        host = self.hosts[name]
        with _translate_errors(f"give {name} an IPv6 address"), host.netlink() as inside:
            device = inside.link_lookup(ifname=DEVICE)[0]
            prefix = IPV6_SUBNET.prefixlen
            inside.addr("add", index=device, address=str(host.ipv6_address), prefixlen=prefix, flags=_IFA_F_NODAD)

    def forward(self, name: str) -> None:
        """Enable IP forwarding on the host."""
        with self.hosts[name].entered():
            _apply({"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1"})

    def park(self, name: str, address: IPv4Address | IPv6Address) -> None:
        """Put an address on the host's `lo` without answering ARP for it, as a DSR backend does."""
        with _translate_errors(f"give {name} the address {address}"), self.hosts[name].netlink() as inside:
            _apply({"ipv4/conf/all/arp_ignore": "1", "ipv4/conf/all/arp_announce": "2"})
            device = inside.link_lookup(ifname="lo")[0]
            inside.addr("add", index=device, address=str(address), prefixlen=address.max_prefixlen)

    def translate(self, name: str, router: str, address: IPv4Address | IPv6Address) -> None:
        """Route the host's traffic for `address` through `router`, which masquerades it (NAT)."""
        via = self.hosts[router]
        self.forward(router)
        with _translate_errors(f"make {router} a router with NAT"):
            with via.entered(), _nft(_NFPROTO_INET) as nft:
                _apply({f"ipv4/conf/{DEVICE}/send_redirects": "0"})
                nft.table("add", name=_TABLE)
                nft.chain("add", table=_TABLE, name="out", hook="postrouting", type="nat", policy=_NF_ACCEPT)
                nft.rule("add", table=_TABLE, chain="out", expressions=([_expression("masq")],))
            with self.hosts[name].netlink() as inside:
                _apply({f"ipv{version}/conf/{DEVICE}/accept_redirects": "0" for version in (4, 6)})
                gateway = via.address if address.version == 4 else via.ipv6_address
                inside.route("add", dst=f"{address}/{address.max_prefixlen}", gateway=str(gateway))

    def add_spy(self, name: str) -> None:
        """Give the host an extra interface for observation, which no fault affects.

        The interface has no address. Linux answers ARP for any local address on any interface. So a request from
        `spy_socket` shows whether the host claims an address, even while its main link is down.
        """
        self._add_device(name, "spy")

    def connect_spy(self, name: str, *, is_connected: bool) -> None:
        """Let the host's spy interface pass frames, or not."""
        with _translate_errors(f"switch the spy interface of {name}"):
            self._route.link("set", index=self._port(f"spy-{name}"), state="up" if is_connected else "down")

    def add_second_device(self, name: str) -> None:
        """Connect the host to the second switch, which no election uses. The interface has no address."""
        self._add_device(name, SECOND_DEVICE, address=_second_mac(self.hosts[name]))
        with _translate_errors(f"connect {name} to the second switch"):
            if not self._route.link_lookup(ifname=_SECOND_BRIDGE):
                self._route.link("add", ifname=_SECOND_BRIDGE, kind="bridge", state="up")
            self._route.link("set", index=self._port(f"{SECOND_DEVICE}-{name}"), master=self._port(_SECOND_BRIDGE))

    def _add_device(self, name: str, device: str, **settings: str) -> None:
        with _translate_errors(f"give {name} the device {device}"):
            port = f"{device}-{name}"
            host = self.hosts[name]
            peer = {"ifname": device, "net_ns_fd": host.namespace, **settings}
            self._route.link("add", ifname=port, kind="veth", peer=peer)
            self._route.link("set", index=self._port(port), state="up")
            with host.netlink() as inside:
                inside.link("set", index=inside.link_lookup(ifname=device)[0], state="up")
            self._wait_until_up(port)

    def _wait_until_up(self, port: str) -> None:
        """Wait until a new port passes frames.

        The kernel activates a link from a queue that all namespaces share (net/core/link_watch.c). While other links of
        the machine change, that can take seconds.
        """
        deadline = time.monotonic() + _LINK_UP_SECONDS
        while self._route.link("get", ifname=port)[0].get_attr("IFLA_OPERSTATE") != "UP":
            if time.monotonic() > deadline:
                raise KubevipError(f"the port {port} is not up after {_LINK_UP_SECONDS} s: try a less busy machine")
            time.sleep(0.001)  # noqa: TID251 - there is no event loop here

    def delete_device(self, name: str, device: str = DEVICE) -> None:
        """Delete an interface of the host, and with it its addresses and routes."""
        with _translate_errors(f"delete the device {device} of {name}"), self.hosts[name].netlink() as inside:
            inside.link("del", index=inside.link_lookup(ifname=device)[0])

    def spy_socket(self, name: str) -> socket.socket:
        """Return a new ARP socket on the switch's end of the interface that `add_spy` created."""
        packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        packets.bind((f"spy-{name}", _ETH_P_ARP))
        return packets

    def cut(self, name: str) -> None:
        """Set the host's link down at the switch; the host sees that its carrier is lost."""
        with _translate_errors(f"cut the link of {name}"):
            self._route.link("set", index=self._port(name), state="down")

    def restore(self, name: str) -> None:
        """Set the host's link up again."""
        with _translate_errors(f"restore the link of {name}"):
            self._route.link("set", index=self._port(name), state="up")

    def forget_addresses(self, name: str) -> None:
        """Remove every address that the host was not built with, as a reboot would."""
        host = self.hosts[name]
        with _translate_errors(f"take addresses off {name}"), host.netlink() as inside:
            devices = [*inside.link_lookup(ifname=DEVICE), *inside.link_lookup(ifname=SECOND_DEVICE)]
            for message in [it for device in devices for it in inside.get_addr(index=device)]:
                address = ip_address(message.get_attr("IFA_ADDRESS"))
                if address not in (host.address, host.ipv6_address) and not address.is_link_local:
                    inside.addr("del", index=message["index"], address=str(address), prefixlen=message["prefixlen"])

    def pin_neighbour(self, name: str, neighbour: Host) -> None:
        """Make the host send all packets for the neighbour's IP address to that neighbour, whatever ARP says."""
        with _translate_errors(f"pin a neighbour of {name}"), self.hosts[name].netlink() as inside:
            device = inside.link_lookup(ifname=DEVICE)[0]
            inside.neigh("set", ifindex=device, dst=str(neighbour.address), lladdr=neighbour.mac, state=_NUD_PERMANENT)

    def forget_neighbour(self, name: str, neighbour: Host) -> None:
        """Undo `pin_neighbour`."""
        with _translate_errors(f"forget a neighbour of {name}"), self.hosts[name].netlink() as inside:
            inside.neigh("del", ifindex=inside.link_lookup(ifname=DEVICE)[0], dst=str(neighbour.address))

    def flush_firewall(self, name: str) -> None:
        """Delete all of the host's tables in nf_tables, by the request that `nft flush ruleset` sends."""
        with (
            _translate_errors(f"flush the firewall of {name}"),
            self.hosts[name].entered(),
            _nft(_NFPROTO_UNSPEC) as nft,
        ):
            nft.table("del")

    def has_firewall(self, name: str) -> bool:
        """Return whether the host has a table in nf_tables."""
        with (
            _translate_errors(f"read the firewall of {name}"),
            self.hosts[name].entered(),
            _nft(_NFPROTO_UNSPEC) as nft,
        ):
            return bool([*nft.get_tables()])

    def partition(self, name: str, others: Iterable[str], *, is_one_way: bool = False) -> None:
        """Drop every frame between the host and `others`; the remaining hosts still reach both sides.

        With `is_one_way` the frames from `others` arrive. Replaces an earlier partition.
        """
        self.heal()
        with _translate_errors(f"part {name} from other hosts"), _nft() as nft:
            nft.table("add", name=_TABLE)
            nft.chain("add", table=_TABLE, name="forward", hook="forward", type="filter", policy=_NF_ACCEPT)
            for other in others:
                for source, target in ((name, other), (other, name))[: 1 if is_one_way else 2]:
                    nft.rule("add", table=_TABLE, chain="forward", expressions=_drop(source, target))

    def isolate_second_device(self, name: str) -> None:
        """Drop every frame of the host's second interface until `heal`. The link keeps its carrier."""
        self.partition(f"{SECOND_DEVICE}-{name}", [f"{SECOND_DEVICE}-{other}" for other in self.hosts if other != name])

    @contextmanager
    def extra_address(self, name: str, address: IPv4Address) -> Generator[None]:
        """Give the host one more address inside the block."""

        def change(command: str) -> None:
            with _translate_errors(f"change the addresses of {name}"), self.hosts[name].netlink() as inside:
                inside.addr(command, index=inside.link_lookup(ifname=DEVICE)[0], address=str(address), prefixlen=32)

        change("add")
        try:
            yield
        finally:
            change("del")

    def heal(self) -> None:
        """End a partition, if there is one."""
        with _translate_errors("end a partition"), _nft() as nft:
            try:
                nft.table("del", name=_TABLE)
            except NetlinkError as error:
                if error.code != errno.ENOENT:
                    raise

    def host_of(self, mac: str) -> str | None:
        """Return the name of the host with the hardware address `mac` ("02:00:..."), if it is one of ours."""
        return next((host.name for host in self.hosts.values() if mac in (host.mac, _second_mac(host))), None)

    def _port(self, name: str) -> int:
        return int(self._route.link_lookup(ifname=name)[0])


@contextmanager
def open_network(*, uses_br_netfilter: bool = False) -> Generator[Network]:
    """Build an empty network for the block. Afterwards each host disappears with its last process.

    :param uses_br_netfilter: pass bridged frames through the packet filter (br_netfilter), as on a hypervisor that also
        runs Docker or Kubernetes. The filter strips any bytes that follow the packet in its frame.
    :raises NotPermittedError: the kernel refuses or lacks bridges or veth, or refuses an address.
    """
    if os.getpid() != 1:
        raise RuntimeError("a network is built inside a sandbox only: this namespace belongs to the machine")
    network = Network()
    with IPRoute() as route:
        untyped_route: Any = route
        try:
            with _translate_errors("create a bridge"):
                untyped_route.link("add", ifname=_BRIDGE, kind="bridge")
                bridge = int(untyped_route.link_lookup(ifname=_BRIDGE)[0])
                untyped_route.link("set", index=bridge, state="up")
            _set_filter(uses_br_netfilter)
            network._route = untyped_route
            network._bridge = bridge
            yield network
        finally:
            # The kernel removes a namespace and its interfaces asynchronously. Delete the interfaces now, so that the
            # next network can reuse their names.
            for host in network.hosts.values():
                for name in (host.name, f"spy-{host.name}", f"{SECOND_DEVICE}-{host.name}"):
                    for index in untyped_route.link_lookup(ifname=name):
                        with suppress(NetlinkError):
                            untyped_route.link("del", index=index)
                os.close(host.namespace)
            for index in (network._bridge, *untyped_route.link_lookup(ifname=_SECOND_BRIDGE)):
                with suppress(NetlinkError):
                    untyped_route.link("del", index=index)


def _second_mac(host: Host) -> str:
    """Return the MAC address of a host's second interface. It stays the same when the first interface is replaced."""
    return f"06:00{host.mac[5:]}"


def _set_filter(is_on: bool) -> None:
    """Set whether the packet filter of this namespace sees bridged frames (per namespace since Linux 5.3).

    :raises NotPermittedError: the filter is wanted, and this kernel has none for bridges.
    """
    settings = {f"bridge/bridge-nf-call-{kind}": str(int(is_on)) for kind in ("arptables", "iptables", "ip6tables")}
    _apply(settings)
    if is_on and _read(settings) != settings:
        raise NotPermittedError("this kernel has no bridge with br_netfilter: try sudo modprobe br_netfilter")


def _new_namespace() -> int:
    original = os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.unshare(os.CLONE_NEWNET)
        try:
            return os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        finally:
            os.setns(original, os.CLONE_NEWNET)
    finally:
        os.close(original)


def _apply(settings: dict[str, str]) -> None:
    """Write sysctls in the current namespace. Skip those that the kernel lacks or refuses."""
    for name, value in settings.items():
        with suppress(OSError):
            Path("/proc/sys/net", name).write_text(value)


def _read(settings: Iterable[str]) -> dict[str, str]:
    """Return the sysctls that this kernel has, as set in the current namespace."""
    paths = {name: Path("/proc/sys/net", name) for name in settings}
    return {name: path.read_text().strip() for name, path in paths.items() if path.exists()}


@contextmanager
def _nft(family: int = _NFPROTO_BRIDGE) -> Generator[Any]:
    with NFTables(nfgen_family=family) as nft:
        yield nft


def _drop(source: str, target: str) -> tuple[Any, ...]:
    """Match frames that came in on port `source` and go out on port `target`, and drop them."""

    def matches(key: int, name: str) -> list[Any]:
        value = {"attrs": [("NFTA_DATA_VALUE", name.encode().ljust(_IFNAMSIZ, b"\0"))]}
        return [
            _expression("meta", NFTA_META_KEY=key, NFTA_META_DREG=_REGISTER_1),
            _expression("cmp", NFTA_CMP_SREG=_REGISTER_1, NFTA_CMP_OP=_EQUAL, NFTA_CMP_DATA=value),
        ]

    drop = {"attrs": [("NFTA_DATA_VERDICT", {"attrs": [("NFTA_VERDICT_CODE", _NF_DROP)]})]}
    return (
        matches(_META_IIFNAME, source),
        matches(_META_OIFNAME, target),
        [_expression("immediate", NFTA_IMMEDIATE_DREG=_VERDICT_REGISTER, NFTA_IMMEDIATE_DATA=drop)],
    )


def _expression(name: str, **attributes: object) -> dict[str, Any]:
    data = {"attrs": list(attributes.items())}
    return {"attrs": [("NFTA_EXPR_NAME", name), ("NFTA_EXPR_DATA", data)]}


@contextmanager
def _translate_errors(action: str) -> Generator[None]:
    try:
        yield
    except NetlinkError as error:
        code: int = error.code  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType]
        message = f"this machine refuses to {action}: {os.strerror(code)}"
        if code in (errno.EPERM, errno.EACCES, errno.EOPNOTSUPP, errno.ENOENT):
            raise NotPermittedError(message) from error
        raise KubevipError(message) from error
