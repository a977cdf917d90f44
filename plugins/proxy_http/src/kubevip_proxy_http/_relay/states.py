"""The states of a client's connection, and the events that lead from one state to the next.

=========  ===========================================================  ===================================
state      meaning                                                      the proxy reads
=========  ===========================================================  ===================================
idle       The next request has not arrived, or only part of its head.  once the last response is sent
serving    A request waits for a backend, or for its whole response.    the body, as the backend takes it
pipelined  The next request came early, and waits in `Wire.rest`.       nothing, so that `rest` cannot grow
closing    The client gets its last response, and time to read it.      everything, to discard it
tunnel     The protocol has changed, and a `Tunnel` has the socket.     nothing
closed     The socket is closed, and its request over.                  nothing
=========  ===========================================================  ===================================
"""

from __future__ import annotations

from typing import Literal

State = Literal["idle", "serving", "pipelined", "closing", "tunnel", "closed"]
Event = Literal["request", "response", "pipelining", "resume", "upgrade", "finish", "close"]

#: For each state, the events that can occur in it, and the state after each.
TRANSITIONS: dict[State, dict[Event, State]] = {
    "idle": {"request": "serving", "pipelining": "pipelined", "finish": "closing", "close": "closed"},
    "serving": {"response": "idle", "upgrade": "tunnel", "close": "closed"},
    "pipelined": {"resume": "idle", "close": "closed"},
    "closing": {"close": "closed"},
    "tunnel": {"close": "closed"},
    "closed": {},
}
