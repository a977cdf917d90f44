"""Judges a configuration, by the same rules for `kubevip check`, the start of a daemon and a change of a live file.

An error of the text, such as an unknown name, refuses the whole text, and the daemon keeps its running configuration. A
machine that lacks a device or a port at the moment leaves out only the item that needs it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip._config.resolve import NO_ELECTION, resolve
from kubevip._config.resolved import Resolved
from kubevip._config.structuring.structure import in_file_order
from kubevip._contract.desired import Kind
from kubevip._contract.places import Severity

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip._contract.desired import Desired
    from kubevip._contract.places import Place, Problem
    from kubevip._plugins.registry import PluginRegistry


#: No service is assigned a port from here on (RFC 6335, 6).
FIRST_DYNAMIC_PORT = 49152


@frozen(kw_only=True)
class Judgement:
    """A text, resolved together with the snapshots before it, and its problems in file order."""

    resolved: Resolved
    problems: tuple[Problem, ...]

    @property
    def errors(self) -> tuple[Problem, ...]:
        """The problems for which the text is refused."""
        return errors_of(self.problems)


def errors_of(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Return the problems that are more than a warning."""
    return tuple(problem for problem in problems if problem.severity is Severity.ERROR)


def judge(known: Sequence[Desired], desired: Desired, registry: PluginRegistry) -> Judgement:
    """Judge `desired`, which comes after `known`."""
    resolved = resolve((*known, desired), registry)
    of_others = resolve(known, registry).causes if any(it.text_digest for it in known) else ()
    reported = {problem.place for problem in desired.problems}
    wrong = [problem.place.path for problem in errors_of(desired.problems)]
    lists = {path[:-depth] for path in wrong for depth in range(1, len(path)) if isinstance(path[-depth], int)}
    refused: set[Place] = set()
    further: list[Problem] = []
    foreseen = _foresee(resolved, (*known, desired), registry)
    for problem in (*_each_once(resolved.causes), *foreseen, *_doubt_ports(desired)):
        if problem.place in reported:  # the source knows the cause better: its warning becomes the error
            refused |= {problem.place} if problem.severity is Severity.ERROR else set()
        elif problem.place.path in lists:
            continue  # an entry of that list is reported already
        elif problem not in of_others:
            further.append(problem)
    reasons = (evolve(it, severity=Severity.ERROR) if it.place in refused else it for it in desired.problems)
    return Judgement(resolved=resolved, problems=tuple(in_file_order((*reasons, *further))))


def problems_to_log(resolved: Resolved) -> list[Problem]:
    """Return the problems for the log and the status of a daemon.

    For a text, whose places have lines, the cause is enough. Each object of a cluster has an owner who waits for it, so
    each one that is left out gets a problem.
    """
    causes = _each_once(problem for problem in resolved.causes if problem.place.line)
    return in_file_order((*causes, *(problem for problem in resolved.problems if not problem.place.line)))


def _each_once(causes: Iterable[Problem]) -> Iterator[Problem]:
    """Yield the causes, and the lack of any election only for the first group that needs one."""
    is_reported = False
    for problem in causes:
        if problem.message != NO_ELECTION:
            yield problem
        elif not is_reported:
            is_reported = True
            yield problem


def _doubt_ports(desired: Desired) -> Iterator[Problem]:
    """Yield a warning for each load balancer whose backends listen where hardly any server does."""
    for balancer in desired.load_balancers:
        for port in dict.fromkeys(it.port for it in balancer.backends if it.port >= FIRST_DYNAMIC_PORT):
            message = (
                f"servers seldom listen on port {port}: from {FIRST_DYNAMIC_PORT} on ports are for clients; is there a "
                "digit too many?"
            )
            yield balancer.places.problem(message, "backends", severity=Severity.WARNING)


def _foresee(resolved: Resolved, known: Sequence[Desired], registry: PluginRegistry) -> Iterator[Problem]:
    """Yield the problems of the items that each source will publish, placed in that source's section."""
    causes = {*resolved.causes}
    for instance in resolved.of_kind(Kind.SOURCE):
        if (foresee := instance.provider.foresee) is None:
            continue
        desired: Desired = foresee(instance.config)
        found = resolve((*known, desired), registry)
        is_in_vain = {it.name for it in desired.vips}.isdisjoint(it.name for it in found.vips)
        for problem in found.causes:
            if problem not in causes:
                place = problem.place if problem.place.line else instance.places.at(*problem.place.path)
                yield evolve(problem, place=place, severity=Severity.ERROR if is_in_vain else problem.severity)
