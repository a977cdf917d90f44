"""The interface through which the transport (the TCP connections between raft members) calls its own member.

Each connection starts with a *greeting*: one side sends `Hello`, and the other answers `Welcome`. Both messages carry
an *introduction*, which says whether the sender has saved raft state, and which members the sender knows. After the
greeting, the connection carries raft messages and keep-alive pings.

A *disk id* is a random number in a member's state file. A reinstalled machine has the same name as before, but a new
disk id.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from kubevip_election_raft._consensus.values.messages import Introduction, Message, Process
from kubevip_election_raft._wire.codec import Ping


class TransportHandler(Protocol):
    """Handles the events of a `Transport`, and supplies the content of greetings and pings. No method may block."""

    def on_messages(self, sender: Process, messages: Sequence[Message]) -> None:
        """Handle the messages that arrived from a peer in one read, in the order in which the peer sent them."""
        ...

    def on_disconnected(self, peer: str) -> None:
        """Handle the end of an established connection from or to `peer`."""
        ...

    def on_closed(self, sender: Process) -> None:
        """Handle the orderly end of the connection from `sender`. `on_disconnected` was called before."""
        ...

    def on_introduction(self, sender: Process, introduction: Introduction, source: str) -> None:
        """Handle the introduction in a greeting from `sender`, which may be a machine that asks to join.

        :param source: the sender's address, or "" if the sender is a known peer or has a certificate.
        """
        ...

    def on_later_epoch(self, peer: str, epoch: int) -> None:
        """Handle the news that `peer` is in a later epoch, so the cluster was recovered without this member."""
        ...

    def on_ping(self, sender: Process, ping: Ping) -> None:
        """Handle a ping from `sender`."""
        ...

    def make_ping(self) -> Ping:
        """Return the ping to send now."""
        ...

    def introduce_to(self, peer: str) -> Introduction:
        """Return the introduction to send to `peer` now."""
        ...

    def check_compatibility(self, introduction: Introduction | None) -> str:
        """Return why this member cannot work with the sender of `introduction`, or "" if it can."""
        ...

    def check_process(self, sender: Process) -> str:
        """Return why raft ignores `sender` although it has a member's name, as for a lost disk or a copy; else ""."""
        ...
