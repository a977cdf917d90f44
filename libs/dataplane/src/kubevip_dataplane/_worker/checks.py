"""Checks the backends of one listener again and again. One worker does that for all workers.

Each check is a connection of its own: a backend that is ill may still answer on an old one.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING

from kubevip_dataplane._worker.probe import Probe, ProbeSettings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop

#: With more backends than can be checked at this rate, each is checked less often than it was configured. A check takes
#: some 80 µs, so checking never takes a tenth of a processor.
PROBES_PER_SECOND = 1000

#: The least time between two reports of one listener's results, and for each of its backends. After every report the
#: workers, or the kernel, choose among another set of backends, so a thousand answers must not be a thousand reports.
REPORT_SECONDS, REPORT_SECONDS_PER_BACKEND = 0.002, 0.0002

#: A late loop catches up on at most this much time at once.
_CATCH_UP_SECONDS = 0.02


class Verdict:
    """Decides from the answers so far whether a backend is up.

    The first answer counts by itself; after that it takes `fall` bad ones in a row to be down, and `rise` good ones to
    be up again.

    :param reason: why the backend is known to be down already; "" when nothing is known.
    :param is_known: whether the backend has answered this check before; None: if it is known to be down.
    """

    __slots__ = ("_against", "_fall", "_is_known", "_rise", "reason")

    def __init__(self, *, rise: int, fall: int, reason: str = "", is_known: bool | None = None) -> None:
        self._rise, self._fall = rise, fall
        self._is_known = bool(reason) if is_known is None else is_known
        self._against = 0
        self.reason = reason
        """Why the backend is down; "": it is up."""

    @property
    def is_changing(self) -> bool:
        """Whether the last answer counted towards `rise` or `fall`, and more such answers are needed."""
        return self._against > 0

    def record_answer(self, reason: str) -> bool:
        """Record an answer, "" for a good one, else its fault; return whether it was the first, or changed `reason`."""
        if bool(reason) == bool(self.reason) and self._is_known:
            self._against = 0
            changed = reason != self.reason
            self.reason = reason
            return changed
        self._against += 1
        if self._is_known and self._against < (self._fall if reason else self._rise):
            return False
        self._is_known, self._against, self.reason = True, 0, reason
        return True


class CheckSettings(ProbeSettings):
    """The settings of a health check: those of each probe, how often it is repeated, and how many results count."""

    def __init__(self, wire: Message) -> None:
        super().__init__(wire)
        self.interval_seconds = float(wire["intervalSeconds"])
        self.retry_seconds: float | None = wire.get("retrySeconds")
        self.down_seconds: float | None = wire.get("downSeconds")
        self.rise, self.fall = int(wire["rise"]), int(wire["fall"])


class Pace:
    """Calls functions in order, at a bounded rate; without delay while the rate allows."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._waiting: deque[Callable[[], None]] = deque()
        self._next_at = 0.0

    def call(self, callback: Callable[[], None]) -> None:
        """Call `callback` when its turn comes."""
        self._waiting.append(callback)
        if len(self._waiting) == 1:
            self._go_on()

    def _go_on(self) -> None:
        waiting, now = self._waiting, self._loop.now
        self._next_at = max(self._next_at, now - _CATCH_UP_SECONDS)
        while waiting and self._next_at <= now:
            self._next_at += 1 / PROBES_PER_SECOND
            waiting[0]()
            waiting.popleft()
        if waiting:
            self._loop.call_at(self._next_at, self._go_on)


