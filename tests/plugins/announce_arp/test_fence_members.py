"""The log names the groups that a late renewal of the fence silenced."""

from __future__ import annotations

import pytest

from kubevip_announce_arp._address.assigning.fence_members import FenceState
from kubevip_announce_arp._address.assigning.kernel import Outcome
from kubevip_announce_arp._address.fence.fence import GATE_NAMES


@pytest.mark.parametrize(("lapsed", "whose"), [("api", "group=api"), (GATE_NAMES[0], "each group of a shared lease")])
def test_log_names_the_groups_of_a_late_renewal(lapsed, whose, caplog) -> None:
    state = FenceState("table", "")
    state.note_outcome(Outcome(lapsed=frozenset([lapsed])), was_checked=False)
    assert caplog.messages == [f"fence: {whose} was blocked for a moment, because its renewal came late"]
    assert state.late_renewals == 1
