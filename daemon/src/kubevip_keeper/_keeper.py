"""The main loop of the keeper, which keeps the control process running.

The keeper starts the control process, forwards signals to it, and watches it. When the control process dies, the keeper
runs its "wills" (the cleanup actions that it has registered, such as removing the virtual IPs), and starts it again.
The keeper guarantees:
1. A new control process starts only after the last one was reaped, its remaining processes were killed and reaped, and
   its wills were carried out.
2. A will is carried out only for a control process that this keeper reaped, and not for one that stopped as asked.
3. Each new control process gets a higher incarnation, which is on the disk before the process exists.
4. After a request to stop, the keeper exits within `stop_seconds` plus the time for the wills. A second signal kills
   the control process at once.
5. A control process that hangs is killed, and replaced like one that died.
"""

from __future__ import annotations

import os
import signal
import time

from kubevip_keeper import _protocol as protocol
from kubevip_keeper._backoff import Backoff
from kubevip_keeper._child import Child
from kubevip_keeper._processes import become_subreaper, end_children
from kubevip_keeper._renewal import become
from kubevip_keeper._signals import STOPPING, Signals
from kubevip_keeper._state.incarnation import next_incarnation
from kubevip_keeper._state.place import describe_trouble

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

    from kubevip_keeper._output.log import Log
    from kubevip_keeper._output.notify import Notify
    from kubevip_keeper._state.lock import Lock

FINAL_STATUSES = (2, 77, 78)  # usage, machine, configuration: the next start would end in the same way
LONG_RUN_SECONDS = 10.0  # after a run of this length, the next process starts without a pause
STOP_SECONDS = 10.0  # below the unit's TimeoutStopSec, with time left for the wills
WILL_SECONDS = 3.0
_LEFTOVER_SECONDS = 5.0  # between complaints about processes that hang in the kernel


