"""Reads and writes the Kubernetes Secret from which the nodes form their raft cluster.

The Secret has the key that the nodes share, and the name of the founder: the node that bootstraps the raft cluster. An
annotation records the current voters and the epoch, which counts the recoveries from a lost quorum.

The manifest creates the Secret empty. The first node that finds it empty writes a key into it; the API server lets only
one such write succeed. An administrator replaces the key by emptying the Secret. If a tool replaces the Secret with the
manifest's version, the nodes restore the same key from their local copies.
"""

from __future__ import annotations

import logging
import secrets
from typing import TYPE_CHECKING

from kubevip_k8s import MERGE_PATCH, SECRETS, AlreadyExists, Conflict, Forbidden, NotFound
from kubevip_k8s.fields import inner
from kubevip_source_k8s._group.rules.group import (
    SEED_BYTES,
    GroupError,
    addresses_of,
    addresses_patch,
    founding_of,
    known_founding,
    new_founding,
    new_secret,
    record_patch,
    secret_patch,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from kubevip_k8s import Api, JsonObject
    from kubevip_source_k8s._config import K8sGroupConfig
    from kubevip_source_k8s._group.rules.record import EpochRecord

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 10.0

#: The timeout while the node depends on its lease. It leaves time for a quick second attempt before the lease
#: expires. A shorter timeout would fail every renewal while etcd's disk is busy.
URGENT_REQUEST_SECONDS = 1.4


class GroupSecret:
    """The Secret, as the node `node` uses it. All methods raise `ApiError`.

    :param is_urgent: says whether a request gets the short timeout.
    """

    def __init__(self, api: Api, config: K8sGroupConfig, node: str, is_urgent: Callable[[], bool]) -> None:
        self._is_urgent = is_urgent
        self._api = api
        self._config = config
        self._node = node
        self._path = SECRETS.path(config.namespace, config.name)

    @property
    def _timeout_seconds(self) -> float:
        return URGENT_REQUEST_SECONDS if self._is_urgent() else REQUEST_SECONDS

    async def read(self) -> JsonObject:
        """Return the Secret as it is."""
        return await self._api.request("GET", self._path, timeout_seconds=self._timeout_seconds)

    async def read_or_fill(self, copy: str) -> JsonObject:
        """Return the Secret, after giving it a key if it lacks one.

        :param copy: this node's copy of the Secret.
        :raises GroupError: when the Secret is missing or damaged.
        """
        while True:
            try:
                found = await self.read()
            except NotFound:
                found = None
            new = new_founding(self._node, secrets.token_bytes(SEED_BYTES))
            try:
                if found is None:
                    made = await self._create(new_secret(self._config.name, new))
                elif (patch := secret_patch(found, known_founding(copy, found), new)) is not None:
                    made = await self._fill(found, patch)
                else:
                    return found
            except AlreadyExists, Conflict:
                continue  # another node was faster
            if founding_of(made) == new:
                log.info("wrote a key into Secret %s: this node bootstraps the cluster", self._config.secret)
            elif inner(made, "data") != inner(found, "data"):
                log.info("wrote the group's key back into Secret %s, which was replaced", self._config.secret)
            return made

    async def write_record(self, secret: JsonObject, record: EpochRecord) -> None:
        """Write the record of the epoch.

        :raises Conflict: when the Secret has changed since it was read as `secret`.
        """
        await self._patch(record_patch(secret, record))

    async def write_address(self, secret: JsonObject, address: str, nodes: Collection[str]) -> JsonObject:
        """Write this node's address, drop those of others than `nodes`, and return the new Secret.

        :raises Conflict: when the Secret has changed since it was read as `secret`.
        """
        addresses = {name: it for name, it in addresses_of(secret).items() if name in nodes}
        addresses[self._node] = address
        try:
            return await self._patch(addresses_patch(secret, addresses))
        except Forbidden:
            return secret  # the first manifests do not allow writing annotations

    async def _patch(self, patch: JsonObject) -> JsonObject:
        return await self._api.request(
            "PATCH", self._path, body=patch, content_type=MERGE_PATCH, timeout_seconds=self._timeout_seconds
        )

    async def _fill(self, secret: JsonObject, patch: JsonObject) -> JsonObject:
        """Apply a patch that writes the key or its annotation. A Secret that already has a key is usable without it."""
        try:
            return await self._patch(patch)
        except Forbidden:
            if inner(secret, "data"):
                return secret  # the first manifests do not allow writing the annotation
            raise

    async def _create(self, secret: JsonObject) -> JsonObject:
        """Create the Secret. Only earlier manifests allow this."""
        path = SECRETS.path(self._config.namespace)
        try:
            return await self._api.request("POST", path, body=secret, timeout_seconds=self._timeout_seconds)
        except Forbidden as error:
            raise GroupError(f"Secret {self._config.secret} is missing; apply the manifest again: {error}") from error
