"""Shares the node's frames among its links, because switches with ARP inspection shut a port at 15 a second. No I/O.

Time is divided into slots by the wall clock, so that all nodes count the same slots. A second has at most two.

    the node            frames in one slot                                                 in a second
    is at rest          1 request, 1 reply, and a spare frame in every second slot         5
    suspects a fault    3 requests and 2 replies; fewer requests after more replies        10

These rates assume synchronized clocks, and the same number of links on all nodes. Lost frames, a busy node that sends
late, or a restarted standby can add a few frames to a second.
"""

from __future__ import annotations

import enum
import time
from collections import Counter
from itertools import cycle, islice
from typing import NamedTuple

SLOT_SECONDS = 0.525
_EARLY_SECONDS = 0.005  # a timer may end just before its slot begins
_MAX_FRAMES = 8  # in two slots; two more are left for replies that were not foreseen
_MAX_REQUESTS = 3


class Need(enum.IntEnum):
    """Why a link could use frames besides the request of its turn. A slot serves only the largest need."""

    NOTHING = 0
    SPARE_FRAME = 1
    CONFIRM_ADDRESS = 2
    RETRY_LINK = 3  # which is already reported as dead
    CONFIRM_LINK = 4


_EXTRAS = {Need.NOTHING: 0, Need.SPARE_FRAME: 1, Need.CONFIRM_ADDRESS: 2, Need.RETRY_LINK: 3, Need.CONFIRM_LINK: 3}


class Turn(NamedTuple):
    """The slots in which a node asks on one link at rest: the slot `offset` of every `period` slots."""

    offset: int = 0
    period: int = 2

    def count_slots_since(self, slot: int) -> int:
        """Return how many slots ago the link had its turn; 0 if `slot` is its turn."""
        return (slot - self.offset) % self.period


def find_next_slot() -> tuple[int, float]:
    """Return the number of the next slot, and the seconds until it begins."""
    now = time.time()  # noqa: TID251 -- the only clock that the nodes have in common
    slot = int((now + _EARLY_SECONDS) / SLOT_SECONDS) + 1
    return slot, slot * SLOT_SECONDS - now


class Schedule:
    """The turn of each link, and its extra frames in the current slot, by the name of the interface."""

    def __init__(self) -> None:
        self.slot = 0
        self.turns: dict[str, Turn] = {}
        self.extras = Counter[str]()
        self._requests = 0  # sent in this slot
        self.replies = 0  # sent by the kernel to peers in this slot
        self._served_in = Counter[str]()  # the slot of each link's last extra frame

    @property
    def skew_seconds(self) -> float:
        """How much later than this node another node may notice a fault of all links."""
        links = len(self.turns)
        # More than two suspected links have to wait for frames, and the nodes may serve them in different orders.
        return SLOT_SECONDS * (2 if links <= 2 else 2 * links)

    def begin(self, slot: int, needs: dict[str, Need]) -> None:
        """Share the frames of a new slot among the links."""
        self.slot = slot
        self.turns = {name: Turn(offset, max(len(needs), Turn().period)) for offset, name in enumerate(sorted(needs))}
        in_turn = sum(turn.count_slots_since(slot) == 0 for turn in self.turns.values())
        need = max(needs.values(), default=Need.NOTHING)
        left = _MAX_FRAMES - self._requests - 2 * self.replies  # the peers will probably ask as often again
        frames = max(min(_EXTRAS[need], _MAX_REQUESTS - in_turn, left - in_turn), 0)
        if need is Need.SPARE_FRAME and slot % 2:
            frames = 0
        waiting = sorted((name for name in needs if needs[name] is need), key=self._served_in.__getitem__)
        self.extras = Counter(islice(cycle(waiting if need >= Need.RETRY_LINK else waiting[:1]), frames))
        self._requests = in_turn + frames
        self.replies = 0
        for name in self.extras:
            self._served_in[name] = slot
