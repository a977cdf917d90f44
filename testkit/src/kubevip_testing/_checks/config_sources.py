"""The conformance check for configuration sources, the plugins that publish snapshots of the desired state.

The author of a plugin calls `check_source` in a test. It changes, breaks and repairs the source's input. The source
must publish each change as a whole snapshot, and reject unreadable input without publishing anything. The constants
below name the duties of `kubevip.abc.ConfigSource`.
"""

from __future__ import annotations

import threading  # noqa: TID251 -- only to name the thread that a snapshot came from
from typing import TYPE_CHECKING

from anyio import CancelScope, Event, create_task_group, current_time, move_on_after, sleep
from attrs import frozen

from kubevip._contract.calls.feed import Feed
from kubevip._contract.desired import Desired
from kubevip._contract.places import Problem
from kubevip._contract.snapshot import Snapshot
from kubevip._contract.toolbox.latest import Latest
from kubevip.abc import SupportsLoad
from kubevip.errors import ConfigError, SourceError
from kubevip_testing._duty import SLACK_SECONDS, plain_failures, require

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AbstractAsyncContextManager

    from kubevip.abc import ConfigSource

PUBLISH = "ConfigSource.run (publishes whole snapshots, the newest wins)"
REJECT = "ConfigSource.run (tells all problems of what cannot be read; the last good snapshot stays)"
END = "ConfigSource.run (until cancelled; returns when nothing will change again)"
AWAY = "ConfigSource.run (keeps its last snapshot while its server is away, and goes on when it is back)"
LOAD = "SupportsLoad.load (what run would publish first; ConfigError with all problems)"


@frozen(kw_only=True)
class Edits:
    """The functions with which `check_source` edits the input of your source, such as a file or a server's data.

    The check calls each function from the event loop. If your test cannot make one of these edits, leave that field at
    None. The check then skips the tests that need the edit.
    """

    change: Callable[[], None] | None = None
    """Makes a valid change to the input. After every call, the source must have a different snapshot to publish."""
    touch: Callable[[], None] | None = None
    """Writes the input again, with the same content."""
    spoil: Callable[[], None] | None = None
    """Makes the input unreadable."""
    mend: Callable[[], None] | None = None
    """Restores the input as it was before `spoil`."""
    away: Callable[[], AbstractAsyncContextManager[object]] | None = None
    """Returns a context manager that makes the source's server unreachable while the context is open.

    You can pass the method `Relay.cut_off` here.
    """


class _Watch:
    """Records the snapshots and rejections of a source."""

    def __init__(self) -> None:
        self.published: Latest[tuple[Desired, ...]] = Latest(())
        self.rejected: Latest[tuple[tuple[Problem, ...], ...]] = Latest(())
        self.reload = Latest(0)
        self._thread = threading.get_ident()
        self.has_used_other_thread = False
        self.feed = Feed(
            publish=self._publish, reject=self._reject, status=Latest(Snapshot(node="n1")), reload=self.reload
        )

    @property
    def last(self) -> Desired:
        return self.published.value[-1]

    def _publish(self, desired: Desired) -> None:
        if threading.get_ident() == self._thread:
            self.published.set((*self.published.value, desired))
        else:
            self.has_used_other_thread = True

    def _reject(self, problems: Sequence[Problem]) -> None:
        if threading.get_ident() == self._thread:
            self.rejected.set((*self.rejected.value, tuple(problems)))
        else:
            self.has_used_other_thread = True


async def check_source(
    make: Callable[[], AbstractAsyncContextManager[ConfigSource]],
    edits: Edits | None = None,
    *,
    notice_within_seconds: float = 5.0,
    grace_seconds: float = 1.0,
) -> None:
    """Check that your configuration source publishes each change of its input, and rejects unreadable input.

    The source's input, such as a file or a server's data, must be valid when you call this check. The check runs the
    source and waits for its first snapshot (the `Desired` object that the source publishes). The check then calls the
    functions in `edits`, and expects the following from your source:

    - After `change`, the source publishes a different snapshot.
    - After `touch`, or after a request to reload, the source's snapshot stays the same.
    - After `spoil`, the source calls `feed.reject` with the problems, and publishes nothing. The source does the same
      if the input is already unreadable when the source starts.
    - After `mend`, the source publishes the snapshot from before `spoil` again.
    - During `away`, the source publishes no different snapshot, and raises no exception other than `SourceError`.

    :param make: a function that returns a context manager, which opens your source. The check calls `make` twice, and a
        third time if you provide `edits.away`.
    :param edits: your functions that edit the source's input. Use None if the input never changes.
    :param notice_within_seconds: how long the source may take to notice an edit by itself, without a request to reload.
    :param grace_seconds: how long the source's `run` may take to end after it is cancelled.
    :raises AssertionError: if the source breaks a rule; the message names the rule.
    """
    edits = edits if edits is not None else Edits()
    with plain_failures():
        async with make() as source:
            watch = _Watch()
            scope = CancelScope()
            ended = Event()

            async def run() -> None:
                with scope:
                    await source.run(watch.feed)
                ended.set()

            async with create_task_group() as tg:
                tg.start_soon(run)
                await _check_first_snapshot(source, watch, notice_within_seconds)
                await _check_edits(watch, edits, notice_within_seconds)
                await _check_reload(watch, notice_within_seconds)
                cancelled_at = current_time()
                scope.cancel()
                await ended.wait()
                took = current_time() - cancelled_at
                require(took <= grace_seconds + SLACK_SECONDS, END, f"it went on for {took:.2f} s when cancelled")
            count = len(watch.published.value)
            await sleep(SLACK_SECONDS)
            require(len(watch.published.value) == count, END, "it published after it had ended")
            require(not watch.has_used_other_thread, PUBLISH, "it reported from a thread that is not the event loop's")
        async with make() as again:
            if edits.spoil is not None and edits.mend is not None:
                edits.spoil()
                await _check_bad_input_at_start(again, notice_within_seconds)
                edits.mend()
        if edits.away is not None:
            async with make() as source:
                await _check_server_outage(source, edits.away, edits.change, notice_within_seconds)


