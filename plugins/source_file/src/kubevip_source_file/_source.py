"""Watches a file and publishes its desired state.

The source calls stat on the path once a second, which notices a file that is replaced by renaming, written in place, or
reached through symbolic links that are swapped (as the kubelet does with ConfigMaps), on every file system. A change
is read when it was seen twice the same, so that a file is not read while it is being written; a file that never rests
is read all the same.
"""

from __future__ import annotations

import logging
import os
import sys
from functools import partial
from operator import ne
from typing import TYPE_CHECKING

from anyio import CapacityLimiter, move_on_after, to_thread
from attrs import evolve

from kubevip import Place, Problem, in_background
from kubevip.errors import ConfigError
from kubevip_source_file._original.environment import variables_of_a_file, warnings_of_manager
from kubevip_source_file._reading import Identity, digest_of_text, look_at, read_configuration, read_file
from kubevip_source_file._text.yaml import LARGEST_BYTES

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip import Desired, Feed

log = logging.getLogger("kubevip.file")

POLL_SECONDS = 1.0

#: A file that has changed at so many looks in a row changes all the time: then a quick second look has to do, and
#: after so many more it is read as it is.
SLOW_LOOKS = 3
MOST_LOOKS = 30
QUICK_POLL_SECONDS = 0.1

#: The path that stands for the standard input of `kubevip check` and `plan`; a daemon cannot follow it.
STANDARD_INPUT = "-"


class FileSource:
    """Publishes the desired state of one file, and again whenever that changes."""

    def __init__(self, path: Path, environment: Mapping[str, str] | None = None) -> None:
        self._path = path
        self._environment: Mapping[str, str] = os.environ if environment is None else environment
        self._limiter = CapacityLimiter(1)

    def load(self) -> tuple[Desired, tuple[Problem, ...]]:
        """Read the file once; return its desired state, and warnings.

        :raises ConfigError: with all problems of the file.
        """
        if str(self._path) == STANDARD_INPUT:
            return read_configuration(sys.stdin.buffer.read(LARGEST_BYTES + 1), "standard input", self._environment)
        try:
            data, _ = read_file(self._path)
        except ConfigError as error:
            if of_manager := warnings_of_manager(self._environment):
                raise ConfigError((*error.problems, *of_manager)) from None
            if variables := variables_of_a_file(self._environment):
                which = ", ".join(variables)
                why = (
                    f"{which}: such variables change what a file says; `kubevip sample config` prints one to begin with"
                )
                raise ConfigError((*error.problems, Problem(place=Place(file="environment"), message=why))) from None
            raise
        return read_configuration(data, str(self._path), self._environment)

    async def run(self, feed: Feed) -> None:
        """Publish the desired state now, after each change of the file, and when `feed.reload` grows; until cancelled.

        A file that is refused or gone changes nothing: its problems go to `feed.reject`. A file whose digest is still
        `feed.known` is not parsed again.
        """
        asked = feed.reload.value
        known = await self._read(feed, feed.known)
        seen = known
        restless = 0
        while True:
            with move_on_after(POLL_SECONDS if restless < SLOW_LOOKS else QUICK_POLL_SECONDS):
                await feed.reload.wait_until(partial(ne, asked))
            if feed.reload.value != asked:
                asked = feed.reload.value
                log.info("reading again as asked file=%s", self._path)
                seen = known = await self._read(feed)
                restless = 0
                continue
            now = await to_thread.run_sync(look_at, self._path, abandon_on_cancel=True, limiter=self._limiter)
            restless = 0 if now == seen else restless + 1
            if now != known and (now == seen or restless >= MOST_LOOKS):
                now = known = await self._read(feed)
                restless = 0
            seen = now

    async def _read(self, feed: Feed, known_digest: str = "") -> Identity | None:
        """Read and publish, or reject; return the file's identity, None if there was no file to read."""
        identity: Identity | None = None

        def read() -> tuple[Desired, tuple[Problem, ...]] | None:
            nonlocal identity
            data, identity = read_file(self._path)
            if digest_of_text(data) == known_digest:
                return None
            try:
                desired, warnings = read_configuration(data, str(self._path), self._environment)
            except ConfigError as error:
                if error.rest is not None and (errors := feed.judge(error.rest)):
                    raise ConfigError(errors) from None
                raise
            if errors := feed.judge(evolve(desired, problems=warnings)):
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
            feed.publish(desired)
        return identity
