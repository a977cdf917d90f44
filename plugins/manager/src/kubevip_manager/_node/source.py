"""Does the jobs that kube-vip's settings ask for, when kubevip runs in a manifest that was written for kube-vip.

This is the source "manager". A source is a plugin that tells the daemon at run time which virtual IPs and load
balancers to serve, by publishing a `Desired` to its `Feed`. Each job is optional:

- If the control plane's address is a host name, resolve the name regularly, and publish the result as virtual IPs.
- Publish a load balancer from each of the control plane's virtual IPs to all API servers.
- Label the Node that holds an address.
- Remove the addresses that a killed kube-vip left on this node.
"""

from __future__ import annotations

import logging
from functools import partial
from ipaddress import ip_address
from socket import SOCK_STREAM
from typing import TYPE_CHECKING

from anyio import create_task_group, fail_after, getaddrinfo, sleep, sleep_forever

from kubevip import (
    Backend,
    BackendCheck,
    Desired,
    Latest,
    LoadBalancer,
    Place,
    Places,
    Snapshot,
    VirtualIP,
    why_unusable,
)
from kubevip.status import ProblemDetail
from kubevip_k8s import NODES, SERVICES, Reflector
from kubevip_manager._config import Services
from kubevip_manager._node.labels import NodeLabels
from kubevip_manager._node.leftovers import LeftoverRemover
from kubevip_manager._node.objects import read_node, read_service

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip import Feed, Host, IPAddress
    from kubevip_k8s import Api
    from kubevip_manager._config import Balance, HostName, ManagerConfig

log = logging.getLogger("kubevip.manager")

PLACES = Places(root=Place(file="source manager"))
LOOK_UP_SECONDS = 3.0
ANSWER_SECONDS = 10.0
_VERSIONS = {"first": (4, 6), "ipv4": (4,), "ipv6": (6,), "dual": (4, 6)}


