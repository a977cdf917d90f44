"""Writes the JSON files from which Envoy reads its listeners, routes and clusters (sets of backends).

Envoy watches these files, and applies each change without a restart. The functions block, so call them in a thread.
"""

from __future__ import annotations

import json
import os
import shutil
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING

from kubevip import save_file
from kubevip_keeper.tls import CA_BUNDLES
from kubevip_proxy_envoy._resources.routes import ROUTES_FILE, route_table

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping
    from pathlib import Path

    from kubevip_proxy_envoy._resources.names import Resource
    from kubevip_proxy_envoy._settings import Resources, Settings

_numbers = count(1)


@contextmanager
def private_directory(state_dir: Path) -> Generator[Path]:
    """Create a private directory for one Envoy, whose files contain private keys. Remove it after the block.

    Directories that a killed process left behind are removed too.
    """
    prefix = f"envoy-{os.getpid()}-"
    for stale in state_dir.glob("envoy-*"):
        if not stale.name.startswith(prefix):
            shutil.rmtree(stale, ignore_errors=True)
    directory = state_dir / f"{prefix}{next(_numbers)}"
    directory.mkdir(mode=0o700)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


class Files:
    """Writes Envoy's files in `directory`, atomically, and only when the settings have changed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.request_log = directory / "requests.pipe"
        self._ca_bundle = next((file for file in CA_BUNDLES if os.path.exists(file)), CA_BUNDLES[0])
        self._written: dict[str, tuple[Settings, Resources]] | None = (
            None  # by load balancer; None before the first write
        )
        self._listeners: list[Resource] | None = None  # as written last

    def write_all(self, balancers: Mapping[str, Settings]) -> bool:
        """Write the resources of all load balancers, given by name. Return whether anything has changed."""
        known = self._written or {}
        current: dict[str, tuple[Settings, Resources]] = {}
        has_changed = self._written is None or balancers.keys() != known.keys()
        for name, settings in balancers.items():
            old_settings, _ = known.get(name, (None, None))
            if old_settings is settings:
                current[name] = known[name]
            else:
                current[name] = settings, settings.resources(name, self._ca_bundle, self.request_log)
                has_changed = True
        if not has_changed:
            return False

        resources = [it for _, it in current.values()]
        # Envoy reads them in any order. A load balancer gets clients once Envoy has its listener and its cluster.
        self.write(ROUTES_FILE, {"resources": [route_table(route for it in resources for route in it.routes)]})
        self.write("clusters.json", {"resources": [it.cluster for it in resources]})
        listeners = [listener for it in resources for listener in it.listeners]
        if listeners != self._listeners:  # they can have thousands of sites, and the backends change more often
            self.write("listeners.json", {"resources": listeners})
            self._listeners = listeners
        self._written = current
        return True

    def forget_listeners(self) -> None:
        """Write the listeners with the next change of any kind, so that Envoy tries a refused one again."""
        self._listeners = None

    def write(self, name: str, content: Resource) -> None:
        """Write a file."""
        save_file(self._directory / name, json.dumps(content).encode(), sync=False)  # Envoy notices the rename
