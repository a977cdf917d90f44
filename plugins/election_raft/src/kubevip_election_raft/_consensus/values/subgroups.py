"""The names of subgroups. A group that is called `PARENT+NAME` has a part of the addresses of the group `PARENT`.

A member that does not split the parent holds the same addresses under the parent's name. So a voter never promises a
parent and one of its subgroups to different processes, and the holder of a parent holds all its subgroups.
"""

from __future__ import annotations

SEPARATOR = "+"


def parent_of(group: str) -> str:
    """Return the parent of a subgroup; "" for any other group."""
    return group.rpartition(SEPARATOR)[0]
