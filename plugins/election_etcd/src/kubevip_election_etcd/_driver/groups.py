"""Runs the etcd election's decisions for each group of virtual IPs.

When a key, the lease or a timer changes, `Groups` asks the group's `Participant` (this node's state machine for the
group) for the next step. It queues the resulting write to etcd, and lets the group's `Reporter` tell kubevip's core
which node holds the group.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from anyio import Event, move_on_after

from kubevip import Latest
from kubevip_election_etcd._client.values import Delete, Put, Write
from kubevip_election_etcd._driver.alarm import SpaceAlarm
from kubevip_election_etcd._driver.lease import LeaseRenewer
from kubevip_election_etcd._driver.reporter import Reporter
from kubevip_election_etcd._driver.writer import Writer
from kubevip_election_etcd._election.keys import write_value
from kubevip_election_etcd._election.participant import CheckSpace, HandOver, Join, Leave, Stay
from kubevip_election_etcd._election.table import GroupTable
from kubevip_netfilter import clock


class Groups:
    """Reconciles this node's groups. To review a group is to decide its next step and execute it.

    `changed` is set after each review. `moving` maps a group to the target node of a requested move.
    """

    def __init__(self, node: str, table: GroupTable, writer: Writer, renewer: LeaseRenewer, alarm: SpaceAlarm) -> None:
        self.changed: Latest[object] = Latest(None)
        self.moving: dict[str, str] = {}
        self.reporters: dict[str, Reporter] = {}  # by group, while this node is a candidate for the group
        self.store_quiet_until = -math.inf  # after etcd lost its keys, take no group before this time
        self._node = node
        self._table = table
        self._writer = writer
        self._renewer = renewer
        self._alarm = alarm
        self._reported_lease = renewer.lease
        self._leaving: dict[str, Event] = {}  # by group; set when this node's key has been deleted
        self._review_at = math.inf  # the time of the next scheduled review
        self._rescheduled = Event()

    async def run(self) -> None:
        """Review all groups at the times scheduled with `review_at`, until cancelled."""
        while True:
            with move_on_after(self._review_at - clock.now()):
                await self._rescheduled.wait()
            self._rescheduled = Event()
            if clock.now() >= self._review_at:
                self._review_at = math.inf
                self.review_groups(self._table)

    def review_groups(self, groups: Iterable[str]) -> None:
        """Decide and execute the next step for each of `groups`, and report the leadership to the core."""
        for group in groups:
            if self._renewer.id:
                self._execute_next_step(group)
            self._report_leadership(group)
            if group in self._leaving and self._table[group].is_idle:
                self._leaving.pop(group).set()
            self._table.forget(group)
        self.changed.set(object())

    async def leave(self, group: str) -> None:
        """Wait until this node's key is deleted from the queue of a group whose candidacy has ended."""
        left = self._leaving[group] = Event()
        self.review_groups((group,))
        await left.wait()

    def renew(self) -> None:
        """Report a lease renewal to the core.

        Groups that share the `Lease` object see renewals directly. They get a report only if the lease was replaced or
        has expired.
        """
        lease = self._renewer.lease
        before = self._reported_lease
        self._reported_lease = lease
        for group, reporter in self.reporters.items():
            if lease is not before or lease.remaining_seconds <= 0 or not reporter.shares_lease:
                self._report_leadership(group)

    def _report_leadership(self, group: str) -> None:
        reporter = self.reporters.get(group)
        if reporter is not None:
            is_waiting = clock.now() < self.store_quiet_until
            addresses = self._table.addresses
            rival = addresses.find_server(group, reporter.addresses, reporter.last_holder)
            reporter.permit(addresses.list_permitted(group), rival)
            reporter.report_leadership(self._renewer.lease, is_waiting_for_store=is_waiting)

    def _execute_next_step(self, group: str) -> None:
        participant = self._table[group]
        lease = self._renewer.id
        self._sync_move_request(group, lease)  # first, because a goodbye must not follow the deletion of the key
        match participant.decide(clock.now(), self._alarm.space):
            case Stay(until=until):
                self.review_at(until)
            case Join():
                self._write(
                    Put(
                        key=participant.key,
                        value=write_value(self._node, participant.fitness, is_drained=participant.is_drained),
                        lease=lease,
                    )
                )
            case Leave(created=created):
                self._write(Delete(key=participant.key, created=created))
            case HandOver(why=why):
                reporter = self.reporters.get(group)
                if reporter is not None:
                    reporter.hand_over(why)
            case CheckSpace():
                self._alarm.request_check()
        self._sync_addresses(group)

    def _write(self, write: Write) -> None:
        """Queue a write. A full etcd gets no puts, because it would also refuse the deletions in their transaction."""
        if isinstance(write, Delete) or not self._alarm.space.is_full:
            self._writer.ask(write)

    def _sync_addresses(self, group: str) -> None:
        """Write a key for each address of `group`, delete the others, and decide which addresses this node may use."""
        reporter = self.reporters.get(group)
        addresses = reporter.addresses if reporter is not None else ()
        for write in self._table.addresses.decide(group, addresses, is_holder=bool(self._table[group].created)):
            self._write(write)

    def _sync_move_request(self, group: str, lease: int) -> None:
        """Write the key that requests a move of `group` or says goodbye, or delete this node's once that is over."""
        key = self._table.move_keys.get(group)
        to = self.moving.get(group)
        if to is None and (key is None or key.lease == lease):
            to = self._table[group].goodbye or None
        if to is not None and self._table[group].move_to != to:
            self._write(Put(key=self._table.keys.move(group), value=to.encode(), lease=lease))
        elif to is None and key is not None and key.lease == lease:
            self._write(Delete(key=key.key, created=key.created))

    def review_at(self, moment: float) -> None:
        """Schedule a review of all groups for `moment`, a time on `clock`, at the latest."""
        if moment < self._review_at:
            self._review_at = moment
            self._rescheduled.set()
