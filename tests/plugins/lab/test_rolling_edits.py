"""Edits reach real daemons one after the other, while a client checks that exactly one node answers."""

import pytest
from tests.plugins.lab.maintenance import play
from tests.stages import long_except

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize("election", long_except(("raft", "etcd", "k8s", "vrrp"), "raft"))
def test_one_node_answers_while_only_some_have_an_edit(tmp_path, election):
    timing = ("--timing", "relaxed") if election == "raft" else ()
    options = ("--election", election, *timing, "--vips", "2", "--seed", "2", "--rounds", "1")

    assert [each.split()[0] for each in play(tmp_path, ("rolling-edit",), *options)] == ["rolling-edit"]
