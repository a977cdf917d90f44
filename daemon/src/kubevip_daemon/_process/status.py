"""Builds the JSON status of a node, which the control socket returns and `kubevip status --json` prints.

It combines the runtime's `Snapshot` with the status that each service reports about itself. Elections add their
members. Announcers add their BGP peers and the state of the fence.

`kubevip.status` has the types of the rows. Every key is always there, and null where nothing is known.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from kubevip import status as rows
from kubevip._contract.toolbox.latencies import histogram_status
from kubevip._version import __version__
from kubevip.status import ElectionRow, ServiceDetail, problems_of, read_row, row_to_json
from kubevip.status._json import with_voters

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from kubevip._contract.health import BackendHealth, RequestCounts
    from kubevip._contract.snapshot import GroupStatus, ListenerStatus, ServiceStatus, Snapshot, VipStatus
    from kubevip_daemon._config.reports import Refusal

_STARTED = time.monotonic()  # the control process imports this before it does anything


def status_of(
    snapshot: Snapshot,
    services: Mapping[tuple[str, str], Mapping[str, object]],
    *,
    since: float | None = None,
    refused: Refusal | None = None,
    text_digest: str = "",
    drained: Collection[str] = (),
    is_drained: bool = False,
    certificates: Sequence[rows.CertificateRow] = (),
    failed_upgrade: str = "",
    now: float | None = None,
    up_seconds: float | None = None,
) -> dict[str, object]:
    """Return the JSON-compatible status.

    :param services: the status of each open service, by (kind, name).
    :param since: since when the configuration is in effect.
    :param refused: the newest configuration that was refused, if no good one has followed.
    :param text_digest: names the whole file; `digest` names only the part that all nodes have to agree on.
    :param drained: the backends that `kubevip backend` has drained.
    :param is_drained: whether `kubevip drain` has drained this node.
    :param failed_upgrade: why the installed version cannot start.
    :param now: the current time; by default the machine's.
    :param up_seconds: how long the control process runs; by default since this module was imported.
    """
    services = {key: {name: _redact_all(value) for name, value in it.items()} for key, it in services.items()}
    details = {key: read_row(ServiceDetail, it) for key, it in services.items()}
    announcers = [it for (kind, _), it in details.items() if kind == "announcer"]
    unheard = {address for it in announcers for address in it.unheard}  # no node announces them on the network
    # If any announcer works without its fence, the status shows that one.
    fenced = min((it for it in announcers if it.fence), key=lambda it: not it.unfenced, default=ServiceDetail())
    # Elections and peers keep the keys that their plugins add.
    elections = [_election(_service(it, services), snapshot) for it in snapshot.services if it.kind == "election"]
    peers = [
        {"announcer": name, **peer}
        for (kind, name), detail in services.items()
        if kind == "announcer"
        for peer in rows.rows(detail, "peers")
    ]
    members = {name: read_row(ElectionRow, it).members for (kind, name), it in services.items() if kind == "election"}
    # The elections in which this node is a witness: it votes, but holds no address.
    witnessed = {name for name, found in members.items() for it in found if it.name == snapshot.node and it.is_witness}
    # For each election that knows it: the groups that no other node could take over.
    without_spare = {
        name: frozenset(it.groups_without_spare)
        for (kind, name), it in details.items()
        if kind == "election" and it.groups_without_spare is not None
    }
    status = rows.Status(
        node=snapshot.node,
        instance=snapshot.instance,
        version=__version__,
        time=time.time() if now is None else now,  # noqa: TID251 -- shown to people, decides nothing
        up_seconds=round(time.monotonic() - _STARTED if up_seconds is None else up_seconds, 1),
        config=rows.ConfigRow(
            digest=snapshot.config_digest,
            text_digest=text_digest,
            since=since,
            refused=None if refused is None else rows.RefusalRow(refused.at, tuple(map(str, refused.problems))),
        ),
        fence=fenced.fence,
        unfenced=fenced.unfenced or None,
        elections=tuple(with_voters(read_row(ElectionRow, it)) for it in elections),
        groups=tuple(
            _group(it, snapshot.node, without_spare.get(it.election), is_witness=it.election in witnessed)
            for it in snapshot.groups
        ),
        vips=tuple(_vip(it, unheard) for it in snapshot.vips),
        listeners=tuple(map(_listener, snapshot.listeners)),
        drained_backends=tuple(sorted(drained)),
        certificates=tuple(certificates),
        services=tuple(_service(it, services) for it in snapshot.services),
        agents=tuple(_service(it, services) for it in snapshot.agents),
        problems=snapshot.problems,
        is_drained=is_drained,
        failed_upgrade=failed_upgrade,
    )
    status = status._replace(problem_details=tuple(problems_of(status)))
    return row_to_json(status) | {"elections": elections, "peers": peers}


def _redact_all(value: Any) -> Any:  # Any: JSON-compatible values
    """Return a plugin's status without the passwords that its libraries' errors may have."""
    kind: type[Any] = value.__class__
    if kind is dict:
        return {key: _redact_all(inner) for key, inner in value.items()}
    if kind is list or kind is tuple:
        return [_redact_all(inner) for inner in value]
    return rows.redact(value) if kind is str else value


def _election(service: rows.ServiceRow, snapshot: Snapshot) -> dict[str, object]:
    """Return the row of an election with its own status. An election without a status is shown by its groups."""
    row = ElectionRow(name=service.name, provider=service.provider, state=service.state, problem=service.problem)
    groups = [it for it in snapshot.groups if it.election == service.name]
    if "leader" not in service.detail and groups:
        group = max(groups, key=lambda it: it.is_leading)
        left = _rounded(group.lease_seconds_left)
        row = row._replace(leader=_leader(group, snapshot.node), term=group.term or None, lease_seconds_left=left)
    return row_to_json(row) | dict(service.detail)


def _leader(group: GroupStatus, node: str) -> str | None:
    return node if group.is_leading else group.leader


def _group(group: GroupStatus, node: str, without_spare: Collection[str] | None, *, is_witness: bool) -> rows.GroupRow:
    """Return the row of a group. `without_spare` has the groups that no other node could take; None: unknown."""
    if not (group.is_leading and group.needs_spare):
        without_spare = None
    return rows.GroupRow(
        name=group.name,
        election=group.election,
        is_leading=group.is_leading,
        leader=_leader(group, node),
        term=group.term,
        lease_seconds_left=_rounded(group.lease_seconds_left),
        fitness=group.fitness,
        problem="" if is_witness else group.problem,  # a witness need not pass the group's checks
        has_many_holders=group.has_many_holders,
        has_spare=None if without_spare is None else group.name not in without_spare,
        is_witness=is_witness,
    )


def _vip(vip: VipStatus, unheard: Collection[str]) -> rows.VipRow:
    """Return the row of a virtual IP. An `unheard` address has no holder, whatever the election says."""
    address = str(vip.address)
    outage = vip.last_outage
    health = vip.health
    return rows.VipRow(
        name=vip.name,
        address=address,
        group=vip.group,
        is_held=vip.is_held,
        holder=vip.holder if vip.is_held or address not in unheard else None,
        held_since=vip.held_since,
        why=vip.why,
        last_outage=None if outage is None else rows.OutageRow(outage.milliseconds, outage.parts, outage.how),
        health=rows.HealthRow(health.level.name.lower(), health.reason, health.is_in_use, health.down_reason),
    )


def _listener(listener: ListenerStatus) -> rows.ListenerRow:
    health = listener.health
    return rows.ListenerRow(
        name=listener.name,
        on=listener.on,
        proxy=listener.proxy,
        is_listening=listener.is_listening,
        connections=health.connections,
        waiting=health.waiting,
        problem=health.problem,
        accepted=health.accepted,
        connect_errors=health.connect_errors,
        requests=_requests(health.requests),
        backends=tuple(map(_backend, health.backends)),
        routes=tuple(
            rows.RouteRow(it.name, it.backends, it.backends_up, _requests(it.requests), it.backend_names)
            for it in health.routes
        ),
        warning=health.warning,
        expect_healthy=listener.expect_healthy,
    )


def _backend(health: BackendHealth) -> rows.BackendRow:
    return rows.BackendRow(
        name=str(health.backend),
        host=health.backend.host,
        weight=health.backend.weight,
        is_up=health.is_up,
        reason=health.reason,
        since=health.since,
        connections=health.connections,
        accepted=health.accepted,
        transferred_bytes=health.transferred_bytes,
        requests=_requests(health.requests),
        is_checked=health.is_checked,
    )


def _requests(counts: RequestCounts | None) -> rows.RequestsRow | None:
    if counts is None:
        return None
    by_class = {f"{digit}xx": count for digit, count in enumerate(counts.by_class, 1)}
    latency = read_row(rows.HistogramRow, histogram_status(counts.by_latency, counts.sum_seconds))
    return rows.RequestsRow(sum(counts.by_class), by_class, latency)


def _service(service: ServiceStatus, details: Mapping[tuple[str, str], Mapping[str, object]]) -> rows.ServiceRow:
    detail = dict(details.get((service.kind, service.name), service.detail))
    return rows.ServiceRow(service.kind, service.name, service.provider, service.state, service.problem, detail)


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)
