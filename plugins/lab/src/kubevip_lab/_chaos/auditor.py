"""Reads the status and the history of each node of `kubevip lab chaos`, and has `audit.py` compare them.

Only nodes that run this installation are asked, and only if there are two of them, because a node checks the network
with the help of another.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip.status import HistoryRow, problems_of, read_row
from kubevip_lab._chaos.audit import NOTICE_SECONDS, find_outages, find_untruth
from kubevip_lab._network.lab import other_address

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip_lab._subjects.kubevip import Kubevip
    from kubevip_lab._watch.arp_monitor import ArpMonitor


@frozen
class Auditor:
    """Checks the reports of `nodes`. `groups` has the group of each address. Each method returns "" if all is true."""

    kubevip: Kubevip
    monitor: ArpMonitor
    nodes: Sequence[str]
    groups: Mapping[str, str]
    status_seconds: float
    """How long a status may miss that an address is down."""

    def find_green_status(self) -> str:
        """Return a node whose status has no problem, although no node has answered for an address for a while."""
        for address in self.groups:
            seconds = monotonic() - self.monitor.find_last_answer(address)
            for node in self.nodes if seconds > self.status_seconds else ():
                with suppress(KubevipError):  # the node is off
                    status = self.kubevip.read_status(node)
                    has_had_time = (status.up_seconds or 0) > NOTICE_SECONDS + self.status_seconds
                    is_green = has_had_time and not problems_of(status)
                    self.monitor.watch_holders(0.1)  # the address may just have come up
                    if is_green and monotonic() - self.monitor.find_last_answer(address) > seconds:
                        return f"the status of {node} shows no problem, but {address} has been down for {seconds:.0f} s"
        return ""

    def find_wrong_holder(self) -> str:
        """Return a node whose status names another holder than the node that answers, or a holder if none does."""
        for node in self.nodes:
            try:
                vips = self.kubevip.read_status(node).vips
            except KubevipError as error:
                return f"{node}: {error}"
            for vip in vips:
                answering = [host for host in self.monitor.find_holders(vip.address) if host in self.monitor.lab.nodes]
                if answering != ([vip.holder] if vip.holder else []):
                    seen = " and ".join(answering) or "no node"
                    return f"{node} names {vip.holder or 'no'} holder of {vip.address}, but {seen} answers"
        return ""

    def find_untrue_history(self, since: float, thawed_at: Mapping[str, Sequence[float]]) -> str:
        """Return a record after `since` that the client's observations contradict, or an outage without a record."""
        wire = [stretch for stretch in self.monitor.wire.stretches() if stretch.host in self.monitor.lab.nodes]
        outages = [*find_outages(wire, self.groups)]
        held = {(stretch.host, self.groups[stretch.address]) for stretch in (*wire, *self.monitor.stretches())}
        found = (
            find_untruth(node, self._read_history(node), outages, held, since, thawed_at.get(node, ()))
            for node in self.nodes
        )
        return next(filter(None, found), "")

    def _read_history(self, node: str) -> list[HistoryRow]:
        """Return a node's records, with times on the monotonic clock."""
        offset = monotonic() - time.time()  # noqa: TID251 -- the records have wall-clock times
        hosts = self.monitor.lab.network.hosts.values()
        names = {str(address): host.name for host in hosts for address in (host.address, other_address(host.address))}
        records = list[HistoryRow]()
        for line in (self.kubevip.state[node] / "history.jsonl").read_text().splitlines():
            with suppress(ValueError):  # a power failure has left an incomplete line
                record = read_row(HistoryRow, json.loads(line))
                holder = names.get(record.holder or "", record.holder)  # VRRP may name a node by its address
                records.append(record._replace(time=record.time + offset, holder=holder))
        return records
