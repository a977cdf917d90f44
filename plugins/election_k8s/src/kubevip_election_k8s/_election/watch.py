"""Watches Kubernetes Leases, so that an elector (the task that competes for a Lease) notices each change at once.

The loop lists the Leases and then watches from the list's version. Safety does not depend on the watch: writes are
compare-and-swap, so an elector notices a missed change with its next write. After an error the loop waits at most one
retry period, because a follower without a watch takes over late. The client library's `Reflector` is not used, because
it may wait for half a minute.

Events arrive in order, so a Lease that neither the list nor an event has shown is absent until the watch breaks. A
label selects the Leases that kubevip holds or has held. Other electors may hold a Lease without that label.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from random import Random
from typing import cast

from anyio import sleep

from kubevip import Backoff
from kubevip_election_k8s._election.groups import Clock
from kubevip_election_k8s._lease.record import version_of
from kubevip_election_k8s._lease.timing import Timing
from kubevip_k8s import LEASES, Api, ApiError, JsonObject, ServerError, TimedOut, error_of_event
from kubevip_k8s.fields import key_of, objects

logger = logging.getLogger("kubevip.lease")

FIRST_PAUSE_SECONDS = 0.05

#: How long the server keeps a watch open. A random factor from 1 to 2 keeps the nodes from reconnecting together.
WATCH_SECONDS = 300.0


#: Called with a Lease's name, the Lease, its version, and the time since which it was missing before.
OnLease = Callable[[str, JsonObject | None, str, float], None]


class LeaseWatch:
    """Reports the changes of the Leases of a namespace that a selector picks."""

    def __init__(
        self,
        api: Api,
        namespace: str | None,
        selector: Mapping[str, str],
        on_lease: OnLease,
        on_list: Callable[[frozenset[str], str], None],
        *,
        timing: Timing,
        clock: Clock,
        rng: Random,
        with_namespace: bool = False,
    ) -> None:
        """Store the arguments; nothing happens before `run`.

        :param namespace: the namespace to watch, or None for all namespaces.
        :param with_namespace: report each Lease as NAMESPACE/NAME.
        :param selector: the query's `fieldSelector` or `labelSelector`.
        :param on_lease: called for each listed or changed Lease. The Lease is None if it was deleted. The last argument
            is a time on `clock`, or infinity if the Lease is not known to have been missing.
        :param on_list: called after a list, with the names of all Leases there are, and the list's version.
        """
        self.problem = ""
        self._api = api
        self._path = LEASES.path(namespace)
        self._selector = selector
        self._on_lease = on_lease
        self._on_list = on_list
        self._timing = timing
        self._clock = clock
        self._rng = rng
        self._with_namespace = with_namespace
        self._listed_at = math.inf  # the time of the last list; infinity while the watch is broken
        self._gone_at: dict[str, float] = {}  # when each Lease was deleted; infinity if it exists

    def absent_since(self, name: str) -> float:
        """Return since when the Lease `name` is known to be missing, or infinity if it may exist."""
        return self._gone_at.get(name, self._listed_at)

    async def run(self) -> None:
        """Follow the Leases until cancelled."""
        backoff = Backoff(FIRST_PAUSE_SECONDS, self._timing.retry_seconds)
        while True:
            try:
                await self._follow(await self._list())
                backoff.reset()
            except ApiError as error:
                self._set_problem(str(error))
            self._listed_at = math.inf
            self._gone_at.clear()
            await sleep(backoff.next(self._rng.random()))

    async def _list(self) -> str:
        """Report all existing Leases, and return the resource version to watch from."""
        listing = await self._api.request(
            "GET", self._path, query=self._selector, timeout_seconds=self._timing.renew_seconds
        )
        version = version_of(listing)
        found = set[str]()
        for lease in objects(listing, "items"):
            name = self._key_of(lease)
            if name:
                found.add(name)
                self._gone_at[name] = math.inf
                self._on_lease(name, lease, version_of(lease), math.inf)
        self._listed_at = self._clock.now()
        self._on_list(frozenset(found), version)
        return version

    async def _follow(self, version: str) -> None:
        query = {
            **self._selector,
            "allowWatchBookmarks": "true",
            "resourceVersion": version,
            "timeoutSeconds": str(int(WATCH_SECONDS * self._rng.uniform(1, 2))),
        }
        # A Lease that is held changes each retry period. Longer silence means a dead watch, or that no Lease is held. A
        # list shows which; only its failure is a problem.
        async with self._api.watch(self._path, query=query, idle_seconds=2.0 * self._timing.lease_seconds) as events:
            self._set_problem("")  # only now, because permission to list does not include permission to watch
            try:
                async for event in events:
                    lease = event.get("object")
                    if not isinstance(lease, dict):
                        raise ServerError(500, "", "an event of the watch has no object")
                    self._apply_event(str(event.get("type")), cast("JsonObject", lease))
            except TimedOut as error:
                logger.debug("%s: listing again: %s", self._path, error)

    def _apply_event(self, kind: str, lease: JsonObject) -> None:
        if kind == "ERROR":
            raise error_of_event(lease)
        name = self._key_of(lease)
        version = version_of(lease)
        if kind in ("ADDED", "MODIFIED"):
            since = self.absent_since(name)
            self._gone_at[name] = math.inf
            self._on_lease(name, lease, version, since)
        elif kind == "DELETED":
            self._gone_at[name] = self._clock.now()
            self._on_lease(name, None, version, math.inf)

    def _key_of(self, lease: JsonObject) -> str:
        namespace, name = key_of(lease)
        return f"{namespace}/{name}" if self._with_namespace else name

    def _set_problem(self, problem: str) -> None:
        if problem != self.problem:
            if problem:
                logger.warning("cannot watch the Leases: %s", problem)
            else:
                logger.info("watching the Leases again")
            self.problem = problem
