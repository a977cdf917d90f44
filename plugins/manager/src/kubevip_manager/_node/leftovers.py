"""Removes the addresses that a killed kube-vip left on this node. They stay for ever, and would block every node.

An address goes only if all of this is true:

1. It is the control plane's, or a Service of this manifest asks for it.
2. It looks like kube-vip's: it has no end or kube-vip's prefix, and its device has another address. The only address
   of its device or subnet needs more: the device is the Service's own, or kube-vip named this node as the holder.
3. The Node does not report it as its own. Without the Node, no address of a Service goes: any user may ask for one.
4. No kube-vip on this node renews its Lease.
"""

from __future__ import annotations

import logging
import re
import socket
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from anyio import CapacityLimiter, move_on_after, sleep, to_thread

from kubevip import in_background
from kubevip_k8s import LEASES, NODES, SERVICES, ApiError, Forbidden, NotFound, as_mapping
from kubevip_k8s.fields import key_of, text
from kubevip_k8s.leases import lease_in_use, parse_lease_name
from kubevip_manager._node.objects import DHCP_DEVICE, node_addresses, read_service

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from kubevip import Host, IPAddress, Latest, Machine
    from kubevip_k8s import Api, JsonObject
    from kubevip_k8s.leases import LeaseName
    from kubevip_manager._config import Leftovers, ManagerConfig, Services

log = logging.getLogger("kubevip.manager")

POLL_SECONDS, REQUEST_SECONDS, LIST_SECONDS = 10.0, 5.0, 30.0
#: kube-proxy in IPVS mode parks every Service's address there, and such an address blocks no node.
_PARKING = "kube-ipvs0"


class Suspect(NamedTuple):
    """An address on a device that may be kube-vip's. One that `is_additional` stands beside the device's own."""

    address: IPAddress
    prefix_length: int
    device: str
    is_additional: bool = True


def find_suspects(machine: Machine, prefixes: Collection[int], *, on_loopback: bool = False) -> Iterator[Suspect]:
    """Yield the addresses that look like kube-vip's. The kernel lists the primary address of a subnet first."""
    spared = (_PARKING,) if on_loopback else (_PARKING, "lo")
    for device in machine.interfaces:
        temporary = set(device.temporary)
        lasting = [it for it in device.addresses if it.ip not in temporary and not it.is_link_local]
        for position, own in enumerate(lasting if device.name not in spared else ()):
            if own.network.prefixlen == own.max_prefixlen:
                is_additional = any(it is not own and it.version <= own.version for it in lasting)
            else:
                others = lasting[:position] if own.version == 4 else lasting[position + 1 :]  # IPv6: the newest first
                is_additional = any(own.ip in it.network for it in others)
            if own.network.prefixlen in (*prefixes, own.max_prefixlen) and not own.is_loopback:
                yield Suspect(own.ip, own.network.prefixlen, device.name, is_additional)


def remove_address(suspect: Suspect) -> None:
    """Take an address off its device, or remove the device that kube-vip made for it.

    pyroute2 runs an event loop of its own, so call this in a thread.

    :raises OSError: the kernel refuses.
    """
    from pyroute2 import IPRoute, NetlinkError  # few nodes ever need it

    open_netlink: Any = IPRoute  # Any: pyroute2 has no annotations
    index = socket.if_nametoindex(suspect.device)
    try:
        with open_netlink(groups=0) as netlink:
            (link,) = netlink.link("get", index=index)
            is_macvlan = link.get_nested("IFLA_LINKINFO", "IFLA_INFO_KIND") == "macvlan"
            if is_macvlan and re.fullmatch(DHCP_DEVICE + "[0-9a-f]{8}", suspect.device):
                netlink.link("del", index=index)
            else:
                netlink.addr("del", index=index, address=str(suspect.address), prefixlen=suspect.prefix_length)
    except NetlinkError as error:
        raise OSError(*error.args) from error


