"""Validates a configuration, by the same rules for `kubevip check`, the start of a daemon and a reload.

An error in the file itself, such as an unknown name, rejects the whole file, and the daemon keeps its running
configuration. If the machine currently lacks an interface or a port, only the item that needs it is left out.

Besides the file, a configuration may have further sources, such as the command line and Kubernetes. Each publishes a
snapshot (`Desired`), and a snapshot is validated together with the snapshots that come before it. For example, a
Kubernetes Service may use an election that the file defines.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip._contract.desired import Kind
from kubevip._contract.places import Severity
from kubevip._runtime.resolved import Resolved
from kubevip._structuring.structure import in_file_order
from kubevip_daemon._config.resolve import NoElectionProblem, resolve

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip._contract.desired import Desired
    from kubevip._contract.places import Place, Problem
    from kubevip._plugins.registry import PluginRegistry


#: The first of the dynamic ports, which are assigned to no service (RFC 6335, 6).
FIRST_DYNAMIC_PORT = 49152


@frozen(kw_only=True)
class Validation:
    """The result of validating a configuration file: the resolved items, and all problems in file order."""

    resolved: Resolved
    problems: tuple[Problem, ...]

    @property
    def errors(self) -> tuple[Problem, ...]:
        """The problems for which the text is refused."""
        return errors_of(self.problems)


def errors_of(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Return the problems that are more than a warning."""
    return tuple(problem for problem in problems if problem.severity is Severity.ERROR)


def validate(known: Sequence[Desired], desired: Desired, registry: PluginRegistry) -> Validation:
    """Validate the snapshot `desired`, which is merged after the snapshots `known`."""
    resolved = resolve((*known, desired), registry)
    problems_of_others = resolve(known, registry).causes if any(it.text_digest for it in known) else ()

    # The source has found some problems itself, and they must not be reported twice.
    reported = {problem.place for problem in desired.problems}
    lists_with_errors: set[tuple[str | int, ...]] = set()
    for error in errors_of(desired.problems):
        path = error.place.path
        lists_with_errors.update(path[:index] for index in range(1, len(path)) if isinstance(path[index], int))
    refused: set[Place] = set()
    further: list[Problem] = []
    predicted = _predict_source_problems(resolved, (*known, desired), registry)
    for problem in (*_without_repeats(resolved.causes), *predicted, *_warn_about_ports(desired)):
        if problem.place in reported:  # the source knows the cause better: its warning becomes the error
            if problem.severity is Severity.ERROR:
                refused.add(problem.place)
        elif problem.place.path in lists_with_errors:
            continue  # an entry of that list is reported already
        elif problem not in problems_of_others:
            further.append(problem)
    reasons = (evolve(it, severity=Severity.ERROR) if it.place in refused else it for it in desired.problems)
    return Validation(resolved=resolved, problems=tuple(in_file_order((*reasons, *further))))


def problems_to_log(resolved: Resolved) -> list[Problem]:
    """Return the problems for the log and the status of a daemon.

    For a file, only the root causes are returned. Each Kubernetes object that is left out gets its own problem, because
    each object has an owner who waits for it. Only the problems of a file have line numbers.
    """
    causes = _without_repeats(problem for problem in resolved.causes if problem.place.line)
    return in_file_order((*causes, *(problem for problem in resolved.problems if not problem.place.line)))


def _without_repeats(causes: Iterable[Problem]) -> Iterator[Problem]:
    """Yield the causes, and the lack of any election only for the first group that needs one."""
    is_reported = False
    for problem in causes:
        if not isinstance(problem, NoElectionProblem):
            yield problem
        elif not is_reported:
            is_reported = True
            yield problem


def _warn_about_ports(desired: Desired) -> Iterator[Problem]:
    """Yield a warning for each load balancer whose backends listen where hardly any server does."""
    for balancer in desired.load_balancers:
        for port in dict.fromkeys(it.port for it in balancer.backends if it.port >= FIRST_DYNAMIC_PORT):
            message = (
                f"servers seldom listen on port {port}: from {FIRST_DYNAMIC_PORT} upwards, ports are for clients; "
                "check for an extra digit"
            )
            yield balancer.places.problem(message, "backends", severity=Severity.WARNING)


def _predict_source_problems(
    resolved: Resolved, known: Sequence[Desired], registry: PluginRegistry
) -> Iterator[Problem]:
    """Yield the problems of the items that each source will publish, placed in that source's section."""
    causes = {*resolved.causes}
    for instance in resolved.of_kind(Kind.SOURCE):
        predict = instance.provider.foresee
        if predict is None:
            continue
        desired: Desired = predict(instance.config)
        found = resolve((*known, desired), registry)
        has_no_valid_vip = {it.name for it in desired.vips}.isdisjoint(it.name for it in found.vips)
        for problem in found.causes:
            if problem not in causes:
                place = problem.place if problem.place.line else instance.places.at(*problem.place.path)
                yield evolve(problem, place=place, severity=Severity.ERROR if has_no_valid_vip else problem.severity)