class ManagerSource:
    """Runs the tasks that the configuration enables. It watches Nodes and Services only if a task needs them."""

    def __init__(self, api: Api, config: ManagerConfig, host: Host) -> None:
        self._api = api
        self._config = config
        self._host = host
        self._resolved: Mapping[str, IPAddress] = {}  # the addresses of the host name, by the name of the virtual IP
        #: The virtual IPs of the control plane's group, from whichever source.
        self._addresses: Latest[Mapping[str, IPAddress]] = Latest({})
        self._changes: Latest[object] = Latest(None)  # set after any change, to wake the tasks that wait
        self._nodes = Reflector(api, NODES, keep=read_node, rng=host.rng)
        chosen = config.services or Services()
        keep = partial(read_service, chosen=chosen)
        namespace = next(iter(chosen.namespaces), None)
        self._services = Reflector(api, SERVICES, keep=keep, rng=host.rng, namespace=namespace)
        self.labels = NodeLabels(api, host.node_name, self._nodes, self._services, self._addresses)
        self._name_problem = ""

    async def run(self, feed: Feed) -> None:
        """Publish now and after each change, until cancelled."""
        config = self._config
        published = self._desired()
        feed.publish(published)
        async with create_task_group() as tg:
            if config.group is not None:
                tg.start_soon(self._track_group_addresses, feed.status)
            if config.host_name is not None:
                tg.start_soon(self._resolve_regularly, config.host_name)
            if config.balance is not None or config.node_labels:
                tg.start_soon(self._nodes.run, self._changes.set)
            if config.node_labels:
                tg.start_soon(self.labels.run, feed.status, self._changes)
            if config.node_labels and config.services is not None:
                tg.start_soon(self._services.run, self._changes.set)
            if config.leftovers is not None:
                tg.start_soon(LeftoverRemover(self._api, config, config.leftovers, self._host, self._addresses).run)
            seen = None
            while config.host_name is not None or config.balance is not None:
                seen = await self._changes.wait_for_change(seen)
                desired = self._desired()
                if desired != published:
                    published = desired
                    feed.publish(published)
            await sleep_forever()

    def status(self) -> Mapping[str, object]:
        """Return the source's fields for `kubevip status`."""
        details: list[ProblemDetail] = []
        if self._name_problem and self._config.host_name is not None:
            is_known = bool(self._resolved)
            details.append(
                ProblemDetail(
                    kind="host-name",
                    objects=(self._config.host_name.name,),
                    message=self._name_problem,
                    consequence="its last address stays" if is_known else "this node cannot hold its address",
                    remedy="check the record, and this node's DNS servers",
                    is_urgent=not is_known,
                    is_unready=not is_known,
                )
            )
        return {"problem_details": [it._asdict() for it in details], "api": self._nodes.problem}

    async def _track_group_addresses(self, status: Latest[Snapshot]) -> None:
        """Keep `_addresses` equal to the virtual IPs of the control plane's group in the daemon's status."""
        seen = Snapshot()
        while True:
            snapshot = status.value
            found = dict(self._addresses.value)
            for name, vip in snapshot.vips_since(seen).items():
                if vip is not None and vip.group == self._config.group:
                    found[name] = vip.address
                else:
                    found.pop(name, None)
            if found != self._addresses.value:
                self._addresses.set(dict(sorted(found.items())))
                self._changes.set(found)
            seen = snapshot
            await status.wait_for_change(snapshot)

    async def _resolve_regularly(self, wanted: HostName) -> None:
        """Resolve the host name until cancelled. If a lookup fails, keep the previous addresses."""
        while True:
            problem = ""
            try:
                found = await self._look_up(wanted)
            except OSError as error:  # a timeout is one
                problem = f"{wanted.name} cannot be looked up: {error.strerror or str(error) or 'no answer'}"
            else:
                if found != self._resolved:
                    log.info("name=%s is %s", wanted.name, ", ".join(map(str, found.values())))
                    self._resolved = found
                    self._changes.set(found)
            if problem and problem != self._name_problem:
                log.warning("%s", problem)
            self._name_problem = problem
            await sleep(LOOK_UP_SECONDS)

    async def _look_up(self, wanted: HostName) -> Mapping[str, IPAddress]:
        """Return the addresses of the name, by the names of their virtual IPs.

        :raises OSError: it has none.
        """
        with fail_after(ANSWER_SECONDS):
            answers = await getaddrinfo(wanted.name, None, type=SOCK_STREAM)
        usable = {address for *_, (text, *_) in answers if not why_unusable(address := ip_address(text))}
        # Choose the lowest address, IPv4 first, because all nodes must agree whatever the order of the DNS answer.
        lowest = (
            min((it for it in usable if it.version == each), key=int, default=None)
            for each in _VERSIONS[wanted.families]
        )
        found = [it for it in lowest if it is not None]
        if not found:
            raise OSError(f"it has no usable address for dns_mode {wanted.families}")
        return {f"api{it.version}": it for it in (found[:1] if wanted.families == "first" else found)}

    def _desired(self) -> Desired:
        config = self._config
        vips = list[VirtualIP]()
        if config.host_name is not None and config.group is not None:
            device = config.host_name.interface
            announcers = config.host_name.announce
            vips += (
                VirtualIP(
                    name=name, address=it, group=config.group, interface=device, announcers=announcers, places=PLACES
                )
                for name, it in self._resolved.items()
            )
        balancers = self._balancers(config.balance) if config.balance is not None else ()
        return Desired(vips=tuple(vips), load_balancers=tuple(balancers))

    def _balancers(self, balance: Balance) -> Iterator[LoadBalancer]:
        """Yield a load balancer for each address. Until Nodes are known, the holder's own API server answers."""
        virtual = self._addresses.value
        servers = {it for node in self._nodes.objects.values() if node.is_control_plane for it in node.addresses}
        for name, address in virtual.items():
            of_family = sorted((it for it in servers - {address} if it.version == address.version), key=int)
            if of_family:
                yield LoadBalancer(
                    name=f"API servers at {name}",
                    protocol="tcp",
                    proxy="nft",  # nft needs no socket; the node's own API server already listens on the port
                    port=balance.port,
                    bind_to=(name,),
                    backends=tuple(Backend(address=str(it), port=balance.backend_port) for it in of_family),
                    health_check=BackendCheck(type="tcp"),
                    places=PLACES,
                )
