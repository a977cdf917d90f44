"""The dialogue with ExaBGP: one command at a time, the next one after its answer.

Routes come first. Sessions are added and removed by a reload of the configuration, which leaves the others alone; a
session that needs another connection is removed and added. ExaBGP skips a reload in silence while it has routes to
send, so each is verified.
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

#: An idle ExaBGP is asked this often whether it lives; a reload that had no effect is repeated after as long.
ASK_SECONDS = 0.25

#: No session carries multicast routes, so this command changes nothing. It fails only where the session is unknown.
_PROBE = "withdraw attributes next-hop 0.0.0.0 nlri 224.0.0.0/4"

#: The reasons in a Cease (RFC 4486 3, RFC 9384). Without one a router takes the end for a restart (RFC 4724 4.2).
_RESTART, _SHUTDOWN, _DECONFIGURED, _CONFIGURATION_CHANGE, _BFD_DOWN = 0, 2, 3, 6, 10


class Dialogue:
    """Brings ExaBGP to the wanted sessions and routes.

    :param configure: writes the configuration file with these sessions.
    """

    def __init__(self, table: RouteTable, configure: Callable[[Iterable[Session]], None]) -> None:
        self.peerings: dict[str, Peering] = {}
        self.asked_at: float | None = None
        """When the command was sent that ExaBGP has not answered yet."""
        self.is_starting = False
        """Whether the node may not know all its routes yet."""
        self._table, self._configure = table, configure
        self._loaded: list[Peering] = []  # in the order in which they get their next command
        self._leaving: dict[Peering, int] = {}  # with the reason
        self._reload: Generator[str, bool, bool] | None = None
        self._reload_at = self._ask_at = -math.inf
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
        """Set the wanted sessions; one whose connection is the same goes on.

        :param former_names: the names of renamed sessions before the edit, by their new names.
        """
        before = {it.session.selector: it for it in self.peerings.values()}
        self.peerings = {}
        for session in sessions:
            peering, former_name = before.pop(session.selector, None), (former_names or {}).get(session.name, "")
            if peering is None or peering.session.connection != session.connection:
                if peering in self._loaded:
                    is_graceful = peering.session.restart_seconds and session.restart_seconds
                    self._leaving[peering] = _RESTART if is_graceful else _CONFIGURATION_CHANGE
                peering = Peering(session)
            elif peering.is_up and (peering.session, peering.former_name) != (session, former_name):
                peering.changed.update(dict.fromkeys(self._table.prefixes))
            peering.session, peering.former_name, self.peerings[session.name] = session, former_name, peering
        self._leaving.update((it, _DECONFIGURED) for it in before.values() if it in self._loaded)

    def reconnect(self, name: str) -> None:
        """End a session's connection, or its attempt at one, and connect anew at once."""
        if self.peerings[name] in self._loaded:
            self._leaving[self.peerings[name]] = _BFD_DOWN

    def retain(self, prefixes: Collection[str]) -> None:
        """Leave the routes to these prefixes as they are, with the routers that keep them during a restart."""
        for peering in self._loaded:
            if peering.is_up and peering.session.restart_seconds:
                peering.retained = prefixes

    def shut_down(self) -> None:
        """End all sessions. A router drops the routes at once, unless it is to retain some."""
        self.peerings = {}
        self._leaving = {it: _RESTART if it.retained else _SHUTDOWN for it in self._loaded}

    def note_changes(self, prefixes: Collection[str]) -> None:
        """Mark these prefixes, so that each peering compares its routes with the table."""
        for peering in self._loaded:
            if peering.is_up:
                peering.changed.update(dict.fromkeys(prefixes))

    def apply_line(self, line: str) -> None:
        """Apply one line of ExaBGP: an answer or an event."""
        if line in ("done", "error"):
            self.asked_at, self._was_accepted = None, line == "done"
        elif line.startswith("{"):
            said = json.loads(line.replace('"peer": None', '"peer": null'))  # ExaBGP's word for any AS is no JSON
            event = said.get("neighbor", {})
            ends = event.get("address", {})
            for peering in self._loaded:
                if (peering.session.source, peering.session.address) == (ends.get("local"), ends.get("peer")):
                    peering.apply_event(said["type"], event, self._table)

    def next_command(self, now: float) -> str:
        """Return the command to send now; "" for none."""
        if self.asked_at is not None:
            return ""
        was_unsent, self._is_unsent = self._is_unsent, False
        command = self._go_on_reloading(now) or self._send_routes() or self._begin_reloading(now)
        if not command and (was_unsent or now >= self._ask_at):
            command = "# alive"
        if command:
            self.asked_at, self._ask_at = now, now + ASK_SECONDS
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

    def _go_on_reloading(self, now: float) -> str:
        try:
            return "" if self._reload is None else self._reload.send(self._was_accepted)
        except StopIteration as end:
            self._reload, self._reload_at = None, now if end.value else now + ASK_SECONDS
            return ""

    def _remove(self, leaving: Mapping[Peering, int]) -> Generator[str, bool, bool]:
        """Yield the commands that remove sessions, each receiving whether it was accepted; return whether they went."""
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
        if self.peerings.get(name := peering.session.name) is peering:
            self.peerings[name] = self.peerings.pop(name)  # the others are tried first
        return False
