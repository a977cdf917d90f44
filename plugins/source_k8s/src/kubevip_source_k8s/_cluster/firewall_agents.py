"""Adds the agents `egress` and `port-filter` to the source's snapshots, and follows the facts that they depend on."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip import Latest, Snapshot
from kubevip_k8s import NODES, Reflector
from kubevip_source_k8s._objects.firewall import (
    cluster_networks,
    egress_rules,
    open_ports,
    pod_networks_of,
    with_agent,
)
from kubevip_source_k8s._objects.service import MOST_PORTS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from kubevip import Desired, IPAddress
    from kubevip_k8s import Api
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.request import AddressRequest, Egress
    from kubevip_source_k8s._objects.translation import Translation, Translator


class FirewallAgents:
    """Completes each snapshot with the agents that the configuration asks for.

    :param on_change: called when the held addresses or the networks of Pods have changed.
    """

    def __init__(
        self, api: Api, config: K8sSourceConfig, translator: Translator, rng: Random, on_change: Callable[[], None]
    ) -> None:
        self._config, self._translator, self._on_change = config, translator, on_change
        self._nodes = Reflector(api, NODES, keep=pod_networks_of, rng=rng, is_optional=True)
        self._egress: dict[Key, Egress] = {}
        self._is_needed = Latest(False)
        self._held: dict[str, IPAddress] = {}
        self._cluster: list[str] | None = None  # until the Nodes are listed

    def set_request(self, key: Key, request: AddressRequest | None) -> None:
        """Note whether a Service asks for egress."""
        if request is None or request.egress is None:
            self._egress.pop(key, None)
        else:
            self._egress[key] = request.egress
            self._is_needed.set(True)

    async def run(self, status: Latest[Snapshot]) -> None:
        """Follow the Nodes and the held addresses from the first Service with egress on, until cancelled."""
        await self._is_needed.wait_until(bool)
        async with create_task_group() as tg:
            tg.start_soon(self._nodes.run, self._on_nodes)
            seen = Snapshot()
            while True:
                snapshot, before = status.value, dict(self._held)
                for name, vip in snapshot.vips_since(seen).items():
                    if vip is not None and vip.is_held:
                        self._held[name] = vip.address
                    else:
                        self._held.pop(name, None)
                if self._held != before:
                    self._on_change()
                seen = snapshot
                await status.wait_for_change(snapshot)

    def complete(self, translation: Translation) -> Desired:
        """Return the snapshot of a translation, with the agents."""
        desired, granted = translation.desired, translation.granted
        if self._config.egress:
            rules: list[Mapping[str, object]] = []
            here = set(self._held.values() if self._egress else ())
            for key, egress in sorted(self._egress.items()) if self._cluster is not None else ():
                held = [it for it in granted.get(key, ()) if it in here]
                rules += egress_rules(egress, held, self._translator.local_endpoints(key))
            desired = with_agent(desired, "egress", {"rules": rules, "cluster": self._cluster if rules else []})
        if self._config.only_service_ports:
            ports = open_ports((self._translator.request(key), addresses) for key, addresses in granted.items())
            for address in self._translator.held_elsewhere:  # its holder has ports of its own
                ports.pop(str(address), None)
            section: dict[str, object] = {"open": ports, "devices": self._translator.only_devices()}
            if self._config.only_allocated:  # else a Service of another program may have ports at the same address
                # A request lists only the first ports, and kube-proxy translates the others.
                long = (granted[key] for key in granted if len(self._translator.request(key).ports) >= MOST_PORTS)
                section["beforeNat"] = sorted(ports.keys() - {str(it) for addresses in long for it in addresses})
            desired = with_agent(desired, "port-filter", section)
        return desired

    def _on_nodes(self, changes: object) -> None:
        of_nodes = (network for networks in self._nodes.objects.values() for network in networks)
        if (found := cluster_networks(self._config.cluster_networks, of_nodes)) != self._cluster:
            self._cluster = found
            self._on_change()
