"""Sends Events about Services that are down although they have an address, so that their last Event says why.

Every node regularly reviews the addresses of the Services. Each address belongs to a group, whose election chooses its
holder. If an address has had no holder for longer than a failover takes, the node sends the Kubernetes Event `NoHolder`
for each Service with that address.

A Service with externalTrafficPolicy Local is also down while the holder has none of its Pods, as when it shares its
address with a Service whose Pods run elsewhere. The holder then sends `NoLocalEndpoints`.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from anyio import current_time, sleep
from attrs import define, frozen

from kubevip import Snapshot, in_turns
from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Mapping

    from kubevip import IPAddress, Latest
    from kubevip_source_k8s._cluster.publication import Publication
    from kubevip_source_k8s._objects.translation.translator import Translator

log = logging.getLogger("kubevip.k8s")

#: The addresses are reviewed at this interval. An outage is reported when it has lasted longer than a failover can.
REVIEW_SECONDS = 2.0
OUTAGE_SECONDS = 5.0
#: Endpoints may be away from the holder for this long, because a rollout or a drain moves Pods one after the other.
AWAY_SECONDS = 15.0

#: The number of addresses or groups that are reviewed before other tasks get to run.
_BATCH_SIZE = 100
#: The number of node names that one Event lists.
_MAX_NODES = 3


@frozen(kw_only=True)
class _Finding:
    """The `holder` of an address if it is known; or the `reason` why it has none."""

    holder: str | None = None
    reason: str = ""
    has_many_holders: bool = False


@define
class _Absence:
    """A period in which this node holds the address of a Service, and has none of its endpoints."""

    since: float
    is_logged: bool = False


class OutageReports:
    """Sends `NoLocalEndpoints`, `NoHolder`, and `AddressHeld` after `NoHolder`. Events wait for the rate limit.

    :param why_nobody_leads: takes the names of an election and a group, and returns why the group has no holder, or "".
    """

    def __init__(
        self, translator: Translator, publication: Publication, why_nobody_leads: Callable[[str, str], str]
    ) -> None:
        self._translator = translator
        self._publication = publication
        self._why_nobody_leads = why_nobody_leads
        self._outages: dict[IPAddress, float] = {}  # since when this node has known no holder
        self._seen = Snapshot()
        self._down: dict[str, str] = {}  # by virtual IP: why it is down, even if a node is elected
        self._reported: dict[IPAddress, dict[Hashable, str]] = {}  # the reason that each object was told last
        self._absences: dict[IPAddress, dict[Hashable, _Absence]] = {}
        #: The offset from the event loop's clock to the wall clock.
        self._wall_clock_ahead = datetime.now(UTC).timestamp() - current_time()

    async def run(self, status: Latest[Snapshot]) -> None:
        """Review the addresses, until cancelled."""
        while True:
            await sleep(REVIEW_SECONDS)
            await self._note_down(status.value)
            groups = await self._review_groups(status.value)
            addresses = self._translator.addresses()
            for address in (self._outages.keys() | self._reported.keys() | self._absences.keys()) - addresses.keys():
                self._outages.pop(address, None)
                self._reported.pop(address, None)
                self._absences.pop(address, None)
            async for address in in_turns(addresses, _BATCH_SIZE):
                self._review(address, groups)

    async def _note_down(self, snapshot: Snapshot) -> None:
        """Update which addresses this node knows to be down."""
        async for name, vip in in_turns(snapshot.vips_since(self._seen).items(), _BATCH_SIZE):
            self._down.pop(name, None)
            if vip is not None and not vip.is_held and vip.health.down_reason:
                self._down[name] = vip.health.down_reason
        self._seen = snapshot

    async def _review_groups(self, snapshot: Snapshot) -> dict[str, _Finding]:
        """Return the finding for each group for which this node is a candidate."""
        findings: dict[str, _Finding] = {}
        async for group in in_turns(snapshot.groups, _BATCH_SIZE):
            holder = self._publication.node if group.is_leading else group.leader
            if holder is not None or group.has_many_holders:
                findings[group.name] = _Finding(holder=holder, has_many_holders=group.has_many_holders)
            else:
                reason = self._why_nobody_leads(group.election, group.name) or group.problem
                findings[group.name] = _Finding(reason=reason or "no node has been elected")
        return findings

    def _review(self, address: IPAddress, groups: Mapping[str, _Finding]) -> None:
        vip = self._translator.vip_of(address)
        finding = groups.get(vip.group) if vip is not None else _Finding(reason=self._explain_other(address))
        if finding is None:  # the core has not started the group's election yet
            return
        reason = finding.reason or (self._down.get(vip.name, "") if vip is not None else "")
        is_held = not reason and finding.holder == self._publication.node
        self._review_endpoints(address, is_held=is_held, has_many_holders=finding.has_many_holders)
        if not reason:
            self._outages.pop(address, None)
            self._report_end(address, finding.holder)
        elif current_time() >= self._outages.setdefault(address, current_time()) + OUTAGE_SECONDS:
            self._report_outage(address, reason)

    def _review_endpoints(self, address: IPAddress, *, is_held: bool, has_many_holders: bool) -> None:
        """Warn the Services whose endpoints have been away from this node, which holds their address, for too long."""
        before = self._absences.pop(address, {})
        if not is_held:
            return
        keys = list(filter(self._translator.has_only_remote_endpoints, self._translator.sharers(address)))
        if keys and has_many_holders and self._translator.has_better_node(address):
            return  # this node is demoted, so the routers use other nodes
        for key in keys:
            absence = before.get(key) or _Absence(since=current_time())
            self._absences.setdefault(address, {})[key] = absence
            if current_time() >= absence.since + AWAY_SECONDS:
                self._report_absence(address, key, absence)

    def _report_absence(self, address: IPAddress, key: Hashable, absence: _Absence) -> None:
        note = (
            f"node {self._publication.node} holds {address} but has no ready endpoint of this Service, so it drops the "
            "Service's traffic; run a Pod there, give the Service an address of its own, or set externalTrafficPolicy "
            "to Cluster"
        )
        if not absence.is_logged:  # Events may be off
            absence.is_logged = True
            log.warning("%s: %s", self._publication.owner(key), note)
        when = f"{absence.since + AWAY_SECONDS + self._wall_clock_ahead:.3f}"  # the writer drops the repetitions
        self._publication.try_to_send(key, "NoLocalEndpoints", note, when=when, is_warning=True)

    def _explain_other(self, address: IPAddress) -> str:
        """Return why an address that this node cannot hold has no holder, or "" if it may have a holder."""
        remote = self._translator.find_remote_group(address)
        if remote is None:
            return ""
        if remote.nodes is not None and not remote.nodes:
            return "externalTrafficPolicy is Local, and no node has a ready endpoint"
        reason = self._why_nobody_leads(remote.election, remote.group)
        if not reason or remote.nodes is None:
            return reason
        nodes = list_some(sorted(remote.nodes), _MAX_NODES)
        return f"{reason}; externalTrafficPolicy is Local, so kubevip has to run on a node with an endpoint ({nodes})"

    def _report_outage(self, address: IPAddress, reason: str) -> None:
        reported = self._reported.setdefault(address, {})
        for key in self._translator.sharers(address):
            if reported.get(key) != reason and self._send(key, "NoHolder", f"{address} has no known holder: {reason}"):
                reported[key] = reason

    def _report_end(self, address: IPAddress, holder: str | None) -> None:
        """Report the holder after an outage.

        The holder may send no Event itself, because the outage may have been visible only to this node.
        """
        reported = self._reported.get(address)
        if reported is None:
            return
        note = f"{address} is held by node {holder}" if holder else f"{address} is held again"
        sharers = self._translator.sharers(address)
        for key in tuple(reported):
            if key not in sharers or self._send(key, "AddressHeld", note, is_warning=False):
                del reported[key]
        if not reported:
            del self._reported[address]

    def _send(self, key: Hashable, reason: str, note: str, *, is_warning: bool = True) -> bool:
        # Identical reports from several nodes in the same interval make one Event. The next outage makes a new Event.
        at = (current_time() + self._wall_clock_ahead) // OUTAGE_SECONDS * OUTAGE_SECONDS
        if not is_warning:  # the end of an outage is listed after its start, even in the same interval
            at += 0.001
        return self._publication.try_to_send(key, reason, note, when=f"{at:.3f}", is_warning=is_warning)
