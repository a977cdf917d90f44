"""The lines of `kubevip events`."""

import pytest

from kubevip.status import GroupRow
from kubevip_commands._events import compare

HELD = GroupRow(is_leading=True, leader="n1", term=1)


@pytest.mark.parametrize(
    ("before", "now", "events"),
    [
        (None, HELD, ["gained n1"]),
        (None, GroupRow(leader="n2"), ["following n2"]),
        (HELD, HELD._replace(lease_seconds_left=0.1), []),
        (HELD, HELD._replace(term=2), ["lost None", "gained n1"]),
        (HELD, GroupRow(leader="n2"), ["lost n2"]),
        (HELD, None, ["lost None"]),
        (GroupRow(leader="n2"), GroupRow(leader="n3"), ["following n3"]),
        (GroupRow(leader="n2"), None, ["following None"]),
    ],
)
def test_events_name_each_change_once(before, now, events):
    found = compare(*({"web": it} if it else {} for it in (before, now)))
    assert [f"{it['event']} {it['holder']}" for it in found] == events
