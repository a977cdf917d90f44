"""The agent `k8s-group`, which connects this node's raft election with the Kubernetes API server.

The agent tells the election where the other nodes are and which key they share, and keeps that in the group file for a
start without the API server. The election answers with a report of its voters and its leader, which the code calls
`member`. Both pass through `Host.shared`.

The agent records the voters on a Secret. If the quorum is lost for good, for example because Nodes were deleted, one
agent starts the next epoch. `rules.epoch` has the rules, and `_synchronize` runs one round.
"""

from __future__ import annotations

import logging
import math
from contextlib import suppress
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, current_time, move_on_after, sleep, sleep_forever, sleep_until
from attrs import evolve

from kubevip import Health, Level
from kubevip_k8s import ApiError, Conflict, EventWriter, Forbidden, Notice, Refused
from kubevip_k8s.fields import text, texts
from kubevip_source_k8s._group.files import GroupFiles
from kubevip_source_k8s._group.nodes import NodeList
from kubevip_source_k8s._group.own_address import choose_address
from kubevip_source_k8s._group.rules import api_lease
from kubevip_source_k8s._group.rules.epoch import (
    EPOCH_STEP,
    Decision,
    EpochRules,
    with_stopped,
    without_false_evidence,
    without_statements,
    without_voters,
)
from kubevip_source_k8s._group.rules.group import (
    Founding,
    GroupError,
    addresses_of,
    founding_of,
    record_of,
    secret_file,
)
from kubevip_source_k8s._group.rules.group_file import (
    describe_epoch,
    describe_lease,
    describe_nodes,
    describe_partition,
    describe_silence,
    read_report,
    summarize,
)
from kubevip_source_k8s._group.rules.record import EpochRecord, MemberReport, Nodes
from kubevip_source_k8s._group.secret import GroupSecret
from kubevip_source_k8s._objects.node import OUT_OF_SERVICE_TAINT

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from kubevip import Latest
    from kubevip_k8s import Api, JsonObject
    from kubevip_source_k8s._config import K8sGroupConfig

log = logging.getLogger("kubevip.k8s")

#: The pause after a failure, the pause while this node depends on its lease, and the longest Retry-After that counts.
RETRY_SECONDS = 2.0
URGENT_RETRY_SECONDS = 0.2
MAX_RETRY_SECONDS = 60.0

