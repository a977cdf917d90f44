"""Stores the daemon's cleanup actions ("wills") in the keeper, and runs them if the daemon dies.

A will is a function that uses only the standard library, named as "package.module:function", and its argument as bytes.
Each will runs in a forked process with a timeout, so that it cannot harm the keeper. Its module is imported when the
will is registered, because an import can take 10 ms and would lengthen the outage.

A will's `order` decides its kind. Orders below 100 are cleanups on this machine, such as deleting the virtual IPs.
Orders from 100 on are notices, which tell other nodes that they may take over. If a virtual IP could not be
deleted, such a notice would make two nodes answer for it. The notices are therefore skipped if a cleanup failed or
never reached the keeper, and the other nodes wait until the lease expires.

Both kinds may be generator functions, to save time. A cleanup that reaches its first `yield` has done its essential
work, and finishes the rest while the peers are notified. A notice runs up to its first `yield` at the same time as the
cleanups. Until then it may connect to its peers, but must not notify them.
"""

from __future__ import annotations

import binascii
import importlib
import os
import select
import signal
import time

from kubevip_keeper._processes import end_with_parent
from kubevip_keeper._signals import blocked, ignore

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from typing import Any

    from kubevip_keeper._output.log import Log

FIRST_NOTICE = 100

#: The log's names for the two kinds.
CLEAN_UP = "cleaning up after the dead process"
NOTIFY = "telling others that the process is dead"
COUNT_LIMIT = 256
TOTAL_LIMIT = 1 << 22  # bytes of all payloads
#: The keeper sends this byte to a notice's process when the notice may go out.
_ALLOW = b"+"
#: A will's process reports these bytes after its first `yield` and at its end. Any other report is an error message.
_ENOUGH = b"\1"
_DONE = b"\0"
_IS_GENERATOR = 0x20  # CO_GENERATOR; the module inspect is not worth its memory here


class Wills:
    """The wills of one control process."""

    def __init__(self) -> None:
        self._payloads: dict[tuple[int, str], bytes] = {}
        self._is_complete = True

    def describe(self) -> dict[str, object]:
        """Return all wills as JSON-compatible values, for `described` in the upgraded keeper."""
        left = [
            [order, function, binascii.b2a_base64(payload, newline=False).decode()]
            for (order, function), payload in self._payloads.items()
        ]
        return {"left": left, "is_complete": self._is_complete}

    @classmethod
    def described(cls, state: dict[str, Any]) -> Wills:
        """Return the wills that the keeper's previous version has passed on with `describe`."""
        wills = cls()
        for order, function, payload in state["left"]:
            wills.leave(order, function, binascii.a2b_base64(payload))
        wills._is_complete = state["is_complete"]
        return wills

    def miss(self) -> None:
        """Note that a will was lost. It may have been a cleanup, so no notice may be sent."""
        self._is_complete = False

    def leave(self, order: int, function: str, payload: bytes | None) -> None:
        """Register a will, replace the one with the same order and function, or remove it (payload None).

        :raises ValueError: when there are too many, or they are too large together.
        """
        kept = {key: value for key, value in self._payloads.items() if key != (order, function)}
        if payload is not None:
            kept[order, function] = payload
        if len(kept) > COUNT_LIMIT or sum(map(len, kept.values())) > TOTAL_LIMIT:
            raise ValueError(
                f"the cleanup action {function} exceeds the limit of {COUNT_LIMIT} actions or {TOTAL_LIMIT} bytes"
            )
        if payload is not None and (order, function) not in self._payloads:
            _prepare(function)
        self._payloads = kept

    def carry_out(self, log: Log, seconds: float) -> bool:
        """Carry out all wills, lowest order first, and forget them; return whether every clean-up was done.

        A failed notice leaves nothing behind, and holds up no other notice.

        :param seconds: how long each may take; it is killed then.
        """
        wills = [(order, function, payload) for (order, function), payload in sorted(self._payloads.items())]
        self._payloads = {}
        cleanup_wills = [(order, function, payload) for order, function, payload in wills if order < FIRST_NOTICE]
        notice_wills = wills[len(cleanup_wills) :]

        # The first cleanup is the most urgent, so it is forked first. The notices prepare themselves meanwhile.
        cleanups = [_RunningWill(*will) for will in cleanup_wills[:1]]
        notices = [_RunningWill(*will, is_notice=True) for will in notice_wills]
        may_notify = all([cleanup.has_done_enough(seconds) for cleanup in cleanups]) and self._is_complete
        for will in cleanup_wills[1:]:
            cleanups.append(_RunningWill(*will))
            may_notify = cleanups[-1].has_done_enough(seconds) and may_notify

        if may_notify:
            for notice in notices:
                notice.allow()
        for notice in notices:
            if may_notify:
                notice.finish(log, seconds)
            else:
                notice.leave_out(log)
        return all([cleanup.finish(log, seconds) for cleanup in cleanups]) and self._is_complete


