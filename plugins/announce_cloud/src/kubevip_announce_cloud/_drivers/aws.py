"""The driver for AWS: host routes in the route tables of a VPC, and Elastic IPs.

AWS translates an Elastic IP to a private address of the interface. The driver uses a secondary address as that anchor.
On the primary address, it would displace the node's own public address, and with it perhaps the way to the API.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, ip_network
from typing import TYPE_CHECKING, NamedTuple

from anyio import create_task_group, move_on_after

from kubevip import Finding, in_background
from kubevip_announce_cloud._driver import Anchor, Answer, CloudError, Intervals, Location
from kubevip_announce_cloud._drivers.aws_api import Ec2Api, items, text
from kubevip_announce_cloud._drivers.aws_credentials import Credentials
from kubevip_announce_cloud._drivers.http import REQUEST_SECONDS, ApiError, expecting_replies_of, open_client
from kubevip_announce_cloud._drivers.machine import read_default_sources, read_links

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
    from xml.etree.ElementTree import Element

    from kubevip import IPAddress
    from kubevip_announce_cloud._config import AwsConfig
    from kubevip_announce_cloud._drivers.machine import Link

#: How long the start of the daemon waits for the first login. An upgrade has only a few seconds in all.
_FIRST_LOGIN_SECONDS = 1.0

_UNKNOWN = (
    "no route table of the VPC has a host route to the address, and it is no Elastic IP of the region: create the "
    "route, or allocate the Elastic IP"
)


class _Interface(NamedTuple):
    """This machine's network interface, as EC2 describes it. `name` is its name in the kernel."""

    id: str
    name: str
    vpc: str
    checks_destination: bool
    secondary_addresses: tuple[IPv4Address, ...]


class _Write(NamedTuple):
    """One request of a move. It is not needed if the cloud already points here."""

    action: str
    parameters: Mapping[str, str]
    is_needed: bool


@asynccontextmanager
async def open_aws(config: AwsConfig) -> AsyncGenerator[AwsDriver]:
    """Open the driver, and keep its credentials current."""
    credentials = Credentials(config)
    async with open_client() as http, create_task_group() as tasks:
        tasks.start_soon(credentials.run)
        with move_on_after(_FIRST_LOGIN_SECONDS):
            await credentials.first_login.wait()
        yield AwsDriver(Ec2Api(http, credentials, config), config)
        tasks.cancel_scope.cancel()


