"""Gets a DHCP lease for each Kubernetes Service that asks for the address 0.0.0.0, and writes it into the Service.

This is the agent "dhcp". It runs on one elected node. It watches the Services, runs a DHCP client for each, and stores
each lease in a condition of the Service's status. The plugin `k8s` reads the address from there, and serves it as a
virtual IP. After a failover, the next node that runs the agent continues the same lease.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, move_on_after
from attrs import define, field

from kubevip_address_dhcp._client import Client
from kubevip_address_dhcp._network import Network
from kubevip_address_dhcp._services import make_condition, read_service
from kubevip_k8s import SERVICES, STRATEGIC_MERGE_PATCH, ApiError, ChangeKind, Forbidden, NotFound, Reflector
from kubevip_k8s.fields import inner, objects, text
from kubevip_k8s.pools import LEASED

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from anyio.abc import TaskGroup

    from kubevip import Health, Host
    from kubevip_address_dhcp._agent_config import DhcpAgentConfig
    from kubevip_address_dhcp._services import KeptService, LeaseRequest
    from kubevip_k8s import Api, Change, JsonObject, Key

log = logging.getLogger("kubevip.dhcp")

REQUEST_SECONDS = 10.0
RETRY_SECONDS = 2.0
_MAX_PROBLEMS = 20


@define(eq=False)
class _Running:
    """The client of one Service, and the scope of its task."""

    uid: str
    client: Client
    scope: CancelScope = field(factory=CancelScope)


class DhcpAgent:
    """Runs a DHCP client for each Service. It releases a lease only when the Service no longer asks for one."""

    def __init__(self, api: Api, config: DhcpAgentConfig, host: Host) -> None:
        self._api = api
        self._config = config
        self._host = host
        self._reflectors: list[Reflector[KeptService]] = []
        self._services: dict[Key, KeptService] = {}
        self._running: dict[Key, _Running] = {}
        self._waiting: dict[Key, None] = {}  # Services that wait, in order, because `max_leases` is reached
        self._dirty: dict[Key, None] = {}  # Services whose condition may have to be written
        self._wakeup = Event()
        self._failure = ""
        self._may_patch = True  # False once PATCH was forbidden and an update worked instead

    def status(self) -> Mapping[str, object]:
        """Return the number of leases, and the problems, for `kubevip status`."""
        clients = [it.client for it in self._running.values()]
        failing = [it for it in clients if it.problem][:_MAX_PROBLEMS]
        return {
            "leases": sum(it.lease is not None for it in clients),
            "waiting": len(self._waiting),
            "problems": [*filter(None, (self._failure, *(it.problem for it in self._reflectors)))],
            "problem_details": [it.describe_problem()._asdict() for it in failing],
        }

    async def run(self, report: Callable[[Health], None]) -> None:
        """Follow the Services, until cancelled."""
        keep = partial(read_service, config=self._config)
        self._reflectors = [
            Reflector(self._api, SERVICES, keep=keep, rng=self._host.rng, namespace=namespace)
            for namespace in self._config.namespaces or (None,)
        ]
        try:
            async with create_task_group() as tg:
                network = Network(self._host, tg)
                for reflector in self._reflectors:
                    tg.start_soon(reflector.run, partial(self._on_services, network, tg))
                await self._write_conditions()
        finally:
            self._reflectors = []
            self._services = {}
            self._running = {}
            self._waiting = {}
            self._dirty = {}

    def _on_services(self, network: Network, tg: TaskGroup, changes: Sequence[Change[KeptService]]) -> None:
        """Apply a batch of changed Services, and then start the waiting Services for which there is room."""
        for change in changes:
            key = change.key
            request = None if change.kind is ChangeKind.DELETED else change.object.request
            if change.kind is not ChangeKind.DELETED and (request is not None or key in self._services):
                self._services[key] = change.object
                self._mark_dirty(key)
            else:
                self._services.pop(key, None)
            self._waiting.pop(key, None)
            self._apply(network, tg, key, request)
        while self._waiting and len(self._running) < self._config.max_leases:
            key = next(iter(self._waiting))
            del self._waiting[key]
            self._apply(network, tg, key, self._services[key].request)

    def _apply(self, network: Network, tg: TaskGroup, key: Key, request: LeaseRequest | None) -> None:
        """Start, replace or end the client of a Service. An invalid annotation leaves a running client as it is."""
        known = request.lease if request is not None else None
        running = self._running.get(key)
        if running is not None:
            before = running.client
            # A Service that was deleted and created again has another UID, and does not inherit the lease.
            current = request if request is not None and request.uid == running.uid else None
            if current is not None and (current.refusal or current.identity == before.identity):
                return
            self._running.pop(key).scope.cancel()
            if current is not None and current.identity.hardware_address == before.identity.hardware_address:
                known = before.lease
            else:
                tg.start_soon(self._release, network, before)

        if request is None or (request.refusal and known is None):
            return
        if len(self._running) >= self._config.max_leases and known is None:
            self._waiting[key] = None
            return
        client = Client(f"Service {'/'.join(key)}", request.identity, known=known, requested=request.requested)
        running = self._running[key] = _Running(request.uid, client)
        tg.start_soon(self._run_client, network, key, running)

    async def _run_client(self, network: Network, key: Key, running: _Running) -> None:
        with running.scope:
            await running.client.run(network, self._host.rng, partial(self._mark_dirty, key))

    async def _release(self, network: Network, client: Client) -> None:
        if client.lease is None:
            return
        try:
            await network.release(client.lease, client.identity.interface)
        except OSError as error:
            log.warning("%s: cannot release %s, so its lease will expire: %s", client.name, client.lease.address, error)
        else:
            log.info("%s: released %s", client.name, client.lease.address)

    # The status of Services

    def _mark_dirty(self, key: Key) -> None:
        self._dirty[key] = None
        self._wakeup.set()

    async def _write_conditions(self) -> None:
        """Write the conditions of the changed Services, and retry failed writes, until cancelled."""
        while True:
            with move_on_after(RETRY_SECONDS if self._dirty else None):
                await self._wakeup.wait()
            self._wakeup = Event()
            failure = ""
            for key in list(self._dirty):
                del self._dirty[key]
                try:
                    await self._write_condition(key)
                except NotFound:
                    continue
                except ApiError as error:
                    self._dirty[key] = None
                    failure = f"cannot write the lease into Service {'/'.join(key)}: {error}"
            if failure and not self._failure:
                log.warning("%s", failure)
            self._failure = failure

    def _make_condition(self, key: Key, kept: KeptService) -> JsonObject | None:
        now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")  # shown to people
        running = self._running.get(key)
        if running is not None:
            return make_condition(running.client.lease, running.client.problem, now)
        if key in self._waiting:
            return make_condition(None, f"{self._config.max_leases} Services have leases; raise maxLeases", now)
        return make_condition(None, kept.request.refusal if kept.request is not None else "", now)

    async def _write_condition(self, key: Key) -> None:
        """Write a Service's condition if it has changed: by PATCH, or by GET and PUT if PATCH is forbidden."""
        kept = self._services.get(key)
        if kept is None:
            return
        condition = self._make_condition(key, kept)
        if text(condition, "message") == kept.message:
            return
        send = partial(self._api.request, path=SERVICES.path(*key, "status"), timeout_seconds=REQUEST_SECONDS)
        if self._may_patch:
            conditions = [condition or {"type": LEASED, "$patch": "delete"}]
            patch = {"metadata": {"uid": kept.uid}, "status": {"conditions": conditions}}
            try:
                await send("PATCH", body=patch, content_type=STRATEGIC_MERGE_PATCH)
                return
            except Forbidden:  # kube-vip's role grants only update
                pass
        self._may_patch = True  # until an update has worked, because the permission to patch may still arrive
        service = await self._api.request("GET", SERVICES.path(*key), timeout_seconds=REQUEST_SECONDS)
        if text(service, "metadata", "uid") == kept.uid:
            others = [it for it in objects(service, "status", "conditions") if it.get("type") != LEASED]
            status = {**inner(service, "status"), "conditions": [*others, *filter(None, [condition])]}
            await send("PUT", body={**service, "status": status})
            self._may_patch = False
