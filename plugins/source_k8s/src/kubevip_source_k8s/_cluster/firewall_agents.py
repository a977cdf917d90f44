"""Adds the firewall rules for Kubernetes Services to the desired state, and watches the data that the rules need.

Two agents apply the rules. `egress` gives a Service's address to the outgoing connections of its Pods. `port-filter`
drops traffic to ports that no Service uses, and resets unknown connections. The Kubernetes source calls
`FirewallAgents.complete` before it publishes each desired state.

The rules depend on which virtual IPs this node holds, so `run` follows the node's status (a `Snapshot`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from anyio import create_task_group

from kubevip import Latest, Level, Snapshot
from kubevip.status import list_some
from kubevip_source_k8s._objects.advertising import ARP
from kubevip_source_k8s._objects.firewall import (
    cluster_networks,
    egress_rules,
    merge_filters,
    open_ports,
    with_agent,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kubevip import Desired, IPAddress, Place
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._cluster.node_cache import NodeCache
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.request import AddressRequest, Egress
    from kubevip_source_k8s._objects.translation.translator import Translation, Translator

    SharedValues = Callable[[str], Latest[Mapping[str, object]]]

#: The value of `Host.shared` whose keys are the ports, such as "tcp/62500", at which a cloud probes the addresses.
PROBED_PORTS = "probed ports"
#: The value of `Host.shared` that has each source's port filter. A daemon has one agent, which its first source runs.
_FILTERS = "port filters"


class FirewallAgents:
    """Builds the configuration of the firewall agents that the source's settings ask for.

    :param on_change: called when the result of `complete` may have changed.
    :param nodes: needed only for egress.
    :param shared: `Host.shared`.
    :param find_shown: returns the addresses in the status of a request's Service.
    """

    def __init__(
        self,
        config: K8sSourceConfig,
        translator: Translator,
        on_change: Callable[[], None],
        *,
        nodes: NodeCache | None = None,
        shared: SharedValues | None = None,
        find_shown: Callable[[AddressRequest], Iterable[IPAddress]] = lambda request: request.shown,
    ) -> None:
        self._config = config
        self._translator = translator
        self._on_change = on_change
        self._nodes = nodes
        self._find_shown = find_shown
        shared = shared or (lambda name: Latest({}))
        self._probed_ports = shared(PROBED_PORTS)
        self._filters = shared(_FILTERS)
        self._key = str(id(self))  # in `_filters`
        self._refused: frozenset[Place] = frozenset()  # the places at which the core has found problems
        self._egress: dict[Key, Egress] = {}
        self._is_needed = Latest(False)  # whether any Service has ever asked for egress
        self._held: dict[str, IPAddress] = {}  # the virtual IPs that this node holds, by name
        self._usable: dict[str, IPAddress] = {}  # the virtual IPs that are held here, or could be
        self._shown: set[str] = set()  # the addresses that are in the status of a Service
        self._open: dict[str, list[str]] = {}  # the open ports of each filtered address
        self._before_nat: set[str] = set()  # those of `_open` that are filtered before NAT too
        self._spared: set[str] = set()  # those that are not filtered, because another program has assigned them
        self._cluster_networks: list[str] | None = None  # exempt from egress; None until the Nodes are listed
        #: The last assignment of addresses to Services, and the sorted addresses in it.
        self._resets: tuple[object, list[str]] | None = None
        if config.only_service_ports:
            translator.on_address_updated = self._update_filter

    @property
    def problem(self) -> str:
        """Names the addresses that lead to the node's own servers, although their Services want a filter."""
        if not self._spared:
            return ""
        return (
            f"the node's own ports are open at {list_some(sorted(self._spared))}, which another program has assigned "
            "to an interface; remove that assignment, or if it is intended, give the Service the annotation "
            'kube-vip.io/ignore-service-security: "true"'
        )

    def set_request(self, key: Key, request: AddressRequest | None) -> None:
        """Note a changed Service, and whether it asks for egress."""
        if request is None or request.egress is None:
            self._egress.pop(key, None)
        else:
            self._egress[key] = request.egress
        if self._egress and self._nodes is not None and not self._is_needed.value:
            self._is_needed.set(True)
            self._nodes.watch_all()
            self.update_networks()

    async def run(self, status: Latest[Snapshot]) -> None:
        """Follow what the agents' configuration depends on, until cancelled."""
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._follow_probed_ports)
                tg.start_soon(self._follow_other_filters)
                await self._follow_vips(status)
        finally:
            self._share_filter({})

    async def _follow_probed_ports(self) -> None:
        seen = self._probed_ports.value
        while True:
            seen = await self._probed_ports.wait_for_change(seen)
            self._translator.reconsider(None)
            self._on_change()

    async def _follow_other_filters(self) -> None:
        seen: Mapping[str, object] = {}
        while True:
            before = seen
            seen = await self._filters.wait_for_change(seen)
            if {*before, *seen} - {self._key}:
                self._on_change()

    async def _follow_vips(self, status: Latest[Snapshot]) -> None:
        await self._is_needed.wait_until(lambda is_needed: is_needed or self._config.only_service_ports)
        seen = Snapshot()
        while True:
            snapshot = status.value
            if self._update_vips(snapshot, seen):
                self._on_change()
            seen = snapshot
            await status.wait_for_change(snapshot)

    def _update_vips(self, snapshot: Snapshot, seen: Snapshot) -> bool:
        """Record the virtual IPs that have changed. Return whether that may change an agent's configuration."""
        held_changed = False
        outdated: list[IPAddress | None] = []  # the addresses whose filter may change; None stands for all
        if snapshot.config_problems != seen.config_problems:
            self._refused = frozenset(it.place for it in snapshot.config_problems)
            outdated.append(None)
        for name, vip in snapshot.vips_since(seen).items():
            held = self._held.pop(name, None)
            usable = self._usable.pop(name, None)
            if vip is not None and vip.is_held:
                self._held[name] = vip.address
            if vip is not None and (vip.is_held or vip.health.level is not Level.FAILED):
                self._usable[name] = vip.address
            held_changed |= self._held.get(name) != held
            # A failover changes nothing for the usual address, which the standby filters too.
            is_settled = name in self._shown and (usable is None) == (name not in self._usable)
            address = self._usable.get(name, usable)
            if address is not None and not is_settled:
                outdated.append(address)
        if not self._config.only_service_ports:
            outdated.clear()
        for address in outdated:
            self._translator.reconsider(address)
        return (held_changed and bool(self._egress)) or bool(outdated)

    def complete(self, translation: Translation) -> Desired:
        """Return the desired state of `translation`, with the firewall agents added."""
        desired = translation.desired
        assigned = translation.assigned
        if self._config.egress:
            rules: list[Mapping[str, object]] = []
            here = set(self._held.values() if self._egress else ())
            if self._cluster_networks is not None:
                for key, egress in sorted(self._egress.items()):
                    held = [it for it in assigned.get(key, ()) if it in here]
                    rules += egress_rules(egress, held, self._translator.local_endpoints(key))
            desired = with_agent(
                desired, "egress", {"rules": rules, "cluster": self._cluster_networks if rules else []}
            )

        section: dict[str, object] = {}
        if self._config.resets_unknown:
            if self._resets is None or self._resets[0] is not assigned:
                self._resets = assigned, sorted({str(it) for addresses in assigned.values() for it in addresses})
            section["resetUnknown"] = self._resets[1]
        if self._config.only_service_ports:
            section["open"] = dict(self._open)
            section["allowPing"] = True
            section["devices"] = self._translator.only_interfaces()
            section["beforeNat"] = sorted(self._before_nat)
        self._share_filter(section)
        filters = self._filters.value
        if next(iter(filters), None) != self._key:
            return desired
        sections = cast("list[Mapping[str, Any]]", list(filters.values()))  # Any: YAML
        return with_agent(desired, "port-filter", merge_filters(sections))

    def _share_filter(self, section: Mapping[str, object]) -> None:
        """Pass this source's port filter to the daemon's other sources. An empty `section` means no filter."""
        filters = {key: it for key, it in {**self._filters.value, self._key: section}.items() if it}
        if filters != self._filters.value:
            self._filters.set(filters)

    def _update_filter(self, address: IPAddress) -> None:
        """Recompute the port filter of one address. The translator calls this in small steps, between heartbeats.

        The node filters the addresses that it holds, and those that it could hold if a holder has written them into a
        Service's status. A Service may ask for an address that belongs to something else, such as the control plane.
        The ports of such an address must stay open.
        """
        name = str(address)  # also the name of the source's virtual IP
        self._open.pop(name, None)
        self._before_nat.discard(name)
        self._shown.discard(name)
        self._spared.discard(name)
        requests = [self._translator.request(key) for key in self._translator.sharers(address)]
        if any(address in self._find_shown(it) for it in requests):
            self._shown.add(name)
        # A cloud can deliver traffic for seconds before the address counts as held, and has no probe to wait for.
        is_certain = ARP not in self._config.announce and any(it.is_from_pool for it in requests)
        is_here = name in self._held or (name in self._usable and (name in self._shown or is_certain))
        if not is_here or self._is_anothers(address):
            return
        ports = open_ports((it, [address]) for it in requests).get(name)
        if ports is None:
            return
        if address in self._translator.subnets.hosts:  # it may be the control plane's, in another Pod
            self._spared.add(name)
            return
        self._open[name] = [*ports, *self._probed_ports.value]
        # Without pools, another program's Service may use the same address, and needs its translation. But a NodePort
        # must never bypass source ranges.
        if any(it.is_from_pool or it.has_source_ranges for it in requests):
            self._before_nat.add(name)

    def _is_anothers(self, address: IPAddress) -> bool:
        """Return whether `address`, or the virtual IP of that name, belongs to the file or to someone else."""
        vip = self._translator.vip_of(address)
        is_name_taken = vip is not None and bool(self._refused) and vip.places.at("name") in self._refused
        return is_name_taken or address in self._translator.held_elsewhere

    def update_networks(self) -> None:
        """Follow a change of the Nodes."""
        if self._nodes is None:
            return
        nodes = self._nodes.all
        if not self._is_needed.value or not nodes.synced.value:
            return
        if nodes.objects and nodes.version is None:  # a saved copy lacks the networks
            return
        of_nodes = (network for node in nodes.objects.values() for network in node.pod_networks)
        found = cluster_networks(self._config.cluster_networks, of_nodes)
        if found != self._cluster_networks:
            self._cluster_networks = found
            self._on_change()
