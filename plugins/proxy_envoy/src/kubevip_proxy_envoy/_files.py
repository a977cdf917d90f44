"""Writes the files that Envoy watches. All of it blocks: use a thread."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING

from kubevip import save_file
from kubevip_proxy_envoy._resources.routes import ROUTES_FILE, route_table

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping
    from pathlib import Path

    from kubevip_proxy_envoy._resources.names import Resource
    from kubevip_proxy_envoy._settings import Resources, Settings

#: Where distributions keep the CAs that a machine trusts; Envoy has none of its own.
_CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)

_numbers = count(1)


@contextmanager
def private_directory(state_dir: Path) -> Generator[Path]:
    """Create a private directory for one Envoy, whose files contain private keys. Remove it after the block.

    Directories that a killed process left behind are removed too.
    """
    prefix = f"envoy-{os.getpid()}-"
    for left in state_dir.glob("envoy-*"):
        if not left.name.startswith(prefix):
            shutil.rmtree(left, ignore_errors=True)
    directory = state_dir / f"{prefix}{next(_numbers)}"
    directory.mkdir(mode=0o700)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


class Files:
    """Writes the files in `directory`, each in one piece, when their content has changed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.request_log = directory / "requests.pipe"
        self._ca_bundle = next((file for file in _CA_BUNDLES if os.path.exists(file)), _CA_BUNDLES[0])
        self._made: dict[str, tuple[Settings, Resources]] | None = None  # and what they were made of

    def write_all(self, balancers: Mapping[str, Settings]) -> bool:
        """Write the resources of load balancers, which are by name; return whether they have changed."""
        known = self._made or {}
        made = {
            name: known[name]
            if name in known and known[name][0] is it
            else (it, it.resources(name, self._ca_bundle, self.request_log))
            for name, it in balancers.items()
        }
        if self._made is not None and made.keys() == known.keys() and all(made[name] is known[name] for name in made):
            return False
        resources = [it for _, it in made.values()]
        # Envoy reads them in any order. A load balancer gets clients once Envoy has its listener and its cluster.
        self.write(ROUTES_FILE, {"resources": [route_table(route for it in resources for route in it.routes)]})
        self.write("clusters.json", {"resources": [it.cluster for it in resources]})
        self.write("listeners.json", {"resources": [listener for it in resources for listener in it.listeners]})
        self._made = made
        return True

    def write(self, name: str, content: Resource) -> None:
        """Write a file."""
        save_file(self._directory / name, json.dumps(content).encode(), sync=False)  # Envoy notices the rename
