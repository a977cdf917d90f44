"""Removes the addresses that a killed kube-vip left on this node.

kubevip can replace kube-vip in an existing manifest. If kube-vip was killed, its virtual IP stays on the interface and
never expires. This node then keeps answering for the address, so no node can hold it. Removing a wrong address could
cut the node off, so an address is removed only if all of this is true:

- It is the control plane's address, or a Service of this manifest requests it.
- It looks like kube-vip's: it has no expiry time, it has a host prefix or kube-vip's prefix, and its interface has
  another address. If it is the only address of its interface or subnet, then the interface must be the Service's own,
  or kube-vip must have named this node as the holder.
- The Node does not report it as its own address. If the Node cannot be read, no Service's address is removed, because
  any user can request any address in a Service.
- No kube-vip on this node renews its Lease.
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

POLL_SECONDS = 10.0
REQUEST_SECONDS = 5.0
LIST_SECONDS = 30.0
#: kube-proxy in IPVS mode assigns every Service's address to this interface, where it blocks no node.
_IPVS_INTERFACE = "kube-ipvs0"


class Candidate(NamedTuple):
    """An address that kube-vip may have left on the interface `device`.

    `is_additional` means that the interface also has another address, which is probably the node's own.
    """

    address: IPAddress
    prefix_length: int
    device: str
    is_additional: bool = True


def find_candidates(machine: Machine, prefixes: Collection[int], *, on_loopback: bool = False) -> Iterator[Candidate]:
    """Yield the addresses that look like kube-vip's: permanent, and with a host prefix or one of `prefixes`."""
    ignored = (_IPVS_INTERFACE,) if on_loopback else (_IPVS_INTERFACE, "lo")
    for device in machine.interfaces:
        if device.name in ignored:
            continue
        temporary = set(device.temporary)
        permanent = [it for it in device.addresses if it.ip not in temporary and not it.is_link_local]
        for position, address in enumerate(permanent):
            length = address.network.prefixlen
            if length == address.max_prefixlen:
                is_additional = any(it is not address and it.version <= address.version for it in permanent)
            else:
                # The kernel lists IPv4 addresses oldest first, and IPv6 addresses newest first.
                older = permanent[:position] if address.version == 4 else permanent[position + 1 :]
                is_additional = any(address.ip in it.network for it in older)
            if length in (*prefixes, address.max_prefixlen) and not address.is_loopback:
                yield Candidate(address.ip, length, device.name, is_additional)


def remove_address(candidate: Candidate) -> None:
    """Remove an address from its interface, or delete the interface if kube-vip created it for this address.

    Call this in a thread, because pyroute2 runs its own event loop.

    :raises OSError: the kernel refuses.
    """
    from pyroute2 import IPRoute, NetlinkError  # few nodes ever need it

    open_netlink: Any = IPRoute  # Any: pyroute2 has no annotations
    index = socket.if_nametoindex(candidate.device)
    try:
        with open_netlink(groups=0) as netlink:
            (link,) = netlink.link("get", index=index)
            is_macvlan = link.get_nested("IFLA_LINKINFO", "IFLA_INFO_KIND") == "macvlan"
            if is_macvlan and re.fullmatch(DHCP_DEVICE + "[0-9a-f]{8}", candidate.device):
                netlink.link("del", index=index)
            else:
                netlink.addr("del", index=index, address=str(candidate.address), prefixlen=candidate.prefix_length)
    except NetlinkError as error:
        raise OSError(*error.args) from error


