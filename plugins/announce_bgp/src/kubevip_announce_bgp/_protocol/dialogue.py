"""Decides which commands to send to ExaBGP. Each command is sent only after the previous one was answered.

Route commands have priority. Sessions are added and removed by reloading the configuration, which does not affect the
other sessions. A session that needs a new connection is removed and added again. ExaBGP silently skips a reload while
it has routes to send, so each reload is verified.
"""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING

from kubevip_announce_bgp._protocol.peering import Peering

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Generator, Iterable, Mapping

    from kubevip_announce_bgp._protocol.session import Session
    from kubevip_announce_bgp._protocol.table import RouteTable

#: How often to check that an idle ExaBGP is alive, and to retry a reload that had no effect.
ASK_SECONDS = 0.25

#: No session carries multicast routes, so this command changes nothing. It fails only where the session is unknown.
_PROBE = "withdraw attributes next-hop 0.0.0.0 nlri 224.0.0.0/4"

#: The subcodes of a Cease notification (RFC 4486 3, RFC 9384). Without a Cease, a router treats the end of a connection
#: as a restart (RFC 4724 4.2).
_RESTART = 0
_SHUTDOWN = 2
_DECONFIGURED = 3
_CONFIGURATION_CHANGE = 6
_BFD_DOWN = 10


