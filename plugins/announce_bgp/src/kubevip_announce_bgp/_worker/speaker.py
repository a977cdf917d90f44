"""The worker of the announcer "bgp": ExaBGP's API process. It keeps the deadlines of the routes, and speaks BFD.

The processes watch one another. The worker kills an ExaBGP that does not answer, because that would keep its routes
while BFD goes on; it kills it, too, when the control process is gone. The kernel kills the worker with ExaBGP.
"""

from __future__ import annotations

import math
import os
import select
import signal
import sys
import time
from contextlib import suppress
from random import SystemRandom
from typing import TYPE_CHECKING, Any

from kubevip_announce_bgp._protocol.bfd import State
from kubevip_announce_bgp._protocol.dialogue import ASK_SECONDS, Dialogue
from kubevip_announce_bgp._protocol.session import read_session, write_configuration
from kubevip_announce_bgp._protocol.table import RouteTable
from kubevip_announce_bgp._worker.bfd_sockets import BfdPath, receive_packets
from kubevip_announce_bgp._worker.confinement import die_with_parent
from kubevip_announce_bgp._worker.link import connect

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip_announce_bgp._protocol.session import Session

#: ExaBGP's configuration, in the current directory, which only its owner may enter: the file has passwords.
FILE_NAME = "exabgp.conf"
_FROM_EXABGP, _TO_EXABGP = 0, 1

#: A port of BFD that is taken is tried again after this long.
_RETRY_SECONDS = 2.0


def configure(sessions: Iterable[Session]) -> None:
    """Replace ExaBGP's configuration file, which ExaBGP reads at its start and at each reload."""
    with open(FILE_NAME, "w", encoding="utf-8") as file:
        file.write(write_configuration(sys.executable, sessions))


