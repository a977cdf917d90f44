"""Short seeded runs of `kubevip lab chaos` with real daemons. Rounds are counted, so a busy machine plays the same."""

from __future__ import annotations

import pytest
from tests.plugins.lab.maintenance import play

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.long]


def test_raft_members_hold_again_with_new_disks(tmp_path):
    """A member that was restarted and then replaced has a lower incarnation than the others remember."""
    actions = ("restart", "replace", "reinstall-quorum", "failover")
    rounds = play(tmp_path, actions, "--timing", "relaxed", "--seed", "158", "--rounds", "3")

    assert rounds == ["reinstall-quorum n3 n2", "restart n1", "replace n1", "failover n1 n2 n3"]


@pytest.mark.parametrize("options", [(), ("--insecure",)], ids=["certificates", "insecure"])
def test_raft_members_survive_a_snapshot_and_a_clone(tmp_path, options):
    rounds = play(tmp_path, ("snapshot", "clone"), "--timing", "relaxed", "--seed", "1", "--rounds", "2", *options)

    assert sorted(each.split()[0] for each in rounds) == ["clone", "snapshot"]


def test_vrrp_nodes_answer_after_maintenance(tmp_path):
    actions = ("add", "remove", "drain", "reload", "flush", "delete-interface", "new-address", "reboot")
    rounds = play(tmp_path, actions, "--election", "vrrp", "--seed", "20", "--rounds", "8")

    assert sorted(each.split()[0] for each in rounds) == sorted(actions)
