"""Writes the addresses of Kubernetes Services into their status, where users and kube-proxy read them.

The Kubernetes source tells `StatusWriter` which addresses are assigned to each Service. The writer follows the status
of kubevip's core (a `Snapshot`) to learn which of them this node holds, because only the holder writes.

The source's group has the addresses of all Services that need no group of their own. With `spread`, it is split into
subgroups that different nodes may hold.
"""

from __future__ import annotations

import enum
import logging
import math
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, move_on_after, sleep

from kubevip import Backoff, Snapshot
from kubevip_k8s import (
    MERGE_PATCH,
    SERVICES,
    STRATEGIC_MERGE_PATCH,
    ApiError,
    Conflict,
    Invalid,
    NotFound,
    Retries,
    may_concern_one_object,
)
from kubevip_k8s.pools import allocated_addresses, ingress_addresses
from kubevip_source_k8s._objects.service import names_address
from kubevip_source_k8s._objects.settings import SUBGROUP
from kubevip_source_k8s._objects.status import (
    apply_patch,
    clearing_patch,
    in_use_patch,
    knows_ip_mode,
    mode_patch,
    status_patch,
)
from kubevip_source_k8s._reports.overwrites import OverwriteReports

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from random import Random

    from kubevip import IPAddress, Latest, PersistentMap
    from kubevip_k8s import Api, EventWriter, JsonObject
    from kubevip_k8s.fields import Key

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0
#: Changes are batched for this long before they are written.
GATHER_SECONDS = 0.2
FIRST_PAUSE_SECONDS = 1.0
MAX_PAUSE_SECONDS = 60.0
#: If every node holds an address, each node waits a random extra time up to this limit. Most nodes then find the status
#: already written.
SPREAD_SECONDS = 1.0
#: A node that is not in the source's group waits this long before it clears a status, so that a leader acts first.
NO_LEADER_SECONDS = 10.0
#: An address that another machine answers for is reported only after this time, because that machine may be a node that
#: is about to release the address.
IN_USE_SECONDS = 3.0


class _Role(enum.Enum):
    """The role of this node in the source's group. ALONE: the group has not existed on this node for a while."""

    LEADS = "leads"
    FOLLOWS = "follows"
    ALONE = "alone"


class _GroupWatch:
    """Tracks whether this node leads the source's group, which decides who clears obsolete statuses.

    :param on_responsible: called when this node becomes responsible for clearing statuses.
    """

    def __init__(self, name: str, on_responsible: Callable[[], None]) -> None:
        self._name = name
        self._on_responsible = on_responsible
        self.role: _Role = _Role.FOLLOWS
        self.alone_from = math.inf
        """When the role becomes ALONE, unless the group appears before."""

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Update the role."""
        role = self._role_in(snapshot)
        if role is not self.role and role is not _Role.FOLLOWS:
            self._on_responsible()
        self.role = role

    def _role_in(self, snapshot: Snapshot) -> _Role:
        own = (it for it in snapshot.groups if it.name.partition(SUBGROUP)[0] == self._name)
        group = min(own, key=lambda it: it.name, default=None)
        if group is not None:
            self.alone_from = math.inf
            return _Role.LEADS if group.is_leading else _Role.FOLLOWS
        if self.role is _Role.ALONE or current_time() >= self.alone_from:
            self.alone_from = math.inf
            return _Role.ALONE
        if self.alone_from == math.inf:
            self.alone_from = current_time() + NO_LEADER_SECONDS
        return _Role.FOLLOWS


class _LocalAddresses:
    """Follows the addresses that this node holds, and those that it found in use by another machine.

    :param on_change: called with an address whose Services may need a new status.
    """

    def __init__(self, on_change: Callable[[IPAddress], None]) -> None:
        self._on_change = on_change
        self._seen = Snapshot()
        self._held: dict[str, str] = {}  # the group of each virtual IP
        self._checked_at = -math.inf
        self.shared_groups: set[str] = set()
        """The groups that several nodes hold at once."""
        self.in_use: dict[IPAddress, float] = {}
        """When each address that another machine answers for is to be reported."""

    def holds(self, address: IPAddress) -> bool:
        """Return whether this node holds `address`."""
        return str(address) in self._held

    def holds_alone(self, address: IPAddress) -> bool:
        """Return whether this node holds `address` in a group that has only one holder."""
        group = self._held.get(str(address))
        return group is not None and group not in self.shared_groups

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Apply the changes since the previous snapshot."""
        for name, vip in snapshot.vips_since(self._seen).items():
            if vip is None:
                self._held.pop(name, None)
                self.in_use = {address: due for address, due in self.in_use.items() if str(address) != name}
            elif not vip.is_held:
                self._held.pop(name, None)
                if vip.health.is_in_use and not vip.health.down_reason:  # only the elected node reports it
                    self.in_use.setdefault(vip.address, current_time() + IN_USE_SECONDS)
                else:
                    self.in_use.pop(vip.address, None)
            elif name not in self._held:
                self._held[name] = vip.group
                self.in_use.pop(vip.address, None)
                self._on_change(vip.address)
        self.shared_groups = {it.name for it in snapshot.groups if it.has_many_holders}
        self._seen = snapshot

    def report_in_use(self) -> float:
        """Call `on_change` for the addresses that have been in use for long enough. Return when the next is due."""
        since = self._checked_at
        self._checked_at = current_time()
        for address, due in self.in_use.items():
            if since < due <= self._checked_at:
                self._on_change(address)
        return min((due for due in self.in_use.values() if due > self._checked_at), default=math.inf)


