"""The etcd election as kubevip's core sees it: chooses the node that holds each group of virtual IPs.

The core calls `campaign` once for each group that this node could hold. Each candidate node writes a key for the group.
The keys form a queue, and the node with the oldest key holds the group. All keys of a node are attached to one etcd
lease, so etcd deletes them when the node stops renewing the lease.

This module connects the components. `Link` keeps a connection open. On that connection, `LeaseRenewer` renews the
lease, `Follower` watches the keys, and `Writer` sends the writes that `Groups` decides on. `SpaceAlarm` knows
whether etcd is full.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

from anyio import Event, create_task_group, fail_after, move_on_after, sleep

from kubevip import Candidacy, Host
from kubevip.errors import ElectionError
from kubevip_election_etcd._client.connection import Connection
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._client.errors import EtcdError, LeaseNotFoundError, NoSpaceError
from kubevip_election_etcd._client.values import Put
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd._driver import alarm
from kubevip_election_etcd._driver.follower import Follower
from kubevip_election_etcd._driver.groups import Groups
from kubevip_election_etcd._driver.lease import LeaseRenewer
from kubevip_election_etcd._driver.link import Link
from kubevip_election_etcd._driver.reporter import Reporter
from kubevip_election_etcd._driver.writer import Writer
from kubevip_election_etcd._election.addresses import Rival
from kubevip_election_etcd._election.keys import lease_of
from kubevip_election_etcd._election.participant import REQUEUE_SECONDS
from kubevip_election_etcd._election.table import GroupTable
from kubevip_election_etcd._will.cleanup_action import CleanupAction
from kubevip_netfilter import clock

logger = logging.getLogger("kubevip.etcd")

#: How often the auth token is refreshed. An etcd token expires after five minutes by default, and the cleanup action
#: (with which the keeper revokes the lease after a crash) needs a valid token.
TOKEN_SECONDS = 60.0

#: The timeout for revoking the lease at shutdown, when no group depends on the lease any more.
REVOKE_SECONDS = 1.0

#: How long changes of a group's addresses are gathered, before their keys are written.
GATHER_SECONDS = 0.01

#: The last term that this process reported for each group, by state directory, node and prefix. A reopened election
#: must not reuse a term, even if etcd has lost its data.
_last_terms: dict[tuple[Path, str, str], dict[str, int]] = {}


@asynccontextmanager
async def open_instance(config: EtcdConfig, host: Host) -> AsyncGenerator[EtcdElection]:
    """Run the election for the `async with` block. etcd is first contacted when `campaign` is called."""
    election = EtcdElection(config, host)
    with election.cleanup.registered():
        async with create_task_group() as tg:
            tg.start_soon(election.run)
            try:
                yield election
            finally:
                tg.cancel_scope.cancel()
        with move_on_after(REVOKE_SECONDS, shield=True):
            await election.revoke()


def credentials_of(config: EtcdConfig) -> Credentials:
    """Return the configured credentials."""
    return Credentials(
        ca_file=config.ca_file,
        cert_file=config.cert_file,
        key_file=config.key_file,
        username=config.username or "",
        password_file=config.password_file,
    )


class EtcdElection:
    """Runs this node's leader election in etcd, for all of its groups of virtual IPs."""

    def __init__(self, config: EtcdConfig, host: Host) -> None:
        """Create the components. They stay idle until both `run` and `campaign` have been called."""
        node = host.node_name
        timing = config.timing
        credentials = credentials_of(config)
        self._link = Link(config.parsed_endpoints, credentials, timing.renew_seconds, Random(host.rng.getrandbits(64)))
        self.cleanup = CleanupAction(host.will, config.parsed_endpoints, credentials)
        self._timing = timing
        self._last_terms = _last_terms.setdefault((host.state_dir, node, config.prefix), {})
        self._table = GroupTable(node, config.keys)
        self._writer = Writer()
        self._alarm = alarm.SpaceAlarm(config.keys.drained, self._space_changed)
        self._renewer = LeaseRenewer(timing, self._alarm, self._lease_changed, self._lease_renewed)
        self._groups = Groups(node, self._table, self._writer, self._renewer, self._alarm)
        self._follower = Follower(self._table, self._groups, self._writer, timing.ttl_seconds, self._mark_if_working)
        self._connection: Connection | None = None
        self._is_wanted = Event()  # set by the first call of `campaign`
        self._drained = host.drained_backends  # the load balancer backends that an operator has drained

    @property
    def follows_fitness(self) -> bool:
        """Always true: each node publishes its fitness, and the fittest is next in the queue."""
        return True

    @property
    def _problem(self) -> str:
        """Why etcd cannot be used, or "" if it can."""
        return self._link.problem or (alarm.PROBLEM if self._alarm.space.is_full else "")

    def marks(self, group: str) -> Sequence[str]:
        """Return IDs by which a node can tell its own cluster's announcements from those of another cluster.

        The IDs are the lease IDs of the group's candidates, this node's first. etcd's cluster ID would not do: etcd
        derives it from the members' URLs, so another cluster may have the same ID.
        """
        if not self._renewer.id:
            return ()
        own = f"{self._renewer.id:x}"
        return tuple(dict.fromkeys((own, *(lease_of(candidate.key) for candidate in self._table[group].queue))))

    def why_nobody_leads(self, group: str) -> str:
        """Return why etcd is unusable, or "" if the connection works."""
        problem = self._problem
        return f"etcd cannot be used: {problem}" if problem else ""

    async def run(self) -> None:
        """Wait for the first call of `campaign`, then run the election until cancelled."""
        await self._is_wanted.wait()
        async with create_task_group() as tg:
            tg.start_soon(self._groups.run)
            tg.start_soon(self._link.run, self._use)
            tg.start_soon(self._link.recheck_failed, lambda connection: connection.list(self._table.keys.drained))

    async def revoke(self) -> None:
        """Revoke the lease, which no group needs any more. If etcd cannot be reached, the lease expires."""
        lease = self._renewer.id
        if lease and not await self._link.ask_once(lambda connection: connection.revoke(lease)):
            logger.warning("lease=%x was not revoked, and blocks the next holder until it expires", lease)

    async def campaign(self, candidacy: Candidacy) -> None:
        """Be a candidate for a group until cancelled, then leave its queue within the grace period."""
        group = candidacy.group
        participant = self._table[group]
        reporter = Reporter(candidacy, participant, self._last_terms, self._table.find_first)
        self._groups.reporters[group] = reporter
        participant.become_candidate(candidacy.placement, candidacy.fitness.value, clock.now())
        self._is_wanted.set()

        async def follow_fitness() -> None:
            while True:
                participant.fitness = await candidacy.fitness.wait_for_change(participant.fitness)
                participant.is_drained = candidacy.is_drained.value or candidacy.is_last_choice.value
                self._groups.review_groups((group,))

        def let_go() -> None:
            participant.let_go()
            self._groups.review_groups((group,))

        # Many addresses come one by one, and a review handles all of them.
        stop_following = candidacy.addresses.follow(lambda _: self._groups.review_at(clock.now() + GATHER_SECONDS))
        try:
            async with create_task_group() as tg:
                tg.start_soon(follow_fitness)
                self._groups.review_groups((group,))
                await reporter.run_handovers(let_go)
        finally:
            stop_following()
            del self._groups.reporters[group]
            participant.withdraw()
            with move_on_after(candidacy.grace_seconds, shield=True):
                await self._groups.leave(group)

    async def move(self, group: str, to: str) -> None:
        """Move `group` to node `to`; return when that node holds it.

        :raises ElectionError: the node is no candidate, is unfit for the group, or did not take over in time; or etcd
            is full.
        """
        participant = self._table[group]
        queue = participant.queue

        def has_moved() -> bool:
            return queue.first is not None and queue.first.node == to

        with move_on_after(REQUEUE_SECONDS):  # a node that requeues is briefly missing from the queue
            await self._groups.changed.wait_until(lambda _: not participant.refusal(to))
        why = participant.refusal(to)
        if why and not self._alarm.space.is_full:  # otherwise the queue is outdated, and the alarm is the reason
            raise ElectionError(f"group {group!r}: {why}")
        self._groups.moving[group] = to
        self._groups.review_groups((group,))
        try:
            with fail_after(self._timing.ttl_seconds):
                await self._groups.changed.wait_until(lambda _: has_moved() or self._alarm.space.is_full)
            if not has_moved():
                raise ElectionError(f"group {group!r} cannot be moved: {alarm.PROBLEM}")
        except TimeoutError:
            holder = queue.first.node if queue.first is not None else "nobody"
            raise ElectionError(
                f"group {group!r}: {to} did not get it, and {holder} holds it; {to} may be down, or queued behind a "
                "candidate of another program"
            ) from None
        finally:
            self._groups.moving.pop(group, None)
            self._groups.review_groups((group,))

    def status(self) -> Mapping[str, object]:
        """Return the endpoint, the lease, its remaining time and any problems, as JSON-compatible data."""
        renewer = self._renewer
        now = clock.now()
        left = renewer.lease.remaining_seconds
        described: dict[str, object] = {
            "endpoint": self._link.endpoint.url,
            "lease": f"{renewer.id:x}" if renewer.id else None,
            "lease_seconds_left": round(left, 3) if left > 0 else None,
            "renewals": renewer.renewals.status(),
            "members": [self._describe_endpoint(endpoint.url, now) for endpoint in self._link.endpoints],
        }
        if self._follower.is_current:
            described["groups_without_spare"] = [
                it for it in self._groups.reporters if not self._table[it].queue.has_spare
            ]
        warnings = [_describe_rivals(self._table.addresses.rivals)]
        if self._groups.reporters and (left <= 0 or not self._follower.has_begun):
            described["waiting"] = f"waiting for etcd: {self._problem}"
        elif self._alarm.space.is_full:
            warnings.append(alarm.PROBLEM)
        if any(warnings):
            described["warnings"] = [warning for warning in warnings if warning]
        return described

    def _describe_endpoint(self, url: str, now: float) -> dict[str, object]:
        described: dict[str, object] = {"name": "etcd", "address": url, "state": "not in use"}
        is_in_use = self._link.is_up and url == self._link.endpoint.url
        if is_in_use and not self._renewer.id:
            described["state"] = "in use, no lease"
        elif is_in_use:
            described |= {
                "state": f"in use, lease {self._renewer.id:x}",
                "heard_ms": round(1000 * (now - self._renewer.answered_at), 1),
                "rtt_ms": round(1000 * self._renewer.answer_seconds, 1),
            }
        elif problem := self._link.problems.get(url):
            described |= {"state": "unreachable", "problem": problem.removeprefix(f"{url}: ")}
        return described

    async def _use(self, connection: Connection) -> None:
        """Run the lease renewal, the watch and the writes on one connection, until any of them fails."""
        self._connection = connection
        try:
            async with create_task_group() as tg:
                tg.start_soon(self._renewer.run, connection)
                tg.start_soon(self._follower.run, connection)
                tg.start_soon(self._write, connection)
                tg.start_soon(self._alarm.run, connection)
                tg.start_soon(self._renew_token, connection)
                tg.start_soon(self._share_drained, connection)
        except BaseExceptionGroup as group:
            failures, others = group.split(EtcdError)
            if failures is None or others is not None:
                raise
            raise _first(failures) from None
        finally:
            self._groups.renew()  # the lease may have expired

    async def _write(self, connection: Connection) -> None:
        while True:
            try:
                await self._writer.run(connection)
            except NoSpaceError:
                self._alarm.record_refusal()
            except LeaseNotFoundError:
                self._renewer.lose()
                raise

    async def _share_drained(self, connection: Connection) -> None:
        """Keep this node's list of drained backends in sync with the list in etcd, which all nodes share."""

        async def write(text: str) -> None:
            try:
                await connection.write([Put(key=self._table.keys.drained, value=text.encode(), lease=0)])
            except NoSpaceError:
                self._alarm.record_refusal()
                await sleep(alarm.CHECK_SECONDS)  # `keep_in` then tries again

        await self._drained.keep_in(self._follower.drained, write)

    async def _renew_token(self, connection: Connection) -> None:
        """Refresh the auth token regularly, so that the cleanup action always has a valid token."""
        while connection.has_user:
            await sleep(TOKEN_SECONDS)
            await connection.authenticate()

    def _lease_changed(self) -> None:
        """Start again with a new lease, or without one. The lease ID is part of the names of this node's keys."""
        self._writer.forget()
        self._table.set_lease(self._renewer.id)
        self._groups.review_groups(self._table)
        self.cleanup.set(self._renewer.id, self._connection)

    def _space_changed(self) -> None:
        """Decide the pending writes again, because a full etcd refuses a whole transaction that contains a put."""
        self._mark_if_working()
        self._writer.forget()
        self._groups.review_groups(self._table)

    def _lease_renewed(self) -> None:
        self._mark_if_working()
        self._groups.renew()
        self.cleanup.set(self._renewer.id, self._connection)  # the endpoint or the token may be new

    def _mark_if_working(self) -> None:
        """Mark the connection as working, once the keys were read, and there is a lease or etcd is too full for one."""
        has_answer = bool(self._renewer.id) or self._alarm.space.is_full
        if not self._link.is_up and has_answer and self._follower.is_current:
            self._link.mark_working()


def _describe_rivals(rivals: Mapping[str, Mapping[str, Rival]]) -> str:
    """Report the addresses that this node waits for, because another node holds them in another group."""
    if not rivals:
        return ""
    group = min(rivals)
    address = min(rivals[group])
    rival = rivals[group][address]
    count = sum(map(len, rivals.values()))
    more = f" (and {count - 1} more)" if count > 1 else ""
    return (
        f"the nodes have an address in different groups{more}: {address} is in {group} on this node, and in "
        f"{rival.group} on {rival.node}, which serves it. Give all nodes the same configuration"
    )


def _first(group: BaseExceptionGroup[EtcdError]) -> EtcdError:
    """Return the first error of an exception group. The later errors are only its consequences."""
    first = group.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first
