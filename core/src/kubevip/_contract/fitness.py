"""The scale on which elections compare nodes."""

from __future__ import annotations

from typing import Final


class FitnessScale:
    """The named values of a node's fitness, the integer that says how much of a group the node could serve.

    Between `LAST_CHOICE` and `SERVES_ALL`, a node with a higher fitness would serve more clients.
    """

    UNFIT: Final = 0
    """The node is unfit, or can hold no address of the group."""
    SERVES_NONE: Final = 1
    """The node can hold the group, but would serve no client."""
    LAST_CHOICE: Final = 2
    """The lowest fitness of a node that would serve some clients."""
    SERVES_ALL: Final = 50
    """The lowest fitness of a node that would serve all clients. Differences above this value never move a group."""
    MAX: Final = 100
    """The node has no fault."""
