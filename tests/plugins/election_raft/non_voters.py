"""A cluster with non-voting members."""

from __future__ import annotations

from tests.simulators.raft.group import Group


def lead(*guests: str, **options: int) -> Group:
    """Return a group that n1 leads, with these guests."""
    group = Group(**options)
    group.elect()
    for name in group.names:
        for other in group.names:
            if name < other:
                group.meet(name, other)
    group.invite(*guests)
    return group
