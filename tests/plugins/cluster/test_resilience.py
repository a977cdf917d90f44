"""The failures that a cluster survives, as `init` and `join` report them."""

import pytest

from kubevip.status import ElectionRow, MemberRow, Status, VipRow
from kubevip_cluster._setup.resilience import Cluster


def raft(count, voters, witnesses=(), silent=()):
    members = tuple(
        MemberRow(name=f"n{it}", state="unreachable" if it in silent else "follower", is_witness=it in witnesses)
        for it in range(1, count + 1)
    )
    election = ElectionRow(provider="raft", leader="n1", voters=voters, voters_heard=voters, members=members)
    return Cluster(Status(node="n1", elections=(election,), vips=(VipRow(holder="n1"),)))


@pytest.mark.parametrize(
    ("cluster", "words"),
    [
        (raft(1, 1), "It cannot fail over yet"),
        (raft(2, 1), "does not survive a crash or power failure of n1"),
        (raft(3, 3), "With 3 machines, VIP survives the loss of any one."),
        (raft(3, 3, witnesses=[3]), "survives the loss of any one."),
        (raft(3, 3, witnesses=[2, 3]), "does not survive the loss of n1"),
        (raft(3, 3, silent=[2]), "n2 does not answer"),
        (raft(4, 3), "any one."),
        (raft(5, 5), "any two."),
        (raft(5, 5, witnesses=[3, 4, 5]), "any one."),
        (
            Cluster(Status(node="n2", elections=(ElectionRow(provider="vrrp"),), vips=(VipRow(holder="n1"),)), ["n1"]),
            "split brain",
        ),
    ],
)
def test_description_claims_only_what_is_true(cluster, words):
    assert words in cluster.describe("VIP")


def test_third_member_waits_for_its_vote():
    assert [raft(*counts).is_settled(5) for counts in ((2, 1), (3, 1), (3, 2), (3, 3))] == [True, False, False, True]


def test_users_own_election_is_not_the_clusters():
    status = raft(3, 3).status
    elections = (ElectionRow(provider="single"), ElectionRow(provider="vrrp"), *status.elections)
    assert Cluster(status._replace(elections=elections)).names == ["n1", "n2", "n3"]