async def _check_first_snapshot(source: ConfigSource, watch: _Watch, seconds: float) -> None:
    """Check that the source publishes within `seconds`, and that `load` returns the same snapshot."""
    loaded: Desired | None = None
    if isinstance(source, SupportsLoad):
        loaded, warnings = source.load()
        require(all(isinstance(it, Problem) for it in warnings), LOAD, f"the warnings are {warnings!r}")
    with move_on_after(seconds):
        await watch.published.wait_until(bool)
    rejected = "; ".join(str(problem) for problems in watch.rejected.value for problem in problems)
    require(
        bool(watch.published.value),
        PUBLISH,
        f"nothing was published within {seconds:g} s; rejected: {rejected or 'nothing'}",
    )
    require(isinstance(watch.last, Desired), PUBLISH, f"{watch.last!r} was published, which is no Desired")
    require(loaded is None or loaded == watch.last, LOAD, f"it loaded {loaded!r} and published {watch.last!r}")


async def _check_edits(watch: _Watch, edits: Edits, seconds: float) -> None:
    """Change, rewrite, break and repair the input, without a reload."""
    if edits.change is not None:
        await _check_change(watch, edits.change, seconds)
    if edits.touch is not None:
        before = watch.last
        edits.touch()
        await sleep(seconds)
        require(watch.last == before, PUBLISH, "the same content, written again, was published as something else")
        require(not watch.rejected.value, REJECT, "the same content, written again, was rejected")
    if edits.spoil is not None and edits.mend is not None:
        before = watch.last
        published = len(watch.published.value)
        rejected = len(watch.rejected.value)
        edits.spoil()
        with move_on_after(seconds):
            await watch.rejected.wait_until(lambda all_rejected: len(all_rejected) > rejected)
        require(len(watch.rejected.value) > rejected, REJECT, f"nothing was rejected within {seconds:g} s")
        problems = watch.rejected.value[-1]
        require(bool(problems), REJECT, "it rejected without saying why")
        require(all(it.place.file for it in problems), REJECT, f"a problem has no place: {problems!r}")
        require(len(watch.published.value) == published, REJECT, "it published something unreadable")
        edits.mend()
        with move_on_after(seconds):
            await watch.published.wait_until(lambda snapshots: len(snapshots) > published)
        # published again also when it is equal: that is how the core knows that the refusal is over
        require(len(watch.published.value) > published, PUBLISH, "the source did not publish its repaired input")
        require(watch.last == before, PUBLISH, "the repaired input gave another snapshot than before")
    if edits.change is not None:
        await _check_change(watch, edits.change, seconds)


async def _check_change(watch: _Watch, change: Callable[[], None], seconds: float, duty: str = PUBLISH) -> None:
    before = watch.last
    change()
    with move_on_after(seconds):
        await watch.published.wait_until(lambda snapshots: snapshots[-1] != before)
    require(watch.last != before, duty, f"a change was not published within {seconds:g} s")


async def _check_reload(watch: _Watch, seconds: float) -> None:
    """Ask for a reload of an unchanged input."""
    before = watch.last
    rejected = len(watch.rejected.value)
    watch.reload.set(watch.reload.value + 1)
    await sleep(min(seconds, 1.0))
    require(watch.last == before, PUBLISH, "reading again what had not changed brought something else")
    require(len(watch.rejected.value) == rejected, REJECT, "reading again what had not changed was a problem")


async def _check_server_outage(
    source: ConfigSource,
    away: Callable[[], AbstractAsyncContextManager[object]],
    change: Callable[[], None] | None,
    seconds: float,
) -> None:
    """Take the server away: the source may wait, reject or raise `SourceError`, but must publish nothing else."""
    watch = _Watch()

    async def keep_running() -> None:
        while True:
            try:
                return await source.run(watch.feed)
            except* SourceError:
                await sleep(seconds / 10)  # as the core starts it again
            except* Exception as errors:
                require(False, AWAY, f"it raised {errors.exceptions[0]!r}, and not a SourceError")

    async with create_task_group() as tg:
        tg.start_soon(keep_running)
        await _check_first_snapshot(source, watch, seconds)
        before = watch.last
        count = len(watch.published.value)
        async with away():
            watch.reload.set(watch.reload.value + 1)
            await sleep(seconds)
        for published in watch.published.value[count:]:
            require(published == before, AWAY, f"it published {published!r} without its server")
        if change is not None:
            await _check_change(watch, change, 2 * seconds, AWAY)  # it may be in a pause between two attempts
        tg.cancel_scope.cancel()


async def _check_bad_input_at_start(source: ConfigSource, seconds: float) -> None:
    """Start the source on unreadable input: it has to reject the input, and publish nothing."""
    if isinstance(source, SupportsLoad):
        try:
            source.load()
        except ConfigError as error:
            require(bool(error.problems), LOAD, "it refused without a problem")
        else:
            require(False, LOAD, "unreadable input was loaded")
    watch = _Watch()
    async with create_task_group() as tg:
        tg.start_soon(source.run, watch.feed)
        with move_on_after(seconds):
            await watch.rejected.wait_until(bool)
        tg.cancel_scope.cancel()
    require(bool(watch.rejected.value), REJECT, "unreadable input at start was not rejected")
    require(not watch.published.value, REJECT, "unreadable input at start was published")
