"""Collects the configuration from all sources, and hands the merged result to the runtime.

A source is a plugin that publishes snapshots of the desired state, for example from the configuration file or from the
Kubernetes API. `Sources.follow` runs one source and stores its newest good snapshot. `Sources.run` merges the
snapshots, applies edits of backends (such as drained ones), resolves all names, and sets `wanted`, which the reconciler
follows. If a source rejects its input, its previous snapshot stays in effect.

A source's snapshot may configure further sources: they are its `instances` (configured plugins) of the kind SOURCE.
"""

from __future__ import annotations

from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING

from anyio import Event
from anyio.lowlevel import checkpoint

from kubevip._contract.calls.events import ignore_event
from kubevip._contract.calls.feed import Feed
from kubevip._contract.desired import Desired, Kind
from kubevip._contract.names import FILE_SOURCE
from kubevip._contract.places import Place, Problem
from kubevip._contract.toolbox.latest import Latest
from kubevip._contract.usable import why_unusable_backends
from kubevip_daemon._config.backends.edits import BackendEdits
from kubevip_daemon._config.parts import Resolution
from kubevip_daemon._config.reports import ConfigReports
from kubevip_daemon._config.resolve import resolve
from kubevip_daemon._config.validation import errors_of, validate

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from kubevip._contract.snapshot import Snapshot
    from kubevip._plugins.registry import PluginRegistry
    from kubevip._runtime.resolved import Resolved
    from kubevip.abc import ConfigSource
    from kubevip_daemon._config.backends.edits import BackendEditor
    from kubevip_daemon._config.reports import Refusal

    #: `validate_text(known, desired, before)` validates a file that comes after the snapshots `known`, and would
    #: replace `before`. It returns the errors, or else the warnings, and may be called in any thread.
    TextValidator = Callable[[Sequence[Desired], Desired, Desired | None], tuple[Problem, ...]]

_NOTHING = Desired()


class _Reloads:
    """Asks the sources to read again, so that `kubevip reload` can say whether the new configuration was accepted.

    It waits only for sources that read a file. Other sources, such as Kubernetes, need not answer the request.
    """

    def __init__(self, files: Iterable[str]) -> None:
        self.requests = Latest(0)
        self.warnings: dict[str, tuple[Problem, ...]] = {}
        """The warnings of each text that was accepted since the last `request_and_wait` began, by source."""
        self._results = Latest(dict.fromkeys(files, 0))  # how often each file was accepted or refused

    def is_file(self, source: str) -> bool:
        return source in self._results.value

    def add_file(self, source: str) -> None:
        self._results.set({source: 0, **self._results.value})

    def remove_files(self, is_removed: Callable[[str], bool]) -> None:
        self._results.set({name: count for name, count in self._results.value.items() if not is_removed(name)})

    def count_result(self, source: str) -> None:
        if self.is_file(source):
            counts = self._results.value
            self._results.set({**counts, source: counts[source] + 1})

    def request(self) -> None:
        self.requests.set(self.requests.value + 1)

    async def request_and_wait(self) -> None:
        seen = self._results.value
        self.warnings = {}
        self.request()
        await self._results.wait_until(lambda now: all(now.get(name) != count for name, count in seen.items()))


