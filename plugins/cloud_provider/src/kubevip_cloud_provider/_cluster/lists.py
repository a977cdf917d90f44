"""Writes the addresses of each namespace's Services into that namespace's ConfigMap `plndr`, called its list.

A kubevip that serves a single namespace reads the list instead of the Services. The cloud provider calls `Lists.write`
when the allocator's decisions change. `View` has the cached ConfigMaps, which can lag behind our own writes.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from typing import TYPE_CHECKING

from anyio import Lock

from kubevip_cloud_provider._allocation.entries import KEY, MAX_ENTRIES, NAME, PROVIDER, entries_text
from kubevip_k8s import (
    CONFIG_MAPS,
    MERGE_PATCH,
    AlreadyExists,
    Conflict,
    Forbidden,
    Gone,
    Invalid,
    NotFound,
)
from kubevip_k8s.fields import version_of

if TYPE_CHECKING:
    from kubevip_cloud_provider._allocation.allocator import Allocator
    from kubevip_cloud_provider._cluster.view import View
    from kubevip_k8s import Api, JsonObject

log = logging.getLogger("kubevip.cloud-provider")

REQUEST_SECONDS = 10.0
#: The maximum number of attempts to write a list that another writer keeps changing.
MAX_ATTEMPTS = 5


class Lists:
    """The ConfigMaps of all namespaces that have Services with addresses."""

    def __init__(self, api: Api, view: View, allocator: Allocator) -> None:
        self._api = api
        self._view = view
        self._allocator = allocator
        self._locks: defaultdict[str, Lock] = defaultdict(Lock)
        self._written: dict[str, str] = {}
        """By namespace: the newest version that this process knows, until the watch shows it."""
        self._warnings: dict[str, str] = {}
        """By namespace: the logged reason why its list is incomplete."""

    async def write(self, namespace: str) -> None:
        """Write the addresses of a namespace's Services into its list; return when that is done.

        :raises ApiError: the server does not answer, or refuses for a reason that may pass.
        """
        lock = self._locks[namespace]
        try:
            async with lock:
                await self._write(namespace)
        finally:
            if not lock.locked():
                self._locks.pop(namespace, None)

    async def _write(self, namespace: str) -> None:
        """Bring one list up to date. After a conflict with another writer, read the ConfigMap again and retry."""
        config_map: JsonObject | None = self._view.lists.get((namespace, NAME))
        if self._written.get(namespace) == version_of(config_map):
            del self._written[namespace]
        elif namespace in self._written:
            config_map = await self._read(namespace)
            self._written[namespace] = version_of(config_map)
        given = self._allocator.given_in(namespace)
        is_long = sum(len(addresses) * len(claim.ports) for claim, addresses in given) > MAX_ENTRIES
        warning = f"it has room for {MAX_ENTRIES} ports, and the oldest Services come first" if is_long else ""
        for _ in range(MAX_ATTEMPTS):
            text = entries_text(config_map or {}, given)
            if text is None:
                break
            try:
                self._written[namespace] = version_of(await self._send(namespace, config_map, text))
            except AlreadyExists, Conflict, NotFound:
                config_map = await self._read(namespace)
                if config_map is None and not given:
                    break
            except (Forbidden, Invalid) as error:  # the namespace is about to go, or the object may not be changed
                warning = str(error)
                break
            else:
                break
        else:
            raise Gone(410, "", f"ConfigMap {namespace}/{NAME} changes faster than it can be written")
        self._warn(namespace, warning)

    def _warn(self, namespace: str, warning: str) -> None:
        """Log once why a list is incomplete; "" if it is complete."""
        if warning and self._warnings.get(namespace) != warning:
            log.warning("ConfigMap %s/%s does not list all addresses: %s", namespace, NAME, warning)
        if warning:
            self._warnings[namespace] = warning
        else:
            self._warnings.pop(namespace, None)

    async def _read(self, namespace: str) -> JsonObject | None:
        try:
            return await self._api.request("GET", CONFIG_MAPS.path(namespace, NAME), timeout_seconds=REQUEST_SECONDS)
        except NotFound:
            return None

    async def _send(self, namespace: str, before: JsonObject | None, text: str) -> JsonObject:
        if before is None:
            metadata = {"namespace": namespace, "name": NAME, "annotations": PROVIDER}
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {KEY: text}}
            return await self._api.request(
                "POST", CONFIG_MAPS.path(namespace), body=body, timeout_seconds=REQUEST_SECONDS
            )
        patch = {"metadata": {"resourceVersion": version_of(before), "annotations": PROVIDER}, "data": {KEY: text}}
        path = CONFIG_MAPS.path(namespace, NAME)
        return await self._api.request(
            "PATCH", path, body=patch, content_type=MERGE_PATCH, timeout_seconds=REQUEST_SECONDS
        )
