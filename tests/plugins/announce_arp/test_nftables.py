from __future__ import annotations

from itertools import pairwise

import pytest

from kubevip_announce_arp._address.fence.tables import LIFETIMES_MS, TICK_SECONDS, FenceTables, table_name


@pytest.mark.parametrize(("instance", "name"), [("default", "kubevip_fence_default"), ("svc-2", "kubevip_fence_svc_2")])
def test_tables_bear_the_name_of_the_instance(instance: str, name: str) -> None:
    assert table_name(instance) == name


def test_many_addresses_are_few_messages_that_fit() -> None:
    changes = FenceTables("t").add_addresses([(7, n.to_bytes(4, "big")) for n in range(1200)])
    assert len(changes) == 9
    assert all(len(change.attributes) < 1 << 16 for change in changes)


def test_lifetimes_are_whole_ticks_and_close_together() -> None:
    """A key of less than a tick would get the set's timeout, and a wide step would waste much of a lease."""
    assert LIFETIMES_MS[0] >= 2000 * TICK_SECONDS
    assert LIFETIMES_MS[-1] > 38_000  # an upgrade may take 40 s
    for shorter, longer in pairwise(LIFETIMES_MS):
        assert longer - shorter <= max(TICK_SECONDS * 1000 + 1, longer / (15 if shorter < 1000 else 7))