class LeftoverRemover:
    """Reads the machine's addresses now and then, and asks the API only about new suspects.

    :param addresses: the control plane's addresses.
    """

    def __init__(
        self,
        api: Api,
        config: ManagerConfig,
        leftovers: Leftovers,
        host: Host,
        addresses: Latest[Mapping[str, IPAddress]],
    ) -> None:
        self._api, self._config, self._leftovers, self._host, self._addresses = api, config, leftovers, host, addresses
        self._names = (host.node_name, socket.gethostname().lower())  # kube-vip has one of them
        self._limiter = CapacityLimiter(1)
        self._cleared: set[Suspect] = set()

    async def run(self) -> None:
        """Remove leftovers until cancelled."""
        while True:
            known = self._addresses.value
            suspects = await to_thread.run_sync(self._read_suspects, limiter=self._limiter)
            self._cleared &= suspects
            if suspects - self._cleared:
                await self._judge(suspects - self._cleared)
            with move_on_after(POLL_SECONDS):
                await self._addresses.wait_for_change(known)
                self._cleared.clear()

    def _read_suspects(self) -> set[Suspect]:
        wanted = self._leftovers
        return set(find_suspects(self._host.machine(), wanted.prefixes, on_loopback=wanted.on_loopback))

    async def _judge(self, suspects: set[Suspect]) -> None:
        config = self._config
        leases: dict[Suspect, set[LeaseName]] = {}
        own: Collection[IPAddress] = ()
        is_known = True
        try:
            node = await self._get(NODES.path(name=self._host.node_name))
            own = node_addresses(node, "InternalIP", "ExternalIP")
            if config.services is not None and self._leftovers.of_services:
                leases = await self._leases_of_services(config.services, suspects)
        except ApiError as error:
            log.debug("cannot tell yet whether a Service left an address here: %s", error)
            is_known = isinstance(error, Forbidden)  # asking again would not help
        of_control_plane = (it for it in suspects if it.is_additional and it.address in self._addresses.value.values())
        for suspect in of_control_plane:
            leases.setdefault(suspect, set()).update(map(parse_lease_name, config.leases))
        left = [it for it in suspects if it in leases and it.address not in own]
        if is_known:
            self._cleared |= suspects.difference(left)
        renewed = await self._renewed_here({lease for it in left for lease in leases[it]})
        for suspect in left:
            if leases[suspect].isdisjoint(renewed):
                await self._remove(suspect)

    async def _leases_of_services(self, chosen: Services, among: Collection[Suspect]) -> dict[Suspect, set[LeaseName]]:
        """Return the Leases of those suspects that are addresses of Services."""
        leases: dict[Suspect, set[LeaseName]] = {}
        by_address: dict[IPAddress, list[Suspect]] = {}
        for each in among:
            by_address.setdefault(each.address, []).append(each)

        def add(item: object) -> None:
            service = read_service(as_mapping(item), chosen)
            for suspect in (it for address in service.addresses for it in by_address.get(address, ())):
                if not (
                    suspect.is_additional or suspect.device == service.dhcp_device or service.holder in self._names
                ):
                    continue
                own = lease_in_use(*key_of(item), service.lease_name)
                leases.setdefault(suspect, set()).add(parse_lease_name(chosen.lease) if chosen.lease else own)

        path = SERVICES.path(next(iter(chosen.namespaces), None))
        await self._api.request("GET", path, timeout_seconds=LIST_SECONDS, each=add)
        return leases

    async def _renewed_here(self, leases: Collection[LeaseName]) -> set[LeaseName]:
        """Return the Leases that a kube-vip on this node renews while it is watched for two of its periods."""
        before = {lease: found for lease in leases if (found := await self._renewal(lease)) is not None}
        if before:
            await sleep(2 * self._leftovers.retry_period + 0.5)
        return {lease for lease, found in before.items() if await self._renewal(lease) not in (None, "", found)}

    async def _renewal(self, lease: LeaseName) -> str | None:
        """Return when kube-vip on this node renewed a Lease; None: it does not hold it; "": the API fails."""
        try:
            found = await self._get(LEASES.path(lease.namespace, lease.name))
        except NotFound:
            return None
        except ApiError:
            return ""  # kube-vip takes the same way to the API, so it renews nothing either
        is_here = text(found, "spec", "holderIdentity").lower() in self._names
        return text(found, "spec", "renewTime") if is_here else None

    async def _get(self, path: str) -> JsonObject:
        return await self._api.request("GET", path, timeout_seconds=REQUEST_SECONDS)

    async def _remove(self, suspect: Suspect) -> None:
        try:
            # This node may hold the address by now, and an address of kubevip is no suspect.
            if suspect in await to_thread.run_sync(self._read_suspects, limiter=self._limiter):
                await in_background(partial(remove_address, suspect), self._limiter)
                log.info("removed address=%s device=%s: kube-vip left it", suspect.address, suspect.device)
        except OSError as error:
            log.warning("cannot remove address=%s that kube-vip left: %s", suspect.address, error.strerror)
