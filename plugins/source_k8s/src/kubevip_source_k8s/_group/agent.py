"""The agent `k8s-group`, which connects this node's raft election with the Kubernetes API server.

The agent tells the election where the other nodes are and which key they share, and keeps that in the group file for a
start without the API server. The election answers with a report of its voters and its leader, which the code calls
`member`. Both pass through `Host.shared`.

The agent records the voters on a Secret. If the quorum is lost for good, for example because Nodes were deleted, one
agent starts the next epoch. `quorum.epoch` has the rules, and `_synchronize` runs one round.
"""

from __future__ import annotations

import logging
import math
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import Event, create_task_group, current_time, move_on_after, sleep
from attrs import evolve

from kubevip import Health, Level
from kubevip_k8s import ApiError, Conflict, EventWriter, Forbidden, Notice
from kubevip_k8s.fields import texts
from kubevip_source_k8s._group.files import GroupFiles
from kubevip_source_k8s._group.nodes import NodeList
from kubevip_source_k8s._group.secret import GroupSecret
from kubevip_source_k8s._objects.node import OUT_OF_SERVICE_TAINT
from kubevip_source_k8s._objects.quorum import api_lease
from kubevip_source_k8s._objects.quorum.epoch import (
    EPOCH_STEP,
    Decision,
    EpochRules,
    with_stopped,
    without_false_evidence,
    without_statements,
    without_voters,
)
from kubevip_source_k8s._objects.quorum.group import GroupError, founding_of, record_of, secret_file
from kubevip_source_k8s._objects.quorum.group_file import (
    describe_epoch,
    describe_lease,
    describe_nodes,
    describe_silence,
    read_report,
    summarize,
)
from kubevip_source_k8s._objects.quorum.record import EpochRecord, MemberReport, Nodes

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from kubevip import Latest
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

#: A node that stops waits this long for its election to close, and then for the API server.
CLOSE_SECONDS = 1.5
GOODBYE_SECONDS = 2.0