class Sources:
    """Merges the sources' snapshots into `wanted`, while `run` runs.

    :param base: the command line's snapshot. It comes first, so no source overrides it.
    :param status: the node's status, which sources may write back.
    :param report: `report(problems, digest)` is called when the problems, the digest or `refused` change.
    :param validate_text: by default only the names in a file are validated.
    :param loaded: the files that were read before the start, by source.
    :param resolved: the result of merging `loaded` with `base`. `wanted` starts with this value, so no source has to
        publish its file again.
    :param editors: edit the backends of all load balancers, in this order.
    :param notify: sends an event to the plugins that observe events.
    """

    def __init__(
        self,
        base: Desired,
        registry: PluginRegistry,
        *,
        status: Latest[Snapshot],
        report: Callable[[tuple[Problem, ...], str], None],
        validate_text: TextValidator | None = None,
        loaded: Mapping[str, Desired] | None = None,
        resolved: Resolved | None = None,
        editors: Sequence[BackendEditor] = (),
        notify: Callable[..., None] = ignore_event,
    ) -> None:
        self.wanted: Latest[Resolved | None] = Latest(None)
        self.has_published = Event()
        self.unread = Latest(frozenset[str]())
        """The sources that are configured, and have not published yet."""
        self._base = base
        self._status = status
        self._validate_text = validate_text or partial(_validate_names, registry)
        self._snapshots: dict[str, Desired] = dict(loaded or {})  # the newest good snapshot of each source
        self._merged: dict[str, Desired] = {}  # the snapshots that are in `wanted`
        self._recovered: set[str] = set()  # sources that published after a refusal; reported even if unchanged
        self._changed = Event()
        self._reloads = _Reloads(self._snapshots)
        self._reports = ConfigReports(report, notify)
        self._resolution = Resolution(registry)
        self._edits = BackendEdits(editors)
        self._merged_revisions = self._edits.revisions  # of the edits that are in `wanted`
        for editor in editors:
            editor.revision.follow(lambda _: self._changed.set())

        snapshots = [base, *self._snapshots.values()]
        edited = [self._edits.edit(desired) for desired in snapshots]
        if resolved is None or edited != snapshots:
            resolved = resolve(edited, registry)
        configured = _configured_snapshots(base, self._snapshots).keys() | self._snapshots.keys()
        self._set_wanted(resolved, self._snapshots, changed=list(self._snapshots), configured=configured)

    async def run(self) -> None:
        """Merge each new snapshot, and each change of the editors, until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = Event()
            by_source = dict(self._snapshots)
            revisions = self._edits.revisions
            configured = _configured_snapshots(self._base, by_source)
            resolved = await self._resolution.update(await self._edits.update(configured))
            if not self._changed.is_set():  # else a newer snapshot may name further sources
                self._forget_removed_sources(configured)
            changed = [
                name
                for name, desired in by_source.items()
                if name in self._recovered or (name in configured and desired != self._merged.get(name))
            ]
            self._recovered.difference_update(by_source)
            if changed or revisions != self._merged_revisions:
                self._merged_revisions = revisions
                self._set_wanted(resolved, by_source, changed=changed, configured=configured)

    async def follow(self, name: str, source: ConfigSource) -> None:
        """Run `source` and accept its snapshots, until it returns or this is cancelled."""
        await checkpoint()
        instance = self.wanted.value.instance(Kind.SOURCE, name) if self.wanted.value is not None else None
        provider_name = name if instance is None else instance.provider.name
        if provider_name == FILE_SOURCE:
            self._reloads.add_file(name)
        else:  # a file may have had this name before
            self._reloads.remove_files(lambda file: file == name)
        # A source does not publish a text whose digest it gets as `known`. `kubevip reload` would then wait in vain
        # for a result, so pass no digest after a reload or a refusal.
        must_read = name in self._reports.refusals or self._reloads.requests.value > 0
        feed = Feed(
            publish=partial(self._publish, name),
            reject=partial(self._reject, name),
            status=self._status,
            reload=self._reloads.requests,
            known="" if must_read else self._snapshots.get(name, _NOTHING).text_digest,
            judge=partial(self._validate_source, name),
        )
        try:
            await source.run(feed)
        except ImportError as error:  # the package was upgraded on disk, and a late import got the new version
            if self._reloads.is_file(name):
                why = f"cannot be validated ({error}); if kubevip was upgraded, run: kubevip reload --upgrade"
                self._reject(name, [Problem(place=Place(file="the configuration file"), message=why)])
            raise

    def read_again(self) -> None:
        """Ask all sources to read again."""
        self._reloads.request()

    async def read_and_wait(self) -> Refusal | None:
        """Ask all sources to read again, and wait until each file is accepted or refused; return `refused`."""
        await self._reloads.request_and_wait()
        return self.refused

    def replace_file(self, desired: Desired, problem: Problem) -> None:
        """Reject the active file, which turned out not to work, and use `desired` until the file changes."""
        self._publish(FILE_SOURCE, desired)
        self._reject(FILE_SOURCE, [problem])

    @property
    def reload(self) -> Latest[int]:
        """How often the sources were asked to read again."""
        return self._reloads.requests

    @property
    def warnings(self) -> list[Problem]:
        """The warnings of the texts that were accepted since the last `read_and_wait` began."""
        return [problem for problems in tuple(self._reloads.warnings.values()) for problem in problems]

    @property
    def refused(self) -> Refusal | None:
        """The newest refusal whose source has not published a valid snapshot since then."""
        return max(self._reports.refusals.values(), key=lambda refusal: refusal.at, default=None)

    @property
    def since(self) -> float | None:
        """Since when the configuration file is in effect, in wall-clock seconds."""
        return self._reports.since

    @property
    def is_merged(self) -> bool:
        """Whether `wanted` has the newest good version of the configuration file, and the newest edits of backends."""
        has_file = self._snapshots.get(FILE_SOURCE) == self._merged.get(FILE_SOURCE)
        return has_file and self._merged_revisions == self._edits.revisions

    @property
    def file(self) -> Desired:
        """The configuration file that is in effect; an empty value where there is none."""
        return self._merged.get(FILE_SOURCE, _NOTHING)

    def _validate_source(self, name: str, desired: Desired) -> tuple[Problem, ...]:
        """Validate a snapshot of the source `name` together with the snapshots of the sources before it."""
        by_source = dict(self._snapshots)
        before = by_source.pop(name, None)
        earlier = takewhile(lambda each: each != name, _configured_snapshots(self._base, by_source | {name: desired}))
        known = [self._base if each == "" else by_source.get(each, _NOTHING) for each in earlier]
        problems = self._validate_text(known, desired, before)
        errors = errors_of(problems)
        if not errors:
            self._reloads.warnings[name] = problems
        return errors

    def _publish(self, name: str, desired: Desired) -> None:
        """Accept a new snapshot of the source `name`, unless one of its backends is unusable."""
        for balancer, backends in desired.backends.items():
            why = why_unusable_backends(backends)
            if why:
                self._reject(name, [Problem(place=Place(file=f"source {name}"), message=f"{balancer}: {why}")])
                return
        self._snapshots[name] = desired
        for editor in self._edits.editors:
            editor.note_snapshot(name, desired)
        if name in self._reports.refusals:
            self._recovered.add(name)
            self._reports.clear_refusal(name)
        self._changed.set()
        self._reloads.count_result(name)

    def _reject(self, name: str, problems: Sequence[Problem]) -> None:
        """Report that the source `name` could not read its input. Its previous snapshot stays in effect."""
        before = self._reports.refusals.get(name)
        if not self._reloads.is_file(name) and before is not None and before.problems == tuple(problems):
            return  # a source that polls repeats its refusal
        self._reports.note_refusal(name, problems)
        self._reloads.count_result(name)

    def _forget_removed_sources(self, configured: Collection[str]) -> None:
        """Drop the state of sources that are no longer configured. A source that fails and restarts keeps its state."""
        self._snapshots = {name: desired for name, desired in self._snapshots.items() if name in configured}
        self._reports.keep_only(configured)
        self._reloads.remove_files(lambda file: file not in configured)

    def _set_wanted(
        self,
        resolved: Resolved,
        by_source: Mapping[str, Desired],
        *,
        changed: Sequence[str],
        configured: Collection[str],
    ) -> None:
        """Publish `resolved`, the merged snapshots of `by_source`; `changed` names the sources with new snapshots."""
        for name in changed:
            self._reports.note_in_effect(name, by_source[name])
        self._merged = {name: desired for name, desired in by_source.items() if name in configured}
        self.unread.set(frozenset(filter(None, configured)).difference(by_source))
        before = self.wanted.value
        if before is None or before.problems is not resolved.problems or before.digest != resolved.digest:
            self._reports.note_problems(resolved)
        self.wanted.set(resolved)
        if changed:
            self.has_published.set()


def _validate_names(
    registry: PluginRegistry, known: Sequence[Desired], desired: Desired, before: Desired | None
) -> tuple[Problem, ...]:
    return validate(known, desired, registry).errors


def _configured_snapshots(base: Desired, by_source: Mapping[str, Desired]) -> dict[str, Desired]:
    """Return the snapshots of the sources that are configured, in order, by their names; "" is the base."""
    ordered = {"": base}
    waiting = [base]
    for desired in waiting:  # grows: a source may name further sources
        for instance in desired.instances:
            if instance.kind is Kind.SOURCE and instance.name not in ordered:
                ordered[instance.name] = by_source.get(instance.name, _NOTHING)
                waiting.append(ordered[instance.name])
    return ordered
