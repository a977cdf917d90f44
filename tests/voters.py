"""Waits until a new raft cluster can lose any member.

A majority bootstraps the cluster and holds the addresses. A slower member votes only once the log has its disk id.
"""

from tests.waiting import wait_until

from kubevip.errors import KubevipError
from kubevip_election_raft._consensus.values.epoch import members_of
from kubevip_election_raft._disk.storage import Storage, owner_of


def wait_for_voters(state_dirs):
    """Return when the members with these state directories have each saved the disk ids of all."""
    directories = [each / "raft" for each in state_dirs]
    wait_until(lambda: min(map(_count_voters, directories)), len(directories), ignoring=(KubevipError, OSError))


def _count_voters(directory):
    cluster, member = owner_of(directory)
    saved = Storage(directory, cluster=cluster, member=member).load(read_only=True)
    return sum(record.disk_id != 0 for record in members_of(saved))
