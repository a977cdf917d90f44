"""The driver for Hetzner Cloud: Floating IPs, and the alias IPs of private networks."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager, suppress
from ipaddress import IPv6Network, ip_address, ip_network
from typing import TYPE_CHECKING

from anyio import Lock, sleep
from attrs import define, field

from kubevip import Finding, in_turns
from kubevip_announce_cloud._driver import CloudError, Intervals, Location, RefusedError, require_tenure
from kubevip_announce_cloud._drivers.hetzner_api import ACTION_SECONDS, PER_PAGE, TOKEN_REMEDIES, HetznerApi
from kubevip_announce_cloud._drivers.http import REQUEST_SECONDS, ApiError, expecting_replies_of, open_client
from kubevip_announce_cloud._drivers.machine import read_links

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping, Sequence
    from ipaddress import IPv4Network

    from kubevip import IPAddress
    from kubevip_announce_cloud._config import HetznerConfig
    from kubevip_announce_cloud._drivers.hetzner_api import Json
    from kubevip_announce_cloud._drivers.machine import Link

    #: Aliases that move together, each with its `still_holds`.
    _Moves = Mapping[str, Callable[[], bool]]

#: A server has room for only a few aliases. A new one waits this long, so that those with clients get the lock first.
_NEW_ALIAS_SECONDS = 0.2

_UNKNOWN = (
    "the project has no such Floating IP, and no private network of this server contains the address: create the "
    "Floating IP, or attach the server to the network"
)
_REFUSALS = ("invalid_input", "ip_not_available", "no_subnet_available", "resource_limit_exceeded")
_BLOCKED = "Hetzner has blocked the Floating IP: ask Hetzner's support"


@define
class _FloatingIp:
    """A Floating IP. Several virtual IPs share one if they are in its IPv6 network, so they move it under `lock`."""

    id: int
    server: int | None
    is_blocked: bool
    lock: Lock = field(factory=Lock)


@asynccontextmanager
async def open_hetzner(config: HetznerConfig) -> AsyncGenerator[HetznerDriver]:
    """Open the driver."""
    async with open_client() as http:
        yield HetznerDriver(HetznerApi(http, config), config)


class HetznerDriver:
    """See `Driver`."""

    reads_all_at_once = True
    max_seconds = REQUEST_SECONDS + ACTION_SECONDS

    def __init__(self, api: HetznerApi, config: HetznerConfig) -> None:
        self.intervals = Intervals(config.poll, config.standby_poll)
        self._api = api
        self._config = config
        self._own_id = 0  # of this server; 0 until it is found
        self._server_count = 0
        self._networks: dict[int, IPv4Network | IPv6Network] = {}  # the ranges of this server's networks, by ID
        self._floating_ips: dict[IPAddress, _FloatingIp] = {}  # by their first address
        self._have_worked: set[IPAddress] = set()  # the addresses in use that any read has shown at a server
        self._alias_moves: dict[IPAddress, Callable[[], bool]] = {}  # the aliases that wait, each with `still_holds`
        self._alias_lock = Lock()

    async def read(self, addresses: Collection[IPAddress]) -> Mapping[IPAddress, Location]:
        """List the Floating IPs, the servers with their aliases, or both."""
        await self._api.read_token()
        with expecting_replies_of("Hetzner"):
            servers = [] if self._own_id else await self._list_servers()
            requests = 0
            if any(self._network_of(address) is None for address in addresses):
                await self._list_floating_ips()
                requests += _count_pages(self._floating_ips)
            if any(self._floating_ip_of(address) is None for address in addresses):
                servers = servers or await self._list_servers()
                requests += _count_pages(servers)

            locations: dict[IPAddress, Location] = {}
            holders: set[int] = set()
            aliases = self._find_aliases(servers)
            self._have_worked.intersection_update(addresses)
            async for address in in_turns(addresses):
                floating = self._floating_ip_of(address)
                holder = aliases.get(address) if floating is None else floating.server
                if holder is not None:
                    holders.add(holder)
                    self._have_worked.add(address)
                locations[address] = self._locate(address, holder)

        # The rate limit is the project's. Any of its servers may be a standby node.
        self.intervals = Intervals(
            holder=self._config.poll * max(requests, 1) * max(len(holders), 1),
            standby=self._config.standby_poll * max(requests, 1) * max(self._server_count - 1, 1),
        )
        return locations

    async def move_here(self, address: IPAddress, still_holds: Callable[[], bool]) -> None:
        """Assign the Floating IP, or move the alias."""
        floating = self._floating_ip_of(address)
        try:
            with expecting_replies_of("Hetzner"):
                if floating is None:
                    await self._move_alias(address, still_holds)
                    return
                async with floating.lock:
                    if floating.server != self._own_id:
                        await self._assign(floating.id, still_holds)
                        floating.server = self._own_id
        except ApiError as error:
            if error.code not in _REFUSALS:
                raise
            remedy = "; use a free address of a subnet, and at most five on a server" if floating is None else ""
            raise RefusedError(f"{error}{remedy}") from error

    async def examine(self, addresses: Collection[IPAddress]) -> Sequence[Finding]:
        """Test the token with an update of this server that changes nothing, because a read needs no permission."""
        findings = [Finding(fact=f"this machine is server {self._own_id} of the project")]
        try:
            with expecting_replies_of("Hetzner"):
                await self._api.request("PUT", f"/servers/{self._own_id}", {})
        except ApiError as error:
            if error.code not in TOKEN_REMEDIES:
                raise
            fact = f"the token may not write: {error.code}"
            consequence = "a failover to this node would move no address"
            return [*findings, Finding(fact=fact, consequence=consequence, remedy=TOKEN_REMEDIES[error.code])]
        return [*findings, Finding(fact="the token may write")]

    # Reading

    async def _list_servers(self) -> list[Json]:
        """Return all servers, and learn from them which one this machine is, and which networks it has."""
        servers = await self._api.list_all("servers")
        self._server_count = len(servers)
        own = next((server for server in servers if server["id"] == self._own_id), None)
        if own is None:
            links = await read_links()
            own = next((server for server in servers if _is_this_machine(server, links)), None)
        if own is None:
            raise CloudError("no server of the token's project is this machine: use a token of this server's project")
        networks: dict[int, IPv4Network | IPv6Network] = {}
        for network in (int(attachment["network"]) for attachment in own["private_net"]):
            networks[network] = self._networks.get(network) or await self._read_range(network)
        self._networks = networks
        self._own_id = int(own["id"])
        return servers

    async def _read_range(self, network: int) -> IPv4Network | IPv6Network:
        reply = await self._api.request("GET", f"/networks/{network}")
        return ip_network(reply["network"]["ip_range"])

    async def _list_floating_ips(self) -> None:
        found: dict[IPAddress, _FloatingIp] = {}
        async for listed in in_turns(await self._api.list_all("floating_ips")):
            first = ip_network(listed["ip"], strict=False).network_address
            found[first] = _FloatingIp(int(listed["id"]), listed["server"], listed["blocked"])
        self._floating_ips = found

    def _floating_ip_of(self, address: IPAddress) -> _FloatingIp | None:
        if address.version == 6:
            address = IPv6Network((address, 64), strict=False).network_address
        return self._floating_ips.get(address)

    def _network_of(self, address: IPAddress) -> int | None:
        return next((network for network, addresses in self._networks.items() if address in addresses), None)

    def _find_aliases(self, servers: Iterable[Json]) -> dict[IPAddress, int]:
        """Return the server of each alias. If this server's network has an address, other networks do not count."""
        aliases: dict[IPAddress, int] = {}
        for server in servers:
            for attachment in server["private_net"]:
                for alias in map(ip_address, attachment["alias_ips"]):
                    if self._network_of(alias) in (None, attachment["network"]):
                        aliases[alias] = server["id"]
        return aliases

    def _locate(self, address: IPAddress, holder: int | None) -> Location:
        floating = self._floating_ip_of(address)
        if floating is None and self._network_of(address) is None:
            return Location(problem=_UNKNOWN, is_node_at_fault=holder is not None)
        problem = _BLOCKED if floating is not None and floating.is_blocked else ""
        return Location(is_here=holder == self._own_id, has_worked=address in self._have_worked, problem=problem)

    # Writing

    async def _assign(self, floating_id: int, still_holds: Callable[[], bool]) -> None:
        path = f"/floating_ips/{floating_id}"
        try:
            await self._api.run_action(f"{path}/actions/assign", {"server": self._own_id}, still_holds)
        except ApiError as error:
            if error.code != "floating_ip_assigned":
                raise
            # Hetzner does not say whether this error means "assigned to this server" or "assigned to any server".
            if (await self._api.request("GET", path))["floating_ip"]["server"] != self._own_id:
                await self._api.run_action(f"{path}/actions/unassign", None, still_holds)
                await self._api.run_action(f"{path}/actions/assign", {"server": self._own_id}, still_holds)

    async def _move_alias(self, address: IPAddress, still_holds: Callable[[], bool]) -> None:
        """Move an alias. A write replaces a server's whole list, so only one task writes at a time."""
        network = self._network_of(address)
        if network is None:
            raise CloudError(_UNKNOWN)
        self._alias_moves[address] = still_holds
        try:
            if address not in self._have_worked:
                await sleep(_NEW_ALIAS_SECONDS)
            async with self._alias_lock:
                await self._take_alias(str(address), network, still_holds)
        finally:
            if self._alias_moves.get(address) is still_holds:
                del self._alias_moves[address]

    async def _take_alias(self, alias: str, network: int, still_holds: Callable[[], bool]) -> None:
        """Move an alias together with the other waiting aliases of its server, or else alone."""
        servers = await self._api.list_all("servers")
        holder = next((server for server in servers if alias in _aliases_of(server, network)), None)
        if holder is not None:
            if holder["id"] == self._own_id:
                return
            aliases = _aliases_of(holder, network)
            moves = {str(it): holds for it, holds in self._alias_moves.items() if str(it) in aliases and holds()}
            require_tenure(lambda: alias in moves)
            await self._set_aliases(int(holder["id"]), network, [it for it in aliases if it not in moves], moves)
            with suppress(CloudError):  # Hetzner may refuse only one of them, so the task of each then tries alone
                await self._add_aliases(network, moves)
                return
        await self._add_aliases(network, {alias: still_holds})

    async def _add_aliases(self, network: int, moves: _Moves) -> None:
        # Another node may have taken one of this server's aliases meanwhile, so any earlier list is too old.
        own = (await self._api.request("GET", f"/servers/{self._own_id}"))["server"]
        aliases = _aliases_of(own, network)
        if missing := [alias for alias in moves if alias not in aliases]:
            await self._set_aliases(self._own_id, network, [*aliases, *missing], moves)

    async def _set_aliases(self, server_id: int, network: int, aliases: Sequence[str], moves: _Moves) -> None:
        path = f"/servers/{server_id}/actions/change_alias_ips"
        body = {"network": network, "alias_ips": aliases}
        await self._api.run_action(path, body, lambda: all(holds() for holds in moves.values()))


def _aliases_of(server: Json, network: int) -> list[str]:
    attachments = (attachment for attachment in server["private_net"] if attachment["network"] == network)
    return [alias for attachment in attachments for alias in attachment["alias_ips"]]


def _is_this_machine(server: Json, links: Sequence[Link]) -> bool:
    """Compare public addresses and MAC addresses. A private address proves nothing, because networks may overlap."""
    macs = {attachment["mac_address"].lower() for attachment in server["private_net"]}
    primary_ips = filter(None, (server["public_net"]["ipv4"], server["public_net"]["ipv6"]))
    public = [ip_network(primary["ip"], strict=False) for primary in primary_ips]
    own = (address for link in links for address in link.addresses)
    return any(link.mac in macs for link in links) or any(address in network for address in own for network in public)


def _count_pages(objects: Collection[object]) -> int:
    return max(math.ceil(len(objects) / PER_PAGE), 1)
