"""The agent `k8s-group`: a background task that connects this node's raft election with the Kubernetes API server.

The agent and the election talk through files. The agent writes the group file, which says where the other nodes are and
which key they share. The election writes a report of its voters and its leader, which the code calls `member`.

The agent records the voters on a Secret. If the quorum is lost for good, for example because Nodes were deleted, one
agent starts the next epoch: a new raft cluster that replaces the old one. Before that, each remaining voter suspends
(closes) its election and says so on the Secret. `quorum.epoch` has the rules, and `_synchronize` runs one round.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, move_on_after, sleep

from kubevip import Health, Level
from kubevip_k8s import ApiError, Conflict, EventWriter, Forbidden, Notice
from kubevip_k8s.fields import texts
from kubevip_source_k8s._group.files import GroupFiles
from kubevip_source_k8s._group.nodes import NodeList
from kubevip_source_k8s._group.secret import GroupSecret
from kubevip_source_k8s._objects.quorum.epoch import (
    EPOCH_STEP,
    Decision,
    EpochRecord,
    EpochRules,
    MemberReport,
    with_stopped,
    without_statements,
    without_voters,
)
from kubevip_source_k8s._objects.quorum.group import GroupError, founding_of, parse_object, record_of, secret_file
from kubevip_source_k8s._objects.quorum.group_file import (
    NodeInfo,
    describe_epoch,
    describe_nodes,
    describe_silence,
    read_report,
    summarize,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from kubevip_k8s import Api, JsonObject
    from kubevip_source_k8s._config import K8sGroupConfig

log = logging.getLogger("kubevip.k8s")

#: The pause after a failure.
RETRY_SECONDS = 2.0

#: The polling interval of the Secret. A watch would need more permissions than the released manifests grant.
SECRET_SECONDS = 15.0

#: The polling interval while the next epoch may start. The first node of that epoch waits for several intervals.
URGENT_SECONDS = 0.5

#: In a large cluster the nodes that do not vote pause for longer, this much for each node.
URGENT_SECONDS_PER_NODE = 0.01

#: The report of the election is read this often.
MEMBER_SECONDS = 0.25

#: A node that stops waits this long for its election to close, and then for the API server.
CLOSE_SECONDS = 1.5
GOODBYE_SECONDS = 2.0


class GroupAgent:
    """Keeps the group file of `node` up to date, and this node's part of the epoch record on the Secret.

    :param incarnation: the number of this start of kubevip. It tells the election that this process wrote the file.
    """

    def __init__(self, api: Api, config: K8sGroupConfig, *, node: str, rng: Random, incarnation: int = 0) -> None:
        self._config = config
        self._node = node
        self._rng = rng
        self._incarnation = incarnation
        self._secret = GroupSecret(api, config, node)
        self._files = GroupFiles(config.file)
        self._nodes = NodeList(api, rng, lambda: self._changed.set())
        self._events = EventWriter(api, controller="kubevip.io/k8s-group", node=node)
        self._rules = EpochRules(node, current_time())
        self._changed = Event()
        self._problem = ""

    async def run(self, report: Callable[[Health], None]) -> None:
        """Keep the group file and the record up to date until cancelled, and pass the agent's health to `report`."""
        await self._files.load()
        async with create_task_group() as tg:
            tg.start_soon(self._nodes.run)
            tg.start_soon(self._events.run)
            tg.start_soon(self._follow_member)
            while True:
                self._changed = Event()
                try:
                    pause_seconds = await self._synchronize()
                except Conflict:  # another node has changed the record
                    await sleep(URGENT_SECONDS * self._rng.random() / 2)
                    continue
                except (ApiError, GroupError, OSError) as error:
                    self._set_problem(str(error), "the group of this node's election cannot be looked up: ")
                    report(Health(level=Level.DEGRADED, reason=self._problem))
                    await sleep(RETRY_SECONDS * self._rng.uniform(0.5, 1.0))
                    continue
                report(Health(level=Level.DEGRADED, reason=self._problem) if self._problem else Health())
                with move_on_after(pause_seconds):
                    await self._changed.wait()

    async def record_stop(self) -> None:
        """Record on the Secret that this voter has stopped, provided that its election closes too.

        A node with this record needs the API server to start again, so nothing is recorded unless the API server
        responds now. This method takes a few seconds at most, and never fails.
        """
        if self._node not in texts(self._files.fields, "voters"):
            return
        with suppress(ApiError, GroupError, OSError):
            with move_on_after(CLOSE_SECONDS, shield=True):
                while (await self._files.read_member()).is_running:
                    await sleep(MEMBER_SECONDS / 10)
            with move_on_after(GOODBYE_SECONDS, shield=True):
                while not await self._try_to_record_stop():
                    await sleep(MEMBER_SECONDS * self._rng.random() / 2)

    async def _try_to_record_stop(self) -> bool:
        """Make one attempt to record the stop. Return False if another node has changed the record first."""
        secret = await self._secret.read()
        record = record_of(secret)
        member = await self._read_member(secret)
        if record is None or member is None or member.is_running:
            return True
        await self._files.suspend()
        if (await self._files.read_member()).is_running:  # it was opened again before it could see the file
            return True
        try:
            await self._secret.write_record(secret, with_stopped(record, self._node, member))
        except Conflict:
            return False
        return True

    async def _follow_member(self) -> None:
        """Start a round whenever the election reports something new."""
        before = await self._files.read_member()
        while True:
            await sleep(MEMBER_SECONDS)
            found = await self._files.read_member()
            if found != before:
                self._changed.set()
            before = found

    async def _read_member(self, secret: JsonObject) -> MemberReport | None:
        """Return the report of the election; None if no election has ever used the group file."""
        state = await self._files.read_member()
        if not state.report:
            return None
        return read_report(parse_object(state.report), founding_of(secret), is_running=state.is_running)

    async def _synchronize(self) -> float:
        """Read the record, take the next step, and write the group file. Return the seconds until the next round."""
        secret = await self._secret.read_or_fill(self._files.secret_copy)
        if secret_file(secret) != self._files.secret_copy:  # a new raft cluster needs time to form
            await self._files.save_secret_copy(secret_file(secret))
            self._rules = EpochRules(self._node, current_time())
        founding = founding_of(secret)
        member = await self._read_member(secret)
        is_leaderless = member is not None and not member.has_leader
        nodes = await self._nodes.get(is_urgent=is_leaderless)
        before = record_of(secret) or EpochRecord()
        decision = self._decide(before, member, nodes)
        if decision.record.epoch != before.epoch:
            nodes = await self._nodes.fetch()  # a Node that the watch does not know yet would count as deleted
            decision = self._decide(before, member, nodes)
        node_fields = describe_nodes(nodes, self._node, self._files.fields)
        is_writable = await self._write_record(secret, before, decision)
        record = decision.record if is_writable else before
        epoch_fields = describe_epoch(record, founding, self._node, is_writable=is_writable)
        is_suspended = decision.is_suspended and is_writable
        own_fields = {"suspended": is_suspended, "incarnation": self._incarnation}
        await self._files.save({**node_fields, **epoch_fields, **own_fields}, founding.key)
        self._report_unresponsive(secret, record, member, nodes)
        if summarize(nodes).is_gone(self._node) or (is_leaderless and self._node in record.voters):
            return URGENT_SECONDS
        if is_leaderless:
            return max(URGENT_SECONDS, URGENT_SECONDS_PER_NODE * len(nodes))
        return SECRET_SECONDS

    def _decide(self, record: EpochRecord, member: MemberReport | None, nodes: Sequence[NodeInfo]) -> Decision:
        if self._files.is_of_earlier_release:
            return Decision(record=without_voters(record), is_suspended=False)
        if member is None:
            return Decision(record=without_statements(record, self._node), is_suspended=False)
        return self._rules.decide(
            record,
            member,
            summarize(nodes),
            is_suspended=self._files.is_suspended,
            now=current_time(),
            chance=self._rng.random(),
        )

    async def _write_record(self, secret: JsonObject, before: EpochRecord, decision: Decision) -> bool:
        """Write the record if necessary. Return False if the manifest gives no permission to keep a record.

        A write that timed out may still arrive, and state that this node has stopped. So a suspension ends only after a
        later write has succeeded, which makes the API server refuse the earlier write.
        """
        record = decision.record
        ends_suspension = self._files.is_suspended and not decision.is_suspended
        if record == before and not ends_suspension:
            return True
        try:
            await self._secret.write_record(secret, record)
        except Forbidden:
            if record_of(secret) is None:
                return False
            raise
        if record.epoch != before.epoch and record.is_founded_by(self._node):
            voters = ", ".join(sorted(before.voters)) or "the nodes"
            note = f"the quorum of {voters} is lost, so node {self._node} starts epoch {record.epoch // EPOCH_STEP}"
            log.warning("%s", note)
            self._events.send(Notice(about=secret, kind="Secret", reason="EpochStarted", note=note))
        return True

    def _report_unresponsive(
        self, secret: JsonObject, record: EpochRecord, member: MemberReport | None, nodes: Sequence[NodeInfo]
    ) -> None:
        """Warn if unresponsive voters prevent both a quorum and the next epoch."""
        unresponsive = self._rules.list_silent(record, member, summarize(nodes), current_time()) if member else []
        self._set_problem(describe_silence(unresponsive, record, self._config.secret) if unresponsive else "")
        if unresponsive:
            when = f"{record.epoch} {record.index}"
            self._events.send(Notice(about=secret, kind="Secret", reason="NoQuorum", note=self._problem, when=when))

    def _set_problem(self, problem: str, context: str = "") -> None:
        if problem and problem != self._problem:
            log.warning("%s%s", context, problem)
        self._problem = problem
