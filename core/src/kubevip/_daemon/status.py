"""The status as JSON: the control socket returns it, `kubevip status --json` prints it, `_cli/status.py` draws it.

Times are wall-clock seconds since 1970 and for people only; every key is always there, null where nothing is known.

    node, instance, version     text
    time, up_seconds            when this was answered; how long the control process runs
    config                      {digest, text_digest, since, refused: null | {at, problems: [text]}}
    fence                       "nft", "unfenced: reason", or null where no announcer says
    unfenced                    that reason, or null
    elections[]                 {name, provider, state, problem, leader, term, quorum, lease_seconds_left, waiting,
                                is_exclusive, warnings: [text], renewals: {count, sum_seconds, within_seconds},
                                members: [{name, address, state, is_witness, problem, heard_ms, rtt_ms, version,
                                           config}]}
    groups[]                    {name, election, is_leading, leader, term, lease_seconds_left, fitness, problem,
                                has_spare: whether another node could take over; null unless this node holds it and the
                                election knows, is_witness: this node only votes,
                                has_many_holders: every fit node holds it, and this node knows only of itself}
    vips[]                      {name, address, group, is_held, holder, held_since, why,
                                last_outage: null | {milliseconds, parts: [detect, elect, add, announce], how},
                                health: {level: "good" | "degraded" | "failed", reason, is_in_use}}
    listeners[]                 {name, on, proxy, is_listening, connections, waiting, problem, accepted, connect_errors,
                                requests: null | {count, by_class: {"2xx": count}, latency: as `renewals`},
                                backends: [{name, host, weight, is_up, reason, since, connections, accepted,
                                            transferred_bytes, requests}]}
    peers[]                     {announcer, name, address, asn, state: "established" | "down", since, problem,
                                routes_sent, bfd: null | "up" | "down"}: the routers that announcers list as `peers`
    drained_backends[]          text
    services[], agents[]        {kind, name, provider, state, problem, detail}
    problems[]                  text: those of the configuration
    problem_details[]           all problems, as `kubevip.status.ProblemDetail`

An election's own status (`SupportsStatus.status()`) goes into its row as it is: `quorum` is text ("3/3"), `waiting`
is text, and `missing` is {for: 1, members: [{name, address, why}]} while a majority is missing; `waiting` may have that
form, too. An election without a status is shown by its groups.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, cast

from attrs import asdict

from kubevip._contract.toolbox.latencies import histogram_status
from kubevip._version import __version__
from kubevip.status import problems_of
from kubevip.status._reading import rows

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from kubevip._config.sources import Refusal
    from kubevip._contract.health import RequestCounts
    from kubevip._contract.snapshot import GroupStatus, ListenerStatus, ServiceStatus, Snapshot, VipStatus

_STARTED = time.monotonic()  # the control process imports this before it does anything
_ELECTION_KEYS = ("leader", "term", "quorum", "lease_seconds_left", "waiting", "members")


def status_of(
    snapshot: Snapshot,
    services: Mapping[tuple[str, str], Mapping[str, object]],
    *,
    since: float | None = None,
    refused: Refusal | None = None,
    text_digest: str = "",
    drained: Collection[str] = (),
    now: float | None = None,
    up_seconds: float | None = None,
) -> dict[str, object]:
    """Return the JSON-compatible status.

    :param services: the status of each open service, by (kind, name).
    :param since: since when the configuration is in force.
    :param refused: the newest configuration that was refused, if no good one has followed.
    :param text_digest: names the whole file; `digest` names only the part that all nodes have to agree on.
    :param drained: the backends that `kubevip backend` has drained.
    :param now: the current time; by default the machine's.
    :param up_seconds: how long the control process runs; by default since this module was imported.
    """
    unheard, without_spare = _unheard(services), _without_spare(services)
    witnessed = {name for (kind, name), it in services.items() if kind == "election" and _is_witness(snapshot.node, it)}
    fenced = _find_worst_fence(services)
    status: dict[str, object] = {
        "node": snapshot.node,
        "instance": snapshot.instance,
        "version": __version__,
        "time": time.time() if now is None else now,  # noqa: TID251 -- shown to people, decides nothing
        "up_seconds": round(time.monotonic() - _STARTED if up_seconds is None else up_seconds, 1),
        "config": {
            "digest": snapshot.config_digest,
            "text_digest": text_digest,
            "since": since,
            "refused": None if refused is None else {"at": refused.at, "problems": list(map(str, refused.problems))},
        },
        "fence": None if fenced is None else str(fenced["fence"]),
        "unfenced": None if fenced is None else fenced.get("unfenced") or None,
        "elections": [
            _election(it, services.get((it.kind, it.name), it.detail), snapshot)
            for it in snapshot.services
            if it.kind == "election"
        ],
        "groups": [
            _group(it, snapshot.node, without_spare.get(it.election), is_witness=it.election in witnessed)
            for it in snapshot.groups
        ],
        "vips": [_vip(it, unheard) for it in snapshot.vips],
        "listeners": [_listener(it) for it in snapshot.listeners],
        "peers": [
            {"announcer": name, **row}
            for (kind, name), detail in services.items()
            if kind == "announcer"
            for row in rows(detail, "peers")
        ],
        "drained_backends": sorted(drained),
        "services": [_service(it, services) for it in snapshot.services],
        "agents": [_service(it, services) for it in snapshot.agents],
        "problems": list(snapshot.problems),
    }
    return status | {"problem_details": [it._asdict() for it in problems_of(status)]}


def _find_worst_fence(services: Mapping[tuple[str, str], Mapping[str, object]]) -> Mapping[str, object] | None:
    """Return the status of an announcer that reports a fence; first of one whose fence does not work."""
    reports = [detail for (kind, _), detail in services.items() if kind == "announcer" and "fence" in detail]
    return min(reports, key=lambda it: not it.get("unfenced"), default=None)


def _election(service: ServiceStatus, detail: Mapping[str, object], snapshot: Snapshot) -> dict[str, object]:
    row: dict[str, object] = {
        "name": service.name,
        "provider": service.provider,
        "state": service.state,
        "problem": service.problem,
        **dict.fromkeys(_ELECTION_KEYS),
        "members": [],
        "warnings": [],
        "is_exclusive": True,
    }
    groups = [it for it in snapshot.groups if it.election == service.name]
    if "leader" not in detail and groups:
        group = max(groups, key=lambda it: it.is_leading)
        row |= {"leader": _leader(group, snapshot.node), "term": group.term or None}
        row["lease_seconds_left"] = _rounded(group.lease_seconds_left)
    return row | dict(detail)


def _leader(group: GroupStatus, node: str) -> str | None:
    return node if group.is_leading else group.leader


def _is_witness(node: str, election: Mapping[str, object]) -> bool:
    members = cast("Sequence[Mapping[str, object]]", election.get("members") or ())  # in the form above
    return any(it.get("name") == node and it.get("is_witness") is True for it in members)


def _group(
    group: GroupStatus, node: str, without_spare: Collection[str] | None, *, is_witness: bool
) -> dict[str, object]:
    return {
        **asdict(group),
        "leader": _leader(group, node),
        "lease_seconds_left": _rounded(group.lease_seconds_left),
        "has_spare": group.name not in without_spare if group.is_leading and without_spare is not None else None,
        "is_witness": is_witness,
        "problem": "" if is_witness else group.problem,  # a witness need not pass the group's checks
    }


def _without_spare(services: Mapping[tuple[str, str], Mapping[str, object]]) -> dict[str, frozenset[str]]:
    """Return the groups that no other node could take over, for each election that knows them."""
    return {
        name: frozenset(cast("list[str]", groups))
        for (kind, name), detail in services.items()
        if kind == "election" and isinstance(groups := detail.get("groups_without_spare"), list | tuple)
    }


def _unheard(services: Mapping[tuple[str, str], Mapping[str, object]]) -> frozenset[str]:
    """Return the addresses for which an announcer hears no holder, although their group may have a leader."""
    said = (detail.get("unheard") for (kind, _), detail in services.items() if kind == "announcer")
    # the announcer chooses the contents, and isinstance cannot check them
    known = (cast("tuple[object, ...]", addresses) for addresses in said if isinstance(addresses, tuple))
    return frozenset(str(address) for addresses in known for address in addresses)


def _vip(vip: VipStatus, unheard: Collection[str]) -> dict[str, object]:
    return {
        **asdict(vip, recurse=False),  # there may be thousands
        "last_outage": None if vip.last_outage is None else asdict(vip.last_outage),
        "holder": vip.holder if vip.is_held or str(vip.address) not in unheard else None,
        "address": str(vip.address),
        "health": {**asdict(vip.health), "level": vip.health.level.name.lower()},
    }


def _listener(listener: ListenerStatus) -> dict[str, object]:
    health = listener.health
    return {
        "name": listener.name,
        "on": listener.on,
        "proxy": listener.proxy,
        "is_listening": listener.is_listening,
        "connections": health.connections,
        "waiting": health.waiting,
        "problem": health.problem,
        "accepted": health.accepted,
        "connect_errors": health.connect_errors,
        "requests": _requests(health.requests),
        "backends": [
            {
                "name": str(it.backend),
                "host": it.backend.host,
                "weight": it.backend.weight,
                "is_up": it.is_up,
                "reason": it.reason,
                "since": it.since,
                "connections": it.connections,
                "accepted": it.accepted,
                "transferred_bytes": it.transferred_bytes,
                "requests": _requests(it.requests),
            }
            for it in health.backends
        ],
    }


def _requests(counts: RequestCounts | None) -> dict[str, object] | None:
    if counts is None:
        return None
    return {
        "count": sum(counts.by_class),
        "by_class": {f"{digit}xx": count for digit, count in enumerate(counts.by_class, 1)},
        "latency": histogram_status(counts.by_latency, counts.sum_seconds),
    }


def _service(service: ServiceStatus, details: Mapping[tuple[str, str], Mapping[str, object]]) -> dict[str, object]:
    detail = details.get((service.kind, service.name), service.detail)
    return {**asdict(service), "detail": dict(detail)}


def _rounded(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds, 3)