def _prepare(function: str) -> None:
    """Import the function's module; an import error is reported when the will is carried out."""
    try:
        importlib.import_module(function.partition(":")[0])
    except Exception, SystemExit:
        pass


class _RunningWill:
    """A will that is being carried out, by a process of its own."""

    def __init__(self, order: int, function: str, payload: bytes, *, is_notice: bool = False) -> None:
        """Start the will's process; a notice waits for `allow` before it notifies the peers."""
        self._function = function
        self._order = order
        self._began = time.monotonic()
        self._action = NOTIFY if is_notice else CLEAN_UP
        self._pid = 0
        self._problem: str | None = None  # why the will failed; "" if it worked; None while that is unknown
        self._report = b""
        self._has_ended = False
        self._received, reported = os.pipe()  # carries the will's report to the keeper
        allowed, self._allows = os.pipe()  # carries `_ALLOW` to the will
        try:
            with blocked():
                self._pid = os.fork()
                if self._pid == 0:
                    _call_and_exit(function, payload, reported, allowed if is_notice else None)
        except OSError as exc:
            self._problem = f"cannot start its process: {exc.strerror}"
        for fd in (reported, allowed):
            os.close(fd)

    def allow(self) -> None:
        """Let the will notify the peers now."""
        try:
            os.write(self._allows, _ALLOW)
        except OSError:  # the will has ended, and has reported why
            pass

    def has_done_enough(self, seconds: float) -> bool:
        """Wait up to `seconds` until a cleanup has done its essential work; return whether it has."""
        if self._problem is None and not self._read_report((_ENOUGH, _DONE), seconds):
            self._problem = self._explain(seconds)
        return self._problem is None

    def finish(self, log: Log, seconds: float) -> bool:
        """Wait up to `seconds` for the will to end, and log the result; return whether it worked."""
        if self._problem is None:
            self._problem = "" if self._read_report((_DONE, _ENOUGH + _DONE), seconds) else self._explain(seconds)
        self._end()
        took_ms = (time.monotonic() - self._began) * 1000
        if self._problem:
            log.error(
                "%s failed: %s function=%s order=%d took=%.0fms",
                self._action,
                self._problem,
                self._function,
                self._order,
                took_ms,
            )
        else:
            log.info("%s: done function=%s order=%d took=%.0fms", self._action, self._function, self._order, took_ms)
        return not self._problem

    def leave_out(self, log: Log) -> None:
        """End the will's process before it has notified the peers."""
        self._end()
        log.error(
            "%s: skipped, because the cleanup failed function=%s order=%d", self._action, self._function, self._order
        )

    def _read_report(self, words: tuple[bytes, ...], seconds: float) -> bool:
        """Read the will's report until it begins with one of `words`, or ends, or the time is over."""
        deadline = time.monotonic() + seconds
        poll = select.poll()
        poll.register(self._received, select.POLLIN)
        while not self._report.startswith(words):
            if not poll.poll(max(0, int((deadline - time.monotonic()) * 1000) + 1)):
                return False
            data = os.read(self._received, 4096)
            if not data:
                self._has_ended = True
                return False
            self._report += data
        return True

    def _explain(self, seconds: float) -> str:
        if not self._has_ended:
            return f"not done within {seconds:g} s"
        return self._report.removeprefix(_ENOUGH).decode(errors="replace") or "its process exited without a result"

    def _end(self) -> None:
        """Kill the will's process, done or not. It is reaped with the other leftover processes.

        The keeper does not wait for its end: the kernel takes tens of milliseconds to close a socket of nf_tables.
        """
        for fd in (self._received, self._allows):
            os.close(fd)
        if self._pid:
            os.kill(self._pid, signal.SIGKILL)


def _call_and_exit(function: str, payload: bytes, reported: int, allowed: int | None) -> None:
    """Run a will in the forked process, and write its progress to `reported`. A notice first waits on `allowed`."""
    try:
        end_with_parent()
        ignore()  # a will is bounded in time, and has to finish even if the daemon is stopped
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        module, _, name = function.partition(":")
        call = getattr(importlib.import_module(module), name)
        code = getattr(call, "__code__", None)
        steps = call(payload) if code is not None and code.co_flags & _IS_GENERATOR else None
        if steps is not None:
            next(steps, None)
        if allowed is not None and os.read(allowed, 1) != _ALLOW:
            os._exit(1)
        if steps is None:
            call(payload)
        else:
            os.write(reported, _ENOUGH)
            for _ in steps:
                pass
        os.write(reported, _DONE)
    except BaseException as exc:  # after any error, the copy of the keeper must not go on
        os.write(reported, f"{type(exc).__name__}: {exc}".encode(errors="replace")[:4096])
        os._exit(1)
    os._exit(0)