class AwsDriver:
    """See `Driver`."""

    reads_all_at_once = True
    max_seconds = 3 * REQUEST_SECONDS

    def __init__(self, api: Ec2Api, config: AwsConfig) -> None:
        self.intervals = Intervals(config.poll, config.standby_poll)
        self._api = api
        self._config = config
        self._link: Link | None = None  # kept while EC2 knows it, because the default route may be gone for a moment
        self._interface: _Interface | None = None
        self._writes: dict[IPAddress, Sequence[_Write]] = {}  # the move of each address, as of its last read
        self._anchors: dict[IPAddress, IPv4Address] = {}  # the present or reserved anchor of each Elastic IP

    async def read(self, addresses: Collection[IPAddress]) -> Mapping[IPAddress, Answer]:
        """Describe this machine's interface, and then the route tables, the Elastic IPs, or both.

        If one of the two lists cannot be read, the addresses in the other list still get their answers.
        """
        with expecting_replies_of("AWS"):
            interface = await self._read_interface()
        self._interface = interface
        found: dict[IPAddress, Location] = {}
        failure: CloudError | None = None
        try:
            if any(address not in self._anchors for address in addresses):
                with expecting_replies_of("AWS"):
                    found |= await self._read_routes(addresses, interface)
        except CloudError as error:
            failure = error
        try:
            if others := [address for address in addresses if address not in found]:
                with expecting_replies_of("AWS"):
                    found |= await self._read_elastic_ips(others, interface)
        except CloudError as error:
            failure = failure or CloudError(f"the address has no host route, and may be an Elastic IP, but {error}")
        return {address: found.get(address) or failure or Location(problem=_UNKNOWN) for address in addresses}

    async def move_here(self, address: IPAddress, still_holds: Callable[[], bool]) -> None:
        """Replace the route in each table, or associate the Elastic IP. A table that refuses does not stop the rest."""
        errors: list[str] = []

        async def send(write: _Write) -> None:
            try:
                with expecting_replies_of("AWS"):
                    await self._api.call(write.action, write.parameters, still_holds)
            except CloudError as error:
                errors.append(str(error))

        async with create_task_group() as tasks:
            for write in self._writes.get(address, ()):
                if write.is_needed:
                    tasks.start_soon(send, write)
        if errors:
            raise CloudError("; ".join(sorted(set(errors))))

    async def examine(self, addresses: Collection[IPAddress]) -> Sequence[Finding]:
        """Test each request of a move with `DryRun`."""
        assert self._interface is not None
        findings = [Finding(fact=f"{self._interface.name} is {self._interface.id} in {self._interface.vpc}")]
        # A policy grants an action for a route table or an Elastic IP, so one route of each table is enough.
        writes = (write for address in addresses for write in self._writes.get(address, ()))
        by_resource = {it.parameters.get("RouteTableId") or it.parameters["AllocationId"]: it for it in writes}
        for resource, write in by_resource.items():
            findings.append(await self._try(write, resource))
        return findings

    async def _try(self, write: _Write, resource: str) -> Finding:
        try:
            with expecting_replies_of("AWS"):
                await self._api.call(write.action, {**write.parameters, "DryRun": "true"})
        except ApiError as error:
            if error.code != "DryRunOperation":
                return Finding(
                    fact=f"AWS refuses {write.action} for {resource}: {error.code}",
                    consequence="a failover to this node would not move the address",
                    remedy=f"allow ec2:{write.action} in the IAM policy",
                )
        return Finding(fact=f"the credentials allow {write.action} for {resource}")

    async def _read_interface(self) -> _Interface:
        """Describe the interface of the default route, because replies leave through that interface."""
        link = self._link or next((link for link in await read_links() if link.has_default_route), None)
        if link is None:
            raise CloudError("this machine has no IPv4 default route, by which kubevip finds its network interface")
        # In an account with very many interfaces, EC2 refuses most other filters, even that for the interface's ID.
        found = await self._api.describe("DescribeNetworkInterfaces", "networkInterfaceSet", "mac-address", [link.mac])
        if len(found) > 1:  # a MAC address need not be unique among VPCs
            own = set(map(str, link.addresses))
            found = [described for described in found if text(described, "privateIpAddress") in own]
        self._link = link if found else None
        if not found:
            raise CloudError(f"{link.name} is no network interface of this account in {self._config.region}")
        return _to_interface(found[0], link.name)

    async def _read_routes(self, addresses: Collection[IPAddress], interface: _Interface) -> dict[IPAddress, Location]:
        """Return the location of each address that has a host route."""
        tables = await self._api.describe("DescribeRouteTables", "routeTableSet", "vpc-id", [interface.vpc])
        routes = await in_background(lambda: _plan_routes(tables, self._config.route_tables, interface.id))
        problem = ""
        if interface.checks_destination:
            problem = f"{interface.id} drops the packets of a route: turn its source/destination check off"
        locations: dict[IPAddress, Location] = {}
        for address in addresses:
            if writes := routes.get(address):
                self._writes[address] = writes
                locations[address] = Location(
                    is_here=not any(write.is_needed for write in writes),
                    is_partly_here=not all(write.is_needed for write in writes),
                    problem=problem,
                    is_node_at_fault=bool(problem),
                )
        return locations

    async def _read_elastic_ips(
        self, addresses: Collection[IPAddress], interface: _Interface
    ) -> dict[IPAddress, Location]:
        """Return the location of each address that is an Elastic IP, and reserve an anchor for it."""
        listed = await self._api.describe("DescribeAddresses", "addressesSet")
        elastic: dict[IPAddress, Element] = {
            IPv4Address(text(item, "publicIp")): item for item in listed if text(item, "publicIp")
        }
        associated = {
            address: IPv4Address(text(item, "privateIpAddress"))
            for address, item in elastic.items()
            if text(item, "networkInterfaceId") == interface.id
        }
        wanted = [address for address in addresses if address in elastic]
        # If anchors are scarce, a new Elastic IP must not take the anchor of one that already serves clients.
        wanted.sort(key=lambda address: not text(elastic[address], "networkInterfaceId"))
        taken = await read_default_sources()
        self._reserve_anchors(wanted, associated, [own for own in interface.secondary_addresses if own not in taken])

        locations: dict[IPAddress, Location] = {}
        for address in wanted:
            anchor = self._anchors.get(address)
            if anchor is None:
                problem = (
                    f"{interface.id} has no free secondary private address for the Elastic IP: assign one that is not "
                    "the source address of the default route"
                )
                locations[address] = Location(problem=problem, is_node_at_fault=True)
                self._writes.pop(address, None)
                continue
            parameters = {
                "AllocationId": text(elastic[address], "allocationId"),
                "NetworkInterfaceId": interface.id,
                "PrivateIpAddress": str(anchor),
                "AllowReassociation": "true",
            }
            is_here = associated.get(address) == anchor
            self._writes[address] = [_Write("AssociateAddress", parameters, is_needed=not is_here)]
            locations[address] = Location(is_here=is_here, anchor=Anchor(anchor, interface.name))
        return locations

    def _reserve_anchors(
        self, wanted: Sequence[IPAddress], associated: Mapping[IPAddress, IPv4Address], secondary: Sequence[IPv4Address]
    ) -> None:
        """Give each wanted Elastic IP an anchor: the one that it has, else its earlier one, else a free one."""
        networks = self._config.anchors
        usable = [own for own in secondary if not networks or any(own in it for it in networks)]
        free = [own for own in usable if own not in associated.values()]
        anchors = {address: own for address, own in self._anchors.items() if address in wanted and own in free}
        anchors |= {address: own for address, own in associated.items() if address in wanted and own in usable}
        unreserved = [own for own in free if own not in anchors.values()]
        lacking = [address for address in wanted if address not in anchors]
        self._anchors = anchors | dict(zip(lacking, unreserved, strict=False))


