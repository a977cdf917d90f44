"""The log of the keeper.

The lines have the same format as the daemon's own. The keeper does not use the module `logging`, which would cost
megabytes of memory. Writing never blocks, because the keeper must clean up after a crash even if nobody reads its log.
"""

from __future__ import annotations

import json
import os
import stat
import time

from kubevip_keeper._state.place import option

TYPE_CHECKING = False  # the module typing is not worth its memory here
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: syslog(3)
PRIORITIES = {"debug": 7, "info": 6, "warning": 4, "error": 3, "critical": 2}
STDERR = 2
_LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40}


class Log:
    """Writes lines to a descriptor, stderr by default; never raises, never waits.

    Lines for which there is no room are counted, and their number precedes the next line that fits.
    """

    def __init__(
        self, *, is_json: bool = False, has_priorities: bool = False, level: str = "info", fd: int = STDERR
    ) -> None:
        self._is_json = is_json
        self._has_priorities = has_priorities
        self._outlet = Outlet(fd)
        self._lost = 0
        self._threshold = _LEVELS.get(level.lower(), _LEVELS["info"])

    @classmethod
    def from_command_line(cls, arguments: Sequence[str], environment: Mapping[str, str]) -> Log:
        """Return the log that `--log-format`, `--log-level`, their variables and the journal ask for."""
        form = option(arguments, "--log-format") or environment.get("KUBEVIP_LOG_FORMAT") or "text"
        level = option(arguments, "--log-level") or environment.get("KUBEVIP_LOG_LEVEL") or "info"
        return cls(is_json=form == "json", has_priorities=is_journal(environment), level=level)

    def info(self, message: str, *args: object) -> None:
        """Log a change of state."""
        self._write("info", message, args)

    def warning(self, message: str, *args: object) -> None:
        """Log a fault that the keeper has dealt with."""
        self._write("warning", message, args)

    def error(self, message: str, *args: object) -> None:
        """Log a fault that needs a person."""
        self._write("error", message, args)

    def _write(self, level: str, message: str, args: tuple[object, ...]) -> None:
        if _LEVELS[level] < self._threshold:
            return
        if self._lost and self._outlet.write(
            self._line("warning", f"{self._lost} log lines were dropped, because the log's reader was too slow")
        ):
            self._lost = 0
        text = (message % args if args else message).replace("\n", "\\n")
        if self._lost or not self._outlet.write(self._line(level, text)):
            self._lost += 1

    def _line(self, level: str, text: str) -> bytes:
        stamp = time_stamp(time.clock_gettime_ns(time.CLOCK_REALTIME) // 1_000_000)
        if self._is_json:
            line = json.dumps({"time": stamp, "level": level.upper(), "part": "keeper", "message": text})
        else:
            prefix = f"<{PRIORITIES[level]}>" if self._has_priorities else ""
            line = f"{prefix}{stamp} {level.upper()} keeper {text}"
        return line.encode(errors="backslashreplace") + b"\n"


class Outlet:
    """Writes to a pipe, the journal's socket, a terminal or a file, without waiting for the reader.

    A pipe or terminal is opened once more, because the mode of a descriptor is shared with all processes that inherited
    it. Where that is refused, each write polls for room first; it waits only if another process takes that room.
    """

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._rest = b""  # the unwritten end of the last line
        try:
            mode = os.fstat(fd).st_mode
        except OSError:  # closed: each write will say so
            mode = 0
        self._is_socket = stat.S_ISSOCK(mode)
        self._is_own = False
        if stat.S_ISFIFO(mode) or stat.S_ISCHR(mode):
            try:
                self._fd = os.open(f"/proc/self/fd/{fd}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
                self._is_own = True
            except OSError:
                pass

    def write(self, line: bytes) -> bool:
        """Write a line; return False if none of it fitted. A partly written line is finished by the next call."""
        self._rest = self._rest[self._send(self._rest) :] if self._rest else b""
        if self._rest:
            return False
        sent = self._send(line)
        self._rest = line[sent:] if sent else b""
        return sent > 0

    def _send(self, data: bytes) -> int:
        """Return the number of bytes written; all of them where the reader is gone for good."""
        try:
            if self._is_socket:
                import _socket  # the C part of the module socket, which needs less memory

                peer = _socket.socket(fileno=self._fd)
                try:
                    return peer.send(data, _socket.MSG_DONTWAIT)
                finally:
                    peer.detach()
            return os.write(self._fd, data) if self._is_own or self._has_room() else 0
        except BlockingIOError:
            return 0
        except OSError:  # a closed terminal or a full disk must not end the keeper
            return len(data)

    def _has_room(self) -> bool:
        import select

        poll = select.poll()
        poll.register(self._fd, select.POLLOUT)
        return bool(poll.poll(0))


def time_stamp(milliseconds: int) -> str:
    """Format milliseconds since 1970 as the time stamp of a log line."""
    seconds, rest = divmod(milliseconds, 1000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{rest:03d}Z"


def is_journal(environment: Mapping[str, str]) -> bool:
    """Whether stderr is the journal itself, and not a file that inherited its variable (systemd.exec(5))."""
    try:
        status = os.fstat(STDERR)
    except OSError:
        return False
    return environment.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"