class LeftoverRemover:
    """Polls the machine's addresses, and queries the API only about new candidates.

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
        self._api = api
        self._config = config
        self._leftovers = leftovers
        self._host = host
        self._addresses = addresses
        self._names = (host.node_name, socket.gethostname().lower())  # kube-vip uses one of these as its identity
        self._limiter = CapacityLimiter(1)
        self._ruled_out: set[Candidate] = set()  # checked already, and no leftovers

    async def run(self) -> None:
        """Remove leftovers until cancelled."""
        while True:
            known = self._addresses.value
            candidates = await to_thread.run_sync(self._read_candidates, limiter=self._limiter)
            self._ruled_out &= candidates
            if candidates - self._ruled_out:
                await self._remove_confirmed(candidates - self._ruled_out)
            with move_on_after(POLL_SECONDS):
                await self._addresses.wait_for_change(known)
                self._ruled_out.clear()

    def _read_candidates(self) -> set[Candidate]:
        wanted = self._leftovers
        return set(find_candidates(self._host.machine(), wanted.prefixes, on_loopback=wanted.on_loopback))

    async def _remove_confirmed(self, candidates: set[Candidate]) -> None:
        """Remove the candidates that belong to this manifest, unless a running kube-vip still holds them."""
        config = self._config
        leases: dict[Candidate, set[LeaseName]] = {}  # the Leases through which kube-vip would hold each address
        own: Collection[IPAddress] = ()
        is_final = True
        try:
            node = await self._get(NODES.path(name=self._host.node_name))
            own = node_addresses(node, "InternalIP", "ExternalIP")
            if config.services is not None and self._leftovers.of_services:
                leases = await self._leases_of_services(config.services, candidates)
        except ApiError as error:
            log.debug("cannot tell yet whether a Service left an address here: %s", error)
            is_final = isinstance(error, Forbidden)  # asking again would not help

        of_control_plane = (
            it for it in candidates if it.is_additional and it.address in self._addresses.value.values()
        )
        for candidate in of_control_plane:
            leases.setdefault(candidate, set()).update(map(parse_lease_name, config.leases))
        leftover = [it for it in candidates if it in leases and it.address not in own]
        if is_final:
            self._ruled_out |= candidates.difference(leftover)

        renewed = await self._renewed_here({lease for it in leftover for lease in leases[it]})
        for candidate in leftover:
            if leases[candidate].isdisjoint(renewed):
                await self._remove(candidate)

    async def _leases_of_services(
        self, chosen: Services, among: Collection[Candidate]
    ) -> dict[Candidate, set[LeaseName]]:
        """Return the Leases of the candidates that are addresses of Services."""
        leases: dict[Candidate, set[LeaseName]] = {}
        by_address: dict[IPAddress, list[Candidate]] = {}
        for each in among:
            by_address.setdefault(each.address, []).append(each)

        def add(item: object) -> None:
            service = read_service(as_mapping(item), chosen)
            for candidate in (it for address in service.addresses for it in by_address.get(address, ())):
                if not (
                    candidate.is_additional or candidate.device == service.dhcp_device or service.holder in self._names
                ):
                    continue
                own = lease_in_use(*key_of(item), service.lease_name)
                leases.setdefault(candidate, set()).add(parse_lease_name(chosen.lease) if chosen.lease else own)

        path = SERVICES.path(next(iter(chosen.namespaces), None))
        await self._api.request("GET", path, timeout_seconds=LIST_SECONDS, each=add)
        return leases

    async def _renewed_here(self, leases: Collection[LeaseName]) -> set[LeaseName]:
        """Watch the Leases for two retry periods, and return those that a kube-vip on this node renewed."""
        before = {lease: found for lease in leases if (found := await self._renewal(lease)) is not None}
        if before:
            await sleep(2 * self._leftovers.retry_period + 0.5)
        return {lease for lease, found in before.items() if await self._renewal(lease) not in (None, "", found)}

    async def _renewal(self, lease: LeaseName) -> str | None:
        """Return when kube-vip on this node renewed a Lease; None if it is not the holder, "" if the API fails."""
        try:
            found = await self._get(LEASES.path(lease.namespace, lease.name))
        except NotFound:
            return None
        except ApiError:
            return ""  # kube-vip uses the same API server, so it cannot renew either
        is_here = text(found, "spec", "holderIdentity").lower() in self._names
        return text(found, "spec", "renewTime") if is_here else None

    async def _get(self, path: str) -> JsonObject:
        return await self._api.request("GET", path, timeout_seconds=REQUEST_SECONDS)

    async def _remove(self, candidate: Candidate) -> None:
        try:
            # Check again, because kubevip itself may hold the address by now.
            if candidate in await to_thread.run_sync(self._read_candidates, limiter=self._limiter):
                await in_background(partial(remove_address, candidate), self._limiter)
                log.info("removed address=%s device=%s: kube-vip left it", candidate.address, candidate.device)
        except OSError as error:
            log.warning("cannot remove address=%s that kube-vip left: %s", candidate.address, error.strerror)
