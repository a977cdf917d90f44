"""Adds backends from sources to the load balancers that name those sources, and saves the backends for a restart."""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import to_thread
from attrs import asdict, evolve

from kubevip._contract.desired import Backend, Desired, LoadBalancer
from kubevip._contract.usable import why_unusable_backends
from kubevip_keeper._state.files import save_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


class GivenBackends:
    """The latest backends of each source, as {source: {load balancer: [backend]}}; saved in `path` if given."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._last: dict[str, Mapping[str, tuple[Backend, ...]]] = {}
        with suppress(OSError, ValueError, TypeError, AttributeError):  # missing or damaged: the source will answer
            for source, given in json.loads(path.read_bytes()).items() if path else ():
                self._last[source] = {name: tuple(Backend(**it) for it in rows) for name, rows in given.items()}
                if any(map(why_unusable_backends, self._last[source].values())):
                    del self._last[source]
        self._saved = dict(self._last)

    def note(self, source: str, desired: Desired) -> None:
        """Take the backends of a source's newest snapshot."""
        self._last[source] = desired.backends

    def add_to(self, snapshots: Mapping[str, Desired]) -> dict[str, Desired]:
        """Return the snapshots with the given backends in their load balancers. The file's entry of a backend wins."""

        def complete(balancer: LoadBalancer) -> LoadBalancer:
            if not balancer.backend_sources:
                return balancer
            given = (it for name in balancer.backend_sources for it in self._last.get(name, {}).get(balancer.name, ()))
            own = {str(it): it for it in balancer.backends}
            return evolve(balancer, backends=tuple((own | {str(it): it for it in given} | own).values()))

        return {
            key: evolve(it, load_balancers=tuple(map(complete, it.load_balancers))) for key, it in snapshots.items()
        }

    async def save(self) -> None:
        """Write the backends to the file if they have changed, so that they survive an upgrade or a restart."""
        before = self._saved
        self._saved = {source: given for source, given in self._last.items() if given}
        if self._path is not None and self._saved != before:
            try:
                await to_thread.run_sync(_write, self._path, self._saved, abandon_on_cancel=True)
            except OSError as error:
                logging.getLogger("kubevip.config").warning("%s cannot be saved: %s", self._path, error.strerror)


def _write(path: Path, answers: Mapping[str, object]) -> None:
    save_file(path, json.dumps(answers, default=lambda it: _encode(it) if type(it) is Backend else dict(it)).encode())


def _encode(backend: Backend) -> dict[str, object]:
    """Return the fields of a backend. `is_checked` is left out while true, because older releases do not know it."""
    return asdict(backend, filter=lambda field, value: (field.name, value) != ("is_checked", True))