class Checker:
    """Checks `targets` until it is stopped, and calls `changed` when `take_news` has something to tell.

    :param pace: shared by all checkers of this worker.
    :param wire: the settings of the check, as `kubevip_dataplane.pool` sends them.
    """

    def __init__(self, loop: Loop, pace: Pace, wire: Message, changed: Callable[[], None]) -> None:
        self._loop, self._pace, self._changed = loop, pace, changed
        self._asked: dict[str, _CheckedBackend] = {}
        self.problem = ""
        """Why no backend can be checked; "" if the checks run."""
        self._news: dict[str, str] = {}
        self._is_report_due, self._reported_at = False, float("-inf")
        self._settings = CheckSettings(wire)
        self._files = (wire.get("caFile"), *(self._settings.certificate or ()))

    def set_targets(self, targets: Iterable[Target]) -> None:
        """Check `targets` from now on; targets that stay keep their state."""
        wanted = {target.key: target for target in targets if target.weight}
        self._load_files(wanted.values())
        for key in self._asked.keys() - wanted.keys():
            self._asked.pop(key).stop()
            self._news.pop(key, None)
        pause, step = 0.0, self._settings.interval_seconds / max(len(wanted), 1)
        for key, target in wanted.items():
            if (known := self._asked.get(key)) is not None:
                known.target = target
            else:
                asked = self._asked[key] = _CheckedBackend(self._loop, self._pace, self._settings, target, self._note)
                asked.offset_seconds = pause
                self._loop.call_soon(asked.await_turn)  # at once: it gets no clients until it has answered
                pause += step

    def _load_files(self, targets: Iterable[Target]) -> None:
        """Read the files that TLS with `targets` needs, and report if they cannot be used."""
        before, self.problem = self.problem, ""
        try:
            for target in targets:
                self._settings.context_for(target)
        except OSError as error:
            files, reason = " or ".join(dict.fromkeys(filter(None, self._files))), error.strerror or str(error)
            self.problem = f"healthCheck: {files} cannot be used ({reason}): no backend can pass"
        if self.problem != before:
            self._loop.call_soon(self._changed)

    def _note(self, key: str, reason: str) -> None:
        self._news[key] = reason
        if not self._is_report_due:
            self._is_report_due = True
            pause = REPORT_SECONDS + REPORT_SECONDS_PER_BACKEND * len(self._asked)
            self._loop.call_at(max(self._loop.now, self._reported_at + pause), self._report)

    def _report(self) -> None:
        self._is_report_due, self._reported_at = False, self._loop.now
        self._changed()

    def take_news(self) -> dict[str, str]:
        """Return, once, the results that are new: why each backend is down, "" if it passed."""
        news, self._news = self._news, {}
        return news

    def down(self) -> dict[str, str]:
        """Return the reason of each backend that is down, by key."""
        return {key: asked.verdict.reason for key, asked in self._asked.items() if asked.verdict.reason}

    def stop(self) -> None:
        """Stop all checks."""
        for asked in self._asked.values():
            asked.stop()
        self._asked.clear()


class _CheckedBackend:
    """One backend that is checked again and again."""

    def __init__(
        self, loop: Loop, pace: Pace, settings: CheckSettings, target: Target, changed: Callable[[str, str], None]
    ) -> None:
        self._loop, self._pace, self._settings, self._changed = loop, pace, settings, changed
        self.target = target
        self.verdict = Verdict(
            rise=settings.rise, fall=settings.fall, reason=target.illness, is_known=not target.is_unchecked
        )
        self.offset_seconds = 0.0
        """How much sooner the second check comes, so that the backends' later checks are spread."""
        self._probe: Probe | None = None
        self._is_stopped = False
        self._next_at = 0.0  # a timer for any other time is out of date

    def await_turn(self) -> None:
        """Check the backend when its turn comes, and again after the interval."""
        if not self._is_stopped:
            self._pace.call(self._ask)

    def _ask(self) -> None:
        if self._is_stopped:
            return
        pause, self.offset_seconds = self._settings.interval_seconds - self.offset_seconds, 0.0
        self._ask_after(pause)
        if self._probe is None:
            self._probe = Probe(self._loop, self._settings, self.target, self._record_answer)
            self._probe.begin()

    def _ask_after(self, seconds: float) -> None:
        self._next_at = self._loop.now + seconds
        self._loop.call_at(self._next_at, partial(self._on_timer, self._next_at))

    def _on_timer(self, planned_at: float) -> None:
        if planned_at == self._next_at:
            self.await_turn()

    def _record_answer(self, reason: str | None) -> None:
        self._probe = None
        if reason is None or self._is_stopped:
            return
        if self.verdict.record_answer(reason):
            self._changed(self.target.key, reason)
        if self.verdict.is_changing:
            if self._settings.retry_seconds is not None:
                self._ask_after(self._settings.retry_seconds)
        elif reason and self._settings.down_seconds is not None:
            self._ask_after(self._settings.down_seconds)

    def stop(self) -> None:
        self._is_stopped = True
        if self._probe is not None:
            self._probe.end(None)