def _to_interface(described: Element, name: str) -> _Interface:
    own = items(described, "privateIpAddressesSet")
    secondary = (IPv4Address(text(item, "privateIpAddress")) for item in own if text(item, "primary") != "true")
    return _Interface(
        id=text(described, "networkInterfaceId"),
        name=name,
        vpc=text(described, "vpcId"),
        checks_destination=text(described, "sourceDestCheck") == "true",
        secondary_addresses=tuple(sorted(secondary)),
    )


def _plan_routes(
    tables: Sequence[Element], allowed: Collection[str], interface_id: str
) -> Mapping[IPAddress, Sequence[_Write]]:
    """Return, for each address that has host routes, the requests that point them at an interface."""
    writes: defaultdict[IPAddress, list[_Write]] = defaultdict(list)
    for table in tables:
        table_id = text(table, "routeTableId")
        if allowed and table_id not in allowed:
            continue
        for route in items(table, "routeSet"):
            destination = text(route, "destinationCidrBlock") or text(route, "destinationIpv6CidrBlock")
            network = ip_network(destination, strict=False) if destination else None  # None: a prefix list
            if network is None or network.num_addresses > 1:
                continue
            key = "DestinationCidrBlock" if network.version == 4 else "DestinationIpv6CidrBlock"
            parameters = {"RouteTableId": table_id, key: destination, "NetworkInterfaceId": interface_id}
            is_needed = text(route, "networkInterfaceId") != interface_id
            writes[network.network_address].append(_Write("ReplaceRoute", parameters, is_needed))
    return writes
