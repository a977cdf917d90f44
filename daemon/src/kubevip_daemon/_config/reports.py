"""Reports what happens to a running node's configuration: to the log, the status, and the plugins that observe events.

Each source of configuration (such as the file, or the Kubernetes API) publishes snapshots. `Sources` tells this module
whether a snapshot was refused or is in effect, and which of its items have problems.

A snapshot of a file has two hashes. `digest` covers only the settings on which all nodes have to agree, so that nodes
can compare it. `text_digest` covers the whole text. Adding a comment therefore changes only `text_digest`.
"""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip._contract.places import Problem, Severity
from kubevip.status import list_some
from kubevip_daemon._config.validation import problems_to_log

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from kubevip._contract.desired import Desired
    from kubevip._runtime.resolved import Resolved

logger = logging.getLogger("kubevip.config")


@frozen(kw_only=True)
class Refusal:
    """A refused snapshot: the name of its file or source, when (wall-clock seconds, for people), and why."""

    origin: str
    at: float
    problems: tuple[Problem, ...]


class ConfigReports:
    """Reports which snapshots were refused, which are in effect, and what is wrong with those.

    :param report: `report(problems, digest)` is called when the problems, `Desired.digest` or `refusals` change.
    :param notify: sends an event to the observers.
    """

    def __init__(self, report: Callable[[tuple[Problem, ...], str], None], notify: Callable[..., None]) -> None:
        self.refusals: dict[str, Refusal] = {}
        """The refusal of each source whose newest snapshot was refused."""
        self.since: float | None = None
        """Since when the configuration file is in effect, in wall-clock seconds."""
        self._report = report
        self._notify = notify
        self._problems: tuple[Problem, ...] = ()
        self._digest = ""

    def note_refusal(self, source: str, problems: Sequence[Problem]) -> None:
        """Report that the newest snapshot of `source` is refused."""
        at = time.time()  # noqa: TID251 -- shown to people, decides nothing
        origin = problems[0].place.file if problems else f"source {source}"
        self.refusals[source] = Refusal(origin=origin, at=at, problems=tuple(problems))
        for problem in problems:
            logger.error("%s", problem)
        logger.error("%s is refused: the previous configuration stays in effect", origin)
        self._notify("configuration", f"a change was refused: {list_some(problems, 1) or origin}")
        self._report(self._problems, self._digest)

    def clear_refusal(self, source: str) -> None:
        """Report that `source`, which has a refusal, has published a good snapshot again."""
        del self.refusals[source]
        self._report(self._problems, self._digest)

    def keep_only(self, sources: Collection[str]) -> None:
        """Forget the refusals of all other sources."""
        self.refusals = {name: refusal for name, refusal in self.refusals.items() if name in sources}

    def note_in_effect(self, source: str, desired: Desired) -> None:
        """Report that a new snapshot of `source` is in effect."""
        if not desired.digest:  # only files have a digest; the objects of a cluster change too often for the log
            logger.debug("configuration in effect source=%s", source)
            return
        digest = desired.text_digest or desired.digest  # the hash of the whole file, as `kubevip status` shows it
        logger.info("configuration in effect source=%s digest=%s", source, digest)
        self._notify("configuration", f"a changed configuration is in effect: {source} {digest}")
        self.since = time.time()  # noqa: TID251 -- shown to people, decides nothing

    def note_problems(self, resolved: Resolved) -> None:
        """Report the problems of the configuration in effect, and log those that are new."""
        logged = set(map(str, self._problems))
        self._problems = fold(problems_to_log(resolved))
        self._digest = resolved.digest
        for problem in self._problems:
            if str(problem) not in logged:
                level = logging.WARNING if problem.severity is Severity.WARNING else logging.ERROR
                logger.log(level, "%s", problem)
        self._report(self._problems, self._digest)


def fold(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """Join problems with one place and one reason into one, and count the items that are left out because of it.

    One wrong setting can affect hundreds of addresses, and should not fill the log.
    """
    counts: dict[tuple[object, ...], int] = {}
    first: dict[tuple[object, ...], Problem] = {}
    for problem in dict.fromkeys(problems):
        key = problem.place, problem.severity, problem.reason or problem.message
        first.setdefault(key, problem)
        counts[key] = counts.get(key, 0) + 1
    return tuple(
        evolve(problem, message=f"{problem.message} (and {counts[key] - 1} more)") if counts[key] > 1 else problem
        for key, problem in first.items()
    )
