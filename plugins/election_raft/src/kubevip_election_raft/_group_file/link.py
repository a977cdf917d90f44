"""Connects a raft member to `k8s-group`, the agent (background task) that talks to the Kubernetes API server.

The two communicate through files. The agent writes the *group file*, which describes the Nodes and the current *epoch*.
An epoch is the life of the raft cluster between two recoveries from a lost quorum. The member polls that file, and
writes its own list of voters into a second file.

To allow a recovery, the agent may declare on the API server that this member has stopped. It first writes `suspended`
into the group file, and then waits until no process holds the lock file. The member first takes the lock, and then
reads the group file. So in either order, no member runs while the declaration is in effect.
"""

from __future__ import annotations

import fcntl
import json
import logging
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from anyio import CapacityLimiter, create_task_group, sleep, to_thread

from kubevip import save_file
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.resets import Evidence, OwnState, find_reset
from kubevip_election_raft._consensus.state.recording import list_names_to_record
from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._group_file.content import SUSPENDED, GroupFile, read_group_file

logger = logging.getLogger("kubevip.raft")

#: The polling interval for the group file.
POLL_SECONDS = 0.25


class GroupFileChangedError(Awaited, ElectionError):
    """The member has to close, and to start again from the present group file."""


class GroupLink:
    """The link of one opening of the member. `content` is the group file as it was last read."""

    def __init__(self, path: Path, content: GroupFile, key_digest: str) -> None:
        self.content = content
        self._path = path
        self._opened_with = content
        self._key_digest = key_digest
        self._node: Node | None = None
        self._reported: dict[str, object] = {}
        self._file_id = (0, 0)
        self._limiter = CapacityLimiter(1)

    def attach(self, node: Node) -> None:
        """Follow the file for a member that has found its cluster."""
        self._node = node
        node.roster.cluster = self.content.view_for(node.epoch)

    async def run(self) -> None:
        """Follow the file and report, until cancelled.

        :raises GroupFileChangedError: when the member has to close.
        """
        while True:
            await self._write_report()
            await sleep(POLL_SECONDS)
            changed = await to_thread.run_sync(self._read_if_changed, limiter=self._limiter)
            if changed is None:
                continue
            self.content = changed
            why = self._find_reason_to_close()
            if why:
                raise GroupFileChangedError(why)
            if self._node is not None:
                self.attach(self._node)

    def _read_if_changed(self) -> GroupFile | None:
        """Return the file's content if it has changed. An unreadable file is ignored, and the old content stays."""
        with suppress(OSError, ElectionError):
            status = self._path.stat()
            file_id = (status.st_ino, status.st_mtime_ns)
            if file_id != self._file_id:
                self._file_id = file_id
                return read_group_file(self._path)
        return None

    def _find_reason_to_close(self) -> str:
        content = self.content
        node = self._node
        if content.suspended:
            return SUSPENDED
        if content.address != self._opened_with.address:
            return f"this node has the address {content.address} now"
        if node is None:  # it is still searching for the cluster
            return f"epoch {count_of(content.epoch)} has started" if content.epoch > self._opened_with.epoch else ""
        # The member finds the same reset when it opens again, and carries it out then.
        reset = find_reset(OwnState.of_node(node), Evidence(recorded=content.recorded))
        return "" if reset is None else f"{reset}, so this member joins the cluster again"

    async def _write_report(self) -> None:
        report: dict[str, object] = {"key": self._key_digest, "epoch": self._opened_with.epoch}
        if self._node is not None:
            report |= describe_member(self._node)
        if report == self._reported:
            return
        try:
            content = json.dumps(report).encode()
            await to_thread.run_sync(save_file, self._path.with_suffix(".member"), content, limiter=self._limiter)
        except OSError as error:  # the addresses do not depend on it; the voters stay as they are meanwhile
            logger.debug("cannot write the report for the agent: %s", error)
        else:
            self._reported = report


def describe_member(node: Node) -> dict[str, object]:
    """Return the report of a member for the agent."""
    state = node.state
    return {
        "epoch": node.epoch,
        "voters": sorted(list_names_to_record(state.agreed)),
        "voters_index": state.agreed.members_index,
        "promise_seconds": max(node.voter.longest_seconds, node.leases.holding_timing.promise_seconds),
        "has_leader": state.leader is not None,
        "is_voter": node.roster.is_member,
        "is_leader": state.role is Role.LEADER,
    }


@asynccontextmanager
async def open_link(path: Path, key_digest: str) -> AsyncGenerator[GroupLink]:
    """Hold the lock and follow the group file while the body runs. The member has to close inside the body.

    :param key_digest: names the shared key, and with it the cluster that the reports are about.
    :raises GroupFileChangedError: when the member may not run, or has to close.
    :raises ElectionError: when the file cannot be read or locked.
    """
    lock = await to_thread.run_sync(_take_lock, path.with_suffix(".lock"))
    try:
        content = await to_thread.run_sync(read_group_file, path)
        if content.suspended:
            raise GroupFileChangedError(SUSPENDED)
        link = GroupLink(path, content, key_digest)
        async with create_task_group() as tg:
            tg.start_soon(link.run)
            yield link
            tg.cancel_scope.cancel()
    finally:
        os.close(lock)


def _take_lock(path: Path) -> int:
    """Return a descriptor with a shared lock. The agent holds the exclusive lock for an instant only."""
    try:
        lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise ElectionError(f"cannot use {path}: {error.strerror}") from error
    fcntl.flock(lock, fcntl.LOCK_SH)
    return lock