class StatusClient:
    """Sends the requests that change the status of a Service. Each method may raise `ApiError`.

    :param ip_mode: "VIP" or "Proxy", written where the server knows the field.
    :param source: marks the statuses that this source wrote. It is the same on all nodes, and unique in the cluster.
    :param may_patch: whether RBAC allows patches. If not, the client applies each patch itself and sends an update.
    """

    def __init__(self, api: Api, *, ip_mode: str, source: str, may_patch: bool) -> None:
        self._api = api
        self._ip_mode = ip_mode
        self._source = source
        self._may_patch = may_patch
        self.requests = 0
        """The number of patches sent."""

    async def write_addresses(
        self, key: Key, service: JsonObject, addresses: tuple[IPAddress, ...], holder: str
    ) -> bool:
        """Write a Service's addresses, and their holder unless that is "". Return whether the addresses changed."""
        if names_address(service):
            patch = status_patch(service, addresses, self._ip_mode, self._source, holder)
        else:
            patch = mode_patch(service, self._ip_mode)
        answer = await self._send(key, patch)
        if answer is None:
            return False
        log.info("status of Service %s/%s: %s", *key, ", ".join(map(str, addresses)))
        if not knows_ip_mode(answer):
            self._ip_mode = ""
        return set(ingress_addresses(answer)) != set(ingress_addresses(service))

    async def write_in_use(self, key: Key, service: JsonObject, addresses: Sequence[IPAddress]) -> None:
        """Write the condition that tells the cloud provider that another machine answers for `addresses`."""
        now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")  # shown to people
        await self._send(key, in_use_patch(service, addresses, now), STRATEGIC_MERGE_PATCH)

    async def clear(self, key: Key, service: JsonObject) -> bool:
        """Remove the status that this source wrote. Return whether the Service was changed."""
        if await self._send(key, clearing_patch(service, self._source)) is None:
            return False
        log.info("status of Service %s/%s: no addresses", *key)
        return True

    async def _send(self, key: Key, patch: JsonObject | None, kind: str = MERGE_PATCH) -> JsonObject | None:
        """Return the Service as it is after the patch; None if nothing was written."""
        if patch is None:
            return None
        self.requests += 1
        path = SERVICES.path(*key, "status")
        try:
            if not self._may_patch:  # the version in the patch makes the server refuse it after any other change
                whole = await self._api.request("GET", SERVICES.path(*key), timeout_seconds=REQUEST_SECONDS)
                body = apply_patch(whole, patch)
                return await self._api.request("PUT", path, body=body, timeout_seconds=REQUEST_SECONDS)
            return await self._api.request(
                "PATCH", path, body=patch, content_type=kind, timeout_seconds=REQUEST_SECONDS
            )
        except Conflict, NotFound:
            return None
        except Invalid as error:
            log.warning("the server refuses the status of Service %s/%s: %s", *key, error)
            return None