#: A new Pod of a pair is not ready until both nodes have leases, but at most for this long: a partner of an earlier
#: release may never take one, and must not block the rollout that replaces it.
MAX_UNREADY_SECONDS = 30.0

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
        self._lease = api_lease.OwnLease(node)
        self._secret = GroupSecret(api, config, node, lambda: self._lease.is_urgent(current_time()))
        self._files = GroupFiles(config.file)
        self._nodes = NodeList(api, rng, lambda: self._changed.set())
        self._events = EventWriter(api, controller="kubevip.io/k8s-group", node=node)
        self._rules = EpochRules(node, current_time())
        self._changed = Event()
        self._round = CancelScope()
        self._retry_at = -math.inf  # the end of the API server's Retry-After
        self._revision = 0  # of the record, as this process has last seen it
        self._departure_revision = 0  # see `MemberReport`; 0 until the note of the departure is on disk
        self._is_pair_forming = False
        self._ready_at = current_time() + MAX_UNREADY_SECONDS
        self._problem = ""
        self._presumed_off: list[str] = []  # the nodes that the operator is advised to taint

    def status(self) -> Mapping[str, object]:
        """Keep a rollout waiting until a pair can fail over again; see `kubevip.abc.SupportsStatus`."""
        is_waiting = self._is_pair_forming and current_time() < self._ready_at
        return {"unready": "the two nodes cannot take over from each other yet"} if is_waiting else {}

    async def run(self, report: Callable[[Health], None]) -> None:
        """Keep the group file and the record up to date until cancelled, and pass the agent's health to `report`."""
        await self._files.load()
        self._is_pair_forming = self._files.has_departure
        async with create_task_group() as tg:
            tg.start_soon(self._nodes.run)
            tg.start_soon(self._events.run)
            tg.start_soon(self._follow_member)
            while True:
                self._changed = Event()
                with CancelScope() as self._round:
                    await self._run_round(report)

    async def _run_round(self, report: Callable[[Health], None]) -> None:
        """Run one round, and wait until the next one is due."""
        try:
            await self._follow_departures()
            if self._departure_revision:  # a round would erase the note, perhaps before the partner has heard of it
                await sleep_forever()
            await sleep_until(self._retry_at)
            pause_seconds = await self._synchronize()
        except Conflict:  # another node has changed the record
            await sleep(URGENT_SECONDS * self._rng.random() / 2)
        except (ApiError, GroupError, OSError) as error:
            self._note_failure(error)
            report(Health(level=Level.DEGRADED, reason=self._problem))
            pause_seconds = URGENT_RETRY_SECONDS if self._lease.is_urgent(current_time()) else RETRY_SECONDS
            await sleep(pause_seconds * self._rng.uniform(0.5, 1.0))
        else:
            report(Health(level=Level.DEGRADED, reason=self._problem) if self._problem else Health())
            with move_on_after(pause_seconds):
                await self._changed.wait()

    def _note_failure(self, error: Exception) -> None:
        self._set_problem(str(error), "the group of this node's election cannot be looked up: ")
        if isinstance(error, Refused) and error.retry_after_seconds:
            self._retry_at = current_time() + min(error.retry_after_seconds, MAX_RETRY_SECONDS)
        if self._presumed_off:  # a taint needs the API server
            self._presumed_off = []
            self._publish()

    async def _follow_departures(self) -> None:
        """Take the steps for a node that leaves a pair, on either node. They need no API server."""
        member = read_report(self._report.value, self._files.key)
        leaves_pair = member.is_leaving and member.hears_peer and len(member.voters) == 2
        # A departure ends the rounds, but a voter needs the present record to pass its vote on.
        needs_record = member.is_voter and member.index != self._files.fields.get("voters_index")
        if leaves_pair and not needs_record and not self._departure_revision:
            await self._files.note_departure()
            self._departure_revision = self._revision + 1
            self._publish()
        if self._files.needs_lease and self._lease.is_ended_by_departure(member, self._files.partner):
            await self._end_lease()

    async def _end_lease(self) -> None:
        await self._files.end_lease()
        self._publish()
        log.info("this node gives up its lease, and can serve without the API server")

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
        if self._files.has_departure:
            record = api_lease.without_partners_lease(record, self._node)
        try:
            await self._secret.write_record(secret, with_stopped(record, self._node, member))
        except Conflict:
            return False
        # This erases the note, for which an earlier release would clear the whole record after a rollback.
        await self._files.save(self._files.fields, self._files.key)
        return True

    async def _follow_member(self) -> None:
        """Start a round whenever the election reports something new."""
        report = self._report.value
        before = MemberReport()
        while True:
            member = read_report(report, self._files.key)
            self._lease.observe(member, current_time())
            if _cannot_wait(before, member):
                self._round.cancel()
            before = member
            report = await self._report.wait_for_change(report)
            self._changed.set()

    def _read_member(self, secret: JsonObject) -> MemberReport | None:
        """Return the report of the election; None if no election of this process has used the group file."""
        return read_report(self._report.value, founding_of(secret).key) if self._report.value else None

    def _publish(self) -> None:
        """Give the election the content of the group file, which has to be on disk by now, and the unsaved fields."""
        unsaved = {
            "lease_until": max(self._lease.until, 0.0),
            "departure_revision": self._departure_revision,
            "presumed_off": self._presumed_off,
        }
        self._content.set({**self._files.fields, **unsaved})

    async def _synchronize(self) -> float:
        """Read the record, take the next step, and write the group file. Return the seconds until the next round."""
        secret = await self._secret.read_or_fill(self._files.secret_copy)
        if secret_file(secret) != self._files.secret_copy:  # a new raft cluster needs time to form
            await self._files.save_secret_copy(secret_file(secret))
            self._rules = EpochRules(self._node, current_time())
        member = self._read_member(secret)
        is_leaderless = member is not None and not member.has_leader
        nodes = self._nodes.last_known
        if not nodes or not self._lease.is_urgent(current_time()):
            nodes = await self._nodes.get(is_urgent=is_leaderless)
        before = record_of(secret) or EpochRecord()
        self._revision = before.revision
        decision = self._decide(before, member, summarize(nodes))
        if decision.record.epoch != before.epoch or not before.running <= decision.record.running:
            nodes = await self._nodes.fetch()  # the watch may not know of a new Node or a new taint yet
            decision = self._decide(before, member, summarize(nodes))
        kept = addresses_of(secret)
        node_fields = describe_nodes(nodes, self._node, self._files.fields, kept)
        reported = text(node_fields, "address")
        address = await choose_address(reported, previous=text(self._files.fields, "address"))
        node_fields = {**node_fields, "address": address}
        if address != kept.get(self._node, reported):  # a new node could not find this one
            secret = await self._secret.write_address(secret, address, texts(node_fields, "nodes"))
        summary = summarize(nodes)
        decision = self._decide_lease(decision, member or MemberReport(), summary)

        sent_at = current_time()
        is_writable = await self._write_record(secret, before, decision)
        record = decision.record if is_writable else before
        is_renewed = record.epoch == before.epoch and record.renewals > before.renewals
        if is_renewed:
            self._lease.until = sent_at + api_lease.OWN_SHARE * api_lease.LEASE_SECONDS

        await self._save(founding_of(secret), evolve(decision, record=record), node_fields, is_writable=is_writable)
        self._report_problem(secret, record, member, summary)
        self._publish()
        self._update_readiness(record, member or MemberReport(), summary)
        pause_seconds = self._choose_pause(record, member, summary)
        if is_renewed:  # a slow write has used up a part of the lease
            pause_seconds -= current_time() - sent_at
        return max(pause_seconds, 0.0)

    async def _save(
        self, founding: Founding, decision: Decision, node_fields: JsonObject, *, is_writable: bool
    ) -> None:
        """Write the group file for a decision whose record is on the Secret."""
        record = decision.record
        epoch_fields = describe_epoch(record, founding, self._node, is_writable=is_writable)
        needs_lease = is_writable and decision.needs_lease
        lease_fields: JsonObject = describe_lease(record, self._node) if needs_lease else {}
        is_same_cluster = (founding.key, record.epoch) == (self._files.key, self._files.fields.get("epoch"))
        if self._files.needs_lease and not needs_lease and is_same_cluster:
            await self._end_lease()  # before the whole file is saved, which may fail
        is_suspended = decision.is_suspended and is_writable
        await self._files.save({**node_fields, **epoch_fields, **lease_fields, "suspended": is_suspended}, founding.key)

    def _update_readiness(self, record: EpochRecord, member: MemberReport, nodes: Nodes) -> None:
        has_record = self._files.fields.get("needs_record") is True
        self._is_pair_forming = has_record and api_lease.is_pair_forming(record, self._node, member, nodes)
        if member.has_leader and not self._is_pair_forming:
            self._ready_at = -math.inf

    def _choose_pause(self, record: EpochRecord, member: MemberReport | None, nodes: Nodes) -> float:
        """Return the seconds until the next round."""
        is_leaderless = member is not None and not member.has_leader
        if nodes.is_gone(self._node) or (is_leaderless and self._node in record.voters):
            return URGENT_SECONDS
        if is_leaderless:
            return max(URGENT_SECONDS, URGENT_SECONDS_PER_NODE * len(nodes.names))
        needs_write = self._node not in record.leased or (member is not None and member.needs_renewal)
        if self._is_pair_forming or (self._files.needs_lease and needs_write):
            return api_lease.RENEW_SECONDS
        return SECRET_SECONDS

    def _may_have_departed(self, record: EpochRecord) -> bool:
        """Return whether this node has the note of a departure, or may have lost one with its disk."""
        return self._files.has_departure or (not self._files.fields and self._node in record.voters)

    def _decide(self, record: EpochRecord, member: MemberReport | None, nodes: Nodes) -> Decision:
        """Return the next step of the epoch."""
        record = without_false_evidence(record, self._node, member, nodes)
        if self._may_have_departed(record):
            record = api_lease.without_partners_lease(record, self._node)
        if self._files.is_of_earlier_release:
            return Decision(record=without_voters(record), is_suspended=False)
        if member is None:
            return Decision(record=without_statements(record, self._node), is_suspended=False)
        return self._rules.decide(
            record,
            member,
            nodes.without_running(record),
            is_suspended=self._files.is_suspended,
            now=current_time(),
            chance=self._rng.random(),
        )

    def _decide_lease(self, decision: Decision, member: MemberReport, nodes: Nodes) -> Decision:
        """Add to a decision whether this node needs a lease, and its statement about that."""
        record = decision.record
        files = self._files
        is_wanted = self._lease.is_wanted(record, member, nodes, has_it=files.needs_lease, now=current_time())
        # The statement follows the group file. A node that crashed in between would otherwise start without its lease,
        # or rely on a partner that the record does not name.
        has_same_partner = files.partner in ("", api_lease.find_partner(record, self._node))
        is_leased = is_wanted and files.needs_lease and (has_same_partner or record.is_founded_by(self._node))
        renews = is_wanted and member.needs_renewal and member.epoch == record.epoch
        record = api_lease.with_lease(record, self._node, is_leased=is_leased, renews=renews)
        return evolve(decision, record=record, needs_lease=is_wanted)

    async def _write_record(self, secret: JsonObject, before: EpochRecord, decision: Decision) -> bool:
        """Write the record if necessary. Return False if the manifest gives no permission to keep a record.

        A write that timed out may still arrive, and state that this node has stopped or has a lease. So either ends
        only after a later write has succeeded, which makes the API server refuse the earlier write. The same
        applies to a write of the partner's lease, and the note of a departure.
        """
        record = decision.record
        ends_suspension = self._files.is_suspended and not decision.is_suspended
        ends_lease = self._files.needs_lease and self._node not in record.leased
        if record == before and not ends_suspension and not ends_lease and not self._may_have_departed(before):
            return True
        self._lease.note_write(before, record)
        try:
            await self._secret.write_record(secret, record)
        except Forbidden:
            if record_of(secret) is None:
                return False
            raise
        self._revision = record.revision + 1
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
        self._presumed_off = [name for name in unresponsive if name not in nodes.ready]
        if unresponsive:
            if self._presumed_off:
                self._set_problem(describe_silence(self._presumed_off, record, self._config.secret))
            else:
                self._set_problem(describe_partition(unresponsive))
            when = f"{record.epoch} {record.index} {len(self._presumed_off)}"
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


def _cannot_wait(before: MemberReport, member: MemberReport) -> bool:
    """Return whether a new report has to interrupt the round, which may hang in a request for longer than a lease."""
    has_departure = (member.is_leaving and member != before) or member.departure_revision > before.departure_revision
    return has_departure or (member.needs_renewal and not before.needs_renewal)
