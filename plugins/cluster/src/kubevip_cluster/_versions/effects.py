"""Tells from the members' statuses what a change does to clients. Does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kubevip import FitnessScale
from kubevip.status import ProblemKind, group_by_cause, items, number, problems_of, rows, text
from kubevip_cluster._channel.client import strip_port

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from kubevip.status import GroupRow, Status

    #: The status of each member that has answered, by name.
    Statuses = Mapping[str, Status]
    #: Each member's answer to `prepare`, by name.
    Validations = Mapping[str, Mapping[str, object]]
    TakenPorts = Mapping[str, Sequence["TakenPort"]]

#: Only these problems say which routes and load balancers a dead backend affects.
_ALWAYS_SHOWN = (ProblemKind.BACKEND_DOWN, ProblemKind.ROUTE_DOWN)


class TakenPort(NamedTuple):
    """A port that a load balancer needs in a new version, and that another program has taken on a member."""

    balancer: str
    address: str  #: empty for all addresses
    port: int
    program: str = ""  #: empty if the daemon may not see it
    is_added: bool = False  #: whether the load balancer also keeps all its present sockets

    @property
    def endpoint(self) -> str:
        """The address with the port."""
        return write_endpoint(self.address, self.port)


def write_endpoint(address: object, port: int) -> str:
    """Write an address and a port as the status does. A missing address stands for all addresses."""
    host = f"[{address}]" if ":" in str(address) else address
    return f"{host or '*'}:{port}"


def read_taken_ports(validation: Mapping[str, object]) -> list[TakenPort]:
    """Return the taken ports in a member's answer to `prepare`. A member of an earlier release reports none."""
    return [
        TakenPort(
            balancer=text(row, "balancer"),
            address=text(row, "address"),
            port=int(number(row, "port") or 0),
            program=text(row, "program"),
            is_added=row.get("is_added") is True,
        )
        for row in rows(validation, "taken_ports")
    ]


def find_blocked(statuses: Statuses, validations: Validations) -> list[str]:
    """Return the load balancers that listen now, and that the version moves to a port which no member could open."""
    working = {it.name for status in statuses.values() for it in status.listeners if it.is_listening}
    taken = [
        {(it.balancer, it.address, it.port) for it in read_taken_ports(validation) if not it.is_added}
        for validation in validations.values()
    ]
    blocked = {socket for sockets in taken for socket in sockets}
    for sockets, validation in zip(taken, validations.values(), strict=True):
        cannot_hold = set(map(str, items(validation, "cannot_hold")))  # a witness does not help with its free port
        blocked = {(name, at, port) for name, at, port in blocked if (name, at, port) in sockets or at in cannot_hold}
    return sorted(working & {name for name, _, _ in blocked})


def find_unholdable(statuses: Statuses, validations: Collection[Mapping[str, object]]) -> list[str]:
    """Return the addresses that are up, and that no member could hold with the version that they have validated.

    A member of an earlier release reports nothing, and so counts as able to hold all.
    """
    addresses = list_held(statuses)
    for validation in validations:
        addresses &= set(map(str, items(validation, "cannot_hold")))
    return sorted(addresses)


def find_stranded(leaving: Status, others: Statuses) -> list[str]:
    """Return the addresses that `leaving` holds, and that none of the `others` is fit to take."""
    addresses = {vip.address for vip in leaving.vips if vip.is_held}
    for status in others.values():
        fit = {group.name for group in status.groups if group.fitness > FitnessScale.UNFIT and not group.is_witness}
        addresses -= {vip.address for vip in status.vips if vip.group in fit and vip.health.level != "failed"}
    return sorted(addresses)


def list_down(statuses: Statuses) -> set[str]:
    """Return the addresses that nobody holds, and ADDRESS:PORT of each listener that should listen and does not."""
    held = list_held(statuses)
    down: set[str] = set()
    for name, status in statuses.items():
        elsewhere = {vip.address for vip in status.vips if not vip.is_held}
        down |= elsewhere - held
        for listener in status.listeners:
            address = strip_port(listener.on)
            if not listener.is_listening and address not in elsewhere:
                # The listener of a virtual IP stays the same one when the address moves.
                down.add(listener.on if address in held else f"{listener.on} ({name})")
    return down


def list_withdrawn(statuses: Statuses) -> set[str]:
    """Return the addresses that are down as the configuration asks, with `whenUnfit: withdraw`.

    Without that key, some member leads a group even if all are unfit. So the statuses show this case, also those of
    earlier releases: the election works, all members are unfit, none leads, and the address itself has no fault.
    """
    withdrawn: set[str] = set()
    others: set[str] = set()
    for status in statuses.values():
        failing = {it.name for it in status.elections if it.waiting or it.state != "open"}
        declined = {it.name for it in status.groups if _declines(it) and it.election not in failing}
        witnessed = {it.name for it in status.groups if it.is_witness}
        others |= {strip_port(it.on) for it in status.listeners if it.problem}
        for vip in (it for it in status.vips if it.group not in witnessed):
            if vip.group in declined and vip.health.level != "failed":
                withdrawn.add(vip.address)
            else:
                others.add(vip.address)
    return withdrawn - others


def list_following_checks(statuses: Statuses, groups: Collection[str]) -> set[str]:
    """Return the addresses that only the checks of these groups can withdraw. Anycast also follows its backends."""
    single = {it.name for status in statuses.values() for it in status.groups if not it.has_many_holders}
    wanted = single.intersection(groups)
    return {vip.address for status in statuses.values() for vip in status.vips if vip.group in wanted}


def _declines(group: GroupRow) -> bool:
    """Return whether a member is unfit for a group, and does not lead it. Anycast also withdraws without backends."""
    max_fitness = FitnessScale.SERVES_NONE if group.has_many_holders else FitnessScale.UNFIT
    return group.fitness <= max_fitness and not group.is_leading


def list_new_problems(before: Statuses, after: Statuses, taken: TakenPorts) -> Mapping[str, list[str]]:
    """Return a message for each cause of a problem that a member did not have before, except for the `taken` ports."""
    known = {(name, it.kind, it.objects) for name, status in before.items() for it in problems_of(status)}
    messages: dict[str, list[str]] = {}
    for name, status in after.items():
        new = [it for it in problems_of(status) if (name, it.kind, it.objects) not in known]
        warned = {(ProblemKind.LISTENER_FAILED.value, (it.balancer,)) for it in taken.get(name, ())}
        causes = group_by_cause(new, status)
        shown = (it for it in new if it in causes or it.kind in _ALWAYS_SHOWN)
        messages[name] = [it.message for it in shown if (it.kind, it.objects) not in warned]
    return messages


def list_held(statuses: Statuses) -> set[str]:
    """Return the addresses that are up. Only for a holder that has not answered, the others' word counts."""
    vips = [vip for status in statuses.values() for vip in status.vips]
    # VRRP names a holder by its IP address, so the name alone does not tell whether the holder has answered.
    led = {group.name for status in statuses.values() for group in status.groups if group.is_leading}
    unasked = {vip.address for vip in vips if vip.holder and vip.holder not in statuses and vip.group not in led}
    return unasked | {vip.address for vip in vips if vip.is_held}
