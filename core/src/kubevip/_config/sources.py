"""Merges the newest good snapshot of each source, resolves the result, and hands it to the runtime."""

from __future__ import annotations

import logging
import time
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

from anyio import Event
from anyio.lowlevel import checkpoint
from attrs import evolve, frozen

from kubevip._config.given_backends import GivenBackends
from kubevip._config.loading import FILE_SOURCE
from kubevip._config.parts import Resolution
from kubevip._config.resolve import resolve
from kubevip._config.validation import errors_of, problems_to_log, validate
from kubevip._contract.calls import Feed, ignore_event
from kubevip._contract.desired import Desired, Kind
from kubevip._contract.places import Place, Problem, Severity
from kubevip._contract.toolbox.latest import Latest
from kubevip._contract.usable import why_unusable_backends
from kubevip.status import list_some

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence
    from pathlib import Path

    from kubevip._config.resolved import Resolved
    from kubevip._contract.snapshot import Snapshot
    from kubevip._plugins.registry import PluginRegistry
    from kubevip.abc import ConfigSource

logger = logging.getLogger("kubevip.config")


@frozen(kw_only=True)
class Refusal:
    """A refused snapshot: the name of its file or source, when (wall-clock seconds, for people), and why."""

    origin: str
    at: float
    problems: tuple[Problem, ...]


_NOTHING = Desired()


