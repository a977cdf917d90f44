"""The worker process for BGP: tells ExaBGP which routes to announce, expires the routes, and runs BFD.

Three processes cooperate:

    kubevip's control process  --JSON on a Unix socket-->  this worker  --text on stdin and stdout-->  ExaBGP

ExaBGP, the BGP daemon, starts this worker as its "API process". The control process sends messages ("orders") such as
{"do": "ping"}; `_protocol/table.py` lists those for routes. Each route has a deadline, so the worker withdraws the
route even if the control process hangs.

The processes watch each other. The worker kills ExaBGP if ExaBGP stops answering, because the routers would keep its
routes as long as BFD continues. The worker also kills ExaBGP when the control process is gone. The kernel kills the
worker when ExaBGP dies.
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
from kubevip_announce_bgp._worker.bfd_sockets import BfdPaths
from kubevip_announce_bgp._worker.confinement import die_with_parent
from kubevip_announce_bgp._worker.devices import NeighbourLinks
from kubevip_announce_bgp._worker.link import GOODBYE_SECONDS, connect

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip_announce_bgp._protocol.session import Session

#: ExaBGP's configuration, in the current directory, which only its owner may enter: the file has passwords.
FILE_NAME = "exabgp.conf"
_FROM_EXABGP = 0
_TO_EXABGP = 1


def configure(sessions: Iterable[Session]) -> None:
    """Replace ExaBGP's configuration file, which ExaBGP reads at its start and at each reload."""
    with open(FILE_NAME, "w") as file:
        file.write(write_configuration(sys.executable, sessions))


