"""Writes the files that Envoy watches, with the content of the user's files. All of it blocks: use a thread."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import contextmanager
from itertools import count
from typing import TYPE_CHECKING

from kubevip import save_file

if TYPE_CHECKING:
    from collections.abc import Collection, Generator
    from pathlib import Path

    from kubevip_proxy_envoy._balancer import Balancer
    from kubevip_proxy_envoy._resources.names import Resource

#: Where distributions keep the authorities that a machine trusts; Envoy has none of its own.
_AUTHORITIES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)

_numbers = count(1)


@contextmanager
def own_folder(state_dir: Path) -> Generator[Path]:
    """Make a folder for one Envoy, readable for this user alone, as it has keys; it is removed after the block.

    Folders of an earlier process are removed as well: that process was killed.
    """
    prefix = f"envoy-{os.getpid()}-"
    for left in state_dir.glob("envoy-*"):
        if not left.name.startswith(prefix):
            shutil.rmtree(left, ignore_errors=True)
    folder = state_dir / f"{prefix}{next(_numbers)}"
    folder.mkdir(mode=0o700)
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


class Files:
    """Writes the files in `folder`, each in one piece, when their content has changed."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.request_log = folder / "requests.pipe"
        self._authorities = next((file for file in _AUTHORITIES if os.path.exists(file)), _AUTHORITIES[0])
        self._made: dict[str, tuple[object, tuple[tuple[Resource, ...], Resource]]] = {}  # and what they were made of
        self._is_written = False
        self.problems: dict[str, str] = {}
        """Why a load balancer keeps its previous configuration, by its name."""

    def write_all(self, balancers: Collection[Balancer]) -> None:
        """Write the resources of `balancers`. A balancer whose files cannot be read keeps its previous resources."""
        made: dict[str, tuple[object, tuple[tuple[Resource, ...], Resource]]] = {}
        problems: dict[str, str] = {}
        for balancer in balancers:
            known = self._made.get(balancer.name)
            try:
                basis = (balancer.version, [_stamp(file) for file in balancer.files])
                if known is None or known[0] != basis:
                    content = {file: file.read_bytes() for file in balancer.files}
                    known = basis, balancer.resources(content, self._authorities, self.request_log)
            except OSError as error:
                reason = (error.strerror or "").lower()
                problems[balancer.name] = f"{error.filename} cannot be read ({reason}): its old content stays in use"
            if known is not None:
                made[balancer.name] = known
        self.problems = problems
        is_same = made.keys() == self._made.keys() and all(made[name] is self._made[name] for name in made)
        if is_same and self._is_written:
            return
        self._made, self._is_written = made, True
        # Envoy reads them in any order. A load balancer gets clients once Envoy has its listener and its cluster.
        self.write("clusters.json", {"resources": [cluster for _, (_, cluster) in made.values()]})
        self.write("listeners.json", {"resources": [one for _, (some, _) in made.values() for one in some]})

    def write(self, name: str, content: Resource) -> None:
        """Write a file."""
        save_file(self._folder / name, json.dumps(content).encode(), sync=False)  # Envoy notices the rename


def _stamp(file: Path) -> tuple[int, int, int]:
    status = file.stat()
    return status.st_ino, status.st_size, status.st_mtime_ns
