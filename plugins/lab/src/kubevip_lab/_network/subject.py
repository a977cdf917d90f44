"""The interface through which `kubevip lab` controls a program under test, such as kubevip or keepalived.

That program, the subject, runs on several nodes and keeps a virtual IP on one of them, the holder.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field

from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import Daemon


@define
class Subject:
    """A program under test, with its daemon on each node. The lab finds the holder by probing the network.

    The default methods suit a single-process program that has no control interface.
    """

    name: str
    daemons: dict[str, Daemon] = field(factory=dict[str, Daemon])

    def control_process(self, node: str) -> int | None:
        """Return the pid of the process that elects and holds the address on a node; None when there is none."""
        return self.daemons[node].pid

    def move(self, node: str, to: str) -> None:
        """Move the address from its holder `node` to the node `to`; return when that is done.

        :raises KubevipError: the program has no such request, or refuses.
        """
        raise KubevipError(f"{self.name} cannot be told to hand over to a certain node")

    def move_command(self, node: str, to: str, number: int) -> Sequence[str]:
        """Return the command by which a user on `node` moves the address `number`, from 0; () if there is none."""
        return ()

    def revive(self) -> None:
        """Restart daemons that have exited, if a supervisor would do so in production. Otherwise do nothing."""

    def trouble(self) -> str:
        """Return one line that says why the nodes are not ready, or "" if all nodes are ready."""
        missing = [node for node in self.daemons if self.control_process(node) is None]
        return f"{self.name} does not run on {missing[0]}" if missing else ""
