"""Writes the tables of `kubevip status`. A value that is missing, as from a daemon of another version, shows as "-"."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip.status import OutageRow, date, list_some
from kubevip.status._problems import DIGEST_LENGTH, are_different, describe_down_backends
from kubevip.status._words import aligned, millis

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip.status import ListenerRow, Status

#: A row names this many backends that are down, and this many that are drained. `--json` has all of them.
MAX_BACKENDS = 3
_UNKNOWN = "-"


def write_service_tables(status: Status) -> list[list[str]]:
    """Return the lines of each table about what clients get. Scripts rely on the positions of these columns."""
    return [_write(list(make_table(status))) for make_table in (_vips, _listeners, _peers, _agents)]


def write_election_tables(status: Status) -> list[list[str]]:
    """Return the lines of the tables of elections and members, without the columns that these elections lack."""
    return [_write(_drop_empty_columns(make_table(status))) for make_table in (_elections, _members)]


def _write(table: Sequence[Sequence[str]]) -> list[str]:
    return aligned(table) if len(table) > 1 else []  # the first row has the names of the columns


def _drop_empty_columns(table: Iterable[Sequence[str]]) -> list[Sequence[str]]:
    columns = [column for column in zip(*table, strict=True) if set(column[1:]) - {_UNKNOWN}]
    return list(zip(*columns, strict=True))


def _cells(*values: object) -> list[str]:
    """Return one row of a table."""
    return [_UNKNOWN if it is None or it == "" else str(it) for it in values]


def _elections(status: Status) -> Iterator[list[str]]:
    yield ["ELECTION", "LEADER", "TERM", "QUORUM", "LEASE LEFT"]
    for it in status.elections:
        left = None if it.lease_seconds_left is None else f"{max(it.lease_seconds_left, 0):.1f} s"
        yield _cells(it.name, it.leader, it.term, it.quorum, left)


def _members(status: Status) -> Iterator[list[str]]:
    yield ["MEMBER", "ADDRESS", "STATE", "HEARD", "RTT", "VERSION", "CONFIG"]
    members = [member for election in status.elections for member in election.members]
    for it in members:
        state = it.state or "-"
        if it.is_witness:  # it votes, but holds no address
            state += ", witness"
        if it.problem:
            state += f": {it.problem}"
        config = it.config[:DIGEST_LENGTH]
        if are_different(it.config, status.config.digest):
            config = f"{it.config}  differs"
        yield _cells(it.name or "?", it.address, state, millis(it.heard_ms), millis(it.rtt_ms), it.version, config)


def _peers(status: Status) -> Iterator[list[str]]:
    yield ["PEER", "ADDRESS", "AS", "STATE", "SINCE", "BFD", "ROUTES SENT"]
    for it in status.peers:
        yield _cells(it.name, it.address, it.asn, it.state, date(it.since), it.bfd, it.routes_sent)


def _vips(status: Status) -> Iterator[list[str]]:
    yield ["VIP", "ADDRESS", "GROUP", "HOLDER", "SINCE", "WHY", "LAST OUTAGE (detect+elect+add+announce)"]
    shared = {it.name for it in status.groups if it.has_many_holders}
    for it in status.vips:
        holder = it.holder
        if it.group in shared:
            holder = f"{it.holder} (of many)" if it.holder else "not this node"
        # A former holder still knows its own last failover, but a later failover has taken the address away.
        outage = it.last_outage if it.held_since is not None and it.last_outage else OutageRow()
        how = "+".join(f"{phase:.0f}" for phase in outage.parts) or outage.how
        lasted = millis(outage.milliseconds) + (f" ({how})" if how else "")
        yield _cells(it.name, it.address, it.group, holder, date(it.held_since), it.why, lasted)


def _listeners(status: Status) -> Iterator[list[str]]:
    yield ["LOAD BALANCER", "ON", "PROXY", "CONNS", "BACKENDS"]
    for it in status.listeners:
        connections = f"{it.connections}" + (f" ({it.waiting} waiting)" if it.waiting else "")
        unchecked = it.list_unchecked()
        count = _count_backends(*it.count_backends(), len(unchecked)) if it.backends else "-"
        down = list(describe_down_backends(it, status.time).values())
        drained = list(_drained_backends(it))
        notes = "; ".join(list_some(named, MAX_BACKENDS, separator="; ") for named in (down, drained) if named)
        backends = f"{count}  {notes}".rstrip()
        yield _cells(it.name, it.on, it.proxy, connections if it.is_listening else "closed", backends)
        for route in it.routes:
            count = _count_backends(route.backends_up, route.backends, len(unchecked.intersection(route.backend_names)))
            yield _cells(f"  {route.name}", "", "", "", count if route.backends else "-")


def _count_backends(up: int, expected: int, unchecked: int) -> str:
    """Return "1/2", "2 unchecked" or "1/2, 1 unchecked". Both `up` and `expected` include the unchecked backends."""
    if not unchecked:
        return f"{up}/{expected}"
    if unchecked == expected:
        return f"{unchecked} unchecked"
    return f"{up - unchecked}/{expected - unchecked}, {unchecked} unchecked"


def _agents(status: Status) -> Iterator[list[str]]:
    """Show the agents, each with the words and numbers of its own status."""
    yield ["AGENT", "STATE", "DETAIL"]
    for it in status.agents:
        details = [
            f"{key} {value}" for key, value in it.detail.items() if key != "problem" and _is_word_or_number(value)
        ]
        yield _cells(it.name, it.state, ", ".join(details))


def _is_word_or_number(value: object) -> bool:
    return isinstance(value, str | int | float) and not isinstance(value, bool) and value != ""


def _drained_backends(listener: ListenerRow) -> Iterator[str]:
    for it in listener.backends:
        if it.weight == 0:
            state = "" if it.connections is None else f", {it.connections} open"
            yield f"{it.name} drained" + (state if it.is_up else ", down")
