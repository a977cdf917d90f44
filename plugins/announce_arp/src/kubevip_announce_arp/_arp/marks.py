"""Identifies the sender of an ARP or NDP announcement, so that a node can tell its own cluster from a conflict.

A "mark" is a short hash that kubevip appends to the Ethernet frame of an announcement. The holder of a virtual IP sends
up to two marks:

- The group mark is derived from the names of the group of virtual IPs and of the daemon (`--instance`). It does not
  identify a cluster, because two clusters may be configured alike.
- The member mark also includes a name of the node that only its election knows (`kubevip.abc.SupportsMarks`).
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING

from kubevip_netfilter.frames import mark_of

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip import Host
    from kubevip_netfilter.frames import Claim

#: The marks by which kubevip nodes find each other on a link: a node sends HELLO, and the nodes that hear it send HERE.
#: They name no cluster, because the reply of any such node proves that the link works.
HELLO = mark_of("", "hello")
HERE = mark_of("", "here")
#: The marks of a probe whose sender holds the address itself, and looks for a second holder. A sender that had found
#: the address in use sends HOLDING_LATE.
HOLDING = mark_of("", "holding")
HOLDING_LATE = mark_of("", "holding-late")


def is_from_holder(claim: Claim) -> bool:
    """Return whether a frame is the probe of a holder that looks for a second holder."""
    return claim.is_probe and (HOLDING in claim.marks or HOLDING_LATE in claim.marks)


class Sender(enum.Enum):
    """Who sent an announcement: a node of this election (MEMBER), possibly such a node, or another (STRANGER)."""

    MEMBER = enum.auto()
    UNKNOWN = enum.auto()
    """The sender sent only the group's mark: its election has no member marks, or it runs an older release."""
    STRANGER = enum.auto()


class Marks:
    """The marks of one node and of the other nodes of its election."""

    def __init__(self, host: Host) -> None:
        self._instance = host.instance
        self._members = host.marks  # returns the member names of a group's election, this node's first

    def own(self, group: str) -> tuple[bytes, ...]:
        """Return the marks for this node's announcements: the group's, then its own if its election knows it."""
        members = self._members(group)
        group_mark = mark_of(self._instance, group)
        return (group_mark, mark_of(self._instance, group, members[0])) if members else (group_mark,)

    def sender(self, group: str, marks: Collection[bytes]) -> Sender:
        """Return the sender of an announcement by its marks, as far as `group` is concerned."""
        if any(mark_of(self._instance, group, member) in marks for member in self._members(group)):
            return Sender.MEMBER
        return Sender.UNKNOWN if tuple(marks) == (mark_of(self._instance, group),) else Sender.STRANGER