class Speaker:
    """Moves data between the control process, ExaBGP and the sockets of BFD."""

    def __init__(self) -> None:
        self._link, self._table, self._rng = connect(), RouteTable(), SystemRandom()
        self._dialogue = Dialogue(self._table, configure)
        self._sessions: list[Session] = []
        self._paths: list[BfdPath] = []
        self._bfd_seen: dict[BfdPath, tuple[State, int]] = {}
        self._refused: dict[str, str] = {}  # why a session's BFD has no sockets
        self._retry_at = self._watchdog_seconds = math.inf
        self._unread, self._awake_since = b"", time.monotonic()
        self._sync: int | None = None
        self._reported: object = None
        self._is_asked = False

    def run(self) -> None:
        """Work until the control process or ExaBGP is gone.

        :raises EOFError: when one of them is gone.
        :raises TimeoutError: when ExaBGP does not answer.
        """
        try:
            while True:
                self._read(self._wait())
                self._act(time.monotonic())
        finally:
            while self._paths:
                self._paths.pop().close(self._paths)

    def _wait(self) -> list[Any]:  # Any: sockets and a descriptor
        now = time.monotonic()
        due = min(self._table.next_expiry, self._dialogue.next_at, *(it.bfd.next_at for it in self._paths), math.inf)
        readers: list[Any] = [self._link.socket, _FROM_EXABGP, *{it.receiver for it in self._paths}]
        writers = [self._link.socket] if self._link.unsent else []
        ready, writable, _ = select.select(readers, writers, [], min(max(due - now, 0), ASK_SECONDS))
        if writable:
            self._link.flush()
        if time.monotonic() > now + 2 * ASK_SECONDS:  # this process was held up, and perhaps ExaBGP with it
            self._awake_since = time.monotonic()
        return ready

    def _read(self, ready: list[Any]) -> None:
        now = time.monotonic()
        for receiver in {it.receiver for it in self._paths}.intersection(ready):
            receive_packets(receiver, self._paths, now)
        if _FROM_EXABGP in ready:
            if not (data := os.read(_FROM_EXABGP, 1 << 16)):
                raise EOFError
            *lines, self._unread = (self._unread + data).split(b"\n")
            for line in lines:
                self._dialogue.apply_line(line.decode(errors="replace"))
        if self._link.socket in ready:
            for order in self._link.receive():
                self._apply_order(order, now)

    def _apply_order(self, order: Mapping[str, Any], now: float) -> None:
        match order["do"]:
            case "ping":
                self._is_asked = True
            case "sync":
                self._sync = order["number"]
            case "configure":
                self._sessions = [read_session(it) for it in order["sessions"]]
                self._watchdog_seconds, self._retry_at = order["watchdog_seconds"], now
                self._table.apply_order(order, now)
            case _:
                self._table.apply_order(order, now)

    def _act(self, now: float) -> None:
        if now >= self._retry_at:
            self._open_sessions(now)
        for path in self._paths:
            path.step(now)
            self._follow_bfd(path)
        self._dialogue.note_changes(self._table.take_changes(now))
        if command := self._dialogue.next_command(now):
            os.write(_TO_EXABGP, command.encode() + b"\n")  # one command at a time always fits into the pipe
        if self._sync is not None and self._dialogue.is_settled:
            self._link.send({"synced": self._sync})
            self._sync = None
        states = [(name, it.families, it.is_up, it.problem) for name, it in self._dialogue.peerings.items()]
        if self._is_asked or states != self._reported:
            self._is_asked, self._reported = False, states
            self._link.send({"status": {it.name: self._describe(it) for it in self._sessions}})
        asked_at = self._dialogue.asked_at
        if asked_at is not None and now > max(asked_at, self._awake_since) + self._watchdog_seconds:
            raise TimeoutError(f"ExaBGP has not answered for {self._watchdog_seconds:g} s")

    def _open_sessions(self, now: float) -> None:
        """Open and close the sockets of BFD, and give ExaBGP every session that has the sockets that it needs."""
        for path in [it for it in self._paths if it.session not in self._sessions]:
            self._paths.remove(path)
            self._bfd_seen.pop(path, None)
            path.close(self._paths)
        self._refused = {}
        for session in self._sessions:
            if session.bfd is not None and all(it.session != session for it in self._paths):
                try:
                    self._paths.append(BfdPath(session, session.bfd, self._paths, self._rng))
                except OSError as error:
                    self._refused[session.name] = (
                        f"BFD cannot use its UDP port on {session.source}: {error.strerror}; stop the other BFD "
                        "daemon, or leave out bfd"
                    )
        self._dialogue.set_sessions(it for it in self._sessions if it.name not in self._refused)
        self._retry_at = now + _RETRY_SECONDS if self._refused else math.inf

    def _follow_bfd(self, path: BfdPath) -> None:
        """End a session whose path has failed (RFC 5882 10.2); connect at once when the path is back."""
        state, failures = self._bfd_seen.get(path, (State.DOWN, 0))
        self._bfd_seen[path] = path.bfd.state, path.bfd.failures
        name = path.session.name
        peering = self._dialogue.peerings[name]
        if path.bfd.failures > failures and peering.is_up:
            peering.problem = "BFD found the path to the router broken"
            self._dialogue.reconnect(name)
        elif path.bfd.state is State.UP and state is not State.UP and failures and not peering.is_connected:
            self._dialogue.reconnect(name)

    def _describe(self, session: Session) -> dict[str, object]:
        if (peering := self._dialogue.peerings.get(session.name)) is None:
            return {"problem": self._refused[session.name]}
        bfd = next((it.bfd for it in self._paths if it.session == session), None)
        return {
            "is_up": peering.is_up,
            "families": peering.families,
            "problem": peering.problem,
            "routes_sent": peering.routes_sent,
            "is_bfd_up": bfd is not None and bfd.state is State.UP,
        }


def main() -> None:
    """Run the worker; ExaBGP ends with it, so that the routers drop all routes at once."""
    exabgp = os.getppid()
    die_with_parent()
    try:
        Speaker().run()
    except (EOFError, BrokenPipeError):
        pass
    except TimeoutError as error:
        sys.stderr.write(f"kubevip: announcer bgp: {error}, and is killed\n")
    except Exception as error:  # printed now: this process dies with ExaBGP
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        if os.getppid() == exabgp:
            with suppress(ProcessLookupError):
                os.kill(exabgp, signal.SIGKILL)


if __name__ == "__main__":
    main()
