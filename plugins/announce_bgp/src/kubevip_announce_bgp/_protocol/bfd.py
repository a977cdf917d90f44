"""Bidirectional Forwarding Detection (RFC 5880): asynchronous mode, without echo and authentication.

BFD only reports whether the path to a router works. It is never used to signal the end of a lease, because routers
re-establish the BGP session while BFD is down, and then keep the routes.
"""

from __future__ import annotations

import enum
import math
import struct
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from random import Random

_PACKET = struct.Struct("!BBBBIIIII")  # 4.1
_VERSION = 1
_POLL = 0x20
_FINAL = 0x10
_AUTHENTICATED = 0x04
_DEMAND = 0x02
_MULTIPOINT = 0x01
_NO_DIAGNOSTIC = 0
_TIME_EXPIRED = 1
_NEIGHBOUR_DOWN = 3
_ADMINISTRATIVELY_DOWN = 7
_SLOW_MICROSECONDS = 1_000_000  # 6.8.3: the minimum interval of a session that is not up


class State(enum.IntEnum):
    """The state of a session, as it is on the wire."""

    ADMIN_DOWN = 0
    DOWN = 1
    INIT = 2
    UP = 3


class BfdSettings(NamedTuple):
    """The timing of a session. A packet that arrives with less than `minimum_ttl` is dropped."""

    send_microseconds: int
    receive_microseconds: int
    multiplier: int
    is_passive: bool = False
    is_multihop: bool = False
    minimum_ttl: int = 255