class GroupAgent:
    """Keeps the group file of `node` up to date, and this node's part of the epoch record on the Secret.

    :param shared: `Host.shared`.
    """

    def __init__(
        self,
        api: Api,
        config: K8sGroupConfig,
        *,
        node: str,
        rng: Random,
        shared: Callable[[str], Latest[Mapping[str, object]]],
    ) -> None:
        self._config = config
        self._node = node
        self._rng = rng
        self._content = shared(str(config.file))
        self._report = shared(f"{config.file}#member")
        self._lease_until = -math.inf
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
                await self._report.wait_until(lambda report: not report.get("is_running"))
            with move_on_after(GOODBYE_SECONDS, shield=True):
                while not await self._try_to_record_stop():
                    await sleep(URGENT_SECONDS * self._rng.random() / 4)

    async def _try_to_record_stop(self) -> bool:
        """Make one attempt to record the stop. Return False if another node has changed the record first."""
        secret = await self._secret.read()
        record = record_of(secret)
        member = self._read_member(secret)
        if record is None or member is None or member.is_running:
            return True
        await self._files.suspend()
        self._publish()
        member = self._read_member(secret)
        if member is None or member.is_running:  # it was opened again meanwhile
            return True
        # The next process may be of a release that does not keep a lease.
        record = api_lease.with_lease(record, self._node, is_leased=False, renews=False)
        try:
            await self._secret.write_record(secret, with_stopped(record, self._node, member))
        except Conflict:
            return False
        return True

    async def _follow_member(self) -> None:
        """Start a round whenever the election reports something new."""
        report = self._report.value
        while True:
            report = await self._report.wait_for_change(report)
            self._changed.set()

    def _read_member(self, secret: JsonObject) -> MemberReport | None:
        """Return the report of the election; None if no election of this process has used the group file."""
        return read_report(self._report.value, founding_of(secret)) if self._report.value else None

    def _publish(self) -> None:
        """Give the election the content of the group file, which has to be on disk by now, and the end of the lease."""
        self._content.set({**self._files.fields, "lease_until": max(self._lease_until, 0.0)})

    async def _synchronize(self) -> float:
        """Read the record, take the next step, and write the group file. Return the seconds until the next round."""
        secret = await self._secret.read_or_fill(self._files.secret_copy)
        if secret_file(secret) != self._files.secret_copy:  # a new raft cluster needs time to form
            await self._files.save_secret_copy(secret_file(secret))
            self._rules = EpochRules(self._node, current_time())
        member = self._read_member(secret)
        is_leaderless = member is not None and not member.has_leader
        nodes = await self._nodes.get(is_urgent=is_leaderless)
        before = record_of(secret) or EpochRecord()
        decision = self._decide(before, member, summarize(nodes))
        if decision.record.epoch != before.epoch or not before.running <= decision.record.running:
            nodes = await self._nodes.fetch()  # the watch may not know of a new Node or a new taint yet
            decision = self._decide(before, member, summarize(nodes))
        node_fields = describe_nodes(nodes, self._node, self._files.fields)

        sent_at = current_time()
        is_writable = await self._write_record(secret, before, decision)
        record = decision.record if is_writable else before
        is_renewed = record.epoch == before.epoch and record.renewals > before.renewals
        if is_renewed:
            self._lease_until = sent_at + api_lease.OWN_SHARE * api_lease.LEASE_SECONDS

        founding = founding_of(secret)
        epoch_fields = describe_epoch(record, founding, self._node, is_writable=is_writable)
        needs_lease = is_writable and api_lease.wants_lease(record, self._node, summarize(nodes))
        lease_fields: JsonObject = describe_lease(record, self._node) if needs_lease else {}
        is_suspended = decision.is_suspended and is_writable
        await self._files.save({**node_fields, **epoch_fields, **lease_fields, "suspended": is_suspended}, founding.key)
        self._publish()
        self._report_problem(secret, record, member, summarize(nodes))

        if summarize(nodes).is_gone(self._node) or (is_leaderless and self._node in record.voters):
            return URGENT_SECONDS
        if needs_lease and (is_renewed or self._node not in record.leased):
            return api_lease.RENEW_SECONDS
        if is_leaderless:
            return max(URGENT_SECONDS, URGENT_SECONDS_PER_NODE * len(nodes))
        return SECRET_SECONDS

    def _decide(self, record: EpochRecord, member: MemberReport | None, nodes: Nodes) -> Decision:
        """Return the next step of the epoch, together with this node's statement about its lease."""
        record = without_false_evidence(record, self._node, member, nodes)
        if self._files.is_of_earlier_release:
            decision = Decision(record=without_voters(record), is_suspended=False)
        elif member is None:
            decision = Decision(record=without_statements(record, self._node), is_suspended=False)
        else:
            decision = self._rules.decide(
                record,
                member,
                nodes.without_running(record),
                is_suspended=self._files.is_suspended,
                now=current_time(),
                chance=self._rng.random(),
            )
        # The statement follows the group file. A node that crashed in between would otherwise start without its lease.
        is_leased = self._files.needs_lease and api_lease.wants_lease(decision.record, self._node, nodes)
        renews = is_leased and member is not None and member.needs_renewal and member.epoch == decision.record.epoch
        return evolve(
            decision, record=api_lease.with_lease(decision.record, self._node, is_leased=is_leased, renews=renews)
        )

    async def _write_record(self, secret: JsonObject, before: EpochRecord, decision: Decision) -> bool:
        """Write the record if necessary. Return False if the manifest gives no permission to keep a record.

        A write that timed out may still arrive, and state that this node has stopped or has a lease. So either ends
        only after a later write has succeeded, which makes the API server refuse the earlier write.
        """
        record = decision.record
        ends_suspension = self._files.is_suspended and not decision.is_suspended
        ends_lease = self._files.needs_lease and self._node not in record.leased
        if record == before and not ends_suspension and not ends_lease:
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

    def _report_problem(
        self, secret: JsonObject, record: EpochRecord, member: MemberReport | None, nodes: Nodes
    ) -> None:
        """Warn if unresponsive voters prevent both a quorum and the next epoch, or if this node's taint is false."""
        nodes_off = nodes.without_running(record)
        unresponsive = self._rules.list_silent(record, member, nodes_off, current_time()) if member else []
        if unresponsive:
            self._set_problem(describe_silence(unresponsive, record, self._config.secret))
            when = f"{record.epoch} {record.index}"
            self._events.send(Notice(about=secret, kind="Secret", reason="NoQuorum", note=self._problem, when=when))
        elif self._node in nodes.out_of_service:
            command = f"kubectl taint node {self._node} {OUT_OF_SERVICE_TAINT}-"
            self._set_problem(f"node {self._node} runs, but is tainted as out of service. Run: {command}")
        else:
            self._set_problem("")

    def _set_problem(self, problem: str, context: str = "") -> None:
        if problem and problem != self._problem:
            log.warning("%s%s", context, problem)
        self._problem = problem
