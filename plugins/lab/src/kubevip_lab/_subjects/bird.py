"""Runs BIRD as a real router in the test network of `kubevip lab`, between the client and the nodes.

The router learns the virtual IPs only by BGP, so the client reaches an address only while a node advertises it.
"""

from __future__ import annotations

from contextlib import contextmanager
from ipaddress import IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip_lab._network.daemon import Daemon, find_program
from kubevip_lab._network.lab import CLIENT
from kubevip_lab._network.network import SUBNET

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable

    from kubevip_lab._network.host import Host
    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network

ROUTER = "router"
ROUTER_ADDRESS = SUBNET[1]
ROUTER_AS = 65000
NODE_AS = 65001
CLIENT_SUBNET = IPv4Network("10.78.0.0/24")
CLIENT_DEVICE = "e1"

_BLACKHOLE_METRIC = 1000  # higher than that of BIRD's routes


def find_bird() -> str:
    """Return the program's path, or raise `NotPermittedError`."""
    return find_program("bird", "try apt-get install bird2")


def make_bird(host: Host, directory: Path, protocols: str) -> Daemon:
    """Return a BIRD daemon for a host, not yet started. `protocols` is appended to its configuration."""
    file = directory / f"{host.name}-bird.conf"
    file.write_text(
        f"router id {host.address}; log stderr all;\nprotocol device {{}}\n"
        f'protocol bfd {{ interface "*" {{ interval 100 ms; multiplier 3; }}; }}\n{protocols}'
    )
    arguments = [find_bird(), "-f", "-c", str(file), "-s", f"{file.stem}.ctl"]  # a socket's path has 107 bytes at most
    return Daemon(host=host, arguments=arguments, log=file.with_suffix(".log"), directory=directory)


@contextmanager
def open_router(
    network: Network, plan: Plan, directory: Path, routed: Iterable[IPv4Network], *, has_bfd: bool = False
) -> Generator[Daemon]:
    """Run the router while the body runs. The client and the nodes reach the networks `routed` through it alone."""
    router = network.add_host(ROUTER, ROUTER_ADDRESS)
    client = network.hosts[CLIENT]
    with router.netlink() as route:
        route.link(
            "add", ifname=CLIENT_DEVICE, kind="veth", peer={"ifname": CLIENT_DEVICE, "net_ns_fd": client.namespace}
        )
        for name in ("ip_forward", "fib_multipath_hash_policy"):  # include ports in the ECMP hash
            Path("/proc/sys/net/ipv4", name).write_text("1")
    for host, address in ((router, CLIENT_SUBNET[1]), (client, CLIENT_SUBNET[2])):
        with host.netlink() as route:
            device = route.link_lookup(ifname=CLIENT_DEVICE)[0]
            route.addr("add", index=device, address=str(address), prefixlen=CLIENT_SUBNET.prefixlen)
            route.link("set", index=device, state="up")
    networks = [str(it) for it in routed]
    _add_routes(router, networks, type="blackhole", priority=_BLACKHOLE_METRIC)
    _add_routes(client, networks, gateway=str(CLIENT_SUBNET[1]))
    for node in plan.nodes:
        _add_routes(network.hosts[node], [*networks, str(CLIENT_SUBNET)], gateway=str(ROUTER_ADDRESS))
    neighbors = (
        f"protocol bgp {name} {{ local as {ROUTER_AS}; neighbor {address} as {NODE_AS}; direct; passive;\n"
        f"  bfd {'on' if has_bfd else 'off'}; error wait time 1, 1; ipv4 {{ import all; export none; }}; }}\n"
        for name, address in plan.nodes.items()
    )
    bird = make_bird(router, directory, "protocol kernel { merge paths; ipv4 { export all; }; }\n" + "".join(neighbors))
    bird.start()
    try:
        yield bird
    finally:
        bird.kill()


def _add_routes(host: Host, networks: Iterable[str], **fields: object) -> None:
    with host.netlink() as route:
        for network in networks:
            route.route("add", dst=network, **fields)
