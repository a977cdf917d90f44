"""The interface of a packet filter backend, and the error that it raises on an unsupported machine."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from kubevip.errors import AgentError

if TYPE_CHECKING:
    from kubevip_starboard._rules.ranges import Ranges


class NotSupported(AgentError):
    """The machine lacks a program or kernel feature that the backend needs."""


class Backend(Protocol):
    """Writes the bypass rules to a packet filter. Its methods block, and are not thread-safe."""

    @property
    def name(self) -> str:
        """The name that `kubevip status` shows."""
        ...

    @property
    def look_seconds(self) -> float:
        """How often to check that the rules are still there."""
        ...

    def keep(self, ranges: Ranges) -> bool:
        """Make `ranges` bypass kube-proxy, in one transaction. Return whether the rules had to change.

        No other program's rules are touched.

        :raises NotSupported: when this machine cannot use the backend.
        :raises AgentError: when this attempt failed.
        """
        ...

    def remove(self) -> bool:
        """Remove all rules; return whether there were any.

        :raises AgentError: when this attempt failed.
        """
        ...

    def close(self) -> None:
        """Close the connection to the kernel, and leave the rules in place."""
        ...
