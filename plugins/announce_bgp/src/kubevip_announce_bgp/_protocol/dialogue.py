"""Decides which commands to send to ExaBGP, the BGP daemon, so that it has the wanted sessions and routes. No I/O.

The worker process (`_worker/speaker.py`) writes the result of `next_command` to ExaBGP, and passes every line from
ExaBGP to `apply_line`. ExaBGP answers each command with "done" or "error". Only then is the next command sent.

Route commands have priority. Sessions are added and removed by reloading the configuration, which does not affect the
other sessions. A session that needs a new connection is removed and added again. ExaBGP silently skips a reload while
it has routes to send, so each reload is verified. For example, adding a session takes three steps:

1. Write the configuration file with the new session.
2. Send "reload".
3. Send a harmless command for that session. "done" proves that ExaBGP knows the session; after "error", retry later.
"""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING

from kubevip_announce_bgp._protocol.session_state import SessionState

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
        self.session_states: dict[str, SessionState] = {}
        """The wanted sessions, by the peer's name."""
        self.asked_at: float | None = None
        """When the command was sent that ExaBGP has not answered yet."""
        self.is_starting = False
        """Whether the node may not know all its routes yet."""
        self._table = table
        self._configure = configure
        self._loaded: list[SessionState] = []  # the sessions in ExaBGP, in the order of their next command
        self._to_remove: dict[SessionState, int] = {}  # each with the subcode of its Cease notification
        self._reload: Generator[str, bool, bool] | None = None  # the running `_add` or `_remove`
        self._reload_at = -math.inf  # the earliest time for the next reload
        self._next_ping_at = -math.inf
        self._was_accepted = True  # whether the last answer was "done"
        # ExaBGP sends routes after its answer, and before it reads the next command. So only the answer to a further
        # command proves that the routes are out.
        self._may_have_unsent_routes = False

    @property
    def is_settled(self) -> bool:
        """Whether ExaBGP has sent all routes."""
        return self.asked_at is None and not self._may_have_unsent_routes and not any(it.changed for it in self._loaded)

    @property
    def has_sessions(self) -> bool:
        """Whether ExaBGP has any session."""
        return bool(self._loaded)

    @property
    def next_at(self) -> float:
        """The time at which `next_command` has a command, if nothing happens before."""
        return self._next_ping_at if self.asked_at is None else math.inf

    def set_sessions(self, sessions: Iterable[Session], former_names: Mapping[str, str] | None = None) -> None:
        """Set the wanted sessions. A session whose connection settings are unchanged stays up.

        :param former_names: the names of renamed sessions before the edit, by their new names.
        """
        before = {it.session.selector: it for it in self.session_states.values()}
        self.session_states = {}
        for session in sessions:
            state = before.pop(session.selector, None)
            former_name = (former_names or {}).get(session.name, "")
            if state is None or state.session.connection != session.connection:
                if state in self._loaded:
                    is_graceful = state.session.restart_seconds and session.restart_seconds
                    self._to_remove[state] = _RESTART if is_graceful else _CONFIGURATION_CHANGE
                state = SessionState(session)
            elif state.is_up and (state.session, state.former_name) != (session, former_name):
                state.changed.update(dict.fromkeys(self._table.prefixes))
            state.session = session
            state.former_name = former_name
            self.session_states[session.name] = state
        self._to_remove.update((it, _DECONFIGURED) for it in before.values() if it in self._loaded)

    def reconnect(self, name: str) -> None:
        """End a session's connection, or its attempt at one, and connect again at once."""
        if self.session_states[name] in self._loaded:
            self._to_remove[self.session_states[name]] = _BFD_DOWN

    def retain(self, prefixes: Collection[str]) -> None:
        """Do not withdraw these prefixes from the routers that keep routes during a graceful restart."""
        for state in self._loaded:
            if state.is_up and state.session.restart_seconds:
                state.retained = prefixes

    def shut_down(self) -> None:
        """End all sessions. A router drops the routes at once, unless it is to retain some."""
        self.session_states = {}
        self._to_remove = {it: _RESTART if it.retained else _SHUTDOWN for it in self._loaded}

    def note_changes(self, prefixes: Collection[str]) -> None:
        """Mark these prefixes, so that each session compares its routes with the table."""
        for state in self._loaded:
            if state.is_up:
                state.changed.update(dict.fromkeys(prefixes))

    def apply_line(self, line: str) -> None:
        """Apply one line of ExaBGP: an answer or an event."""
        if line in ("done", "error"):
            self.asked_at = None
            self._was_accepted = line == "done"
        elif line.startswith("{"):
            report = json.loads(line.replace('"peer": None', '"peer": null'))  # ExaBGP prints None for "any AS"
            event = report.get("neighbor", {})
            addresses = event.get("address", {})
            for state in self._loaded:
                if (state.session.source, state.session.address) == (addresses.get("local"), addresses.get("peer")):
                    state.apply_event(report["type"], event, self._table)

    def next_command(self, now: float) -> str:
        """Return the command to send now; "" for none."""
        if self.asked_at is not None:
            return ""
        had_unsent_routes = self._may_have_unsent_routes
        self._may_have_unsent_routes = False
        command = self._continue_reloading(now) or self._next_route_command() or self._begin_reloading(now)
        if not command and (had_unsent_routes or now >= self._next_ping_at):
            command = "# alive"
        if command:
            self.asked_at = now
            self._next_ping_at = now + ASK_SECONDS
        return command

    def _next_route_command(self) -> str:
        """Return the next command that updates a router; "" for none. The sessions take turns."""
        for state in self._loaded:
            if command := state.next_command(self._table) or state.next_end_of_rib(is_starting=self.is_starting):
                self._loaded.remove(state)
                self._loaded.append(state)
                self._may_have_unsent_routes = True
                return command
        return ""

    def _begin_reloading(self, now: float) -> str:
        """Start removing or adding sessions if that is needed, and return the first command; "" for none."""
        if now < self._reload_at:
            return ""
        if self._to_remove:
            self._reload = self._remove(dict(self._to_remove))
        elif missing := [it for it in self.session_states.values() if it not in self._loaded]:
            self._reload = self._add(missing[0])  # one at a time, so that a session which ExaBGP refuses fails alone
        return "" if self._reload is None else next(self._reload)

    def _continue_reloading(self, now: float) -> str:
        """Pass ExaBGP's last answer to the running reload, and return its next command; "" for none."""
        try:
            return "" if self._reload is None else self._reload.send(self._was_accepted)
        except StopIteration as end:
            self._reload = None
            self._reload_at = now if end.value else now + ASK_SECONDS
            return ""

    def _remove(self, leaving: Mapping[SessionState, int]) -> Generator[str, bool, bool]:
        """Yield the commands that remove sessions, and receive whether each was accepted. Return True on success."""
        for state, reason in leaving.items():
            if state.is_up and reason != _RESTART:
                yield f"{state.session.selector} teardown {reason}"  # takes effect with the reload: see `adapters.py`
        self._configure(it.session for it in self._loaded if it not in leaving)
        yield "reload"
        removed = next(iter(leaving))
        is_still_known = yield f"{removed.session.selector} {_PROBE}"
        if is_still_known:
            return False
        for state in leaving:
            state.go_down()
            state.is_restarting = False
            self._loaded.remove(state)
            del self._to_remove[state]
        return True

    def _add(self, state: SessionState) -> Generator[str, bool, bool]:
        """Yield the commands that add a session, as `_remove` does."""
        self._loaded.append(state)  # its first events come before the answer
        self._configure(it.session for it in self._loaded)
        yield "reload"
        is_known = yield f"{state.session.selector} {_PROBE}"
        if is_known:
            return True
        self._loaded.remove(state)
        self._to_remove.pop(state, None)
        state.problem = "ExaBGP has not loaded its settings yet"
        name = state.session.name
        if self.session_states.get(name) is state:
            self.session_states[name] = self.session_states.pop(name)  # the others are tried first
        return False
