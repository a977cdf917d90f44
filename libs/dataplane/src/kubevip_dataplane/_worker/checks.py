"""Runs the periodic health checks of a listener's backends. One worker process does this for all workers.

The control process starts a `Checker` with the message `watch`. For each backend, the checker runs a `Probe` at every
interval, and a `Verdict` decides from the results whether the backend is up. Changes go back to the control process in
batches. A *target* is the worker's record of one backend.

Each check opens a new connection, because an unhealthy backend may still answer on an existing one.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from kubevip_dataplane._worker.datagram_probe import DatagramProbe
from kubevip_dataplane._worker.probe import Probe, ProbeSettings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from kubevip_dataplane._backends.target import Target
    from kubevip_dataplane._messages import Message
    from kubevip_dataplane._worker.loop import Loop

#: With more backends than can be checked at this rate, each is checked less often than it was configured. A check takes
#: some 80 µs, so checking never takes a tenth of a CPU.
PROBES_PER_SECOND = 1000

#: The minimum time between two reports of a listener's results, plus extra time for each backend. Every report makes
#: the workers or the kernel rebuild their set of backends, so results are batched.
REPORT_SECONDS = 0.002
REPORT_SECONDS_PER_BACKEND = 0.0002

#: After a delay of the loop, the rate limiter catches up on at most this much time.
_CATCH_UP_SECONDS = 0.02

#: For this long after the network has returned, a connection can still fail because an ARP request was lost (arp(7)).
_ARP_SECONDS = 1.0


class Verdict:
    """Decides from the answers so far whether a backend is up.

    The first result decides immediately. After that, `fall` failures in a row mark the backend down, and `rise`
    successes in a row mark it up.

    :param reason: why the backend is known to be down already; "" when nothing is known.
    :param is_known: whether the backend has answered this check before. By default this is true if `reason` is set.
    """

    __slots__ = ("_contrary_results", "_fall", "_is_known", "_rise", "reason")

    def __init__(self, *, rise: int, fall: int, reason: str = "", is_known: bool | None = None) -> None:
        self._rise = rise
        self._fall = fall
        self._is_known = bool(reason) if is_known is None else is_known
        self._contrary_results = 0  # results in a row that contradict `reason`
        self.reason = reason
        """Why the backend is down; "": it is up."""

    @property
    def is_changing(self) -> bool:
        """Whether the last answer counted towards `rise` or `fall`, and more such answers are needed."""
        return self._contrary_results > 0

    def record_answer(self, reason: str) -> bool:
        """Record a result ("" for success, else the reason). Return whether it was the first or changed `reason`."""
        if bool(reason) == bool(self.reason) and self._is_known:
            self._contrary_results = 0
            changed = reason != self.reason
            self.reason = reason
            return changed
        self._contrary_results += 1
        if self._is_known and self._contrary_results < (self._fall if reason else self._rise):
            return False
        self._is_known = True
        self._contrary_results = 0
        self.reason = reason
        return True


class CheckSettings(ProbeSettings):
    """The settings of a health check: those of each probe, how often it is repeated, and how many results count."""

    def __init__(self, wire: Message) -> None:
        super().__init__(wire)
        self.interval_seconds = float(wire["intervalSeconds"])
        self.retry_seconds: float | None = wire.get("retrySeconds")
        """The interval while a backend is on its way up or down; None: the usual interval."""
        self.down_seconds: float | None = wire.get("downSeconds")
        """The interval while a backend is down; None: the usual interval."""
        self.rise = int(wire["rise"])
        self.fall = int(wire["fall"])


class RateLimiter:
    """Calls functions in order, at a bounded rate; without delay while the rate allows."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._waiting: deque[Callable[[], None]] = deque()
        self._next_at = 0.0

    def call(self, callback: Callable[[], None]) -> None:
        """Call `callback` as soon as the rate limit allows."""
        self._waiting.append(callback)
        if len(self._waiting) == 1:
            self._call_due()

    def _call_due(self) -> None:
        waiting = self._waiting
        now = self._loop.now
        self._next_at = max(self._next_at, now - _CATCH_UP_SECONDS)
        while waiting and self._next_at <= now:
            self._next_at += 1 / PROBES_PER_SECOND
            waiting[0]()  # it stays queued meanwhile, so that a nested `call` does not start this loop again
            waiting.popleft()
        if waiting:
            self._loop.call_at(self._next_at, self._call_due)


