"""Takes over the Kubernetes Leases of a previous installation, so that a migration to raft causes no split brain.

Pods of kube-vip or of an earlier kubevip hold addresses while they hold these Leases. The new Pods elect by raft and
need no Lease, but must not hold an address while an old Pod does. So the Kubernetes source asks `may_hold` for each
address. When a Lease becomes free, one new node takes it for all new nodes, with a duration of decades. A node that
stops shortens the Lease, and the remaining nodes lengthen it again.

There is one common Lease. A Service with `externalTrafficPolicy: Local` may also have had a Lease for its own address.
"""

from __future__ import annotations

import logging
import math
from contextlib import suppress
from copy import copy
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from anyio import Event, create_task_group, current_time, move_on_after, move_on_at

from kubevip_k8s import (
    JSON_PATCH,
    LEASES,
    MERGE_PATCH,
    AlreadyExists,
    ApiError,
    Conflict,
    Forbidden,
    Invalid,
    NotFound,
    Reflector,
    as_mapping,
)
from kubevip_k8s.fields import inner
from kubevip_k8s.leases import SCOPE_LABEL, lease_of_group, micro_time, parse_lease_name, scope_label
from kubevip_source_k8s._cluster.disk_cache import make_cached_reflector
from kubevip_source_k8s._objects.eligibility.former_lease import (
    WITHDRAW_SECONDS,
    FormerLease,
    kept_lease,
    leaving_patch,
    owners_of,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from random import Random

    from kubevip import IPAddress
    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_source_k8s._cluster.disk_cache import DiskCache

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 5.0

#: After losing a race for a Lease, this node waits this long before it retries, unless the Lease changes.
RETRY_SECONDS = 1.0
#: The longest pause after an attempt that the API did not answer, or refused.
ERROR_PAUSE_SECONDS = 10.0
#: The time limit, and the number of concurrent requests, for shortening the Leases when this node stops.
LEAVE_SECONDS = 2.0
LEAVE_REQUESTS = 8

#: Any account may use this API to learn its own identity, from Kubernetes 1.28 on.
_REVIEWS = "/apis/authentication.k8s.io/v1/selfsubjectreviews"


class FormerLeases:
    """Takes over the common Lease `base`, and the Leases of single addresses if there are any.

    :param with_local: whether single addresses may have Leases. Each is looked up when its address is needed.
    :param only_waits: the Lease may belong to a kube-vip that serves other Services. So this node takes no Lease, and
        only waits while a kubevip holds the Lease.
    :param on_taken: called with the address whose Lease has changed hands, or with None for the common Lease.
    """

    def __init__(
        self,
        api: Api,
        base: str,
        *,
        with_local: bool,
        rng: Random,
        disk_cache: DiskCache | None,
        on_taken: Callable[[IPAddress | None], None],
        only_waits: bool = False,
    ) -> None:
        self._api = api
        self._base = parse_lease_name(base)
        self._rng = rng
        self._disk_cache = disk_cache
        self._on_taken = on_taken
        self._only_waits = only_waits
        #: The owner references to write; None until the API server was asked.
        self._owners: Sequence[JsonObject] | None = None
        self._unused: set[str] = set()  # with `only_waits`: the Leases that no kubevip holds
        self._leases: dict[str, FormerLease] = {self._base.name: FormerLease()}  # by name
        #: The address of each Lease; None for the common Lease.
        self._addresses: dict[str, IPAddress | None] = {self._base.name: None}
        self._wakeup = Event()
        self._followed: set[Reflector[JsonObject]] = set()  # the reflectors that have delivered their first list
        self._last_error = ""
        follow = partial(make_cached_reflector, api, LEASES, kept_lease, rng, disk_cache, self._base.namespace)
        self._common = follow(field_selector=f"metadata.name={self._base.name}")
        self._local = follow(label_selector=f"{SCOPE_LABEL}={scope_label(self._base)}") if with_local else None

    @property
    def reflectors(self) -> Sequence[Reflector[Any]]:
        """The watched caches of the Leases."""
        return [self._common, self._local] if self._local is not None else [self._common]

    @property
    def is_known(self) -> bool:
        """Whether the holders of the Leases are known, or the API server refuses to list the Leases."""
        return all(it.synced.value or it.refusal.value for it in self.reflectors)

    @property
    def may_be_kube_vips(self) -> bool:
        """Whether the addresses wait for the common Lease, and a kube-vip may be holding that Lease."""
        lease = self._leases[self._base.name]
        return not self.may_hold(None) and (not self.is_known or (bool(lease.holder) and not lease.is_of_kubevip))

    @property
    def problem(self) -> str:
        """Why addresses are not held here yet; "" if they may be."""
        waiting = [(name, it.holder) for name, it in self._leases.items() if not self._is_clear(name)]
        if not waiting:
            return ""
        name, holder = waiting[0]
        more = f", and {len(waiting) - 1} more Leases" if len(waiting) > 1 else ""
        error = next((it.refusal.value for it in self.reflectors if it.refusal.value), self._last_error)
        if error:
            return f"Lease {self._base.namespace}/{name} cannot be taken over{more}: {error}"
        who = f"is held by {holder.partition('_')[0]}" if holder else "is about to be taken over"
        return f"Lease {self._base.namespace}/{name} {who}{more}: until then this node holds none of its addresses"

    def may_hold(self, address: IPAddress | None) -> bool:
        """Return whether no former Lease blocks `address`. None means the addresses of the common Lease."""
        if address is None:
            return self._is_clear(self._base.name)
        if not (self._only_waits or self._leases[self._base.name].is_of_kubevip):
            return False  # kube-vip holds Local addresses by the common Lease, too
        if self._local is None:
            return True  # no Pod has had permission to use Leases of single addresses
        name = lease_of_group(self._base, str(address)).name
        if name not in self._leases:
            self._leases[name] = FormerLease()
            self._addresses[name] = address
            if self._local.synced.value:
                self._observe_copy(self._local, name)
        return self._is_clear(name)

    def _is_clear(self, name: str) -> bool:
        """Return whether the Lease `name` allows this node to hold its addresses."""
        return self._leases[name].is_taken or name in self._unused

    async def run(self, can_hold: Callable[[], Awaitable[None]], is_allowed: Callable[[], Awaitable[None]]) -> None:
        """Acquire each Lease as soon as it is free, and keep it, until cancelled.

        :param can_hold: returns when this node is able to hold addresses. Until then, the old Pods should keep them.
        :param is_allowed: returns when the state of this Node allows it to hold addresses. Awaited before each Lease.
        """
        async with create_task_group() as tg:
            for each in self.reflectors:
                tg.start_soon(each.run, partial(self._on_changes, each))
            await can_hold()
            try:
                while True:
                    await is_allowed()
                    await self._reconcile_next()
            finally:
                with move_on_after(LEAVE_SECONDS, shield=True):
                    await self._leave()

    async def _reconcile_next(self) -> None:
        """Take or repair one Lease. If no Lease is due, wait for a change."""
        wakeup = self._wakeup
        now = current_time()
        times = {name: lease.free_at for name, lease in self._leases.items() if not self._is_settled(name)}
        due = [name for name, time in times.items() if time <= now]
        if not due:
            with move_on_at(min(times.values(), default=math.inf)):
                await wakeup.wait()
            return
        name = self._rng.choice(due)  # at random, so that nodes work on different Leases
        if self._only_waits and not self._leases[name].is_long:
            self._unused.add(name)
            self._on_taken(self._addresses[name])
        else:
            await self._write_lease(name)

    def _is_settled(self, name: str) -> bool:
        """Return whether the Lease `name` needs no further write."""
        lease = self._leases[name]
        if self._only_waits:  # a long Lease was taken by an earlier release, and must be shortened
            return not lease.is_long and name in self._unused
        return lease.is_long and (lease.has_owner or self._owners == [])

    async def _leave(self) -> None:
        """Shorten the Leases on shutdown, the common Lease first. If that fails, they are deleted with their owner."""
        names = iter([name for name, lease in self._leases.items() if lease.is_taken and not self._only_waits])

        async def shorten_some() -> None:
            with suppress(ApiError):
                for name in names:
                    await self._shorten(name)

        async with create_task_group() as tg:
            for _ in range(LEAVE_REQUESTS):
                tg.start_soon(shorten_some)

    async def _shorten(self, name: str) -> JsonObject:
        path = LEASES.path(self._base.namespace, name)
        patch = leaving_patch(micro_time(datetime.now(UTC)))
        return await self._api.request(
            "PATCH", path, body=patch, content_type=JSON_PATCH, timeout_seconds=REQUEST_SECONDS
        )

    def _on_changes(self, reflector: Reflector[JsonObject], changes: Sequence[Change[JsonObject]]) -> None:
        if not reflector.synced.value:
            return
        names = {name for _, name in (change.key for change in changes)}
        if reflector not in self._followed:  # the first list: a Lease that it lacks does not exist
            self._followed.add(reflector)
            names |= self._leases.keys()
        for name in names & self._leases.keys():
            if (name == self._base.name) is (reflector is self._common):
                self._observe_copy(reflector, name)
                if self._disk_cache is not None and self._leases[name].is_taken:
                    self._disk_cache.touch(is_urgent=True)  # save the reflector's copy

    def _observe_copy(self, reflector: Reflector[JsonObject], name: str) -> None:
        self._observe_lease(name, reflector.objects.get((self._base.namespace, name)))

    def _observe_lease(self, name: str, found: JsonObject | None) -> None:
        lease = self._leases[name]
        was_taken = lease.is_taken
        was_of_kubevip = lease.is_of_kubevip
        was_clear = self._is_clear(name)
        now = current_time()
        lease.observe(found, now)
        if lease.is_taken and was_taken and lease.holder:
            lease.postpone(now + RETRY_SECONDS * self._rng.random())  # usually another node repairs it first
        if self._only_waits:
            self._note_use(name)
        elif lease.is_taken != was_taken:
            what = "another holder took it"
            if lease.is_taken:
                what = "these nodes now hold its addresses, and elect by raft"
            log.info("Lease %s/%s: %s", self._base.namespace, name, what)
        if (self._is_clear(name), lease.is_of_kubevip) != (was_clear, was_of_kubevip):
            self._on_taken(self._addresses[name])
        self._wakeup.set()
        self._wakeup = Event()

    def _note_use(self, name: str) -> None:
        """With `only_waits`: note whether a Pod of kubevip holds a Lease, or may be about to."""
        lease = self._leases[name]
        if lease.is_taken or not lease.is_of_kubevip:
            self._unused.add(name)
        elif lease.holder:
            self._unused.discard(name)
        else:
            lease.postpone(current_time() + WITHDRAW_SECONDS)  # time for another old Pod to take the released Lease

    async def _find_owners(self) -> Sequence[JsonObject]:
        """Return this Pod's service account as an owner reference, so that an uninstall deletes the Lease."""
        body = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
        try:
            review = await self._api.request("POST", _REVIEWS, body=body, timeout_seconds=REQUEST_SECONDS)
        except Forbidden, NotFound:
            return []
        return owners_of(review, self._base.namespace)

    async def _take(self, name: str) -> JsonObject:
        """Write the raft nodes' record into a Lease. The write fails if the Lease has changed since it was seen."""
        lease = self._leases[name]
        namespace = self._base.namespace
        seen = copy(lease)
        labels = {} if name == self._base.name else {SCOPE_LABEL: scope_label(self._base)}
        if self._owners is None or (name == self._base.name and not seen.version):  # its owner may have been deleted
            self._owners = await self._find_owners()
        path = LEASES.path(namespace, name)
        body = seen.taken(micro_time(datetime.now(UTC)), self._owners)
        if not seen.version:
            # RBAC can allow a PUT for a single name, but not a POST. A PUT without a version can only create the Lease.
            # If the Lease exists, the PUT fails with Invalid.
            metadata = {**inner(body, "metadata"), "namespace": namespace, "name": name, "labels": labels}
            body = {**body, "metadata": metadata}
            return await self._api.request("PUT", path, body=body, timeout_seconds=REQUEST_SECONDS)
        try:
            return await self._api.request(
                "PATCH", path, body=body, content_type=MERGE_PATCH, timeout_seconds=REQUEST_SECONDS
            )
        except Forbidden:
            self._owners = []  # setting an owner may require permission to delete the Lease
            raise

    async def _write_lease(self, name: str) -> None:
        """Take the Lease `name`, or with `only_waits` shorten it. After a failure, schedule a retry."""
        lease = self._leases[name]
        namespace = self._base.namespace
        version = lease.version
        try:
            made = await (self._shorten(name) if self._only_waits else self._take(name))
        except AlreadyExists, Conflict, Invalid, NotFound:
            lease.postpone(current_time() + RETRY_SECONDS)  # another node was faster; the watch will show it
        except ApiError as error:
            if str(error) != self._last_error:
                log.warning("cannot take over Lease %s/%s: %s", namespace, name, error)
            self._last_error = str(error)
            lease.postpone(current_time() + ERROR_PAUSE_SECONDS * self._rng.uniform(0.5, 1))
        else:
            self._last_error = ""
            if lease.version == version:  # else the watch was faster than the answer, and may know a later holder
                self._observe_lease(name, kept_lease(as_mapping(made)))