class Dialogue:
    """Generates the commands that make ExaBGP's sessions and routes match the wanted ones.

    :param configure: writes the configuration file with these sessions.
    """

    def __init__(self, table: RouteTable, configure: Callable[[Iterable[Session]], None]) -> None:
        self.peerings: dict[str, Peering] = {}
        self.asked_at: float | None = None
        """When the command was sent that ExaBGP has not answered yet."""
        self.is_starting = False
        """Whether the node may not know all its routes yet."""
        self._table = table
        self._configure = configure
        self._loaded: list[Peering] = []  # in the order in which they get their next command
        self._leaving: dict[Peering, int] = {}  # with the reason
        self._reload: Generator[str, bool, bool] | None = None
        self._reload_at = -math.inf
        self._ask_at = -math.inf
        self._was_accepted = True
        self._is_unsent = False  # ExaBGP sends routes after its answer, and before it reads the next command

    @property
    def is_settled(self) -> bool:
        """Whether ExaBGP has sent all routes."""
        return self.asked_at is None and not self._is_unsent and not any(it.changed for it in self._loaded)

    @property
    def has_sessions(self) -> bool:
        """Whether ExaBGP has any session."""
        return bool(self._loaded)

    @property
    def next_at(self) -> float:
        """The time at which `next_command` has a command, if nothing happens before."""
        return self._ask_at if self.asked_at is None else math.inf

    def set_sessions(self, sessions: Iterable[Session], former_names: Mapping[str, str] | None = None) -> None:
        """Set the wanted sessions. A session whose connection settings are unchanged stays up.

        :param former_names: the names of renamed sessions before the edit, by their new names.
        """
        before = {it.session.selector: it for it in self.peerings.values()}
        self.peerings = {}
        for session in sessions:
            peering = before.pop(session.selector, None)
            former_name = (former_names or {}).get(session.name, "")
            if peering is None or peering.session.connection != session.connection:
                if peering in self._loaded:
                    is_graceful = peering.session.restart_seconds and session.restart_seconds
                    self._leaving[peering] = _RESTART if is_graceful else _CONFIGURATION_CHANGE
                peering = Peering(session)
            elif peering.is_up and (peering.session, peering.former_name) != (session, former_name):
                peering.changed.update(dict.fromkeys(self._table.prefixes))
            peering.session = session
            peering.former_name = former_name
            self.peerings[session.name] = peering
        self._leaving.update((it, _DECONFIGURED) for it in before.values() if it in self._loaded)

    def reconnect(self, name: str) -> None:
        """End a session's connection, or its attempt at one, and connect again at once."""
        if self.peerings[name] in self._loaded:
            self._leaving[self.peerings[name]] = _BFD_DOWN

    def retain(self, prefixes: Collection[str]) -> None:
        """Do not withdraw these prefixes from the routers that keep routes during a graceful restart."""
        for peering in self._loaded:
            if peering.is_up and peering.session.restart_seconds:
                peering.retained = prefixes

    def shut_down(self) -> None:
        """End all sessions. A router drops the routes at once, unless it is to retain some."""
        self.peerings = {}
        self._leaving = {it: _RESTART if it.retained else _SHUTDOWN for it in self._loaded}

    def note_changes(self, prefixes: Collection[str]) -> None:
        """Mark these prefixes, so that each session compares its routes with the table."""
        for peering in self._loaded:
            if peering.is_up:
                peering.changed.update(dict.fromkeys(prefixes))

    def apply_line(self, line: str) -> None:
        """Apply one line of ExaBGP: an answer or an event."""
        if line in ("done", "error"):
            self.asked_at = None
            self._was_accepted = line == "done"
        elif line.startswith("{"):
            report = json.loads(line.replace('"peer": None', '"peer": null'))  # ExaBGP prints None for "any AS"
            event = report.get("neighbor", {})
            ends = event.get("address", {})
            for peering in self._loaded:
                if (peering.session.source, peering.session.address) == (ends.get("local"), ends.get("peer")):
                    peering.apply_event(report["type"], event, self._table)

    def next_command(self, now: float) -> str:
        """Return the command to send now; "" for none."""
        if self.asked_at is not None:
            return ""
        was_unsent = self._is_unsent
        self._is_unsent = False
        command = self._continue_reloading(now) or self._send_routes() or self._begin_reloading(now)
        if not command and (was_unsent or now >= self._ask_at):
            command = "# alive"
        if command:
            self.asked_at = now
            self._ask_at = now + ASK_SECONDS
        return command

    def _send_routes(self) -> str:
        for peering in self._loaded:
            if command := peering.next_command(self._table) or peering.next_end_of_rib(is_starting=self.is_starting):
                self._loaded.remove(peering)
                self._loaded.append(peering)
                self._is_unsent = True
                return command
        return ""

    def _begin_reloading(self, now: float) -> str:
        if now < self._reload_at:
            return ""
        if self._leaving:
            self._reload = self._remove(dict(self._leaving))
        elif missing := [it for it in self.peerings.values() if it not in self._loaded]:
            self._reload = self._add(missing[0])  # one at a time, so that a session which ExaBGP refuses fails alone
        return "" if self._reload is None else next(self._reload)

    def _continue_reloading(self, now: float) -> str:
        try:
            return "" if self._reload is None else self._reload.send(self._was_accepted)
        except StopIteration as end:
            self._reload = None
            self._reload_at = now if end.value else now + ASK_SECONDS
            return ""

    def _remove(self, leaving: Mapping[Peering, int]) -> Generator[str, bool, bool]:
        """Yield the commands that remove sessions, and receive whether each was accepted. Return True on success."""
        for peering, reason in leaving.items():
            if peering.is_up and reason != _RESTART:
                yield f"{peering.session.selector} teardown {reason}"  # takes effect with the reload: see `adapters.py`
        self._configure(it.session for it in self._loaded if it not in leaving)
        yield "reload"
        if (yield f"{next(iter(leaving)).session.selector} {_PROBE}"):
            return False
        for peering in leaving:
            peering.go_down()
            peering.is_restarting = False
            self._loaded.remove(peering)
            del self._leaving[peering]
        return True

    def _add(self, peering: Peering) -> Generator[str, bool, bool]:
        """Yield the commands that add a session, as `_remove` does."""
        self._loaded.append(peering)  # its first events come before the answer
        self._configure(it.session for it in self._loaded)
        yield "reload"
        if (yield f"{peering.session.selector} {_PROBE}"):
            return True
        self._loaded.remove(peering)
        self._leaving.pop(peering, None)
        peering.problem = "ExaBGP has not taken its settings yet"
        name = peering.session.name
        if self.peerings.get(name) is peering:
            self.peerings[name] = self.peerings.pop(name)  # the others are tried first
        return False
