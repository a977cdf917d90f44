"""The Kubernetes source in `mode: configmap`: turns the entries of one ConfigMap into virtual IPs and load balancers.

kube-vip's first cloud provider writes one entry for each Service: an address, a port and the Service's name. This
module watches the ConfigMap, the Services and their endpoints, each with a `Reflector` (a list-and-watch cache). It
passes each entry as an address request to the `Translator`, which computes the desired state. `Publication` sends that
state to kubevip's core through the `Feed`. The holder of an address writes it into the status of its Service.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import TYPE_CHECKING

from anyio import create_task_group

from kubevip import PersistentMap
from kubevip.errors import ConfigError
from kubevip_k8s import (
    CONFIG_MAPS,
    MERGE_PATCH,
    SERVICES,
    ApiError,
    ChangeKind,
    CountsAnswers,
    EventWriter,
    Forbidden,
    Reflector,
)
from kubevip_k8s.fields import text
from kubevip_k8s.pools import allocated_addresses, find_request, ingress_addresses
from kubevip_source_k8s._cluster.firewall_agents import FirewallAgents
from kubevip_source_k8s._cluster.publication import CONTROLLER, Publication
from kubevip_source_k8s._cluster.status_writer import StatusClient, StatusWriter
from kubevip_source_k8s._objects.entries import Entries, read_entries, with_names
from kubevip_source_k8s._objects.kept import ENDPOINTS_BY, EndpointIndex, kept_config_map, kept_service
from kubevip_source_k8s._objects.service import OWNER, Rules, with_access_rules
from kubevip_source_k8s._objects.settings import make_settings
from kubevip_source_k8s._objects.status import was_written, writer_of
from kubevip_source_k8s._objects.translation.translator import Translator

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator, Mapping, Sequence
    from random import Random

    from kubevip import Feed, IPAddress, Problem
    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_k8s.fields import Key
    from kubevip_source_k8s._cluster.firewall_agents import SharedValues
    from kubevip_source_k8s._config import K8sSourceConfig
    from kubevip_source_k8s._objects.kept import EndpointList
    from kubevip_source_k8s._objects.request import AddressRequest


class ConfigMapSource:
    """Watches a ConfigMap, the Services of its namespace, and their endpoints."""

    def __init__(
        self, api: Api, config: K8sSourceConfig, *, node: str, rng: Random, shared: SharedValues | None = None
    ) -> None:
        self._api = api
        self._config = config
        self._key = config.namespace, config.config_map
        namespace = config.namespace
        endpoints, kept = ENDPOINTS_BY[config.endpoints]
        selector = f"metadata.name={config.config_map}"
        self._config_map = Reflector(
            api, CONFIG_MAPS, keep=kept_config_map, namespace=namespace, field_selector=selector, rng=rng
        )
        self._services = Reflector(api, SERVICES, keep=kept_service, namespace=namespace, rng=rng)
        self._endpoints = Reflector(api, endpoints, keep=kept, namespace=namespace, rng=rng)
        self._endpoint_index = EndpointIndex()
        settings = make_settings(config, node)
        self._translator = Translator(settings)
        self._event_writer = EventWriter(api, controller=CONTROLLER, node=node, is_on=config.events)
        self._rules = Rules(knows_clients=config.knows_clients)
        self._firewall = FirewallAgents(
            config,
            self._translator,
            lambda: self._publication.touch(),
            shared=shared,
            find_shown=lambda request: ingress_addresses(self._services.objects.get(request.service, {})),
        )
        self._owner = f"{CONFIG_MAPS.kind} {namespace}/{config.config_map}"
        self._publication: Publication = Publication(
            self._translator,
            self._event_writer,
            node=node,
            about=self._about,
            owner=lambda key: self._owner,
            assigned=self._on_assigned,
            complete=self._firewall.complete,
        )
        self._writer = StatusWriter(
            _EntryStatusClient(api, ip_mode="Proxy", source=self._owner, may_patch=config.may_patch),
            lambda key: self._services.objects.get(key),
            lambda: self._services.objects,
            self._services_at,
            group=settings.group,
            is_pending=lambda key: key not in self._assigned and (self._has_new_entries or self._is_refused),
            rng=rng,
            holder="",
            is_held_elsewhere=lambda address: False,
            event_writer=self._event_writer,
        )
        self._requests: dict[str, AddressRequest] = {}  # the valid entries, by uid
        self._keys_by_service: dict[Key, list[str]] = {}  # the keys of `_requests`
        # The Services of the entries. A deleted Service keeps its source ranges, because its endpoints may outlast it.
        self._known_services: dict[Key, JsonObject] = {}
        self._assigned: PersistentMap[Key, tuple[IPAddress, ...]] = PersistentMap()
        self._has_new_entries = False  # whether `_assigned` is out of date
        self._is_refused = False  # whether the current version of the ConfigMap is invalid as a whole
        self._feed: Feed | None = None

    async def run(self, feed: Feed) -> None:
        """Publish the ConfigMap's addresses and listeners, now and after each change, until cancelled."""
        self._feed = feed
        async with create_task_group() as tg:
            tg.start_soon(self._config_map.run, self._on_config_map)
            tg.start_soon(self._services.run, self._on_services)
            tg.start_soon(self._endpoints.run, self._on_endpoints)
            tg.start_soon(self._publication.run, feed, self._is_ready)
            tg.start_soon(self._publication.follow, feed.status)
            tg.start_soon(self._event_writer.run)
            tg.start_soon(self._firewall.run, feed.status)
            if self._config.write_status:
                tg.start_soon(self._writer.follow, feed.status)
                tg.start_soon(self._writer.run)

    def status(self) -> Mapping[str, object]:
        """Return the source's fields for `kubevip status`."""
        reflectors = (self._config_map, self._services, self._endpoints)
        api = next((it.problem for it in reflectors if it.problem), "")
        refusal = self._services.refusal.value
        unread = [f"source ranges may not be enforced, because Services cannot be read: {refusal}"] if refusal else []
        return {
            "mode": self._config.mode.value,
            "config_map": "/".join(self._key),
            "entries": len(self._requests),
            "snapshots": self._publication.snapshots,
            "requests": sum(it.requests for it in reflectors) + self._writer.client.requests,
            "answers": dict(self._api.answers) if isinstance(self._api, CountsAnswers) else {},
            "problems": [*unread, *self._publication.problems(api), *self._writer.retries.problems],
            # A paused writer is not among the problems: addresses work without a status, and older Roles forbid one.
            "api": api or self._writer.problem,
            "events_dropped": self._event_writer.dropped,
        }

    def _about(self, owner: str) -> tuple[JsonObject, str] | None:
        """Return the object and the kind for an Event about `owner`, or None if there is no such object."""
        if owner.startswith(OWNER):
            service = self._services.objects.get((self._config.namespace, owner.partition("/")[2]))
            return (service, SERVICES.kind) if service is not None else None
        config_map = self._config_map.objects.get(self._key) if owner == self._owner else None
        return (config_map, CONFIG_MAPS.kind) if config_map is not None else None

    def _is_ready(self) -> bool:
        """Return whether each collection has been listed once.

        The Services have the source ranges, so only a Role that may not read them serves without them.
        """
        has_services = self._services.synced.value or bool(self._services.refusal.value)
        return self._config_map.synced.value and self._endpoints.synced.value and has_services

    def _on_config_map(self, changes: Sequence[Change[JsonObject]]) -> None:
        for change in changes:
            if change.key != self._key:
                continue
            if change.kind is ChangeKind.DELETED:
                self._apply_entries(Entries(requests={}))
                continue
            try:
                with_udp = self._config.proxy not in ("", "tcp")
                self._apply_entries(read_entries(change.object, self._config.addresses, with_udp=with_udp))
            except ConfigError as error:
                self._refuse(error.problems)
        self._publication.touch()

    def _refuse(self, problems: Sequence[Problem]) -> None:
        """Keep the last good list, and report the problems of the new one."""
        self._is_refused = True
        if self._feed is not None:
            self._feed.reject(problems)
        for problem in problems:
            self._publication.send_event(self._owner, "Refused", str(problem))

    def _apply_entries(self, entries: Entries) -> None:
        """Apply the listed entries; a refused entry keeps its last good version."""
        kept = {key: self._requests[key] for key in entries.refused if key in self._requests}
        for key in self._requests.keys() - entries.requests.keys() - kept.keys():
            self._translator.set_request(key, None)
        self._requests = {**entries.requests, **kept}
        self._publication.set_other_problems(entries.problems)
        self._publication.touch(again=self._is_refused)  # ends the refusal even if the entries are unchanged
        self._is_refused = False
        before = self._keys_by_service
        self._keys_by_service = {}
        for key, request in self._requests.items():
            self._keys_by_service.setdefault(request.service, []).append(key)
        for service in self._keys_by_service:
            self._set_requests(service)
        for service in before.keys() - self._keys_by_service.keys():
            self._known_services.pop(service, None)
        self._has_new_entries = True

    def _set_requests(self, service: Key) -> None:
        """Pass the requests of a Service to the translator, with its port names, source ranges and endpoints."""
        found = self._services.objects.get(service) or self._known_services.get(service)
        if found is not None:
            self._known_services[service] = found
        for key in self._keys_by_service[service]:
            request = with_names(self._requests[key], found)
            self._translator.set_request(key, with_access_rules(request, found or {}, self._rules))
            for address in request.addresses:  # the port filter also depends on the Service's status
                self._translator.reconsider(address)
        self._translator.set_endpoints(service, self._endpoint_index.endpoints(service))

    def _on_services(self, changes: Sequence[Change[JsonObject]]) -> None:
        for change in changes:
            if change.key in self._keys_by_service:
                self._set_requests(change.key)
        self._publication.touch()
        self._writer.touch(change.key for change in changes)

    def _on_assigned(self, by_entry: Mapping[Hashable, tuple[IPAddress, ...]]) -> None:
        if self._has_new_entries:
            self._update_assigned(by_entry)
            self._has_new_entries = False
        self._writer.set_assigned(self._assigned)

    def _update_assigned(self, by_entry: Mapping[Hashable, tuple[IPAddress, ...]]) -> None:
        """Collect the addresses of each Service, which has an entry for each of its addresses and ports."""
        for service in {*self._assigned, *self._keys_by_service}:
            keys = self._keys_by_service.get(service, ())
            addresses = tuple(dict.fromkeys(address for key in keys for address in by_entry.get(key, ())))
            if not addresses:
                self._assigned = self._assigned.without(service)
            elif addresses != self._assigned.get(service):
                self._assigned = self._assigned.with_item(service, addresses)

    def _services_at(self, address: IPAddress) -> list[Key]:
        return [self._requests[str(key)].service for key in self._translator.sharers(address) if key in self._requests]

    def _on_endpoints(self, changes: Sequence[Change[EndpointList]]) -> None:
        for service in self._endpoint_index.apply_changes(changes):
            if self._translator.serves(service):
                self._translator.set_endpoints(service, self._endpoint_index.endpoints(service))
        self._publication.touch()


