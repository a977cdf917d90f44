"""Notes let a plugin pass information from the node that holds a virtual IP to the node that takes the address over.

The core owns one `Notes`, and gives it to all plugins as `Host.notes`. A plugin calls `write` and `read`. An election
plugin sends `own` to the other nodes, and stores what they send in `heard`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip._contract.toolbox.latest import Latest

if TYPE_CHECKING:
    from collections.abc import Mapping, Set


class Notes:
    """Short records, grouped by topic, that a plugin passes to the nodes that could take over from this node.

    An election plugin copies this node's records to the other nodes. On another node, the records may arrive late, be
    out of date or be missing. The other nodes keep their copies after the node that wrote the records has stopped. Use
    `Notes` only in the event-loop thread.
    """

    MOST_RECORDS = 50_000
    """The maximum number of records that one node may have in one topic."""
    LONGEST_RECORD = 64
    """The maximum length of a record, and of the name of a topic."""

    def __init__(self) -> None:
        self.own: Latest[Mapping[str, frozenset[bytes]]] = Latest({})
        """This node's records. An election sends their changes."""
        self.heard: dict[object, Mapping[str, Set[bytes]]] = {}
        """The records of other nodes, by a key that their election chooses. It keeps them up to date."""
        self.carriers: set[object] = set()
        """The elections that have peers to send records to. While this set is empty, plugins need not write records."""

    def write(self, topic: str, records: frozenset[bytes]) -> None:
        """Replace this node's records of a topic."""
        if records != self.own.value.get(topic, frozenset()):
            self.own.set({**self.own.value, topic: records})

    def read(self, topic: str) -> frozenset[bytes]:
        """Return the records of a topic that other nodes have written."""
        return frozenset[bytes]().union(*(topics.get(topic, ()) for topics in self.heard.values()))