class Sources:
    """Merges the sources' snapshots, while `run` runs.

    :param base: the command line's snapshot. It comes first, so no source overrides it.
    :param status: the node's status, which sources may write back.
    :param report: `report(problems, digest)` is called when the problems, the digest or `refused` change.
    :param validate_text: `validate_text(known, desired, before)` validates a file that comes after the snapshots
        `known` and would replace `before`. It returns the errors, or else the warnings, and may be called in any
        thread.
    :param loaded: the files that were read before the start, by source.
    :param resolved: the result of merging `loaded` with `base`. `wanted` starts with this value, so no source has to
        publish its file again.
    :param backends_file: stores the backends that sources provide.
    :param notify: sends an event to the observers.
    """

    def __init__(
        self,
        base: Desired,
        registry: PluginRegistry,
        *,
        status: Latest[Snapshot],
        report: Callable[[tuple[Problem, ...], str], None],
        validate_text: Callable[[Sequence[Desired], Desired, Desired | None], tuple[Problem, ...]] | None = None,
        loaded: Mapping[str, Desired] | None = None,
        resolved: Resolved | None = None,
        backends_file: Path | None = None,
        notify: Callable[..., None] = ignore_event,
    ) -> None:
        self._notify = notify
        self.wanted: Latest[Resolved | None] = Latest(None)
        self.has_published = Event()
        self.reload = Latest(0)
        self.unread = Latest(frozenset[str]())
        """The sources that are configured, and have not published yet."""
        self.since: float | None = None
        self.warnings: dict[str, tuple[Problem, ...]] = {}
        """The warnings of each text that was accepted since the last `read_and_wait` began, by source."""
        self._base = base
        self._registry = registry
        self._status = status
        self._report = report
        self._validate_text = validate_text if validate_text is not None else self._validate_names
        self._reported: tuple[tuple[Problem, ...], str] = ((), "")
        self._snapshots: dict[str, Desired] = dict(loaded or {})
        self._merged: dict[str, Desired] = {}  # the snapshots that are in `wanted`
        self._refused: dict[str, Refusal] = {}
        self._recovered: set[str] = set()  # sources that are good again, perhaps with their old configuration
        self._logged: frozenset[str] = frozenset()
        self._changed = Event()
        self._result_counts = Latest(dict.fromkeys(self._snapshots, 0))
        """How often each file was accepted or refused, by source. Other sources need not answer a reload."""
        self._resolution = Resolution(registry)
        self._given_backends = GivenBackends(backends_file)
        if resolved is None or any(it.backend_sources for it in resolved.load_balancers):
            resolved = resolve([*self._given_backends.add_to({"": base, **self._snapshots}).values()], registry)
        followed = _followed(base, self._snapshots).keys() | self._snapshots.keys()
        self._apply_resolved(self._snapshots, resolved, changed=self._snapshots.keys(), followed=followed)

    async def run(self) -> None:
        """Merge each new snapshot, until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = Event()
            by_source = dict(self._snapshots)
            snapshots = _followed(self._base, by_source)
            resolved = await self._resolution.update(self._given_backends.add_to(snapshots))
            changed = {
                name for name in snapshots.keys() & by_source.keys() if by_source[name] != self._merged.get(name)
            }
            self._apply_resolved(by_source, resolved, changed=changed, followed=snapshots.keys())
            await self._given_backends.save()

    async def follow(self, name: str, source: ConfigSource) -> None:
        """Run `source` and accept its snapshots, until it returns or this is cancelled."""
        await checkpoint()
        instance = self.wanted.value.instance(Kind.SOURCE, name) if self.wanted.value is not None else None
        if (name if instance is None else instance.provider.name) == FILE_SOURCE:
            self._result_counts.set({name: 0, **self._result_counts.value})
        else:  # a file may have had this name before
            self._result_counts.set({each: count for each, count in self._result_counts.value.items() if each != name})
        # A source skips a text whose digest it gets as `known`. Pass none if a reload may be waiting for its result.
        by_source = None if name in self._refused or self.reload.value else self._snapshots.get(name)
        feed = Feed(
            publish=partial(self._publish, name),
            reject=partial(self._reject, name),
            status=self._status,
            reload=self.reload,
            known=by_source.text_digest if by_source is not None else "",
            judge=partial(self._validate_source, name),
        )
        try:
            await source.run(feed)
        except ImportError as error:  # a module that is loaded late belongs to another version than the rest
            if name in self._result_counts.value:
                why = f"cannot be validated ({error}); if kubevip was upgraded, run: kubevip reload --upgrade"
                self._reject(name, [Problem(place=Place(file="the configuration file"), message=why)])
            raise

    def read_again(self) -> None:
        """Ask all sources to read again."""
        self.reload.set(self.reload.value + 1)

    async def read_and_wait(self) -> Refusal | None:
        """Ask all sources to reload, and wait until each file is accepted or refused; return `refused`."""
        seen = self._result_counts.value
        self.warnings = {}
        self.read_again()
        await self._result_counts.wait_until(lambda now: all(now.get(name) != count for name, count in seen.items()))
        return self.refused

    def replace_file(self, desired: Desired, problem: Problem) -> None:
        """Reject the active file, which turned out not to work, and use `desired` until the file changes."""
        self._publish(FILE_SOURCE, desired)
        self._reject(FILE_SOURCE, [problem])

    @property
    def refused(self) -> Refusal | None:
        """The newest refusal that no good configuration has followed."""
        return max(self._refused.values(), key=lambda refusal: refusal.at, default=None)

    @property
    def is_merged(self) -> bool:
        """Whether `wanted` has the newest good version of the configuration file."""
        return self._snapshots.get(FILE_SOURCE) == self._merged.get(FILE_SOURCE)

    @property
    def file(self) -> Desired:
        """The configuration file that is in effect; an empty value where there is none."""
        return self._merged.get(FILE_SOURCE, _NOTHING)

    def _validate_source(self, name: str, desired: Desired) -> tuple[Problem, ...]:
        """Validate a snapshot of the source `name` together with the snapshots of the sources before it."""
        by_source = dict(self._snapshots)
        before = by_source.pop(name, None)
        earlier = takewhile(lambda each: each != name, _followed(self._base, by_source | {name: desired}))
        known = [self._base if each == "" else by_source.get(each, _NOTHING) for each in earlier]
        problems = self._validate_text(known, desired, before)
        if not (errors := errors_of(problems)):
            self.warnings[name] = problems
        return errors

    def _validate_names(
        self, known: Sequence[Desired], desired: Desired, before: Desired | None
    ) -> tuple[Problem, ...]:
        return validate(known, desired, self._registry).errors

    def _publish(self, name: str, desired: Desired) -> None:
        for balancer, backends in desired.backends.items():
            if why := why_unusable_backends(backends):
                self._reject(name, [Problem(place=Place(file=f"source {name}"), message=f"{balancer}: {why}")])
                return
        self._snapshots[name] = desired
        self._given_backends.note(name, desired)
        if self._refused.pop(name, None) is not None:
            self._recovered.add(name)
            self._report(*self._reported)
        self._changed.set()
        self._count_result(name)

    def _count_result(self, name: str) -> None:
        if name in (verdicts := self._result_counts.value):
            self._result_counts.set({**verdicts, name: verdicts[name] + 1})

    def _reject(self, name: str, problems: Sequence[Problem]) -> None:
        before = self._refused.get(name)
        if name not in self._result_counts.value and before is not None and before.problems == tuple(problems):
            return  # a source that polls repeats its refusal
        at = time.time()  # noqa: TID251 -- shown to people, decides nothing
        origin = problems[0].place.file if problems else f"source {name}"
        self._refused[name] = Refusal(origin=origin, at=at, problems=tuple(problems))
        for problem in problems:
            logger.error("%s", problem)
        logger.error("%s is refused: the previous configuration stays in force", origin)
        self._notify("configuration", f"a change was refused: {list_some(problems, 1) or origin}")
        self._count_result(name)
        self._report(*self._reported)

    def _apply_resolved(
        self,
        by_source: Mapping[str, Desired],
        resolved: Resolved,
        *,
        changed: Collection[str],
        followed: Collection[str],
    ) -> None:
        """Publish `resolved`, the merger of the snapshots `by_source`, unless no source has changed.

        :param changed: the sources whose snapshots have changed.
        :param followed: the sources that are configured.
        """
        if not self._changed.is_set():  # else newer snapshots have come, and are merged next
            # a removed source loses its snapshot; a source that fails and is restarted keeps it
            self._snapshots = {name: desired for name, desired in self._snapshots.items() if name in followed}
            self._refused = {name: refusal for name, refusal in self._refused.items() if name in followed}
            self._result_counts.set(
                {name: count for name, count in self._result_counts.value.items() if name in followed}
            )
        self.unread.set(frozenset(filter(None, followed)).difference(by_source))
        taken = [name for name in by_source if name in changed or name in self._recovered]
        self._recovered.difference_update(by_source)
        if self.wanted.value is not None and not taken:
            return
        before = self.wanted.value
        for name in taken:
            if by_source[name].digest:  # a file that a person changed; objects of a cluster change all the time
                digest = by_source[name].text_digest or by_source[name].digest  # as `status` shows it
                logger.info("configuration in force source=%s digest=%s", name, digest)
                self._notify("configuration", f"a changed configuration is in force: {name} {digest}")
                self.since = time.time()  # noqa: TID251 -- shown to people, decides nothing
            else:
                logger.debug("configuration in force source=%s", name)
        self._merged = {name: desired for name, desired in by_source.items() if name in followed}
        if before is None or before.problems is not resolved.problems or before.digest != resolved.digest:
            problems = fold(problems_to_log(resolved))
            self._log_new_problems(problems)
            self._reported = problems, resolved.digest
            self._report(*self._reported)
        self.wanted.set(resolved)
        if taken:
            self.has_published.set()

    def _log_new_problems(self, problems: Sequence[Problem]) -> None:
        """Log the problems that were not there before."""
        for problem in problems:
            if str(problem) not in self._logged:
                level = logging.WARNING if problem.severity is Severity.WARNING else logging.ERROR
                logger.log(level, "%s", problem)
        self._logged = frozenset(map(str, problems))


def fold(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """Join problems with one place and one reason into one, and count the items that are left out because of it.

    One setting of a source may be the group of hundreds of addresses.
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


def _followed(base: Desired, by_source: Mapping[str, Desired]) -> dict[str, Desired]:
    """Return the snapshots of the sources that are configured, in order, by their names; "" is the base."""
    ordered = {"": base}
    waiting = [base]
    for desired in waiting:  # grows: a source may name further sources
        for instance in desired.instances:
            if instance.kind is Kind.SOURCE and instance.name not in ordered:
                ordered[instance.name] = by_source.get(instance.name, _NOTHING)
                waiting.append(ordered[instance.name])
    return ordered
