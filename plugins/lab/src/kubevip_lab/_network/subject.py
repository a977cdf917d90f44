"""The subject of the lab's tests: a program that keeps a virtual IP on one of several nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from kubevip_lab._network.daemon import Daemon


class Subject(Protocol):
    """A program under test, one daemon a node. The lab learns from the network which node holds the address."""

    @property
    def name(self) -> str:
        """The subject's name in tables."""
        ...

    @property
    def daemons(self) -> Mapping[str, Daemon]:
        """The product's daemon on each node, by the node's name."""
        ...

    def control_process(self, node: str) -> int | None:
        """Return the process that elects and holds the address on a node; None when there is none.

        Where that is the daemon itself, its own number.
        """
        ...

    def move(self, node: str, to: str) -> None:
        """Move the address from its holder `node` to the node `to`; return when that is done.

        :raises KubevipError: it cannot be told that, or did not.
        """
        ...

    def move_command(self, node: str, to: str, number: int) -> Sequence[str]:
        """Return the command that does so for the address `number` from 0, as a user on `node` gives it; () if none."""
        ...

    def revive(self) -> None:
        """Start ended daemons again if in real life another program does that; else an ended daemon is an error."""
        ...

    def trouble(self) -> str:
        """Return why the nodes are not ready, in one line; "" when every node takes part again."""
        ...
