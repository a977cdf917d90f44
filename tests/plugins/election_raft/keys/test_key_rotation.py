"""A new shared key: which keys a member keeps, and how it judges the answers of the others."""

import json

import pytest
from tests.plugins.election_raft.shared_key import shared

from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._membership.key_rotation import Survey, summarize
from kubevip_election_raft._membership.lookup import FoundCluster, NoCluster
from kubevip_election_raft._tls.derived_keys import write_keys
from kubevip_election_raft._tls.keys import MADE_BY, PREVIOUS, load_keys

MEMBERS = tuple(MemberRecord(name=f"n{number}", disk_id=number) for number in (1, 2, 3))
HAS_KEY = NoCluster("wrong cluster", is_other_cluster=True)
LACKS_KEY = NoCluster("wrong CA", has_other_keys=True)
SILENT = NoCluster("no answer")
MOVED = FoundCluster(answered_by="n2", members=MEMBERS)
NEW = FoundCluster(answered_by="n2", members=(MemberRecord(name="n2", disk_id=77),))


def test_keys_of_the_running_group_are_kept(tmp_path):
    """A second new key does not replace them: the group has never used the first new one."""
    folder = tmp_path / "keys"
    made = []
    for number in range(3):
        (tmp_path / str(number)).mkdir()
        key = shared(tmp_path / str(number))
        for _ in range(2):
            write_keys(key, "n1", folder)
        made.append(json.loads((folder / MADE_BY).read_text()))
        assert (folder / PREVIOUS).exists() is (number > 0)
    assert json.loads((folder / PREVIOUS / MADE_BY).read_text()) == made[0] != made[2]
    assert load_keys(folder / PREVIOUS, "n1").names == ("n1",)


@pytest.mark.parametrize(
    ("n2", "n3", "holder", "expected"),
    [
        (HAS_KEY, HAS_KEY, SILENT, Survey(is_anybody_there=True)),
        (HAS_KEY, LACKS_KEY, LACKS_KEY, Survey(lacking=("n3",), is_anybody_there=True)),
        (SILENT, SILENT, SILENT, Survey(lacking=("n2", "n3"))),
        (MOVED, SILENT, SILENT, Survey(lacking=("n3",), has_moved=True)),
        (SILENT, SILENT, NEW, Survey(lacking=("n2", "n3"), is_replaced=True)),
    ],
)
def test_survey_tells_a_new_key_from_a_new_cluster(n2, n3, holder, expected):
    assert summarize(MEMBERS, [("n2", n2), ("n3", n3), ("", holder)]) == expected
