"""The checks of the configuration, and its description in `kubevip plan`."""

from __future__ import annotations

import shutil
from ipaddress import IPv4Interface, ip_address
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from tests.support.certificates import make_keys

from kubevip import Duration, Interface, Machine, Outlook, Port, Severity
from kubevip_election_raft._config import MemberConfig, Profile, RaftConfig, TimingConfig
from kubevip_election_raft._consensus.values.entries import Entry, SetMembers
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._consensus.values.timing import FAST, QUICK, RELAXED, STEADY, Timing
from kubevip_election_raft._disk.storage import Storage
from kubevip_election_raft.plugin import RAFT

MACHINE = Machine(interfaces=(Interface(name="ens18", addresses=(IPv4Interface("192.168.0.71/24"),)),))


def member(number: int, **options: Any) -> MemberConfig:
    return MemberConfig(name=f"n{number}", address=ip_address(f"192.168.0.{69 + number}"), **options)


def config(size: int = 3, **options: Any) -> RaftConfig:
    return RaftConfig(members=tuple(member(number + 1) for number in range(size)), **options)


def outlook(node: str = "n2", **options: Any) -> Outlook:
    return Outlook(node_name=node, instance="default", machine=MACHINE, **options)


def test_plan_of_three() -> None:
    assert RAFT.describe is not None
    description = RAFT.describe(config(insecure=True), outlook())
    assert description.lines == (
        "n2 of n1 n2 n3, quorum 2, listens 192.168.0.71:10000/tcp (plain TCP)",
        "client waits: stop 15 ms, node lost 2890-3570 ms; no quorum = no VIP",
    )
    assert description.firewall == ("in 10000/tcp from 192.168.0.70 192.168.0.72",)
    assert description.problems == ()


def test_plan_of_a_witness_holds_nothing() -> None:
    assert RAFT.describe is not None
    three = config(insecure=True)
    members = tuple(evolve(member, witness=member.name == "n2") for member in three.members)
    description = RAFT.describe(evolve(three, members=members), outlook())
    assert description.holds_nothing
    assert description.lines[0].startswith("n2 of n1 n2 n3, witness, quorum 2")
    assert not RAFT.describe(evolve(three, members=members), outlook("n1")).holds_nothing


def test_plan_of_one() -> None:
    assert RAFT.describe is not None
    description = RAFT.describe(config(1), Outlook(node_name="n1", instance="default", machine=Machine()))
    assert description.lines[0] == "n1 alone, quorum 1, listens nowhere"
    assert description.firewall == ()
    assert [problem.severity for problem in description.problems] == [Severity.WARNING]


def test_plan_says_what_is_wrong_and_where() -> None:
    assert RAFT.describe is not None
    stranger = RAFT.describe(config(insecure=True), outlook("n9"))
    assert [(it.place.path, it.message) for it in stranger.problems] == [
        (("members",), "node n9 is not one of n1 n2 n3; name it with --node")
    ]
    elsewhere = RAFT.describe(config(insecure=True), outlook("n1"))
    assert [(it.place.path, it.severity) for it in elsewhere.problems] == [
        (("members", 0, "address"), Severity.WARNING)
    ]


def test_plan_judges_the_keys_of_this_machine(tmp_path: Path) -> None:
    assert RAFT.describe is not None
    keys = make_keys(tmp_path / "keys")
    good = RAFT.describe(config(pki=keys / "n2"), outlook())
    assert good.problems == ()
    assert good.lines[0] == "n2 of n1 n2 n3, quorum 2, listens 192.168.0.71:10000/tcp (mTLS)"

    (none,) = RAFT.describe(config(pki=tmp_path / "nowhere"), outlook()).problems
    assert (none.place.path, none.severity) == (("pki",), Severity.ERROR)
    assert "nowhere: there are no keys (ca.crt, tls.crt, tls.key): make them anywhere with" in none.message
    assert "`kubevip raft keys init --members n1,n2,n3 --out keys` and copy keys/n2 there" in none.message

    (nested,) = RAFT.describe(config(pki=keys), outlook()).problems
    assert nested.message.endswith(f"they are one directory too deep; run `mv {keys}/n2/* {keys}/`")

    (keys / "n2" / "tls.key").chmod(0o644)
    (bad,) = RAFT.describe(config(pki=keys / "n2"), outlook()).problems
    assert "others can read it (mode 0644): chmod 600" in bad.message
    assert RAFT.describe(config(), outlook(allow_insecure=True)).problems == ()


def test_plan_of_another_machine_warns_of_missing_keys(tmp_path: Path) -> None:
    assert RAFT.describe is not None
    described = RAFT.describe(config(pki=tmp_path), outlook("n1"))
    assert {it.severity for it in described.problems} == {Severity.WARNING}


def test_plan_warns_of_a_ca_key_on_a_member(tmp_path: Path) -> None:
    assert RAFT.describe is not None
    keys = make_keys(tmp_path / "keys")
    shutil.copy(keys / "_ca" / "ca.key", keys / "n2")
    (warning,) = RAFT.describe(config(pki=keys / "n2"), outlook()).problems
    assert warning.severity is Severity.WARNING
    assert "do not keep it on a member" in warning.message


