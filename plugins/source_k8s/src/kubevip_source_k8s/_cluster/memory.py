"""Saves the cluster's objects on the disk, for a process that starts while the API is away."""

from __future__ import annotations

import hashlib
import logging
from typing import TYPE_CHECKING, Any, TypeVar

from anyio import CapacityLimiter, Event, move_on_after, to_thread

from kubevip import save_file
from kubevip_k8s import Reflector, SupportsCredentials
from kubevip_source_k8s._objects.copies import Copy, lines_of, read_copies

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from pathlib import Path
    from random import Random

    from kubevip_k8s import Api, JsonObject, Key, Resource

log = logging.getLogger("kubevip.k8s")

KeptT = TypeVar("KeptT")

#: The file's name in the state directory.
MEMORY_FILE = "cluster.jsonl"

#: Changes are written so often at most: a cluster in which something changes all the time has thousands of endpoints,
#: and the disk may be an SD card.
SAVE_SECONDS = 30.0
#: The first save comes sooner: the process may end.
FIRST_SAVE_SECONDS = 2.0


class Memory:
    """The file with the copies of the collections that a source follows."""

    def __init__(self, path: Path, api: Api) -> None:
        self._path, self._api = path, api
        self._cluster = ""
        self._copies: dict[str, Copy] = {}
        self._limiter, self._changed, self._is_urgent = CapacityLimiter(1), Event(), Event()

    def touch(self, *, is_urgent: bool = False) -> None:
        """Note a change; `is_urgent`: a rare change that a starting process has to know."""
        self._changed.set()
        if is_urgent:
            self._is_urgent.set()

    async def load(self) -> None:
        """Read the saved copies; an unreadable file counts as empty."""

        def read() -> tuple[str, tuple[Copy, ...]]:
            with self._path.open(encoding="utf-8") as file:
                return read_copies(file)

        try:
            self._cluster, copies = await to_thread.run_sync(read, limiter=self._limiter)
        except FileNotFoundError:
            return
        except (OSError, ValueError, TypeError) as error:
            log.warning("%s cannot be read, so nothing is known before the API answers: %s", self._path, error)
            return
        self._copies = {copy.path: copy for copy in copies}

    def recall(self, path: str) -> tuple[str, Mapping[Key, Any]] | None:
        """Return the saved copy of a collection, with its version; None if there is none for this cluster."""
        copy = self._copies.get(path)
        if copy is None or self._identity() not in ("", self._cluster):
            return None
        return copy.version, copy.objects

    async def keep(self, reflectors: Sequence[Reflector[Any]]) -> None:
        """Save the reflectors' copies after they have changed, until cancelled."""
        pause = FIRST_SAVE_SECONDS
        while True:
            await self._changed.wait()
            self._changed = Event()
            with move_on_after(pause):
                await self._is_urgent.wait()
            self._is_urgent, pause = Event(), SAVE_SECONDS
            cluster = self._identity() or self._cluster
            before = self._copies if cluster == self._cluster else {}
            # A collection that is being listed keeps its previous copy: the API may be away before the list is whole.
            copies = [copy for it in reflectors if (copy := _copy_of(it) or before.get(it.path)) is not None]
            self._cluster, self._copies = cluster, {copy.path: copy for copy in copies}
            lines = (f"{line}\n" for line in lines_of(cluster, copies))
            try:
                await to_thread.run_sync(self._save, lines, limiter=self._limiter)
            except OSError as error:
                log.warning("%s cannot be written: %s", self._path, error.strerror)

    def _identity(self) -> str:
        """Return the cluster's identity, a hash of its CA."""
        credentials = self._api.credentials if isinstance(self._api, SupportsCredentials) else None
        if credentials is None:
            return ""
        return hashlib.sha256((credentials.authority or credentials.server).encode()).hexdigest()

    def _save(self, lines: Iterable[str]) -> None:
        save_file(self._path, "".join(lines).encode())


def _copy_of(reflector: Reflector[Any]) -> Copy | None:
    version = reflector.version
    return None if version is None else Copy(path=reflector.path, version=version, objects=dict(reflector.objects))


def remembering_reflector(
    api: Api,
    resource: Resource,
    keep: Callable[[JsonObject], KeptT],
    rng: Random,
    memory: Memory | None,
    namespace: str | None = None,
    **selectors: Any,  # Any: `field_selector` and `label_selector` of the reflector
) -> Reflector[KeptT]:
    """Return a reflector that begins with its copy in `memory` when the API gives no list."""

    def recall() -> tuple[str, Mapping[Key, KeptT]] | None:
        return memory.recall(made.path) if memory is not None else None

    made: Reflector[KeptT] = Reflector(
        api, resource, keep=keep, namespace=namespace, rng=rng, recall=recall, **selectors
    )
    return made
