"""The agent `k8s-group`: writes the file in which this node's election finds the other nodes of the cluster.

The nodes share a key, which is in a Secret. The manifest brings it empty. A node that finds it so fills it, and founds
the group; the API lets only one node do that. Key and members are then on the disk, so a node can start while the API
is away. Emptying the Secret ends the group: all nodes notice the next key within seconds, and form a new one. A
Secret that a tool has replaced with the manifest's gets the same key back, from the copy that each node keeps.
"""

from __future__ import annotations

import logging
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, Event, create_task_group, current_time, move_on_after, sleep, to_thread

from kubevip import Backoff, Health, Level, save_file
from kubevip_k8s import (
    MERGE_PATCH,
    NODES,
    SECRETS,
    AlreadyExists,
    ApiError,
    ChangeKind,
    Conflict,
    Forbidden,
    NotFound,
    Reflector,
    as_mapping,
)
from kubevip_k8s.fields import inner, text
from kubevip_source_k8s._objects.quorum.group import (
    SEED_BYTES,
    Founding,
    GroupError,
    founding_of,
    group_file,
    kept_node,
    known_founding,
    new_founding,
    new_secret,
    secret_file,
    secret_patch,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path
    from random import Random

    from kubevip_k8s import Api, Change, JsonObject
    from kubevip_source_k8s._config import K8sGroupConfig

log = logging.getLogger("kubevip.k8s")

REQUEST_SECONDS = 10.0
PAGE_OBJECTS = 100

#: The pause after a failure.
RETRY_SECONDS = 2.0

#: The Secret is read so often. A watch would take more rights to Secrets than released manifests grant.
SECRET_SECONDS = 15.0

#: Without the right to watch Nodes they are listed, more and more seldom.
FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS = 15.0, 3600.0


class GroupAgent:
    """Keeps the file by which the election of `node` finds its group."""

    def __init__(self, api: Api, config: K8sGroupConfig, *, node: str, rng: Random) -> None:
        self._api, self._config, self._node, self._rng = api, config, node, rng
        self._limiter = CapacityLimiter(1)
        self._nodes = Reflector(api, NODES, keep=kept_node, rng=rng)
        self._nodes_changed = Event()
        self._copy = ""  # of the Secret

    async def run(self, report: Callable[[Health], None]) -> None:
        """Write the file, and keep it up to date, until cancelled."""
        async with create_task_group() as tg:
            tg.start_soon(self._nodes.run, self._on_nodes)
            await self._keep_file(report)

    def _on_nodes(self, changes: Sequence[Change[JsonObject]]) -> None:
        if any(change.kind in (ChangeKind.ADDED, ChangeKind.DELETED) for change in changes):
            self._nodes_changed.set()

    async def _keep_file(self, report: Callable[[Health], None]) -> None:
        backoff, reported = Backoff(FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS), ""
        written: Founding | None = None
        list_at = current_time()
        with suppress(OSError, UnicodeDecodeError):
            self._copy = await to_thread.run_sync(self._copy_file.read_text, limiter=self._limiter)
        while True:
            try:
                secret = await self._read_secret()
                if (copy := secret_file(secret)) != self._copy:
                    await to_thread.run_sync(save_file, self._copy_file, copy.encode(), limiter=self._limiter)
                    self._copy = copy
                founding = founding_of(secret)
                if founding != written or current_time() >= list_at or self._nodes_changed.is_set():
                    written, self._nodes_changed = None, Event()
                    await to_thread.run_sync(self._write, founding, await self._list_nodes(), limiter=self._limiter)
                    written, list_at = founding, current_time() + backoff.next(self._rng.random())
            except (ApiError, GroupError, OSError) as error:
                if str(error) != reported:
                    log.warning("the group of this node's election cannot be looked up: %s", error)
                reported = str(error)
                report(Health(level=Level.DEGRADED, reason=reported))
                await sleep(RETRY_SECONDS * self._rng.uniform(0.5, 1.0))
                continue
            reported = ""
            report(Health())
            with move_on_after(SECRET_SECONDS):
                await self._nodes_changed.wait()

    async def _read_secret(self) -> JsonObject:
        """Return the Secret, after giving it a key if it lacks one."""
        path = SECRETS.path(self._config.namespace, self._config.name)
        while True:
            try:
                found = await self._api.request("GET", path, timeout_seconds=REQUEST_SECONDS)
            except NotFound:
                found = None
            new = new_founding(self._node, secrets.token_bytes(SEED_BYTES))
            try:
                if found is None:
                    made = await self._create(new_secret(self._config.name, new))
                elif (patch := secret_patch(found, known_founding(self._copy, found), new)) is not None:
                    made = await self._patch(found, patch)
                else:
                    return found
            except (AlreadyExists, Conflict):
                continue  # another node was faster
            if founding_of(made) == new:
                log.info("wrote a key into Secret %s: this node founds the group", self._config.secret)
            elif inner(made, "data") != inner(found, "data"):
                log.info("wrote the group's key back into Secret %s, which was replaced", self._config.secret)
            return made

    async def _patch(self, secret: JsonObject, patch: JsonObject) -> JsonObject:
        path = SECRETS.path(self._config.namespace, self._config.name)
        try:
            return await self._api.request(
                "PATCH", path, body=patch, content_type=MERGE_PATCH, timeout_seconds=REQUEST_SECONDS
            )
        except Forbidden:
            if inner(secret, "data"):
                return secret  # the rights of the first manifests permit no mark
            raise

    async def _create(self, secret: JsonObject) -> JsonObject:
        """Create the Secret, which the rights of earlier manifests permit."""
        path = SECRETS.path(self._config.namespace)
        try:
            return await self._api.request("POST", path, body=secret, timeout_seconds=REQUEST_SECONDS)
        except Forbidden as error:
            raise GroupError(f"Secret {self._config.secret} is missing; apply the manifest again: {error}") from error

    async def _list_nodes(self) -> list[JsonObject]:
        if self._nodes.synced.value and not self._nodes.problem:
            return list(self._nodes.objects.values())
        nodes: list[JsonObject] = []
        query = {"limit": str(PAGE_OBJECTS)}
        while True:
            page = await self._api.request(
                "GET",
                NODES.path(),
                query=query,
                timeout_seconds=REQUEST_SECONDS,
                each=lambda item: nodes.append(kept_node(as_mapping(item))),
            )
            if not (token := text(page, "metadata", "continue")):
                return nodes
            query["continue"] = token

    @property
    def _key_file(self) -> Path:
        return self._config.file.with_name("group.key")

    @property
    def _copy_file(self) -> Path:
        return self._config.file.with_name("group-secret.json")

    def _write(self, founding: Founding, nodes: Sequence[JsonObject]) -> None:
        """Write the key and the group's file where they have changed.

        The first key is written before the file that names it. A later key is written last: the election begins anew
        when it sees the key, and has to find the new founder in the file.
        """
        before = self._config.file.read_text() if self._config.file.exists() else ""
        file = group_file(founding, nodes, self._node, str(self._key_file), before)
        files = [(self._key_file, founding.key), (self._config.file, file)]
        for path, content in reversed(files) if self._key_file.exists() else files:
            if not path.exists() or path.read_text() != content:
                save_file(path, content.encode())
