"""Saves the cluster's objects on disk, so that kubevip can start while the API server is unreachable.

The Kubernetes source keeps each collection (Services, Nodes and so on) in a `Reflector`, a list-and-watch cache.
`DiskCache` regularly writes a copy of these caches to one file. After a restart, a reflector whose first list fails
starts from its copy, so the node can still hold the virtual IPs of the Services.
"""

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
CACHE_FILE = "cluster.jsonl"

#: The minimum interval between saves. A busy cluster has thousands of endpoints, and the disk may be an SD card.
SAVE_SECONDS = 30.0
#: The first save comes sooner, so that a process that lives only briefly also leaves a file.
FIRST_SAVE_SECONDS = 2.0


class DiskCache:
    """Loads and saves the file with the copies of the watched collections."""

    def __init__(self, path: Path, api: Api) -> None:
        self._path = path
        self._api = api
        self._cluster = ""  # identifies the cluster that the copies came from
        self._copies: dict[str, Copy] = {}  # by API path
        self._limiter = CapacityLimiter(1)
        self._changed = Event()
        self._is_urgent = Event()

    def touch(self, *, is_urgent: bool = False) -> None:
        """Schedule a save. Use `is_urgent` for a rare change that a restarted process has to know about."""
        self._changed.set()
        if is_urgent:
            self._is_urgent.set()

    async def load(self) -> None:
        """Read the saved copies; an unreadable file counts as empty."""

        def read() -> tuple[str, tuple[Copy, ...]]:
            with self._path.open() as file:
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

    async def run(self, reflectors: Sequence[Reflector[Any]]) -> None:
        """Save the reflectors' copies after they have changed, until cancelled."""
        pause = FIRST_SAVE_SECONDS
        while True:
            await self._changed.wait()
            self._changed = Event()
            with move_on_after(pause):
                await self._is_urgent.wait()
            self._is_urgent = Event()
            pause = SAVE_SECONDS
            cluster = self._identity() or self._cluster
            before = self._copies if cluster == self._cluster else {}
            # A collection that is being listed keeps its previous copy, because the list may never complete.
            found = (_copy_of(it) or before.get(it.path) for it in reflectors)
            copies = [copy for copy in found if copy is not None]
            self._cluster = cluster
            self._copies = {copy.path: copy for copy in copies}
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


def make_cached_reflector(
    api: Api,
    resource: Resource,
    keep: Callable[[JsonObject], KeptT],
    rng: Random,
    disk_cache: DiskCache | None,
    namespace: str | None = None,
    **selectors: Any,  # Any: `field_selector` and `label_selector` of the reflector
) -> Reflector[KeptT]:
    """Return a reflector that starts from its copy in `disk_cache` if the API server provides no list."""

    def recall() -> tuple[str, Mapping[Key, KeptT]] | None:
        return disk_cache.recall(reflector.path) if disk_cache is not None else None

    reflector: Reflector[KeptT] = Reflector(
        api, resource, keep=keep, namespace=namespace, rng=rng, recall=recall, **selectors
    )
    return reflector
