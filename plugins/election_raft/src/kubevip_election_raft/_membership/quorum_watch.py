"""Tests regularly whether the voters answer this member, and leaves a cluster whose quorum is lost for good."""

from __future__ import annotations

from collections.abc import Callable

from anyio import sleep

from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.promise.readiness import PROBE_INTERVAL_SECONDS
from kubevip_election_raft._consensus.resets import Evidence
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft._membership.rejoin import Rejoin

#: The pause between two tests while no quorum answers.
RETRY_SECONDS = 0.2


async def watch_quorum(driver: Driver, rejoin: Rejoin, changed: Callable[[], None], clock: Callable[[], float]) -> None:
    """Test until cancelled.

    :param changed: called when a quorum starts or stops answering, which decides whether this member could take
        over from another member.
    """
    node = driver.node
    was_ready = False
    while True:
        driver.do(Node.check_readiness)
        rejoin.consider(Evidence(are_disks_lost=node.is_cluster_lost(clock())))
        is_ready = node.leases.readiness.is_ready(clock())
        if is_ready != was_ready:
            changed()
        was_ready = is_ready
        await sleep(PROBE_INTERVAL_SECONDS if is_ready else RETRY_SECONDS)
