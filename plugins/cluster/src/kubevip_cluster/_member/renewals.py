"""Notices that a file of the installed version has changed on this machine, as when certbot renews a certificate.

Members serve the content that `kubevip apply` gave them. The daemon only reports a change, because passing it on
would make a new version that nobody has asked for.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import PurePath
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError
from kubevip.status import ProblemDetail, list_some
from kubevip_cluster._versions.collection import SUFFIXES, read_newest

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip_cluster._member.peers import Peers
    from kubevip_cluster._member.updates import Updates
    from kubevip_cluster._versions.version import Rank, Version

logger = logging.getLogger("kubevip.cluster")


class Renewals:
    """`changed` has the hash of each named file or directory that differs from the installed version here."""

    def __init__(self, node: str, peers: Peers, updates: Updates) -> None:
        self.changed: Mapping[str, str] = {}
        self._node = node
        self._peers = peers
        self._updates = updates
        self._problem: ProblemDetail | None = None
        self._rank: Rank | None = None  # of the version that `_installed` and `_problem` are about
        self._installed: Mapping[str, str] = {}

    @property
    def problem(self) -> ProblemDetail | None:
        """Names the changed files that some member does not serve."""
        return self._problem if self._rank == self._updates.rank else None

    async def compare(self) -> None:
        """Read the files, and update `problem`."""
        store = await self._updates.open_store()
        rank = await self._updates.read_rank()
        if rank != self._rank:
            self._installed = await self._updates.run(lambda: _hash_named(store.load_current()))
            self._problem = None
            self._rank = rank
        found = await self._updates.run(partial(self._find_changes, store.directory))
        self.changed = {name: digest for name, (_, digest) in found.items()}
        # A file that has changed in place is served here, and the user may have copied it to the other members.
        answers = await self._peers.ask(self._peers.endpoints if found else (), "changed_files")
        unserved = [
            str(source)
            for name, (source, digest) in found.items()
            if source != store.directory / name
            or any(it.get(name) != digest for it in answers.values() if not isinstance(it, KubevipError))
        ]
        problem = self._describe(unserved) if unserved else None
        if problem is not None and problem != self._problem:
            logger.warning("%s", problem.message)
        self._problem = problem

    def _find_changes(self, directory: Path) -> Mapping[str, tuple[Path, str]]:
        found: dict[str, tuple[Path, str]] = {}
        for name, installed in self._installed.items():
            with suppress(OSError):  # it is being replaced, or the daemon may not read it
                source, files = read_newest(name, directory)
                if _hash(files) != installed:
                    found[name] = (source, _hash(files))
        return found

    def _describe(self, files: list[str]) -> ProblemDetail:
        return ProblemDetail(
            kind="cluster-file-changed",
            objects=tuple(files),
            message=f"{list_some(files)} has changed, but the cluster serves the old content until `kubevip apply` "
            f"runs on {self._node}",
            consequence="members go on using an old certificate or credential, which can expire",
            remedy="run `kubevip apply` after each renewal, for example as certbot's --deploy-hook; "
            "after a rollback or a restore, `touch` the certificate and its key first",
        )


def _hash_named(version: Version) -> Mapping[str, str]:
    files: dict[str, dict[str, bytes]] = {name: {} for name in version.named}
    for name, content in version.files.items():
        for named in files.keys() & {name, str(PurePath(name).parent)}:
            if named == name or name.endswith(SUFFIXES):
                files[named][name] = content
    return {name: _hash(contents) for name, contents in files.items()}


def _hash(files: Mapping[str, bytes]) -> str:
    return sha256(repr(sorted((name, sha256(it).hexdigest()) for name, it in files.items())).encode()).hexdigest()
