"""Adds backends from sources to the load balancers that name those sources, and saves the backends for a restart."""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from functools import partial
from operator import ne
from typing import TYPE_CHECKING

from anyio import to_thread
from attrs import asdict, evolve

from kubevip._contract.desired import Backend, Desired, LoadBalancer
from kubevip._contract.toolbox.latest import Latest
from kubevip._contract.usable import why_unusable_backends
from kubevip_keeper._state.files import save_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


class GivenBackends:
    """A `BackendEditor` with the latest backends of each source, as {source: {load balancer: [backend]}}.

    `run` saves them in `path`, if that is given.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._last: dict[str, Mapping[str, tuple[Backend, ...]]] = {}
        with suppress(OSError, ValueError, TypeError, AttributeError):  # missing or damaged: the source will answer
            for source, given in json.loads(path.read_bytes()).items() if path else ():
                self._last[source] = {name: tuple(Backend(**it) for it in rows) for name, rows in given.items()}
                if any(map(why_unusable_backends, self._last[source].values())):
                    del self._last[source]
        self.revision = Latest(0)

    def note_snapshot(self, source: str, desired: Desired) -> None:
        """Take the backends of a source's newest snapshot."""
        if desired.backends != self._last.get(source, {}):
            self._last[source] = desired.backends
            self.revision.set(self.revision.value + 1)

    def edit(self, balancer: LoadBalancer) -> LoadBalancer:
        """Return `balancer` with the backends of the sources that it names. Its own entry for a backend wins."""
        if not balancer.backend_sources:
            return balancer
        given = (it for name in balancer.backend_sources for it in self._last.get(name, {}).get(balancer.name, ()))
        own = {str(it): it for it in balancer.backends}
        return evolve(balancer, backends=tuple((own | {str(it): it for it in given} | own).values()))

    async def run(self) -> None:
        """Write each change to the file, so that the backends survive an upgrade or a restart; until cancelled."""
        saved = 0
        while self._path is not None:
            saved = await self.revision.wait_until(partial(ne, saved))
            backends = {source: given for source, given in self._last.items() if given}
            try:
                await to_thread.run_sync(_write, self._path, backends, abandon_on_cancel=True)
            except OSError as error:
                logging.getLogger("kubevip.config").warning("%s cannot be saved: %s", self._path, error.strerror)


def _write(path: Path, backends: Mapping[str, object]) -> None:
    save_file(path, json.dumps(backends, default=lambda it: _encode(it) if type(it) is Backend else dict(it)).encode())


def _encode(backend: Backend) -> dict[str, object]:
    """Return the fields of a backend. `is_checked` is left out while true, because older releases do not know it."""
    return asdict(backend, filter=lambda field, value: (field.name, value) != ("is_checked", True))
