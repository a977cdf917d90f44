"""The Kubernetes source in `mode: services`: turns Services of type LoadBalancer into virtual IPs.

A source is a plugin that tells kubevip's core the desired state: the virtual IPs and load balancers of this node. This
module only connects the components. `Scope` watches the Services and their endpoints. Each Service becomes an address
request, from which `Translator` computes the desired state. `Publication` hands that state to the core through the
`Feed`, and `StatusWriter` writes the addresses back into the Services.

The other components follow the Node object, BGP settings, firewall rules, and the Leases of a previous installation.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

from anyio import create_task_group, sleep
from anyio.lowlevel import checkpoint

from kubevip import Snapshot
from kubevip_k8s import EVENT_BURST, SERVICES, ChangeKind, CountsAnswers, EventWriter, Reflector
from kubevip_source_k8s._cluster.bgp_settings import BgpSettings
from kubevip_source_k8s._cluster.firewall_agents import FirewallAgents
from kubevip_source_k8s._cluster.former_leases import FormerLeases
from kubevip_source_k8s._cluster.node_cache import NodeCache
from kubevip_source_k8s._cluster.node_drain import NodeDrain
from kubevip_source_k8s._cluster.outages import OutageReports
from kubevip_source_k8s._cluster.own_node import OwnNode, follow_subnets
from kubevip_source_k8s._cluster.publication import CONTROLLER, SLICE, Publication
from kubevip_source_k8s._cluster.scope import Scope
from kubevip_source_k8s._cluster.status_writer import StatusClient, StatusWriter
from kubevip_source_k8s._objects.kept import EndpointIndex
from kubevip_source_k8s._objects.service import OWNER, Rules, request_of
from kubevip_source_k8s._objects.settings import make_settings, source_name
from kubevip_source_k8s._objects.translation.translator import Translator
from kubevip_source_k8s._reports.advice import Advice

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
    from random import Random

    from kubevip import Feed, IPAddress, Latest, Machine, PersistentMap
    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._cluster.disk_cache import DiskCache
    from kubevip_source_k8s._cluster.firewall_agents import SharedValues
    from kubevip_source_k8s._config import K8sSourceConfig, Share
    from kubevip_source_k8s._objects.eligibility.subnets import Subnets
    from kubevip_source_k8s._objects.kept import EndpointList
    from kubevip_source_k8s._objects.request import AddressRequest


#: An election that has just opened may know no leader for this long.
SETTLE_SECONDS = 3.0

STALE_POLL_SECONDS = 1.0


class ServicesSource:
    """Watches Services and their endpoints, and keeps the desired state up to date."""

    def __init__(
        self,
        api: Api,
        config: K8sSourceConfig,
        *,
        node: str,
        rng: Random,
        disk_cache: DiskCache | None = None,
        machine: Callable[[], Machine] | None = None,
        why_nobody_leads: Callable[[str, str], str] = lambda election, group: "",
        view: Latest[Mapping[str, object]] | None = None,
        shared: SharedValues | None = None,
    ) -> None:
        """Make the source; it sends no request before `run`.

        :param disk_cache: saves the known objects beyond the end of the process.
        :param machine: reads the interfaces of this node. Without it, the node's subnets are unknown.
        :param why_nobody_leads: takes the names of an election and a group of virtual IPs, and returns why the group
            has no holder, or "".
        :param view: gets the field `is_stale`, by which an election learns that this node cannot follow the Services.
        :param shared: `Host.shared`.
        """
        self._api = api
        self._config = config
        self._disk_cache = disk_cache
        self._machine = machine
        self._view = view
        self._rules = Rules(
            load_balancer_class=config.load_balancer_class,
            only_class=config.only_class,
            permitted=config.addresses,
            only_allocated=config.only_allocated,
            balances=config.balances,
            knows_clients=config.knows_clients,
            hides_clients=config.balances and config.proxy != "nft",
            one_per_family=config.write_status and not config.only_allocated,
            has_leases=config.lease_per_service,
            has_egress=config.egress,
            has_events=config.events,
            shared=config.share.addresses if config.share is not None else (),
        )
        self._scopes = [Scope(api, config, namespace, rng, disk_cache) for namespace in config.namespaces or (None,)]
        self._endpoint_index = EndpointIndex()
        settings = make_settings(config, node)
        self._former_leases: FormerLeases | None = None
        if config.former_lease is not None:
            self._former_leases = FormerLeases(
                api,
                config.former_lease,
                with_local=config.former_local_leases,
                rng=rng,
                disk_cache=disk_cache,
                on_taken=self._reconsider,
                only_waits=config.pools is not None and config.pools.metallb is not None,
            )
        self._translator = (
            Translator(settings) if self._former_leases is None else Translator(settings, self._former_leases.may_hold)
        )
        self._translator.set_held_elsewhere(frozenset(self._rules.shared))
        self._event_writer = EventWriter(api, controller=CONTROLLER, node=node, is_on=config.events)
        self._nodes = NodeCache(api, config, node, rng, disk_cache)
        self._firewall = FirewallAgents(
            config, self._translator, lambda: self._publication.touch(), nodes=self._nodes, shared=shared
        )
        self._publication: Publication = Publication(
            self._translator,
            self._event_writer,
            node=node,
            about=self._about,
            owner=lambda key: OWNER + "/".join(cast("Key", key)),
            assigned=self._on_assigned,
            complete=self._firewall.complete,
        )
        self._why_nobody_leads = why_nobody_leads
        self._advice = Advice(self._event_writer)
        ip_mode = "Proxy" if config.balances else "VIP"
        self._writer = StatusWriter(
            StatusClient(api, ip_mode=ip_mode, source=source_name(config), may_patch=config.may_patch),
            self._service,
            self._names,
            lambda address: cast("tuple[Key, ...]", self._translator.sharers(address)),
            group=settings.group,
            is_pending=self._is_pending,
            rng=rng,
            holder=node if config.write_holder else "",
            is_held_elsewhere=lambda address: address in self._translator.held_elsewhere,
            event_writer=self._event_writer,
        )

        self._own_node = OwnNode(api, node, self._translator.is_node_address)
        self._drain = NodeDrain(
            self._nodes,
            node,
            config.drain_when,
            is_last_resort=config.last_resort,
            disk_cache=disk_cache,
            on_change=self._on_drain,
        )
        self._bgp = BgpSettings(api, config, self._translator, self._nodes, rng, disk_cache)
        self._translator.knows_endpoints = lambda: all(it.has_endpoints.value for it in self._scopes)
        self._update_bgp()

    async def run(self, feed: Feed) -> None:
        """Publish the Services' addresses and listeners, now and after each change, until cancelled."""
        if self._disk_cache is not None:
            await self._disk_cache.load()
        async with create_task_group() as tg:
            if self._machine is not None:
                # Only the announcer `address` notices that an address is another program's, which must stay unfiltered.
                with_hosts = self._config.only_service_ports and "address" not in self._config.announce
                await tg.start(follow_subnets, self._machine, self._on_subnets, with_hosts)
            reflectors = [it for scope in self._scopes for it in scope.reflectors]
            if self._former_leases is not None:
                reflectors += self._former_leases.reflectors
                tg.start_soon(
                    self._former_leases.run,
                    partial(self._wait_for_election, feed.status),
                    self._drain.wait_until_allowed,
                )
            reflectors += self._bgp.reflectors
            tg.start_soon(self._bgp.run, self._on_bgp_settings)
            reflectors += (self._nodes.own, self._nodes.all)
            watches_own = bool(self._config.drain_when) or self._bgp.needs_own_node
            tg.start_soon(partial(self._nodes.run, self._on_nodes, watches_own=watches_own))
            tg.start_soon(self._drain.run)
            tg.start_soon(self._drain.follow_readiness)
            if self._config.share is not None and self._config.share.group is not None:
                tg.start_soon(self._follow_shared_group, self._config.share, feed.status)
            if self._disk_cache is not None:
                tg.start_soon(self._disk_cache.run, reflectors)

            for scope in self._scopes:
                tg.start_soon(scope.services.run, partial(self._on_services, scope))
                tg.start_soon(scope.follow_endpoints, self._on_endpoints)
                tg.start_soon(self._apply_waiting, scope)
                for reflector in scope.reflectors:
                    tg.start_soon(self._follow_refusal, reflector)
            if self._view is not None:
                tg.start_soon(self._publish_staleness, self._view)
            tg.start_soon(self._publication.run, feed, self._is_ready)
            tg.start_soon(self._event_writer.run)
            tg.start_soon(self._advice.run)
            tg.start_soon(self._publication.follow, feed.status)
            tg.start_soon(self._firewall.run, feed.status)
            tg.start_soon(self._own_node.follow, feed.status)
            tg.start_soon(OutageReports(self._translator, self._publication, self._why_nobody_leads).run, feed.status)
            if self._config.write_status:
                tg.start_soon(self._writer.follow, feed.status)
                tg.start_soon(self._writer.run)

    async def _publish_staleness(self, view: Latest[Mapping[str, object]]) -> None:
        try:
            while True:
                watches = [scope.services for scope in self._scopes]
                is_stale = any(watch.problem and not watch.refusal.value for watch in watches)
                if is_stale != bool(view.value.get("is_stale")):
                    view.set({"is_stale": is_stale})
                await sleep(STALE_POLL_SECONDS)
        finally:
            view.set({})

    def status(self) -> Mapping[str, object]:
        """Return the source's fields for `kubevip status`."""
        reflectors = [reflector for scope in self._scopes for reflector in scope.reflectors]
        reflectors += self._bgp.reflectors
        api = next((it.problem for it in reflectors if it.problem), "") or self._writer.problem
        stale = (
            next((it.problem for it in reflectors if it.problem and not it.refusal.value), "") or self._writer.problem
        )
        former = self._former_leases.problem if self._former_leases is not None else ""
        own = (
            self._own_node.problem,
            self._drain.problem,
            self._firewall.problem,
            former,
            *self._bgp.problems,
            *self._writer.retries.problems,
        )
        reflectors += [
            self._nodes.own,
            self._nodes.all,
            *(self._former_leases.reflectors if self._former_leases is not None else ()),
        ]
        drain_reason = self._drain.reason.value
        return {
            "mode": self._config.mode.value,
            "services": len(self._translator),
            "snapshots": self._publication.snapshots,
            "requests": sum(it.requests for it in reflectors) + self._writer.client.requests + self._own_node.requests,
            "answers": dict(self._api.answers) if isinstance(self._api, CountsAnswers) else {},
            "problems": [*filter(None, own), *self._publication.problems(stale)],
            "api": api,
            "unready": "" if self._publication.snapshots else api or "has not read the Services yet",
            "waits_for_kube_vip": self._former_leases is not None and self._former_leases.may_be_kube_vips,
            "drained": drain_reason.value,
            "events_dropped": self._event_writer.dropped,
        }

    def _service(self, key: Key) -> JsonObject | None:
        return next((it.services.objects[key] for it in self._scopes if key in it.services.objects), None)

    def _names(self) -> Iterator[Key]:
        for scope in self._scopes:
            yield from scope.services.objects

    def _about(self, owner: str) -> tuple[JsonObject, str] | None:
        """Return the object and the kind for an Event about `owner`, such as "Service shop/web", if it exists."""
        namespace, _, name = owner.removeprefix(OWNER).partition("/")
        service = self._service((namespace, name)) if owner.startswith(OWNER) else None
        return (service, SERVICES.kind) if service is not None else None

    def _is_ready(self) -> bool:
        """Return whether every readable collection has been listed once, and some Services could be listed."""
        if (self._bgp.needs_own_node and not self._drain.is_read) or not self._bgp.is_read:
            return False
        if not self._drain.is_known or (self._former_leases is not None and not self._former_leases.is_known):
            return False
        return all(it.is_ready for it in self._scopes) and any(it.services.synced.value for it in self._scopes)

    def _is_pending(self, service: Key) -> bool:
        """Return whether the latest version of a Service may not have been translated yet."""
        return self._publication.is_pending or any(service in scope.waiting for scope in self._scopes)

    def _on_services(self, scope: Scope, changes: Sequence[Change[JsonObject]]) -> None:
        self._schedule_save()
        has_changed = not self._publication.snapshots  # an empty first list is a change, too
        for change in changes:
            is_gone = change.kind is ChangeKind.DELETED
            request = None if is_gone else request_of(change.object, self._rules)
            self._advice.set_advice(change.key, change.object, request.advice if request is not None else ())
            if request is None or scope.has_endpoints.value or not self._translator.needs_endpoints(request):
                has_changed |= self._apply_request(scope, change.key, request)
            else:
                scope.wait(change.key, request)
        if has_changed:
            self._publication.touch()
        self._writer.touch(change.key for change in changes)
        if scope.waiting and scope.endpoints_refusal:
            self._report_refusals()

    def _apply_request(self, scope: Scope, key: Key, request: AddressRequest | None) -> bool:
        """Pass a Service's request and endpoints on, or None to remove it. Return whether the request has changed."""
        scope.waiting.pop(key, None)
        self._firewall.set_request(key, request)
        has_changed = self._translator.set_request(key, request)
        if request is not None:
            self._translator.set_endpoints(request.service, self._endpoint_index.endpoints(request.service))
        return has_changed

    async def _follow_shared_group(self, share: Share, status: Latest[Snapshot]) -> None:
        """Treat the addresses of the shared group as held elsewhere. DNS or DHCP may change those addresses."""
        seen = Snapshot()
        found = dict[str, "IPAddress"]()
        while True:
            snapshot = status.value
            for name, vip in snapshot.vips_since(seen).items():
                if vip is not None and vip.group == share.group:
                    found[name] = vip.address
                else:
                    found.pop(name, None)
            addresses = frozenset((*share.addresses, *found.values()))
            if addresses != self._translator.held_elsewhere:
                self._translator.set_held_elsewhere(addresses)
                self._publication.touch()
                self._writer.touch(cast("Key", key) for it in addresses for key in self._translator.sharers(it))
            seen = snapshot
            await status.wait_for_change(snapshot)

    async def _apply_waiting(self, scope: Scope) -> None:
        """Apply the waiting requests, some at a time, when the endpoints have been listed."""
        await scope.has_endpoints.wait_until(bool)
        self._report_refusals()  # the other kind of endpoints may have been refused
        if self._translator.uses_bgp:
            self._reconsider(None)  # lower the preference of routes whose Services have no endpoints
        while scope.waiting:
            for key, request in list(islice(scope.waiting.items(), SLICE)):
                self._apply_request(scope, key, request)
            self._publication.touch()
            await checkpoint()

    async def _follow_refusal(self, reflector: Reflector[Any]) -> None:
        seen = ""
        while True:
            seen = await reflector.refusal.wait_for_change(seen)
            self._report_refusals()

    def _report_refusals(self) -> None:
        """Report the collections that may not be read, also to the Services that wait for them."""
        self._publication.set_other_problems(tuple(problem for scope in self._scopes for problem in scope.problems()))
        for scope in self._scopes:
            why = scope.endpoints_refusal
            if why:
                for request in islice(scope.waiting.values(), EVENT_BURST):
                    self._publication.send_event(request.owner, "LeftOut", f"its endpoints cannot be read: {why}")

    async def _wait_for_election(self, status: Latest[Snapshot]) -> None:
        """Return when this node takes part in the election that holds the addresses; at once if none is named."""
        election = self._config.election
        if election is not None:
            await status.wait_until(
                lambda now: any((it.kind, it.name, it.state) == ("election", election, "open") for it in now.services)
            )
            await sleep(SETTLE_SECONDS)

    def _reconsider(self, address: IPAddress | None) -> None:
        """Decide again whether this node may hold `address`. None means every address."""
        self._translator.reconsider(address)
        self._publication.touch()

    def _on_subnets(self, subnets: Subnets) -> None:
        self._translator.set_subnets(subnets)
        self._publication.touch()

    def _on_nodes(self) -> None:
        self._drain.update()
        self._firewall.update_networks()
        if self._bgp.prefers_nodes:
            self._on_bgp_settings()

    def _on_drain(self) -> None:
        drain = self._drain
        self._translator.set_drained(drain.reason.value, drain.ban, has_network=drain.has_network)
        self._schedule_save()
        self._update_bgp()
        self._publication.touch()

    def _on_bgp_settings(self) -> None:
        self._update_bgp()
        self._publication.touch()

    def _update_bgp(self) -> None:
        self._bgp.update(self._drain.own)
        if self._translator.uses_bgp:
            for scope in self._scopes:
                scope.needs_endpoints.set(True)

    def _schedule_save(self) -> None:
        if self._disk_cache is not None:
            self._disk_cache.touch()

    def _on_endpoints(self, changes: Sequence[Change[EndpointList]]) -> None:
        self._schedule_save()
        has_changed = not self._publication.snapshots
        for service in self._endpoint_index.apply_changes(changes):
            if self._translator.serves(service):
                has_changed |= self._translator.set_endpoints(service, self._endpoint_index.endpoints(service))
        if has_changed:
            self._publication.touch()

    def _on_assigned(self, assigned: PersistentMap[Hashable, tuple[IPAddress, ...]]) -> None:
        self._writer.set_assigned(cast("PersistentMap[Key, tuple[IPAddress, ...]]", assigned))