class Checker:
    """Checks backends until it is stopped, and calls `changed` when `take_results` has new results.

    :param rate_limiter: shared by all checkers of this worker.
    :param wire: the settings of the check, as `kubevip_dataplane.pool` sends them.
    """

    def __init__(self, loop: Loop, rate_limiter: RateLimiter, wire: Message, changed: Callable[[], None]) -> None:
        self._loop = loop
        self._rate_limiter = rate_limiter
        self._changed = changed
        self._backends: dict[str, _CheckedBackend] = {}
        self.problem = ""
        """Why no backend can be checked; "" if the checks run."""
        self._new_results: dict[str, str] = {}
        self._failing_since = float("-inf")  # when the last backend to go down began to fail
        self._rising_since = 0.0  # when the last unreachable backend returned
        self._unconfirmed: set[str] = set()  # as reported last
        self._is_report_due = False
        self._reported_at = float("-inf")
        self._settings = CheckSettings(wire)
        self._files = (self._settings.ca_file, *(self._settings.certificate or ()))

    def set_targets(self, targets: Iterable[Target]) -> None:
        """Check `targets` from now on; targets that stay keep their state."""
        wanted = {target.key: target for target in targets if target.weight}
        self._load_files(wanted.values())
        for key in self._backends.keys() - wanted.keys():
            self._backends.pop(key).stop()
            self._new_results.pop(key, None)

        offset = 0.0
        step = self._settings.interval_seconds / max(len(wanted), 1)
        for key, target in wanted.items():
            known = self._backends.get(key)
            if known is not None:
                known.target = target
            else:
                backend = self._backends[key] = _CheckedBackend(
                    self._loop, self._rate_limiter, self._settings, target, self._record_result
                )
                backend.offset_seconds = offset
                self._loop.call_soon(backend.request_check)  # at once: it gets no clients until it has answered
                offset += step

    def _load_files(self, targets: Iterable[Target]) -> None:
        """Read the files that TLS with `targets` needs, and report if they cannot be used."""
        before = self.problem
        self.problem = ""
        try:
            for target in targets:
                self._settings.context_for(target)
        except OSError as error:
            files = " or ".join(dict.fromkeys(filter(None, self._files)))
            reason = error.strerror or str(error)
            self.problem = f"healthCheck: {files} cannot be used ({reason}): no backend can pass"
        if self.problem != before:
            self._loop.call_soon(self._changed)

    def _record_result(self, backend: _CheckedBackend, is_news: bool) -> None:
        """Report the verdict after an answer, if it is news or the backend is unconfirmed."""
        key = backend.target.key
        reason = backend.verdict.reason
        # A switch to a backend that has returned waits for those that are down. Whole seconds keep this loop rare
        # when thousands return.
        has_long_pauses = (self._settings.down_seconds or 0.0) > self._settings.interval_seconds
        if has_long_pauses and backend.rising_since > ceil(self._rising_since):
            for other in self._backends.values():
                other.ignore_down_interval(ceil(backend.rising_since))
        self._rising_since = max(self._rising_since, backend.rising_since)
        if reason:
            if backend.failing_since < self._rising_since < backend.failed_at:
                backend.failing_since = self._loop.now  # the network may have gone again
            self._failing_since = max(self._failing_since, backend.failing_since)
        if not is_news and key not in self._unconfirmed:
            return
        self._new_results[key] = reason
        if not self._is_report_due:
            self._is_report_due = True
            pause = REPORT_SECONDS + REPORT_SECONDS_PER_BACKEND * len(self._backends)
            self._loop.call_at(max(self._loop.now, self._reported_at + pause), self._report)

    def _report(self) -> None:
        self._is_report_due = False
        self._reported_at = self._loop.now
        self._changed()

    def take_results(self) -> dict[str, str]:
        """Return and clear the new results: for each backend, why it is down, or "" if it passed."""
        results = self._new_results
        self._new_results = {}
        return results

    def list_unconfirmed(self) -> list[str]:
        """Return the backends that are up, but may differ from those that are down only by the times of their checks.

        Such a backend has not passed since another one began to fail, as when this node has lost its network. Or
        another one has not failed since it began to pass, as when the network returns. Its next answer is reported.
        """
        backends = self._backends
        failed_at = min((it.failed_at for it in backends.values() if it.verdict.reason), default=float("inf"))
        up = ((key, it) for key, it in backends.items() if not it.verdict.reason)
        self._unconfirmed = {key for key, it in up if it.passed_at < self._failing_since or it.rising_since > failed_at}
        return sorted(self._unconfirmed)

    def down(self) -> dict[str, str]:
        """Return the reason of each backend that is down, by key."""
        return {key: backend.verdict.reason for key, backend in self._backends.items() if backend.verdict.reason}

    def stop(self) -> None:
        """Stop all checks."""
        for backend in self._backends.values():
            backend.stop()
        self._backends.clear()


