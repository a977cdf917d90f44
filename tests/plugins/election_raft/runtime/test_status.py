"""A member's report of the peers that answer, for `kubevip status`."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any

import pytest

from kubevip_election_raft._consensus.values.ready import Role
from kubevip_election_raft._report import status

PROMISE = 0.18


@pytest.fixture
def described(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return the status of node n1 at 100 s, in a group whose members were heard at `heard`."""
    monkeypatch.setattr(status, "describe_others", lambda node, now: ())
    monkeypatch.setattr(status, "describe_wait", lambda node, endpoint, is_from_init: None)
    monkeypatch.setattr(status, "describe_configuration", lambda node: "")
    monkeypatch.setattr(status, "describe_lease_failures", lambda node: ())
    monkeypatch.setattr(status, "count_of", lambda epoch: 0)

    def describe(
        leader: str | None,
        guests: tuple[str, ...] = (),
        *,
        is_slow: bool = False,
        has_hung: bool = False,
        **heard: float,
    ) -> Any:
        role = Role.LEADER if leader == "n1" else Role.FOLLOWER if leader else Role.CANDIDATE
        names = ("n1", *(name for name in heard if name not in guests))
        timing = SimpleNamespace(promise_seconds=PROMISE)
        node = SimpleNamespace(
            members=names,
            records=(),
            epoch=None,
            process=SimpleNamespace(name="n1"),
            state=SimpleNamespace(leader=leader, term=7, role=role),
            raft=SimpleNamespace(timer=SimpleNamespace(is_candidate=True)),
            timing=timing,
            leases=SimpleNamespace(holding_timing=timing, holder=timing),
            non_voters={name: SimpleNamespace(is_witness=name == "n6") for name in guests},
            lost_disks=SimpleNamespace(list_reinstalled=list),
            overload=SimpleNamespace(is_active=is_slow, longest_seconds=0.1),
            outbox=SimpleNamespace(is_hung=lambda now: is_slow, is_on_probation=is_slow or has_hung),
        )
        link = SimpleNamespace(connection=None, round_trip_seconds=lambda: None, software="", config="", problem="")
        transport = SimpleNamespace(
            links=dict.fromkeys(heard, link),
            heard_at=lambda name: heard.get(name, -math.inf),
            refused_count=0,
            warnings=(),
        )
        endpoints = dict.fromkeys((*names, *guests))
        return {
            **status.describe_members(node, transport, endpoints, 100.0),
            **status.describe_waiting(node, transport, endpoints, 100.0),
            "warnings": status.list_warnings(node, transport, 100.0, finds_itself=False),
            "lost": status.describe_lost_voters(node, transport, 100.0),
            "lost_from_init": status.describe_lost_voters(node, transport, 100.0, is_from_init=True),
            "unreachable": status.list_unreachable(node, transport, 100.0),
        }

    return describe


def states(described: Any) -> list[str]:
    return [row["state"] for row in described["members"]]


def test_leader_reports_a_member_silent_for_a_promise(described: Any) -> None:
    said = described("n1", n2=99.9, n3=100 - PROMISE - 0.01)
    assert (said["quorum"], states(said)) == ("2/3", ["leader", "follower", "unreachable"])
    assert said["unreachable"] == ["n3"]


def test_follower_allows_a_follower_three_missed_pings(described: Any) -> None:
    assert described("n2", n2=99.95, n3=97.5)["quorum"] == "3/3"
    assert described("n2", n2=99.95, n3=96.9)["quorum"] == "2/3"


def test_follower_does_not_count_a_leader_that_it_does_not_hear(described: Any) -> None:
    assert described("n2", n2=100 - PROMISE - 0.01, n3=99.5)["quorum"] == "2/3"


def test_status_names_the_missing_members_without_a_leader(
    described: Any,
) -> None:
    said = described(None, n2=99.5, n3=99.0)
    assert said["quorum"] == "1/3"
    assert said["waiting"].startswith("waiting for 1 of n2 at ")
    members = [{"name": name, "address": "None", "why": "no answer"} for name in ("n2", "n3")]
    assert said["missing"] == {"for": 1, "members": members}


def test_status_names_the_command_that_frees_a_lost_vote(described: Any) -> None:
    assert described("n1", n2=99.9, n3=80.0)["lost"] == ""
    assert described("n1", n2=99.9, n3=60.0)["lost"].endswith("run: kubevip raft remove n3")
    assert described("n1", n2=99.9, n3=60.0)["lost_from_init"].endswith("kubevip leave --lost n3")
    assert described(None, n2=60.0, n3=60.0)["lost"] == ""  # the command needs a quorum


def test_status_shows_guests_apart_from_the_quorum(described: Any) -> None:
    said = described("n1", guests=("n4", "n5", "n6"), n2=99.9, n3=99.9, n4=99.0, n5=90.0)
    assert said["quorum"] == "3/3"
    assert states(said) == ["leader", "follower", "follower", "guest", "unreachable", "guest"]
    assert said["unreachable"] == ["n5"]
    assert [row["name"] for row in said["members"] if row["is_witness"]] == ["n6"]


def test_status_warns_of_overload_and_of_a_hung_disk(described: Any) -> None:
    assert described("n1", n2=99.9)["warnings"] == []
    overload, disk = described("n1", is_slow=True, n2=99.9)["warnings"]
    assert overload.startswith("n1 is overloaded: heartbeats were up to 100 ms late.")
    assert disk.startswith("n1 has waited more than 2 s for its disk.")
    (probation,) = described("n1", has_hung=True, n2=99.9)["warnings"]
    assert probation.startswith("n1 takes addresses only as a last resort, because its disk has hung.")
