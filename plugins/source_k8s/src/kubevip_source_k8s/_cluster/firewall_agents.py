"""Adds the firewall rules for Kubernetes Services to the desired state, and watches the data that the rules need.

Two agents apply the rules. `egress` gives a Service's address to the outgoing connections of its Pods. `port-filter`
drops traffic to ports that no Service uses, and resets unknown connections. The Kubernetes source calls
`FirewallAgents.complete` before it publishes each desired state.

The rules depend on which virtual IPs this node holds, so `run` follows the node's status (a `Snapshot`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Latest, Level, Snapshot
from kubevip_source_k8s._objects.firewall import (
    cluster_networks,
    egress_rules,
    open_ports,
    with_agent,
)
from kubevip_source_k8s._objects.request import MAX_PORTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kubevip import Desired, IPAddress
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._cluster.node_cache import NodeCache
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.request import AddressRequest, Egress
    from kubevip_source_k8s._objects.translation.translator import Translation, Translator


class FirewallAgents:
    """Builds the configuration of the firewall agents that the source's settings ask for.

    :param on_change: called when the held addresses or the networks of Pods have changed.
    """

    def __init__(
        self, config: K8sSourceConfig, translator: Translator, nodes: NodeCache, on_change: Callable[[], None]
    ) -> None:
        self._config = config
        self._translator = translator
        self._on_change = on_change
        self._nodes = nodes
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

    def set_request(self, key: Key, request: AddressRequest | None) -> None:
        """Note a changed Service, and whether it asks for egress."""
        self._port_filter = None
        if request is None or request.egress is None:
            self._egress.pop(key, None)
        else:
            self._egress[key] = request.egress
        if self._egress and not self._is_needed.value:
            self._is_needed.set(True)
            self._nodes.watch_all()
            self.update_networks()

    async def run(self, status: Latest[Snapshot]) -> None:
        """Follow this node's addresses while an agent needs them, until cancelled."""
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
        return with_agent(desired, "port-filter", section) if section else desired

    def _make_port_filter(self, translation: Translation) -> Mapping[str, object]:
        requests = [(self._translator.request(key), addresses) for key, addresses in translation.assigned.items()]
        self._filtered = self._find_filtered(request for request, _ in requests)
        ports = open_ports((it, [each for each in own if each in self._filtered]) for it, own in requests)
        section: dict[str, object] = {"open": ports, "devices": self._translator.only_interfaces()}
        if self._config.only_allocated:  # otherwise another program's Service may use the same address
            # A request lists only a Service's first ports, and kube-proxy still has to translate the remaining ports.
            truncated = (addresses for request, addresses in requests if len(request.ports) >= MAX_PORTS)
            section["beforeNat"] = sorted(ports.keys() - {str(it) for addresses in truncated for it in addresses})
        return section

    def _find_filtered(self, requests: Iterable[AddressRequest]) -> set[IPAddress]:
        """Return the addresses whose ports are filtered on this node.

        These are the addresses that this node holds, and those that it could hold if a holder has written them into a
        Service's status. A Service may ask for an address that belongs to something else, such as the control plane.
        The ports of such an address must stay open.
        """
        shown = {address for it in requests for address in it.shown}
        found = {*self._held.values(), *shown.intersection(self._usable.values())}
        return found - self._translator.held_elsewhere

    def update_networks(self) -> None:
        """Follow a change of the Nodes."""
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