class _CheckedBackend:
    """One backend that is checked again and again."""

    def __init__(
        self,
        loop: Loop,
        rate_limiter: RateLimiter,
        settings: CheckSettings,
        target: Target,
        answered: Callable[[_CheckedBackend, bool], None],
    ) -> None:
        self._loop = loop
        self._rate_limiter = rate_limiter
        self._settings = settings
        self._answered = answered
        self.target = target
        self.passed_at = loop.now
        self.failing_since = loop.now
        """When the first of the last failures in a row was noticed."""
        self.failed_at = loop.now
        """When the last failed probe began."""
        self.rising_since = float("-inf")
        """When the last outage that may have been this node's was over, for the other backends too."""
        self._is_silent = bool(target.illness)  # unlike a database's standby, which replies before its promotion too
        self._probed_at = loop.now
        self._usual_interval_until = float("-inf")
        self.verdict = Verdict(
            rise=settings.rise, fall=settings.fall, reason=target.illness, is_known=not target.is_unchecked
        )
        self.offset_seconds = 0.0
        """How much earlier the second check runs, so that the checks of different backends are spread out."""
        self._probe: Probe | DatagramProbe | None = None
        self._is_stopped = False
        self._next_at = 0.0  # a timer for any other time is out of date

    def request_check(self) -> None:
        """Queue a check with the rate limiter. That check schedules the next one."""
        if not self._is_stopped:
            self._rate_limiter.call(self._run_check)

    def _run_check(self) -> None:
        """Schedule the next check, and start a probe unless the previous probe is still running."""
        if self._is_stopped:
            return
        pause = self._settings.interval_seconds - self.offset_seconds
        self.offset_seconds = 0.0
        self._schedule_check(pause)
        if self._probe is None:
            kind = DatagramProbe if self._settings.is_datagram else Probe
            self._probe = kind(self._loop, self._settings, self.target, self._record_answer)
            self._probed_at = self._loop.now
            self._probe.begin()

    def ignore_down_interval(self, until: float) -> None:
        """Check at the usual interval, until a probe that began after that time has failed."""
        self._usual_interval_until = until
        if self._next_at > self._loop.now + self._settings.interval_seconds:
            self._schedule_check(self._settings.interval_seconds)

    def _schedule_check(self, seconds: float) -> None:
        self._next_at = self._loop.now + seconds
        self._loop.call_at(self._next_at, partial(self._on_timer, self._next_at))

    def _on_timer(self, planned_at: float) -> None:
        if planned_at == self._next_at:
            self.request_check()

    def _record_answer(self, reason: str | None) -> None:
        """Handle the result of a probe. None means that the probe says nothing about the backend."""
        has_reply = self._probe is not None and self._probe.has_reply
        self._probe = None
        if reason is None or self._is_stopped:
            return
        if reason:
            self.failed_at = self._probed_at
            if not self.verdict.reason and not self.verdict.is_changing:
                self.failing_since = self._loop.now
        else:
            self.passed_at = self._loop.now
            if self._is_silent:
                self.rising_since = self._loop.now + _ARP_SECONDS
        self._is_silent = bool(reason) and not has_reply
        self._answered(self, self.verdict.record_answer(reason))
        if self.verdict.is_changing:
            if self._settings.retry_seconds is not None:
                self._schedule_check(self._settings.retry_seconds)
        elif reason and self._settings.down_seconds is not None and self.failed_at > self._usual_interval_until:
            self._schedule_check(self._settings.down_seconds)

    def stop(self) -> None:
        self._is_stopped = True
        if self._probe is not None:
            self._probe.end(None)