class Keeper:
    """Keeps `command` running. Create only one, because it owns the process's signals and children."""

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        state_dir: str,
        lock: Lock,
        log: Log,
        notify: Notify,
        *,
        stop_seconds: float = STOP_SECONDS,
        will_seconds: float = WILL_SECONDS,
        before: dict[str, Any] | None = None,
    ) -> None:
        """Take over the process's signals; only `run` starts a child.

        :param command: the control process: an absolute path and its arguments.
        :param environment: its environment, without the variables of the protocol.
        :param stop_seconds: how long a graceful stop may take before the control process is killed.
        :param will_seconds: how long each will may take.
        :param before: the state that this process had as the previous version; its child goes on.
        """
        self._command = command
        self._environment = environment
        self._state_dir = state_dir
        self._lock = lock
        self._log = log
        self._notify = notify
        self._stop_seconds = stop_seconds
        self._will_seconds = will_seconds
        self._signals = Signals()
        self._stop_requests = 0  # how often it was asked to stop
        self._child: Child | None = None if before is None else Child.described(before["child"], log)

    def run(self) -> int:
        """Keep the control process running until asked to stop; return the exit status.

        If a later start fails, for example because the disk is full, the keeper tries again until it succeeds.

        :raises OSError: when no process can be started for the first time, or the incarnation cannot be written then.
        """
        if not become_subreaper():
            self._log.warning("this system has no subreaper: cannot find the children of a dead control process")
        backoff = Backoff()
        child: Child | None = self._child or self._start()
        while child is not None:
            self._watch(child)
            has_ended_well = self._clean_up_after(child)
            if self._stop_requests or (child.status in FINAL_STATUSES and not child.is_ready):
                return self._exit_status(child, has_ended_well)
            ran_seconds = time.monotonic() - child.started_at
            delay = pause_after(ran_seconds, backoff, _random_fraction())
            self._log.warning("starting the control process again in %.1f s", delay)
            self._notify.send(STATUS=f"control process {_describe(child)}; starting again")
            child = None if self._is_stopped_within(delay) else self._start_again(backoff)
        return 0

    def _start_again(self, backoff: Backoff) -> Child | None:
        """Start the next control process as soon as the machine allows; None when asked to stop meanwhile."""
        while True:
            try:
                return self._start()
            except OSError as error:
                delay = backoff.next(_random_fraction())
                why = f"cannot start the control process: {describe_trouble(self._state_dir, error)}"
                self._log.error("%s; trying again in %.1f s", why, delay)
                self._notify.send(STATUS=why)
                if self._is_stopped_within(delay):
                    return None

    def _start(self) -> Child:
        incarnation = next_incarnation(self._state_dir)
        child = Child(self._command, self._environment, self._lock.fd, incarnation, self._log)
        self._child = child
        try:
            self._lock.write_pids((os.getpid(), child.pid))
        except OSError as error:  # a second keeper's message then names no pid; the lock is held all the same
            self._log.warning("pids are not in the lock: %s", describe_trouble(self._state_dir, error))
        self._log.info("started the control process pid=%d incarnation=%d", child.pid, incarnation)
        return child

    def _watch(self, child: Child) -> None:
        """Obey signals and listen to the child until it is reaped."""
        while child.status is None:
            seconds = self._seconds_to_kill(child)
            self._signals.wait(
                child.watchdog.next_tick_at - time.monotonic() if seconds is None else seconds, *child.fds
            )
            self._obey_signals(child)
            shown = child.status_line
            child.read_messages(self._notify_ready)
            if child.status_line != shown and not self._stop_requests:
                self._notify.send(STATUS=child.status_line)
            seconds = self._seconds_to_kill(child)
            if seconds is not None and seconds <= 0:
                self._log.error("not stopped within %g s: killing it pid=%d", self._stop_seconds, child.pid)
                child.kill()
                self._signals.wait(_LEFTOVER_SECONDS)
            elif seconds is None and child.watchdog.has_expired(time.monotonic()):
                silence = child.watchdog.allowed_seconds
                self._log.error("the control process has hung for %g s: killing it pid=%d", silence, child.pid)
                child.kill()
            child.reap()
            self._upgrade_if_asked(child)
        self._child = None

    def _upgrade_if_asked(self, child: Child) -> None:
        """Replace this keeper with the installed version, if the child has upgraded and asks for that."""
        if not child.renews_to or child.status is not None or self._stop_requests:
            return
        program = child.renews_to
        child.renews_to = ""
        described = child.describe()
        descriptors = [self._lock.fd, *described["pipes"]]
        state = {"child": described, "lock": self._lock.fd, "descriptors": descriptors}
        self._log.info("becoming the keeper of the installed version, with the same process")
        try:
            # The command's first four words are "python -P -m kubevip".
            become(program, self._command[4:], {**self._environment, **self._notify.variables}, state)
        except OSError as error:
            self._log.error("%s cannot be run: %s; this keeper keeps running", program, error.strerror)

    def _clean_up_after(self, child: Child) -> bool:
        """End the child's remaining processes, and carry out its wills; return whether all that succeeded."""
        has_stopped = self._stop_requests > 0 and child.status == 0
        if not has_stopped:
            self._log.error(
                "the control process %s pid=%d incarnation=%d", _describe(child), child.pid, child.incarnation
            )
        while not end_children(self._signals.wait, _LEFTOVER_SECONDS):
            self._obey_signals(None)
            self._log.error("waiting for a leftover process that hangs in the kernel pid=%d", child.pid)
            if self._stop_requests > 1:
                return False  # which ends this process
        while child.read_messages(self._notify_ready):  # its last messages; no other process holds the pipe now
            pass
        child.close()
        if has_stopped:
            child.let_go()
            return True
        has_worked = child.wills.carry_out(self._log, self._will_seconds)
        child.let_go()
        end_children(self._signals.wait, _LEFTOVER_SECONDS)  # processes that the wills left
        self._obey_signals(None)
        return has_worked

    def _exit_status(self, child: Child, has_ended_well: bool) -> int:
        if child.status in FINAL_STATUSES and not child.is_ready:
            return child.status
        was_hurried = self._stop_requests > 1  # killed because the user asked for it
        return 0 if has_ended_well and (child.status == 0 or was_hurried) else 1

    def _is_stopped_within(self, seconds: float) -> bool:
        """Wait for `seconds`, or until asked to stop; return whether the keeper was asked to stop."""
        deadline = time.monotonic() + seconds
        while not self._stop_requests and (left := deadline - time.monotonic()) > 0:
            self._signals.wait(left)
            self._obey_signals(None)
        return self._stop_requests > 0

    def _seconds_to_kill(self, child: Child) -> float | None:
        """Return how long a stopping child has left before it is killed; None if it was not asked to stop."""
        if child.stop_asked_at is None:
            return None
        return child.stop_asked_at + self._stop_seconds - time.monotonic()

    def _obey_signals(self, child: Child | None) -> None:
        """Act on the signals that have arrived: stop, or forward them to the child as messages."""
        for number in self._signals.pop_signals():
            if number in STOPPING:
                self._obey_stop(child, signal.Signals(number).name)
            elif child is None:
                continue
            elif number == signal.SIGHUP:
                child.send_message(protocol.RELOAD)
                if child.is_ready:  # done once it is sent: a bad configuration is refused without ending anything
                    self._notify.send(RELOADING="1", MONOTONIC_USEC=str(time.monotonic_ns() // 1000))
                    self._notify.send(READY="1")
            elif number == signal.SIGUSR1:
                child.send_message(protocol.DUMP_STATUS)
            elif number == signal.SIGQUIT:
                child.send_message(protocol.DUMP_TASKS)

    def _obey_stop(self, child: Child | None, name: str) -> None:
        self._stop_requests += 1
        if self._stop_requests == 1:
            self._log.info("stopping signal=%s", name)
            self._notify.send(STOPPING="1", STATUS="stopping")
            if child is not None:
                child.ask_to_stop()
        elif child is not None:
            self._log.warning("stopping at once signal=%s", name)
            child.kill()

    def _notify_ready(self) -> None:
        self._notify.send(READY="1", STATUS=(self._child.status_line if self._child else "") or "running")


def pause_after(ran_seconds: float, backoff: Backoff, chance: float) -> float:
    """Return the seconds until the next control process: none after a long run."""
    if ran_seconds < LONG_RUN_SECONDS:
        return backoff.next(chance)
    backoff.reset()
    return 0.0


def _random_fraction() -> float:
    return int.from_bytes(os.urandom(2), "big") / 0xFFFF


def _describe(child: Child) -> str:
    if child.status is not None and child.status < 0:
        return f"was ended by signal {-child.status} ({signal.strsignal(-child.status)})"
    return f"exited with status {child.status}"
