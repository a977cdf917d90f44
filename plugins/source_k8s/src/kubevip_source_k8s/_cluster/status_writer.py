"""Writes the addresses of Services into their status."""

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

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from kubevip import IPAddress, Latest, PersistentMap
    from kubevip_k8s import Api, JsonObject
    from kubevip_k8s.fields import Key

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0
#: Changes are batched for this long before they are written.
GATHER_SECONDS = 0.2
FIRST_PAUSE_SECONDS = 1.0
LONGEST_PAUSE_SECONDS = 60.0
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
    :param ip_mode: "VIP" or "Proxy", written where the server knows the field.
    :param source: the source's name in the statuses that it writes: the same on all its nodes, unlike any other's.
    :param group: the group that holds the addresses, except those of externalTrafficPolicy Local. Where it is split,
        its first subgroup is used.
    :param is_pending: returns whether a Service's current request may still be missing from the assignments.
    :param may_patch: whether the credentials may patch; else each patch is carried out here, and sent as an update.
    :param holder: this node's name, for the Services whose address it holds alone; "": no Service names its holder.
    :param is_held_elsewhere: returns whether something else holds an address. Any node writes its status then.
    """

    def __init__(
        self,
        api: Api,
        service: Callable[[Key], JsonObject | None],
        services: Callable[[], Iterable[Key]],
        sharers: Callable[[IPAddress], Iterable[Key]],
        *,
        ip_mode: str,
        source: str,
        group: str,
        is_pending: Callable[[Key], bool],
        rng: Random,
        may_patch: bool = True,
        holder: str = "",
        is_held_elsewhere: Callable[[IPAddress], bool] = lambda address: False,
    ) -> None:
        self._api = api
        self._service = service
        self._services = services
        self._is_pending = is_pending
        self._sharers = sharers
        self._may_patch = may_patch
        self._holder = holder
        self._is_held_elsewhere = is_held_elsewhere
        self._ip_mode = ip_mode
        self._source = source
        self._group = group
        self._rng = rng
        self._assigned: PersistentMap[Key, tuple[IPAddress, ...]] | None = None
        self._seen = Snapshot()
        self._held: dict[str, str] = {}  # the group of each virtual IP
        self._shared_groups: set[str] = set()
        self._in_use: dict[IPAddress, float] = {}  # when each address is to be reported
        self._checked_at = -math.inf
        self._role: _Role = _Role.FOLLOWS
        self._alone_from = math.inf
        self._cleared: set[Key] = set()
        self._dirty: dict[Key, None] = {}
        self._wakeup = Event()
        self.requests = 0
        """The number of patches sent."""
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
        self.touch(assigned.changed_since(before))
        self._wakeup.set()  # the Services that waited for their assignment are among the dirty ones

    async def follow(self, status: Latest[Snapshot]) -> None:
        """Follow the addresses that this node holds and the groups that it leads, until cancelled."""
        while True:
            snapshot = status.value
            self._apply_snapshot(snapshot)
            report_at = self._report_in_use()
            await sleep(GATHER_SECONDS)
            with move_on_after(min(self._alone_from, report_at) - current_time()):
                await status.wait_for_change(snapshot)

    def touch(self, services: Iterable[Key]) -> None:
        """Mark changed Services to be checked again."""
        self._dirty.update(dict.fromkeys(services))
        self._wakeup.set()

    async def run(self) -> None:
        """Write statuses, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self.retries.run, self._retry_service)
            await self._write_changes()

    async def _write_changes(self) -> None:
        backoff = Backoff(FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS)
        while True:
            await self._wakeup.wait()
            await sleep(GATHER_SECONDS + (SPREAD_SECONDS * self._rng.random() if self._shared_groups else 0.0))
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

    def _report_in_use(self) -> float:
        """Mark the Services whose address has been in use for long enough. Return when the next Service is due."""
        since = self._checked_at
        self._checked_at = current_time()
        for address, due in self._in_use.items():
            if since < due <= self._checked_at:
                self.touch(self._sharers(address))
        return min((due for due in self._in_use.values() if due > self._checked_at), default=math.inf)

    def _apply_snapshot(self, snapshot: Snapshot) -> None:
        for name, vip in snapshot.vips_since(self._seen).items():
            if vip is None:
                self._held.pop(name, None)
                self._in_use = {address: due for address, due in self._in_use.items() if str(address) != name}
            elif not vip.is_held:
                self._held.pop(name, None)
                if vip.health.is_in_use:
                    self._in_use.setdefault(vip.address, current_time() + IN_USE_SECONDS)
            elif name not in self._held:
                self._held[name] = vip.group
                self._in_use.pop(vip.address, None)
                self.touch(self._sharers(vip.address))
        self._shared_groups = {it.name for it in snapshot.groups if it.has_many_holders}
        role = self._role_in(snapshot)
        if role is not self._role and role is not _Role.FOLLOWS:
            self.touch(self._services())
        self._seen = snapshot
        self._role = role

    def _role_in(self, snapshot: Snapshot) -> _Role:
        own = (it for it in snapshot.groups if it.name.partition(SUBGROUP)[0] == self._group)
        group = min(own, key=lambda it: it.name, default=None)
        if group is not None:
            self._alone_from = math.inf
            return _Role.LEADS if group.is_leading else _Role.FOLLOWS
        if current_time() >= self._alone_from:
            self._alone_from = math.inf
            return _Role.ALONE
        if self._role is not _Role.ALONE and self._alone_from == math.inf:
            self._alone_from = current_time() + NO_LEADER_SECONDS
        return self._role if self._role is _Role.ALONE else _Role.FOLLOWS

    async def _reconcile_all(self) -> None:
        for key in list(self._dirty):
            if (service := self._service(key)) is None:
                self._dirty.pop(key, None)
                self._cleared.discard(key)
            elif self._assigned is None or (key not in self._assigned and self._is_pending(key)):
                continue  # the assignment will be reported later
            elif key not in self.retries:
                del self._dirty[key]
                try:
                    await self._reconcile_service(key, service, self._assigned.get(key, ()))
                except ApiError as error:
                    if not may_concern_one_object(error):
                        self._dirty[key] = None
                        raise
                    log.warning("cannot write the status of Service %s/%s: %s", *key, error)
                    self.retries.add(key, error)

    async def _retry_service(self, key: Key) -> None:
        if (service := self._service(key)) is not None and self._assigned is not None and not self._is_pending(key):
            await self._reconcile_service(key, service, self._assigned.get(key, ()))
        self.touch((key,))  # the Service may have changed meanwhile

    async def _reconcile_service(self, key: Key, service: JsonObject, addresses: tuple[IPAddress, ...]) -> None:
        shown = ingress_addresses(service)
        allocated = allocated_addresses(service).split(",")
        if in_use := [it for it in addresses if it in self._in_use and it not in shown and str(it) in allocated]:
            if all(self._in_use[it] <= current_time() for it in in_use):
                now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")  # shown to people
                await self._send(key, in_use_patch(service, in_use, now), STRATEGIC_MERGE_PATCH)
        elif addresses and (str(addresses[0]) in self._held or self._is_held_elsewhere(addresses[0])):
            self._cleared.discard(key)
            await self._write_addresses(key, service, addresses)
        elif addresses and set(shown) <= set(addresses):
            self._cleared.discard(key)
        elif self._role is _Role.LEADS or (self._role is _Role.ALONE and key not in self._cleared):
            # Clear it even if a new address is not held yet. The old status would let the Service claim the old address
            # again.
            await self._clear(key, service)

    async def _clear(self, key: Key, service: JsonObject) -> None:
        if await self._send(key, clearing_patch(service, self._source)) is not None:
            log.info("status of Service %s/%s: no addresses", *key)
            self._cleared.add(key)

    async def _write_addresses(self, key: Key, service: JsonObject, addresses: tuple[IPAddress, ...]) -> None:
        if names_address(service):
            patch = status_patch(service, addresses, self._ip_mode, self._source, self._holder_of(addresses[0]))
        else:
            patch = mode_patch(service, self._ip_mode)
        if (answer := await self._send(key, patch)) is not None:
            log.info("status of Service %s/%s: %s", *key, ", ".join(map(str, addresses)))
            if not knows_ip_mode(answer):
                self._ip_mode = ""

    def _holder_of(self, address: IPAddress) -> str:
        """Return the node name to write as the holder, or "" if several holders would overwrite each other."""
        group = self._held.get(str(address))
        return "" if group is None or group in self._shared_groups else self._holder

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
        except (Conflict, NotFound):
            return None
        except Invalid as error:
            log.warning("the server refuses the status of Service %s/%s: %s", *key, error)
            return None
