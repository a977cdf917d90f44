"""Warns of settings that have no effect: a section that nothing uses, and a reference that matches nothing.

`kubevip check` and a reload print these warnings. A section configures an instance of a plugin, such as an election, an
announcer or a proxy. If the file names another source of configuration, such as Kubernetes, that source may add
addresses and groups at any time, so the file gets fewer warnings.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip._contract.desired import Desired, Kind
from kubevip._contract.places import Severity
from kubevip._contract.roles import Role
from kubevip._plugins.spelling import Guesses
from kubevip._structuring.roles import find_marked
from kubevip_daemon._config.review.sections import list_sections

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from kubevip._contract.places import Problem
    from kubevip._runtime.resolved import Resolved, ResolvedInstance

#: For each kind of instance that only has an effect when an item uses it: why it is unused, and the remedy.
_UNUSED = {
    Kind.ELECTION: "no group with a virtual IP uses this election, so it has no effect: name it in such a group",
    Kind.ANNOUNCER: "no virtual IP uses this announcer, so it has no effect: add it to a virtual IP's `announce`",
    Kind.PROXY: "no load balancer uses this proxy, so it has no effect: name it in a load balancer's `proxy`",
}

_NOUNS = {Role.NODE: "member", Role.GROUP: "group", Role.VIRTUAL_ADDRESS: "virtual IP"}


def find_unused(desired: Desired, resolved: Resolved) -> Iterator[Problem]:
    """Yield a warning for each setting of the file `desired` that has no effect in `resolved`."""
    sources = resolved.of_kind(Kind.SOURCE)[1:]  # the first one is the file itself
    yield from _find_unused_groups(desired, resolved, sources)
    # For each kind of reference: the valid names, if all of them are known.
    known: dict[Role, Collection[str]] = {}
    members = _list_members(resolved)
    if members:
        known[Role.NODE] = members
    if not sources:
        yield from _find_unused_instances(desired, resolved)
        known[Role.GROUP] = dict.fromkeys(it.name for it in resolved.groups)
        known[Role.VIRTUAL_ADDRESS] = dict.fromkeys(str(it.address) for it in resolved.vips)
    guesses = Guesses()
    for section, places in list_sections(resolved):
        for role, value, path in find_marked(section):
            name = str(value)
            if name and role in known and name not in known[role]:
                meant = "" if role is Role.VIRTUAL_ADDRESS else guesses.did_you_mean(name, known[role])
                message = f"there is no {_NOUNS[role]} {name!r}, so this entry has no effect{meant}"
                yield places.problem(message, *path, severity=Severity.WARNING)


def _find_unused_instances(desired: Desired, resolved: Resolved) -> Iterator[Problem]:
    """Yield a warning for each configured election, announcer or proxy that no item uses."""
    used = {(Kind.ELECTION, it.election) for it in resolved.groups}
    used |= {(Kind.ANNOUNCER, name) for it in resolved.vips for name in it.announcers}
    used |= {(Kind.PROXY, it.proxy) for it in resolved.load_balancers}
    for it in desired.instances:
        if it.kind in _UNUSED and not it.is_private and (it.kind, it.name) not in used:
            yield it.section.places.problem(f"{_UNUSED[it.kind]}, or remove it", severity=Severity.WARNING)


def _find_unused_groups(desired: Desired, resolved: Resolved, sources: Sequence[ResolvedInstance]) -> Iterator[Problem]:
    """Yield a warning for each configured group that has no virtual IP, and will get none from a source."""
    used = {it.name for it in resolved.groups}
    for source in sources:
        if source.provider.foresee is None:  # the source cannot predict its items, so it may use any group
            return
        predicted: Desired = source.provider.foresee(source.config)
        used |= {it.group for it in predicted.vips} | {it.group for it in predicted.agents if it.group}
        used |= {it.value for it in find_marked(source.config) if it.role is Role.GROUP}
    for group in desired.groups:
        if group.name not in used:
            effect = "its health check protects no address" if group.checks else "its settings have no effect"
            message = f"no virtual IP is in this group, so {effect}: add `group: {group.name}` to a virtual IP"
            yield group.places.problem(message, severity=Severity.WARNING)


def _list_members(resolved: Resolved) -> Collection[str]:
    """Return the names of all nodes; none if an election does not list its members."""
    names: dict[str, None] = {}
    for election in resolved.of_kind(Kind.ELECTION):
        own = [it.value for it in find_marked(election.config) if it.role is Role.MEMBER]
        if not own:
            return ()
        names |= dict.fromkeys(own)
    return names
