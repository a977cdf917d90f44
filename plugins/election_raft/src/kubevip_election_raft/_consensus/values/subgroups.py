"""The names of subgroups, for members of kubevip 0.3.0, whose requests name groups but no addresses.

In that release a group that is called `PARENT+NAME` has a part of the addresses of the group `PARENT`. Later releases
compare the addresses themselves, and use these names only while such a member runs.
"""

from __future__ import annotations

SEPARATOR = "+"


def parent_of(group: str) -> str:
    """Return the parent of a subgroup; "" for any other group."""
    return group.rpartition(SEPARATOR)[0]
