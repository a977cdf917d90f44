"""Decides when this node greets the other kubevip nodes on one link. No I/O.

A *greeting* is a broadcast with an address of the node and its `Turn`. Nodes find each other by greetings, and forget a
peer that stops greeting (`neighbours.py`). The mark HELLO asks the peers to greet too, and HERE does not.

| event                                                       | greeting that becomes due |
|-------------------------------------------------------------|---------------------------|
| The node starts, or its addresses or its turn change.       | HELLO, if none is due     |
| `GREETING_TURNS` turns have passed since the last greeting. | HELLO, if none is due     |
| A peer has sent HELLO.                                      | HERE, if none is due      |
| The link works again.                                       | HERE                      |

A greeting stays due until `link.py` has a frame for it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_announce_arp._arp.marks import HELLO, HERE

if TYPE_CHECKING:
    from kubevip_announce_arp._address.watch.requests import Requests
    from kubevip_announce_arp._address.watch.schedule import Turn

GREETING_TURNS = 8


class Greetings:
    """The timing of the greetings on one link."""

    def __init__(self) -> None:
        self.due: bytes | None = HELLO
        """The mark of the greeting that waits for a frame."""
        self._sent_with: tuple[Requests, Turn] | None = None
        self._turns_since_sent = 0

    def has_changed(self, requests: Requests, turn: Turn) -> bool:
        """Return whether the last greeting is outdated, so that the peers ask at a wrong address or time."""
        return self._sent_with != (requests, turn)

    def note_slot(self, requests: Requests, turn: Turn, *, is_turn: bool, has_waiting_address: bool) -> None:
        """Note a slot in which the link may send."""
        self._turns_since_sent += is_turn
        # A node may ask for an unanswered address only in some slots. If its regular greeting had the same period, the
        # greeting would take that frame each time. So the greeting comes a turn later while an address waits.
        max_turns = GREETING_TURNS + 1 if has_waiting_address else GREETING_TURNS
        if self.has_changed(requests, turn) or self._turns_since_sent >= max_turns:
            self.due = self.due or HELLO

    def note_hello(self) -> None:
        """Note that a peer asks for a greeting."""
        self.due = self.due or HERE

    def note_recovery(self) -> None:
        """Note that the link works again. Peers whose links have failed too retry at once when they hear this node."""
        self.due = HERE

    def note_sent(self, requests: Requests, turn: Turn) -> None:
        """Note that the due greeting was sent."""
        self.due = None
        self._sent_with = requests, turn
        self._turns_since_sent = 0
