"""Tells the operator what to do about lost disks, a lost quorum, and a member that gets no lease.

A member has *lost its disk* if it comes back under its old name with a new state file, as after a reinstallation. Such
a machine no longer counts as that voter. `lost_disks.cost_quorum` says that too few voters are left for a quorum. A
*notice* is a message for `kubevip status` and the log.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.state.introductions import Membership


def describe_other_disks(node: Node, now: float) -> Iterator[str]:
    """Yield a notice for each machine that has the name of a voter, and another disk."""
    lost_disks = node.lost_disks
    for name in lost_disks.list_duplicates(now):
        yield f"a second machine uses the name {name}, and is refused. Stop kubevip there, or give it another name"
    for name in () if lost_disks.cost_quorum else lost_disks.list_reinstalled():
        if name in lost_disks.list_in_other_cluster():
            # Without a quorum, the other cluster may be the one to keep.
            remedy = _describe_reset(name) if node.state.leader else "Start all members before you delete any state"
            yield f"{name} has the state of another cluster. {remedy}"
        elif lost_disks.has_certificates:
            yield f"{name} lost its disk, or is new hardware. It joins again by itself, if the others have a quorum"
        else:
            yield f"{name} lost its disk, or is new hardware. To let it join again: kubevip raft replace {name}"


def describe_lost_quorum(
    node: Node, now: float, *, is_in_kubernetes: bool = False, answering: Collection[str] = ()
) -> str:
    """Name the remedy for a cluster without a quorum; "" if it has one, or this member has never been part of it.

    :param answering: the members that accept connections. They may have a quorum without this member, so a recovery
        could cause a split brain.
    """
    roster = node.roster
    lost_disks = node.lost_disks
    has_part = roster.membership in (Membership.MEMBER, Membership.NON_VOTER, Membership.REPLACED)
    present = lost_disks.list_present(now)
    reinstalled = lost_disks.list_reinstalled()
    if node.state.leader is not None or not has_part or len(present) >= roster.quorum:
        return ""
    alive = [name for name in roster.members if name in answering and name not in (*present, *reinstalled)]
    if alive:
        return (
            f"this member has no quorum, although kubevip runs on {_join(alive)}. Check the firewalls, the "
            "certificates and the configuration on both sides; `kubevip doctor` examines the connections"
        )
    if is_in_kubernetes:
        return _describe_in_kubernetes(node, present)
    if not roster.is_new and len(others := lost_disks.list_in_other_cluster()) >= roster.quorum:
        return f"{_join(others)} have formed a new cluster. {_describe_reset(node.process.name)}"
    kept = present or ["NAME"]
    where = present[0] if present else "a member that has its disk"
    where = node.process.name if node.process.name in present else where
    remedy = f"stop kubevip on {where}, run `kubevip raft recover --keep {','.join(kept)}` there, and start it again"
    if not lost_disks.cost_quorum:
        absent = _join([name for name in roster.members if name not in present and name not in reinstalled])
        return f"the cluster has no quorum without {absent}. If {absent} cannot come back and will stay off: {remedy}"
    cause = f"the cluster has no quorum, because the disks of {_join(reinstalled)} are lost"
    if lost_disks.has_certificates and not roster.max_voters:
        return (
            f"{cause}. It forms again by itself when all members run and their files list them all. Otherwise {remedy}"
        )
    return f"{cause}. To recover it, {remedy}"


def _describe_in_kubernetes(node: Node, present: Sequence[str]) -> str:
    known = {*present, *node.lost_disks.list_reinstalled(), *node.roster.cluster.deleted}
    absent = sorted(set(node.members) - known)
    if node.roster.cluster.recorded is None:
        return (
            "the cluster has no quorum, and no permission to start the next epoch. Start the missing nodes. If the "
            "API server is up, you can apply the manifest of this release instead"
        )
    if not absent:
        return "the cluster has no quorum. The nodes start the next epoch by themselves when they reach the API server"
    cause = f"this node has no quorum without {_join(absent)}"
    off = [name for name in absent if name in node.roster.cluster.presumed_off]
    if not off:  # they may hold the addresses behind a partition, or the API server is down too
        return f"{cause}. Start kubevip there, or repair the network between the nodes"
    command = f"kubectl taint node {' '.join(off)} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
    return f"{cause}. They may still hold addresses. Only if they are powered off, run: {command}"


def describe_lease_failures(node: Node) -> Iterator[str]:
    """Yield a notice if this member could not get a lease and, on the leader, for each member that did not get one."""
    if node.roster.offers.lacks_quorum:
        yield (
            f"{node.process.name} cannot take over, because too few voters answer its requests. "
            "Check its connections to the other members"
        )
    for process in node.placing.watchdog.on_probation if node.placing is not None else ():
        yield (
            f"{process.name} did not get the lease of a group that was placed on it, so other members are preferred "
            f"for a while. Run `kubevip doctor` on {process.name}"
        )


def _describe_reset(name: str) -> str:
    return f"To let {name} join, stop kubevip there, remove raft/state from its state directory, and start it again"


def _join(names: Sequence[str]) -> str:
    return " and ".join(sorted(names)) if len(names) == 2 else ", ".join(sorted(names))