class _EntryStatusClient(StatusClient):
    """Writes only the addresses on which the ConfigMap and the Service agree.

    An entry may name any Service, also one of another load balancer, or a new one with the name of a deleted Service.
    kube-vip's cloud provider and a source for Services write statuses too, and would undo each change. So their status
    stays as it is, unless it has an address that was not chosen for the Service.
    """

    _has_written = False

    async def write_addresses(
        self, key: Key, service: JsonObject, addresses: tuple[IPAddress, ...], holder: str
    ) -> bool:
        """Write those of `addresses` that were chosen for the Service."""
        chosen = tuple(_chosen_addresses(service))
        shown = set(ingress_addresses(service))
        if shown and shown.issubset(chosen) and writer_of(service) != self._source:
            return False
        agreed = tuple(it for it in chosen if it in addresses)
        if not agreed:
            await self.clear(key, service)
        elif set(agreed) != shown:
            return await super().write_addresses(key, service, agreed, holder)
        return False

    async def write_in_use(self, key: Key, service: JsonObject, addresses: Sequence[IPAddress]) -> None:
        """Report only new addresses. For any other, the machine that answers may be the Service's previous holder."""
        if new := [it for it in addresses if not was_written(service, it)]:
            await super().write_in_use(key, service, new)

    async def _send(self, key: Key, patch: JsonObject | None, kind: str = MERGE_PATCH) -> JsonObject | None:
        try:
            answer = await super()._send(key, patch, kind)
        except Forbidden as error:
            if self._has_written:
                raise  # the Role permits it, so an admission policy refuses this Service
            # A plain ApiError pauses the whole writer, which would otherwise retry and log each Service.
            remedy = "if the Role lacks services/status, apply the output of `kubevip manifest deployment` again"
            raise ApiError(f"{error}; {remedy}") from error
        self._has_written |= answer is not None
        return answer


def _chosen_addresses(service: JsonObject) -> Iterator[IPAddress]:
    """Yield the addresses that a Service of type LoadBalancer was allocated, or else those that it requests."""
    if text(service, "spec", "type") != "LoadBalancer":
        return
    _, requested = find_request(service)
    for written in (allocated_addresses(service) or requested).split(","):
        with suppress(ValueError):
            yield ip_address(written.strip())
