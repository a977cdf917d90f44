"""Connects a raft member to `k8s-group`, the agent that talks to the Kubernetes API server.

The agent publishes the content of the *group file*, which describes the Nodes and the current epoch, and the member
publishes a report of its voters. Both use `Host.shared`. The file itself serves a start without the API server, and a
program other than the agent that writes it.

To allow a recovery, the agent may declare on the API server that this member has stopped. It first publishes
`suspended`, and then waits for a report without `is_running`. The member checks the one and reports the other in a
single step. So in either order, no member runs while the declaration is in effect.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from anyio import create_task_group, current_time, move_on_after, to_thread

from kubevip import Host
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.resets import Evidence, OwnState, find_reset
from kubevip_election_raft._consensus.state.recording import list_names_to_record
from kubevip_election_raft._consensus.values.cluster_view import ClusterView
from kubevip_election_raft._consensus.values.epoch import count_of
from kubevip_election_raft._consensus.values.ready import Ready, Role
from kubevip_election_raft._group_file.content import SUSPENDED, GroupFile, find_content, read_group_file
from kubevip_election_raft._serialization import parse

#: The interval at which the member's report is brought up to date, and a file without an agent is read.
POLL_SECONDS = 0.25

#: Applies an action to the node, as `Driver.do` does.
Do = Callable[[Callable[[Node, float], Ready]], None]


class GroupFileChangedError(Awaited, ElectionError):
    """The member has to close, and to start again from the present group file."""


class GroupLink:
    """The link of one opening of the member. `content` is the newest content of the group file."""

    def __init__(self, path: Path, host: Host, content: GroupFile, key_digest: str) -> None:
        self.content = content
        self._path = path
        self._published = host.shared(str(path))
        self._report = host.shared(f"{path}#member")
        self._seen = self._published.value
        self._opened_with = content
        self._key_digest = key_digest
        self._node: Node | None = None
        self._do: Do = lambda action: None
        self._clock: Callable[[], float] = current_time
        self._file_id = (0, 0)

    def attach(self, node: Node, do: Do, clock: Callable[[], float]) -> None:
        """Follow the content for a member that has found its cluster, and has taken no step yet."""
        self._node = node
        self._do = do
        self._clock = clock
        node.roster.cluster = self._make_view(node)
        node.leases.follow_members()

    def _make_view(self, node: Node) -> ClusterView:
        # The member's clock is read first, so that a stall between the two readings shortens the lease.
        return self.content.view_for(node.epoch, self._clock() - current_time())

    async def run(self) -> None:
        """Follow the content and report, until cancelled.

        :raises GroupFileChangedError: when the member has to close.
        """
        while True:
            self.report(is_running=True)
            changed = await self._wait_for_change()
            if changed is None:
                continue
            self.content = changed
            why = self._find_reason_to_close()
            if why:
                raise GroupFileChangedError(why)
            self._do(lambda node, now: node.set_cluster(self._make_view(node), now))

    async def _wait_for_change(self) -> GroupFile | None:
        """Return new content; None if there is none within POLL_SECONDS."""
        with move_on_after(POLL_SECONDS):
            self._seen = await self._published.wait_for_change(self._seen)
            return parse(GroupFile, self._seen)
        return None if self._seen else await to_thread.run_sync(self._read_if_changed)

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
        reset = find_reset(OwnState.of_node(node, self._clock()), Evidence(recorded=content.recorded))
        return "" if reset is None else f"{reset}, so this member joins the cluster again"

    def report(self, *, is_running: bool) -> None:
        """Publish the member's state for the agent, if it has changed."""
        report: dict[str, object] = {
            "key": self._key_digest,
            "epoch": self._opened_with.epoch,
            "is_running": is_running,
        }
        if self._node is not None:
            report |= describe_member(self._node, self._clock())
        if report != self._report.value:
            self._report.set(report)


def describe_member(node: Node, now: float) -> dict[str, object]:
    """Return the report of a member for the agent."""
    introductions = filter(None, map(node.roster.introductions.find, node.roster.peers))
    state = node.state
    return {
        "epoch": node.epoch,
        "voters": sorted(list_names_to_record(state.agreed)),
        "voters_index": state.agreed.members_index,
        "promise_seconds": max(node.voter.longest_seconds, node.leases.holding_timing.promise_seconds),
        "has_leader": state.leader is not None,
        "is_voter": node.roster.is_member,
        "is_leader": state.role is Role.LEADER,
        "needs_renewal": node.leases.third_vote.needs_lease(now),
        "hears_peer": node.hears_peer(now),
        "is_leaving": node.roster.offers.is_leaving,
        **_describe_departure(node),
        # Subgroups and the record of the epoch came with the same release.
        "older_members": [peer.process.name for peer in introductions if not peer.introduction.knows_subgroups],
    }


def _describe_departure(node: Node) -> dict[str, object]:
    """Return the fields of the report that name a peer that has announced its departure, and has not returned."""
    for name, peer in node.roster.peers.items():
        if peer.offers is not None and peer.offers.departure_revision:
            return {"departed": name, "departure_revision": peer.offers.departure_revision}
    return {}


@asynccontextmanager
async def open_link(path: Path, host: Host, key_digest: str) -> AsyncGenerator[GroupLink]:
    """Report that the member runs, and follow the group file, while the body runs. The member has to close inside it.

    :param key_digest: names the shared key, and with it the cluster that the reports are about.
    :raises GroupFileChangedError: when the member may not run, or has to close.
    :raises ElectionError: when the file cannot be read.
    """
    content = await find_content(path, host)
    if content.suspended:
        raise GroupFileChangedError(SUSPENDED)
    link = GroupLink(path, host, content, key_digest)
    link.report(is_running=True)
    try:
        async with create_task_group() as tg:
            tg.start_soon(link.run)
            yield link
            tg.cancel_scope.cancel()
    finally:
        link.report(is_running=False)
