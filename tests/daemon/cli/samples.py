"""Sample output of the command line: a status with rows of every kind, and the version."""

from __future__ import annotations

import json
import re
from calendar import timegm
from ipaddress import ip_address
from typing import Any

from attrs import frozen
from hypothesis import strategies as st

from kubevip import BackendHealth, ListenerHealth, __version__
from kubevip._contract.desired import Backend
from kubevip._contract.snapshot import GroupStatus, ListenerStatus, Outage, ServiceStatus, Snapshot, VipStatus
from kubevip_daemon._process.status import status_of

RAFT = {
    "leader": "n1",
    "term": 7,
    "quorum": "3/3",
    "members": [
        {"name": "n1", "address": "192.168.0.70:10000", "state": "leader", "heard_ms": 18, "rtt_ms": 0.3,
         "version": "0.1.0", "config": "5f0c1a9e"},
        {"name": "n2", "address": "192.168.0.71:10000", "state": "follower", "heard_ms": None, "rtt_ms": None,
         "version": "0.1.0", "config": "5f0c1a9e"},
        {"name": "n3", "address": "192.168.0.72:10000", "state": "follower", "heard_ms": 31, "rtt_ms": 0.4,
         "version": "0.1.0", "config": "9b77e310"},
    ],
}  # fmt: skip

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)

VERSION_LINE = re.compile(rf"kubevip {re.escape(__version__)}( \(commit [0-9a-f]{{8,}}\))?\n")


def moment(day: int, hour: int, minute: int, second: int) -> float:
    return float(timegm((2026, 11, day, hour, minute, second)))


NOW = moment(22, 10, 21, 0)


@frozen
class Refusal:
    at: float
    problems: tuple[object, ...]


SNAPSHOT = Snapshot(
    node="n2",
    instance="default",
    config_digest="5f0c1a9e77aa",
    services=(
        ServiceStatus(kind="election", name="raft", provider="raft", state="open"),
        ServiceStatus(kind="election", name="services", provider="k8s", state="open"),
        ServiceStatus(kind="announcer", name="address", provider="address", state="open"),
    ),
    groups=(
        GroupStatus(name="api", election="raft", leader="n1"),
        GroupStatus(name="apps", election="services", is_leading=True, term=12, lease_seconds_left=2.4),
    ),
    vips=(
        VipStatus(
            name="api4",
            address=ip_address("192.168.0.75"),
            group="api",
            holder="n1",
            held_since=moment(22, 10, 14, 58),
            why="n3 link lost",
            last_outage=Outage(milliseconds=171, parts=(164, 5, 1, 1)),
        ),
        VipStatus(
            name="web",
            address=ip_address("192.168.0.76"),
            group="web",
            is_held=True,
            holder="n2",
            held_since=moment(19, 8, 0, 12),
            why="preferred",
            last_outage=Outage(milliseconds=3, how="moved"),
        ),
    ),
    listeners=(
        ListenerStatus(
            name="shop",
            on="192.168.0.76:80",
            proxy="http",
            is_listening=True,
            health=ListenerHealth(
                connections=212,
                backends=(
                    BackendHealth(backend=Backend(address="192.168.0.81", port=8080)),
                    BackendHealth(
                        backend=Backend(address="192.168.0.82", port=8080),
                        is_up=False,
                        reason="connect refused",
                        since=NOW - 245,
                    ),
                ),
            ),
        ),
    ),
)


def sample() -> dict[str, Any]:
    status = status_of(
        SNAPSHOT,
        {("election", "raft"): RAFT, ("announcer", "address"): {"fence": "nft"}},
        since=moment(22, 10, 15, 2),
        refused=Refusal(
            moment(22, 10, 20, 11),
            ("config.yaml:23: loadBalancers[0].port: expected an integer 1-65535, got 70000",),
        ),
        now=NOW,
        up_seconds=3 * 86400 + 4 * 3600 + 59,
    )
    copy: dict[str, Any] = json.loads(json.dumps(status))  # as it comes out of the socket
    return copy
