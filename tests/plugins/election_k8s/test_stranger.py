"""A Lease that another program holds, or that lasts very long, is reported with the remedy."""

from __future__ import annotations

import pytest

from kubevip_election_k8s._lease.record import Record, shown_holder, warning_about
from kubevip_k8s.leases import RAFT_HOLDER, LeaseName

LEASE, OURS = LeaseName("kube-system", "lock"), "n2_7-0123456789"


@pytest.mark.parametrize(
    ("holder", "shown"),
    [
        ("", None),
        (OURS, "n2"),
        ("n2", "n2 (foreign)"),
        ("host_3f2c5b1e-0d7e-4a70-9a57-1a2b3c4d5e6f", "host_3f2c5b1e-0d7e-4a70-9a57-1a2b3c4d5e6f (foreign)"),
    ],
)
def test_status_shows_a_foreign_holder_as_it_calls_itself(holder: str, shown: str | None) -> None:
    assert shown_holder(Record(holder=holder)) == shown


def test_missing_lease_has_no_holder() -> None:
    assert shown_holder(None) is None


@pytest.mark.parametrize(
    "record",
    [None, Record(), Record(holder=OURS, duration_seconds=5), Record(holder=OURS, duration_seconds=60)],
)
def test_kubevip_nodes_are_no_strangers(record: Record | None) -> None:
    assert warning_about(LEASE, record) == ""


def test_status_says_how_to_elect_by_a_lease_again_that_raft_has() -> None:
    warning = warning_about(LEASE, Record(holder=RAFT_HOLDER, duration_seconds=2**31 - 1))
    assert warning.startswith(
        "Lease kube-system/lock belongs to nodes that elect by raft. The last of their Pods frees it"
    )


@pytest.mark.parametrize(
    ("record", "said"),
    [
        (Record(holder="intruder2", duration_seconds=5), "is held by 'intruder2', another program. If"),
        (
            Record(holder="intruder2", duration_seconds=100_000),
            "is held by 'intruder2', another program, for 100000 s after each renewal. If",
        ),
        (Record(holder=OURS, duration_seconds=61), f"is held by '{OURS}' for 61 s after each renewal. If"),
    ],
)
def test_status_warns_of_a_stranger_with_the_remedy(record: Record, said: str) -> None:
    warning = warning_about(LEASE, record)
    assert warning.startswith(f"Lease kube-system/lock {said}")
    assert warning.endswith("If that holder will not come back, delete the Lease")