class Speaker:
    """Moves data between the control process, ExaBGP and the sockets of BFD."""

    def __init__(self) -> None:
        self._link = connect()  # the connection to the control process
        self._table = RouteTable()
        self._bfd_paths = BfdPaths(SystemRandom())
        self._dialogue = Dialogue(self._table, configure)
        self._neighbour_links = NeighbourLinks()
        self._sessions: list[Session] = []
        self._former_names: Mapping[str, str] = {}
        self._stop_at = math.inf  # the deadline for exiting, once "stop" has arrived
        self._watchdog_seconds = math.inf
        self._unread = b""  # an incomplete line from ExaBGP
        self._awake_since = time.monotonic()
        self._sync_number: int | None = None  # of the "sync" message that awaits its reply
        self._reported: object = None  # the session states in the last report
        self._was_pinged = False

    def run(self) -> None:
        """Run until the BGP and BFD sessions have been shut down after the "stop" message.

        :raises EOFError: when the control process or ExaBGP is gone.
        :raises TimeoutError: when ExaBGP does not answer.
        """
        try:
            while not self._is_done():
                self._read(self._wait())
                self._act(time.monotonic())
        finally:
            self._bfd_paths.set_sessions((), time.monotonic())
            self._bfd_paths.step(time.monotonic())

    def _is_done(self) -> bool:
        has_work = self._dialogue.has_sessions or self._bfd_paths.receivers
        return time.monotonic() >= self._stop_at or (self._stop_at < math.inf and not has_work)

    def _wait(self) -> list[Any]:  # Any: sockets and a descriptor
        """Sleep until there is input or a timer is due, and return the readable descriptors."""
        now = time.monotonic()
        due = min(self._table.next_expiry, self._dialogue.next_at, self._bfd_paths.next_at, self._stop_at)
        readers: list[Any] = [_FROM_EXABGP, *self._bfd_paths.receivers]
        if self._stop_at == math.inf:  # the link closes after that order
            readers.append(self._link.socket)
        writers = [self._link.socket] if self._link.unsent else []
        ready, writable, _ = select.select(readers, writers, [], min(max(due - now, 0), ASK_SECONDS))
        if writable:
            self._link.flush()
        if time.monotonic() > now + 2 * ASK_SECONDS:  # this process was held up, and perhaps ExaBGP with it
            self._awake_since = time.monotonic()
        return ready

    def _read(self, ready: list[Any]) -> None:
        now = time.monotonic()
        for receiver in self._bfd_paths.receivers.intersection(ready):
            self._bfd_paths.receive(receiver, now)
        if _FROM_EXABGP in ready:
            data = os.read(_FROM_EXABGP, 1 << 16)
            if not data:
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
                self._was_pinged = True
            case "sync":
                self._sync_number = order["number"]
            case "configure":
                self._sessions = [read_session(it) for it in order["sessions"]]
                self._watchdog_seconds = order["watchdog_seconds"]
                self._former_names = order.get("former_names", {})
                self._dialogue.is_starting = order.get("is_starting", False)
                self._bfd_paths.set_sessions(self._sessions, now)
                self._load_sessions()
                self._table.apply_order(order, now)
            case "retain":
                self._dialogue.retain(self._table.find_prefixes(order["tenures"]))
            case "stop":
                self._sessions = []
                self._stop_at = now + GOODBYE_SECONDS
                self._bfd_paths.set_sessions((), now)
                self._dialogue.shut_down()
            case _:
                self._table.apply_order(order, now)

    def _act(self, now: float) -> None:
        """Do everything that is due after new input or a timer."""
        if self._bfd_paths.step(now):
            self._load_sessions()
        self._follow_bfd()
        self._follow_links(now)
        self._dialogue.note_changes(self._table.take_changes(now))
        if command := self._dialogue.next_command(now):
            os.write(_TO_EXABGP, command.encode() + b"\n")  # one command at a time always fits into the pipe
        if self._sync_number is not None and self._dialogue.is_settled:
            self._link.send({"synced": self._sync_number})
            self._sync_number = None
        self._report_status()
        self._check_watchdog(now)

    def _report_status(self) -> None:
        """Send the control process the state of all sessions, after a change or a ping."""
        states = [(name, it.families, it.is_up, it.problem) for name, it in self._dialogue.session_states.items()]
        if self._was_pinged or states != self._reported:
            self._was_pinged = False
            self._reported = states
            self._link.send({"status": {it.name: self._describe(it) for it in self._sessions}})

    def _check_watchdog(self, now: float) -> None:
        """Raise TimeoutError if ExaBGP's answer is overdue. Time during which this process was paused is excluded."""
        asked_at = self._dialogue.asked_at
        if asked_at is not None and now > max(asked_at, self._awake_since) + self._watchdog_seconds:
            raise TimeoutError(f"ExaBGP has not answered for {self._watchdog_seconds:g} s")

    def _load_sessions(self) -> None:
        """Give ExaBGP the sessions. One whose BFD has no sockets waits for them, unless it is up already."""
        up = {it.session.selector for it in self._dialogue.session_states.values() if it.is_up}
        usable = (it for it in self._sessions if it.name not in self._bfd_paths.refused or it.selector in up)
        self._dialogue.set_sessions(usable, self._former_names)

    def _follow_bfd(self) -> None:
        """End a session whose path has failed (RFC 5882 10.2); connect at once when the path is back."""
        for name, path in self._bfd_paths.by_name.items():
            state = self._dialogue.session_states[name]
            has_failed, is_back = path.take_change()
            if has_failed and state.is_up:
                state.problem = "BFD found the path to the router broken"
                self._dialogue.reconnect(name)
            elif is_back and not state.is_connected:
                self._dialogue.reconnect(name)

    def _follow_links(self, now: float) -> None:
        """End a session with a neighbour at once when their link has lost its carrier, as the router does."""
        established = {name: it.session for name, it in self._dialogue.session_states.items() if it.is_up}
        for name in self._neighbour_links.find_dead(established, now):
            self._dialogue.session_states[name].problem = "the link to the router has no carrier"
            self._dialogue.reconnect(name)

    def _describe(self, session: Session) -> dict[str, object]:
        state = self._dialogue.session_states.get(session.name)
        if state is None:
            return {"problem": self._bfd_paths.refused[session.name]}
        path = self._bfd_paths.by_name.get(session.name)
        return {
            "is_up": state.is_up,
            "is_restarting": state.is_restarting and not state.is_up,
            "families": state.families,
            "problem": self._bfd_paths.refused.get(session.name) or state.problem,
            "routes_sent": state.routes_sent,
            "is_bfd_up": path is not None and path.bfd.state is State.UP,
        }


def main() -> None:
    """Run the worker; ExaBGP ends with it, so that the routers drop all routes at once."""
    exabgp = os.getppid()
    die_with_parent()
    try:
        Speaker().run()
    except EOFError, BrokenPipeError:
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