class StatusWriter:
    """Keeps the status of Services up to date.

    The node that holds a Service's first address writes the status. When a Service no longer has an address, the leader
    of the source's group clears the status that kubevip wrote, even after a restart. That group has no leader if no
    address needs it. Then any node clears the status, but only once for each Service, because a node with a different
    configuration might keep writing it back.

    Requests are sent one at a time. After a conflict, the writer checks the newer version of the Service. A Service
    that the server refuses is handed to `retries`, so that it delays no other Service.

    If another machine answers for an address that the cloud provider has just allocated, the writer reports that to the
    provider in a condition.

    :param service: returns an existing Service, else None.
    :param services: returns the names of all Services.
    :param sharers: returns the names of the Services that have an address.
    :param group: the group that holds the addresses, except those of externalTrafficPolicy Local. Where it is split,
        its first subgroup is used.
    :param is_pending: returns whether a Service's current request may still be missing from the assignments.
    :param holder: the node name to write into the Services whose address this node holds alone, or "" to write none.
    :param is_held_elsewhere: returns whether something else holds an address. Any node writes its status then.
    """

    def __init__(
        self,
        client: StatusClient,
        service: Callable[[Key], JsonObject | None],
        services: Callable[[], Iterable[Key]],
        sharers: Callable[[IPAddress], Iterable[Key]],
        *,
        group: str,
        is_pending: Callable[[Key], bool],
        rng: Random,
        holder: str,
        is_held_elsewhere: Callable[[IPAddress], bool],
        event_writer: EventWriter,
    ) -> None:
        self.client = client
        self._service = service
        self._services = services
        self._is_pending = is_pending
        self._holder = holder
        self._is_held_elsewhere = is_held_elsewhere
        self._rng = rng
        self._assigned: PersistentMap[Key, tuple[IPAddress, ...]] | None = None
        self._local = _LocalAddresses(on_change=lambda address: self.touch(sharers(address)))
        self._group = _GroupWatch(group, on_responsible=lambda: self.touch(services()))
        self._overwrites = OverwriteReports(event_writer)
        self._cleared: set[Key] = set()  # the Services whose status this node has already cleared
        self._dirty: dict[Key, None] = {}  # the Services to check, as an ordered set
        self._wakeup = Event()
        self.problem = ""
        """Why no status can be written at present; "" if writing works."""
        self.retries = Retries(rng)

    def set_assigned(self, assigned: PersistentMap[Key, tuple[IPAddress, ...]]) -> None:
        """Set the addresses that are assigned to each Service."""
        before = self._assigned
        self._assigned = assigned
        if before is None:
            self.touch(self._services())
            return
        changed = list(assigned.changed_since(before))
        for key in changed:
            self._overwrites.forget(key)
        self.touch(changed)
        self._wakeup.set()  # the Services that waited for their assignment are among the dirty ones

    async def follow(self, status: Latest[Snapshot]) -> None:
        """Follow the addresses that this node holds and the groups that it leads, until cancelled."""
        while True:
            snapshot = status.value
            self._local.apply_snapshot(snapshot)
            self._group.apply_snapshot(snapshot)
            report_at = self._local.report_in_use()
            await sleep(GATHER_SECONDS)
            with move_on_after(min(self._group.alone_from, report_at) - current_time()):
                await status.wait_for_change(snapshot)

    def touch(self, services: Iterable[Key]) -> None:
        """Mark changed Services to be checked again. Forget deleted ones at once, because `run` is optional."""
        for key in services:
            if self._service(key) is None:
                self._forget(key)
            else:
                self._dirty[key] = None
        self._wakeup.set()

    async def run(self) -> None:
        """Write statuses, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self.retries.run, self._retry_service)
            await self._write_changes()

    def _forget(self, key: Key) -> None:
        self._dirty.pop(key, None)
        self._cleared.discard(key)
        self._overwrites.forget(key)

    async def _write_changes(self) -> None:
        backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)
        while True:
            await self._wakeup.wait()
            spread_seconds = SPREAD_SECONDS * self._rng.random() if self._local.shared_groups else 0.0
            await sleep(GATHER_SECONDS + spread_seconds)
            self._wakeup = Event()
            try:
                await self._reconcile_all()
            except ApiError as error:
                if not self.problem:
                    log.warning("cannot write the status of Services: %s", error)
                self.problem = str(error)
                await sleep(backoff.next(self._rng.random()))
                self._wakeup.set()
            else:
                self.problem = ""
                backoff.reset()

    async def _reconcile_all(self) -> None:
        for key in list(self._dirty):
            service = self._service(key)
            if service is None:
                self._forget(key)
            elif self._assigned is None or (key not in self._assigned and self._is_pending(key)):
                continue  # the assignment will be reported later
            elif key not in self.retries:
                self._dirty.pop(key, None)
                try:
                    await self._reconcile_service(key, service, self._assigned.get(key, ()))
                except ApiError as error:
                    if not may_concern_one_object(error):
                        self._dirty[key] = None
                        raise
                    log.warning("cannot write the status of Service %s/%s: %s", *key, error)
                    self.retries.add(key, error)

    async def _retry_service(self, key: Key) -> None:
        service = self._service(key)
        if service is not None and self._assigned is not None and not self._is_pending(key):
            await self._reconcile_service(key, service, self._assigned.get(key, ()))
        self.touch((key,))  # the Service may have changed meanwhile

    async def _reconcile_service(self, key: Key, service: JsonObject, addresses: tuple[IPAddress, ...]) -> None:
        """Write or clear the status of one Service, if this node is responsible for that."""
        shown = ingress_addresses(service)
        allocated = allocated_addresses(service).split(",")
        due_at = self._local.in_use
        in_use = [it for it in addresses if it in due_at and it not in shown and str(it) in allocated]
        role = self._group.role
        if in_use:
            if all(due_at[it] <= current_time() for it in in_use):
                await self.client.write_in_use(key, service, in_use)
        elif addresses and (self._local.holds(addresses[0]) or self._is_held_elsewhere(addresses[0])):
            self._cleared.discard(key)
            # Several holders would overwrite each other's name.
            holder = self._holder if self._local.holds_alone(addresses[0]) else ""
            has_changed = await self.client.write_addresses(key, service, addresses, holder)
            if has_changed:
                self._overwrites.count_write(key, service)
        elif addresses and set(shown) <= set(addresses):
            self._cleared.discard(key)
        elif role is _Role.LEADS or (role is _Role.ALONE and key not in self._cleared):
            # Clear it even if a new address is not held yet. The old status would let the Service claim the old address
            # again.
            is_cleared = await self.client.clear(key, service)
            if is_cleared:
                self._cleared.add(key)