class BfdSession:
    """One session with one router. `failures` counts how often a path that was up has failed."""

    def __init__(self, settings: BfdSettings, rng: Random) -> None:
        self.state = State.DOWN
        self.failures = 0
        self._settings = settings
        self._rng = rng
        self._confirmed = settings  # the intervals that the router may still rely on during a poll
        self._ends_at = math.inf
        self._discriminator = rng.randrange(1, 1 << 32)
        self._remote_discriminator = 0
        self._remote_receive_microseconds = 1
        self._is_remote_on_demand = False
        self._diagnostic = _NO_DIAGNOSTIC
        self._is_polling = False
        self._owes_final = False
        self._sent_at = -math.inf
        self._jitter = 1.0
        self._detect_at = math.inf

    @property
    def next_at(self) -> float:
        """The time at which `step` has something to do."""
        return min(self._detect_at, self._send_at, self._ends_at)

    def change(self, settings: BfdSettings) -> None:
        """Change the settings. New intervals apply only after the router has confirmed them in a poll (6.8.3)."""
        if settings != self._settings and self.state is State.UP:
            self._confirmed = self._timing
            self._is_polling = True
        self._settings = settings

    def has_ended(self, now: float) -> bool:
        """Return whether the router has had enough time to learn of `shut_down`."""
        return now >= self._ends_at

    def receive(self, packet: bytes, ttl: int, now: float) -> None:
        """Apply a packet from the router's address; one that 6.8.6 discards changes nothing. Call `step` afterwards."""
        if len(packet) < _PACKET.size or ttl < self._settings.minimum_ttl:  # RFC 5881 5
            return
        head, flags, multiplier, length, mine, yours, sends, receives, _ = _PACKET.unpack_from(packet)
        remote = State(flags >> 6)
        if head >> 5 != _VERSION or not _PACKET.size <= length <= len(packet) or not multiplier or not mine:
            return
        if flags & (_MULTIPOINT | _AUTHENTICATED) or self.state is State.ADMIN_DOWN:
            return
        if yours != self._discriminator and (yours or remote > State.DOWN):
            return
        self._remote_discriminator = mine
        self._remote_receive_microseconds = receives
        self._is_remote_on_demand = bool(flags & _DEMAND) and remote is State.UP
        self._detect_at = now + multiplier * max(self._timing.receive_microseconds, sends) / 1e6  # 6.8.4
        self._is_polling &= not flags & _FINAL
        self._owes_final |= bool(flags & _POLL)
        match self.state, remote:
            case (State.INIT | State.UP, State.ADMIN_DOWN):  # RFC 5882 3.2: no failure of the path
                self._enter(State.DOWN, _NEIGHBOUR_DOWN)
            case (State.UP, State.DOWN):
                self._fail(_NEIGHBOUR_DOWN)
            case (State.DOWN, State.DOWN):
                self._enter(State.INIT, self._diagnostic)
            case (State.DOWN, State.INIT) | (State.INIT, State.INIT | State.UP):
                self._enter(State.UP, _NO_DIAGNOSTIC)
            case _:
                pass

    def step(self, now: float) -> list[bytes]:
        """Detect a timeout, and return the packets to send now."""
        if now >= self._detect_at:
            self._detect_at = math.inf
            self._remote_discriminator = 0
            self._remote_receive_microseconds = 1
            if self.state in (State.INIT, State.UP):
                self._fail(_TIME_EXPIRED)
        packets = [self._packet(_FINAL)] if self._owes_final else []
        self._owes_final = False
        if now >= self._send_at:
            self._sent_at = now
            self._jitter = self._rng.uniform(0.75, 0.9 if self._settings.multiplier == 1 else 1.0)  # 6.8.7
            packets.append(self._packet(_POLL if self._is_polling else 0))
        return packets

    def shut_down(self, now: float) -> None:
        """Shut the session down. `step` repeats AdminDown for one detection time, as packets may be lost (6.8.16)."""
        is_known = self.state is not State.DOWN
        self._enter(State.ADMIN_DOWN, _ADMINISTRATIVELY_DOWN)
        self._ends_at = now + is_known * self._settings.multiplier * self._interval_seconds
        self._detect_at = math.inf

    @property
    def _send_microseconds(self) -> int:
        wanted = self._settings.send_microseconds
        return wanted if self.state is State.UP else max(wanted, _SLOW_MICROSECONDS)

    @property
    def _send_at(self) -> float:
        """The time of the next periodic packet (6.8.7)."""
        is_unwanted = self._is_remote_on_demand and self.state is State.UP and not self._is_polling
        # RFC 5881 3: over one hop both sides take the active role.
        is_waiting = self._settings.is_passive and self._settings.is_multihop and not self._remote_discriminator
        if is_unwanted or is_waiting or not self._remote_receive_microseconds:
            return math.inf
        return self._sent_at + self._jitter * self._interval_seconds

    @property
    def _interval_seconds(self) -> float:
        is_fast = self.state in (State.UP, State.ADMIN_DOWN)  # the router times AdminDown by the previous intervals
        own = self._timing.send_microseconds if is_fast else self._send_microseconds
        return max(own, self._remote_receive_microseconds) / 1e6

    @property
    def _timing(self) -> BfdSettings:
        """The intervals that apply now. During a poll, these are the safer of the old and the new (6.8.3)."""
        new = self._settings
        old = self._confirmed if self._is_polling else self._settings
        return new._replace(
            send_microseconds=min(new.send_microseconds, old.send_microseconds),
            receive_microseconds=max(new.receive_microseconds, old.receive_microseconds),
        )

    def _fail(self, diagnostic: int) -> None:
        self.failures += self.state is State.UP
        self._enter(State.DOWN, diagnostic)

    def _enter(self, state: State, diagnostic: int) -> None:
        """Change the state, and send a packet at once. Going up changes the interval, which takes a poll (6.8.3)."""
        self.state = state
        self._diagnostic = diagnostic
        self._is_polling = state is State.UP
        self._sent_at = -math.inf
        self._confirmed = self._settings

    def _packet(self, flags: int) -> bytes:
        return _PACKET.pack(
            _VERSION << 5 | self._diagnostic,
            self.state << 6 | flags,
            self._settings.multiplier,
            _PACKET.size,
            self._discriminator,
            self._remote_discriminator,
            self._send_microseconds,
            self._settings.receive_microseconds,
            0,  # no echo
        )