def test_check_warns_when_the_file_differs_from_saved_members(
    tmp_path: Path,
) -> None:
    assert RAFT.describe is not None
    three = config(insecure=True)
    first, own, _ = three.records
    agreed = (evolve(first, address="192.168.0.90"), evolve(own, address="192.168.0.91", is_witness=True))
    storage = Storage(tmp_path / "raft", cluster="default", member="n2")
    with storage.locked():
        storage.save(Ready(entries=(Entry(term=1, index=1, command=SetMembers(members=agreed)),)))
    before = storage.path.read_bytes()
    (warning,) = RAFT.describe(three, outlook(state_dir=tmp_path)).problems
    assert (warning.place.path, warning.severity) == (("members",), Severity.WARNING)
    assert warning.message == (
        "the members in the file of n2 differ from the cluster's members, which apply: "
        "n1 is at 192.168.0.90:10000, the file "
        "says 192.168.0.70:10000; n2 is a witness, but the file says otherwise; n3 is in the file, but not a member"
    )
    assert storage.path.read_bytes() == before
    for other in (outlook("n1", state_dir=tmp_path), outlook(state_dir=tmp_path / "none")):
        assert "agreed" not in str(RAFT.describe(three, other).problems)


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ({"pki": Path("keys")}, "expected an absolute path, got keys"),
        ({"pki": Path("/srv/keys"), "insecure": True}, "insecure: excludes pki; leave one of them out"),
    ],
)
def test_keys_that_cannot_be_meant_are_refused(options: dict[str, Any], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        config(**options)


@pytest.mark.parametrize(
    ("members", "complaint"),
    [
        ((), "at least one"),
        (tuple(evolve(member(n), witness=True) for n in (1, 2, 3)), "all are witnesses"),
        ((member(1), member(2)), "two cannot fail over.*add a third member.*witness.*`vrrp`"),
        ((member(1), member(2), member(2)), "n2 is listed more than once"),
        ((member(1), member(2), MemberConfig(name="x", address=member(1).address)), "address of more than one member"),
        ((member(1), member(2), MemberConfig(name="x", address=ip_address("2001:db8::1"))), "one family"),
    ],
)
def test_members_that_cannot_work_are_refused(members: tuple[MemberConfig, ...], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        RaftConfig(members=members)


def test_members_of_one_address_differ_by_port() -> None:
    members = tuple(
        MemberConfig(name=f"n{number}", address=ip_address("127.0.0.1"), port=Port(number)) for number in (1, 2, 3)
    )
    assert [RaftConfig(members=members).port_of(it) for it in members] == [1, 2, 3]


@pytest.mark.parametrize("name", ["", "n 1", "n\n1", "n" * 254])
def test_names_that_no_frame_can_carry_are_refused(name: str) -> None:
    with pytest.raises(ValueError, match="expected a name"):
        MemberConfig(name=name, address=ip_address("192.168.0.1"))


@pytest.mark.parametrize(
    ("timing", "spans"),
    [
        (None, STEADY),
        (Profile.QUICK, QUICK),
        (Profile.DEFAULT, QUICK),
        (Profile.FAST, FAST),
        (Profile.RELAXED, RELAXED),
        (Profile.STEADY, STEADY),
        (TimingConfig(heartbeat=Duration(0.2), promise=Duration(2900 * 0.001)), STEADY),
        (
            TimingConfig(heartbeat=Duration(0.1), promise=Duration(0.6)),
            Timing(heartbeat_seconds=0.1, promise_seconds=0.6),
        ),
    ],
)
def test_profile_stands_for_time_spans(timing: Profile | TimingConfig, spans: Timing) -> None:
    assert config(timing=timing).time_spans == spans


@pytest.mark.parametrize(
    ("keys", "spans"),
    [
        ({"group_file": Path("/run/group.json")}, QUICK),
        ({"join": ip_address("192.0.2.1"), "manifest": Path("/manifests/kubevip.yaml")}, QUICK),
        ({"join": ip_address("192.0.2.1")}, STEADY),
        ({"group_file": Path("/run/group.json"), "timing": Profile.STEADY}, STEADY),
    ],
)
def test_only_kubernetes_members_are_quick_by_default(keys, spans) -> None:
    assert RaftConfig(**keys).time_spans == spans


@pytest.mark.parametrize(
    ("heartbeat", "promise", "complaint"),
    [
        (0.004, 1.0, "heartbeat 4 ms is too short: at least 5 ms"),
        (0.1, 0.299, "promise 299 ms is too short for a heartbeat of 100 ms: at least 300 ms"),
        (1.0, 61.0, "promise 61000 ms is too long"),
    ],
)
def test_time_spans_that_do_not_fit_together_are_refused(heartbeat: float, promise: float, complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        TimingConfig(heartbeat=Duration(heartbeat), promise=Duration(promise))


def test_figures_of_the_profiles() -> None:
    assert [round(it.lease_seconds * 1000, 1) for it in (QUICK, FAST, RELAXED)] == [150.0, 37.5, 1000.0]
    assert [round(it.rank_seconds * 1000, 1) for it in (QUICK, FAST)] == [40.0, 10.0]
    assert [round(it.jitter_seconds * 1000, 1) for it in (QUICK, FAST)] == [20.0, 5.0]


@pytest.mark.parametrize(("sync", "promise"), [(0.001, 0.18), (0.045, 0.18), (0.05, 0.2), (100.0, 60.0)])
def test_promise_is_never_below_four_syncs(sync: float, promise: float) -> None:
    assert QUICK.for_disk(sync).promise_seconds == promise


@pytest.mark.parametrize("cluster", ["", "a\nb", "x" * 254])
def test_cluster_that_no_frame_could_carry_is_refused(cluster: str) -> None:
    with pytest.raises(ValueError, match="expected 1 to 253 printable characters"):
        config(cluster=cluster)


@pytest.mark.parametrize("number", [0, 2, 11, -1])
def test_even_or_large_number_of_voters_is_refused(number: int) -> None:
    with pytest.raises(ValueError, match="expected an odd number from 1 to 9"):
        RaftConfig(join=ip_address("192.168.0.75"), max_voters=number)
