"""Watches the configuration file, and publishes the desired state whenever the file changes.

The source polls the path with stat once a second. Polling works on every file system. It detects a file that is
replaced by a rename, a file that is overwritten, and a swapped symbolic link, which the kubelet uses to update a
ConfigMap.

To avoid reading a half-written file, the source waits until two polls in a row give the same result. If the file never
stops changing, the source eventually reads it anyway.

In a cluster from `kubevip init`, the file is a copy of the cluster's version. The source then loads another text only
at its start and on request, and reports the difference until then.
"""

from __future__ import annotations

import logging
import os
import sys
from functools import partial
from hashlib import sha256
from operator import ne
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, move_on_after, to_thread
from attrs import evolve

from kubevip import Latest, Place, Problem, in_background
from kubevip.errors import ConfigError
from kubevip.status import ProblemDetail
from kubevip_source_file._original.environment import variables_of_a_file, warnings_of_manager
from kubevip_source_file._reading import Identity, digest_of_text, read_configuration, read_file, read_identity
from kubevip_source_file._text.yaml import MAX_FILE_BYTES

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip import Desired, Feed

log = logging.getLogger("kubevip.file")

POLL_SECONDS = 1.0

#: After SLOW_POLLS polls in a row have found a change, the source polls every QUICK_POLL_SECONDS. After MAX_POLLS such
#: polls, the source stops waiting for the file to settle, and reads it.
SLOW_POLLS = 3
MAX_POLLS = 30
QUICK_POLL_SECONDS = 0.1

#: The path that means standard input. Only `kubevip check` and `plan` accept it, because a daemon cannot watch it.
STANDARD_INPUT = "-"


class FileSource:
    """Publishes the desired state that one file describes, at the start and after each change of the file.

    The source talks to kubevip's core through a `Feed`: `judge` validates a state, `publish` applies it, and `reject`
    reports errors.

    :param installed: if a plugin installs versions of this file, the key "sha256" has the hash of the current one.
    """

    def __init__(
        self,
        path: Path,
        environment: Mapping[str, str] | None = None,
        installed: Latest[Mapping[str, object]] | None = None,
    ) -> None:
        self._path = path
        self._installed: Latest[Mapping[str, object]] = installed or Latest({})
        self._published_digest = ""  # of the text that is in effect
        self._edit_differs_from: Mapping[str, object] | None = None  # this version; None if no edit is waiting
        self._environment: Mapping[str, str] = os.environ if environment is None else environment
        self._limiter = CapacityLimiter(1)

    def load(self) -> tuple[Desired, tuple[Problem, ...]]:
        """Read the file once; return its desired state, and warnings.

        :raises ConfigError: with all problems of the file.
        """
        if str(self._path) == STANDARD_INPUT:
            return read_configuration(sys.stdin.buffer.read(MAX_FILE_BYTES + 1), "standard input", self._environment)
        try:
            data, _ = read_file(self._path)
        except ConfigError as error:
            of_manager = warnings_of_manager(self._environment)
            if of_manager:
                raise ConfigError((*error.problems, *of_manager)) from None
            variables = variables_of_a_file(self._environment)
            if variables:
                which = ", ".join(variables)
                why = (
                    f"{which}: such variables change what a file says; `kubevip sample config` prints one to begin with"
                )
                raise ConfigError((*error.problems, Problem(place=Place(file="environment"), message=why))) from None
            raise
        return read_configuration(data, str(self._path), self._environment)

    def status(self) -> Mapping[str, object]:
        """Report an edit that waits for `kubevip apply` or a reload."""
        if self._edit_differs_from is None:
            return {}
        problem = ProblemDetail(
            kind="file-unapplied",
            objects=(str(self._path),),
            message=f"{self._path} has an edit that is not in effect",
            consequence="a reload, an upgrade or a restart would load the edit on this node alone",
            remedy="run `kubevip apply` on this node to validate the edit and give it to all members, or undo it",
        )
        return {"problem_details": [problem._asdict()]}

    async def run(self, feed: Feed) -> None:
        """Publish the desired state now, after each change of the file, and on each reload request, until cancelled.

        If the file is invalid or missing, its problems go to `feed.reject`, and the previous state stays in effect. The
        first read skips parsing if the file still has the digest `feed.known`.
        """
        reload_count = feed.reload.value
        self._published_digest = feed.known
        last_read = await self._read(feed, feed.known)
        last_polled = last_read
        changing_polls = 0
        while True:
            with move_on_after(POLL_SECONDS if changing_polls < SLOW_POLLS else QUICK_POLL_SECONDS):
                await feed.reload.wait_until(partial(ne, reload_count))
            if feed.reload.value != reload_count:
                reload_count = feed.reload.value
                log.info("reloading on request file=%s", self._path)
                last_polled = last_read = await self._read(feed)
                changing_polls = 0
                continue
            current = await to_thread.run_sync(read_identity, self._path, abandon_on_cancel=True, limiter=self._limiter)
            changing_polls = 0 if current == last_polled else changing_polls + 1
            if (current != last_read or self._has_new_version()) and (
                current == last_polled or changing_polls >= MAX_POLLS
            ):
                current = last_read = await self._read(feed, is_requested=False)
                changing_polls = 0
            last_polled = current

    def _has_new_version(self) -> bool:
        """Return whether the waiting edit may have become the cluster's version. It keeps waiting if there is none."""
        return bool(self._installed.value) and self._edit_differs_from not in (None, self._installed.value)

    def _is_unapplied(self, data: bytes, installed: Mapping[str, object]) -> bool:
        """Return whether a text is neither the cluster's version nor in effect."""
        if not installed or sha256(data).hexdigest() == installed["sha256"]:
            return False
        return digest_of_text(data) != self._published_digest

    async def _read(self, feed: Feed, known_digest: str = "", *, is_requested: bool = True) -> Identity | None:
        """Read the file, and publish or reject its content. Return its `Identity`, or None if it is unreadable."""
        identity: Identity | None = None
        self._edit_differs_from = None

        def read() -> tuple[Desired, tuple[Problem, ...]] | None:
            nonlocal identity
            data, identity = read_file(self._path)
            if digest_of_text(data) == known_digest:
                return None
            installed = self._installed.value
            if not is_requested and self._is_unapplied(data, installed):
                log.warning("%s has an edit, which waits for `kubevip apply` or `kubevip reload`", self._path)
                self._edit_differs_from = installed
                return None
            try:
                desired, warnings = read_configuration(data, str(self._path), self._environment)
            except ConfigError as error:
                if error.rest is not None and (errors := feed.judge(error.rest)):
                    raise ConfigError(errors) from None
                raise
            errors = feed.judge(evolve(desired, problems=warnings))
            if errors:
                raise ConfigError(errors)
            return desired, warnings

        try:
            found = await in_background(read, self._limiter)
        except ConfigError as error:
            feed.reject(error.problems)
            return identity
        if found is not None:
            desired, warnings = found
            for warning in warnings:
                log.warning("%s", warning)
            self._published_digest = desired.text_digest
            feed.publish(desired)
        return identity
