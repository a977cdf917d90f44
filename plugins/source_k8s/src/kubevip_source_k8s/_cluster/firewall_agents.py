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
        self._filtered: set[IPAddress] = set()  # the addresses in the current port filter
        self._cluster_networks: list[str] | None = None  # exempt from egress; None until the Nodes are listed
        #: The inputs of the last port filter, and the filter's configuration.
        self._port_filter: tuple[object, Mapping[str, object]] | None = None
        #: The last assignment of addresses to Services, and the sorted addresses in it.
        self._resets: tuple[object, list[str]] | None = None

    def touch(self) -> None:
        """Note that a request or its Service has changed."""
        self._port_filter = None

    def set_request(self, key: Key, request: AddressRequest | None) -> None:
        """Note a changed Service, and whether it asks for egress."""
        self.touch()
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
        seen: Mapping[str, object] = {}
        while True:
            seen = await self._probed_ports.wait_for_change(seen)
            self.touch()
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
        held_changed = filter_changed = False
        if snapshot.config_problems != seen.config_problems:
            self._refused = frozenset(it.place for it in snapshot.config_problems)
            filter_changed = True
        for name, vip in snapshot.vips_since(seen).items():
            held = self._held.pop(name, None)
            usable = self._usable.pop(name, None)
            if vip is not None and vip.is_held:
                self._held[name] = vip.address
                filter_changed |= held is None and vip.address not in self._filtered
            if vip is not None and (vip.is_held or vip.health.level is not Level.FAILED):
                self._usable[name] = vip.address
            held_changed |= self._held.get(name) != held
            filter_changed |= self._usable.get(name) != usable
        if held_changed or filter_changed:
            self._port_filter = None
        return (held_changed and bool(self._egress)) or (filter_changed and self._config.only_service_ports)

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
            # Most changes in a cluster affect only endpoints, so the port filter is rebuilt only when its inputs
            # change.
            inputs = assigned, self._translator.held_elsewhere, self._translator.only_interfaces()
            if self._port_filter is None or self._port_filter[0] != inputs:
                self._port_filter = inputs, self._make_port_filter(translation)
            section |= self._port_filter[1]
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

    def _make_port_filter(self, translation: Translation) -> Mapping[str, object]:
        requests = [(self._translator.request(key), addresses) for key, addresses in translation.assigned.items()]
        self._filtered = self._find_filtered(request for request, _ in requests)
        ports = open_ports((it, [each for each in own if each in self._filtered]) for it, own in requests)
        for listed in ports.values():
            listed += self._probed_ports.value

        # Without pools, another program's Service may use the same address, and needs its translation. But a NodePort
        # must never bypass source ranges.
        is_exclusive = self._config.only_allocated
        before_nat = {str(each) for it, own in requests if is_exclusive or it.has_source_ranges for each in own}
        return {
            "open": ports,
            "allowPing": True,
            "devices": self._translator.only_interfaces(),
            "beforeNat": sorted(before_nat & ports.keys()),
        }

    def _find_filtered(self, requests: Iterable[AddressRequest]) -> set[IPAddress]:
        """Return the addresses whose ports are filtered on this node.

        These are the addresses that this node holds, and those that it could hold if a holder has written them into a
        Service's status. A Service may ask for an address that belongs to something else, such as the control plane.
        The ports of such an address must stay open.
        """
        shown = {address for it in requests for address in self._find_shown(it)}
        found = {name: it for name, it in self._usable.items() if name in self._held or it in shown}
        return {address for name, address in found.items() if self._is_of_source(name, address)}

    def _is_of_source(self, name: str, address: IPAddress) -> bool:
        """Return whether a virtual IP of this node is the source's own, and not that of the file or another source."""
        vip = self._translator.vip_of(address)
        if vip is None:  # this node is about to give the address up, unless something else holds it
            return name == str(address) and address not in self._translator.held_elsewhere
        return name == vip.name and not (self._refused and vip.places.at("name") in self._refused)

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
