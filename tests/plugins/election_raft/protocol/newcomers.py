"""Members that start without state, and the requests that they get."""

from __future__ import annotations

from tests.simulators.raft.group import NoChance

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import HardState, MemberRecord, Process, Saved
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._consensus.values.messages import Offer, VoteRequest, VoteResponse
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._consensus.values.timing import QUICK

DISK_IDS = {"n1": 11, "n2": 12, "n3": 13, "n4": 14}


def listed(*names: str) -> tuple[MemberRecord, ...]:
    return tuple(MemberRecord(name=name, address=f"192.0.2.{name[1:]}", port=10000) for name in names)


THREE = listed("n1", "n2", "n3")


def process(name: str, disk_id: int = 0) -> Process:
    return Process(name=name, incarnation=1, disk_id=disk_id or DISK_IDS[name])


def newcomer(name: str = "n1", records: tuple[MemberRecord, ...] = THREE, saved: Saved | None = None) -> Node:
    """Return a node that stands for a group, at time 0, with a saved state."""
    node = Node(
        process=process(name),
        initial=InitialCluster(voters=records, asks=True),
        timing=QUICK,
        saved=saved or Saved(hard_state=HardState(disk_id=DISK_IDS[name])),
        rng=NoChance(),
        now=0.0,
    )
    save(node, node.offer((Offer(group="g"),), 0.0), 0.0)
    return node


def ask_for_vote(node: Node, sender: str, term: int, now: float) -> VoteResponse:
    ready = node.receive_messages(process(sender), (VoteRequest(term=term, last_index=9, last_term=9),), now)
    (outgoing,) = save(node, ready, now).messages
    assert isinstance(outgoing.message, VoteResponse)
    return outgoing.message


def save(node: Node, ready: Ready, now: float) -> Ready:
    """Save the data of `ready` on a node's disk; return `ready`."""
    if ready.needs_disk:
        save(node, node.saved(ready, now), now)
    return ready
