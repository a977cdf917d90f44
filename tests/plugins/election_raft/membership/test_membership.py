"""Groups that find their members themselves: keys by a shared key, the own address, the request at the virtual IP."""

from __future__ import annotations

import json
import math
from contextlib import nullcontext
from ipaddress import ip_address
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, PrivateFormat
from tests.plugins.election_raft.non_voters import lead
from tests.plugins.election_raft.peers import NAMES, Peer
from tests.plugins.election_raft.shared_key import VIP, machine, pem, shared
from tests.simulators.raft.group import Group
from tests.support.certificates import make_own

from kubevip import Outlook, Port, Socket
from kubevip.errors import ElectionError
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus.values.cluster_view import ClusterView
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import Introduction, LastSeen
from kubevip_election_raft._group_file.content import AwaitedFileError, GroupFile
from kubevip_election_raft._membership.discovery import discovery_of
from kubevip_election_raft._membership.lookup import FoundCluster, NoCluster, look_up
from kubevip_election_raft._membership.own_address import own_address
from kubevip_election_raft._membership.rejoin import is_obsolete
from kubevip_election_raft._membership.removals import GONE_SECONDS, Absences, find_deleted
from kubevip_election_raft._membership.search import TOGETHER_SECONDS, NoClusterError, search_cluster
from kubevip_election_raft._tls.authority import new_authority
from kubevip_election_raft._tls.derived_keys import derive_authority, write_keys
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._tls.keys import KeysError, load_keys
from kubevip_election_raft.plugin import RAFT

# Keys


@pytest.mark.parametrize(
    "key", [rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP384R1())], ids=["RSA", "ECDSA"]
)
def test_authority_is_the_same_whatever_the_format_of_the_file(key: PrivateKeyTypes) -> None:
    assert derive_authority(pem(key))[0] == derive_authority(pem(key, PrivateFormat.TraditionalOpenSSL))[0]


def test_authority_stays_the_same_in_later_releases() -> None:
    key = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
    assert derive_authority(pem(key))[0] == "55ba81bb4ed96857"


def test_shared_key_that_cannot_be_read_is_refused() -> None:
    secret = pem(ec.generate_private_key(ec.SECP256R1()), how=BestAvailableEncryption(b"x"))
    for text in (secret, b"", b"-----BEGIN CERTIFICATE-----\n"):
        with pytest.raises(KeysError, match="expected PEM without a password"):
            derive_authority(text)


def test_certificate_of_the_shared_ca_lets_nobody_in(tmp_path: Path) -> None:
    """A kubelet's or a user's certificate is refused: the group trusts the derived CA, and no other."""
    cluster = new_authority()
    write_keys(shared(tmp_path, cluster.key), "n1", tmp_path / "n1")
    assert load_keys(tmp_path / "n1", "n1").names == ("n1",)
    kubelet = make_own(tmp_path / "kubelet", "n1", authority=cluster)
    (kubelet / "ca.crt").write_bytes((tmp_path / "n1" / "ca.crt").read_bytes())
    with pytest.raises(KeysError, match=r"no CA in ca\.crt has signed it"):
        load_keys(kubelet, "n1")


# The own address


@pytest.mark.parametrize(
    ("devices", "before", "expected"),
    [
        ({"eth0": ["10.0.0.1/24"], "eth1": ["192.168.0.70/24"]}, "", "192.168.0.70"),
        ({"eth0": ["192.168.0.75/32", "192.168.0.70/24", "192.168.0.71/24"]}, "", "192.168.0.70"),
        ({"eth0": ["192.168.0.70/24", "192.168.0.71/24"]}, "192.168.0.71", "192.168.0.71"),
        ({"eth0": ["192.168.0.70/24"]}, "192.168.0.9", "192.168.0.70"),
        ({"eth0": ["10.0.0.1/24", "fd00::1/64"]}, "", "10.0.0.1"),
        ({"eth0": ["fd00::1/64"]}, "", None),
        ({"eth1": ["10.0.0.1/24"]}, "", None),
    ],
)
def test_own_address_is_beside_the_virtual_one(devices: dict[str, list[str]], before: str, expected: str) -> None:
    found = own_address(machine(**devices), VIP, before)
    assert (found and str(found)) == expected


# The configuration


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ({}, "members: at least one is needed, or join"),
        ({"first": True}, "first: belongs to a cluster that finds its members itself"),
        ({"ca_key": Path("/ca.key")}, "caKey: belongs to"),
        ({"join": VIP, "insecure": True}, "join: excludes insecure"),
        ({"join": VIP, "address": VIP}, "address: expected an address of this machine"),
        ({"join": VIP, "ca_key": Path("/ca.key"), "pki": Path("/pki")}, "caKey: excludes pki"),
        ({"join": VIP, "ca_key": Path("ca.key")}, "expected an absolute path"),
    ],
)
def test_configuration_refuses_what_does_not_fit(options: dict[str, Any], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        RaftConfig(**options)


def test_plan_says_how_the_group_is_found() -> None:
    assert RAFT.describe is not None
    outlook = Outlook(node_name="n2", instance="default", machine=machine(eth0=["192.168.0.71/24"]))
    config = RaftConfig(join=VIP, ca_key=Path("/nowhere/ca.key"))
    found = RAFT.describe(config, outlook)
    assert found.lines[0] == "n2 joins the cluster at 192.168.0.75, listens 192.168.0.71:10000/tcp (mTLS)"
    assert [(it.place.path, it.message) for it in found.problems] == [
        (("caKey",), "/nowhere/ca.key: does not exist yet")
    ]
    assert RAFT.sockets is not None
    assert list(RAFT.sockets(config)) == [Socket(address=VIP, port=Port(10000))]
    by_file = RAFT.describe(RaftConfig(group_file=Path("/nowhere/group.json")), outlook)
    assert "n2 finds its cluster by /nowhere/group.json" in by_file.lines[0]


# The file of a program that knows the cluster


def test_group_file_says_how_to_find_the_group(tmp_path: Path) -> None:
    file = tmp_path / "group.json"
    config = RaftConfig(group_file=file)
    with pytest.raises(AwaitedFileError, match="does not exist yet; the agent `k8s-group` writes it"):
        discovery_of(config)
    said = {"address": "192.168.0.70", "join": ["192.168.0.71"], "first": True, "ca_key": "/k", "zone": "a"}
    file.write_text(json.dumps(said))
    found = discovery_of(config)
    assert found is not None
    assert (found.is_first, found.zone, list(map(str, found.at))) == (True, "a", ["192.168.0.71"])
    for wrong in ("{", "[]", json.dumps(said | {"address": "x"}), json.dumps(said | {"first": 1})):
        file.write_text(wrong)
        with pytest.raises(ElectionError, match=r"group\.json: "):
            discovery_of(config)


# The request


def peer(name: str, port: int, folder: Path, key: Path) -> Peer:
    write_keys(key, name, folder / name)
    return Peer(name, port, keyring=Keyring.load(folder / name, name))


@pytest.mark.anyio
async def test_member_tells_whoever_proves_its_name_of_the_group(tmp_path: Path, port: int) -> None:
    key = shared(tmp_path)
    one = peer("n1", port, tmp_path, key)
    two = peer("n2", port, tmp_path, key)
    (tmp_path / "other").mkdir()
    stranger = peer("n3", port, tmp_path / "other", shared(tmp_path / "other"))
    at = one.endpoints["n1"]
    assert await look_up(at, two.identity, two.transport._keyring) == NoCluster("refused", is_silent=True)
    async with one.running():
        found = await look_up(at, two.identity, two.transport._keyring)
        assert isinstance(found, FoundCluster)
        assert (found.answered_by, [record.name for record in found.members]) == ("n1", list(NAMES))
        assert isinstance(await look_up(at, stranger.identity, stranger.transport._keyring), NoCluster)
    assert not one.met  # it was a request


@pytest.mark.anyio
async def test_only_the_first_machine_founds_a_group(tmp_path: Path, port: int) -> None:
    key = shared(tmp_path)
    own = MemberRecord(name="n2", address="127.0.0.2", port=port)
    two = peer("n2", port, tmp_path, key)
    at = two.endpoints["n1"]
    keyring = two.transport._keyring
    times = count(step=2.0)

    async def search(*, is_first: bool) -> FoundCluster:
        return await search_cluster(
            lambda: [at], two.identity, keyring, own, is_first=is_first, clock=lambda: next(times)
        )

    with pytest.raises(NoClusterError, match=r"no member of the cluster answers at 127\.0\.0\.1:\d+ \(refused\)"):
        await search(is_first=False)
    began = next(times)
    assert (await search(is_first=True)).members == (own,)
    assert next(times) - began == 8.0  # it asks again after 2 s, and bootstraps after 4 s
    async with peer("n1", port, tmp_path, key).running():
        found = await search(is_first=True)
    assert [record.name for record in found.members] == ["n1", "n3"]  # without itself, it founds nothing


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("answers", "is_heard", "bootstraps"), [("n1", False, False), ("n2", True, False), ("n2", False, True)]
)
async def test_first_machine_does_not_bootstrap_beside_its_original(tmp_path, port, answers, is_heard, bootstraps):
    key = shared(tmp_path)
    clone, member = (peer(name, port, tmp_path, key) for name in ("n1", answers))
    own = MemberRecord(name="n1")
    seen = LastSeen(process=Process(name="n1", incarnation=1), round=0, term=0, index=0, is_running=is_heard)
    member.introduce_to = lambda _: Introduction(members=(own,), last_seen=seen)
    asks = (lambda: [member.endpoints[answers]], clone.identity, clone.transport._keyring, own)
    async with member.running():
        with nullcontext() if bootstraps else pytest.raises(NoClusterError):
            assert (await search_cluster(*asks, is_first=True, clock=count(step=2.0).__next__)).members == (own,)


@pytest.mark.anyio
async def test_founder_waits_a_while_for_a_node_with_another_key(tmp_path: Path, port: int) -> None:
    """The Secret was deleted, and another node has not noticed it yet. It may never notice."""
    old, new = (peer(name, port, tmp_path, shared(tmp_path)) for name in ("n1", "n2"))
    own = MemberRecord(name="n2")
    times = count(step=5.0)
    asks = (lambda: [new.endpoints["n1"], new.endpoints["n3"]], new.identity, new.transport._keyring, own)
    how = {"is_first": True, "clock": lambda: next(times), "group_file": GroupFile(address="", ca_key="")}
    async with old.running():
        began = next(times)
        assert (await search_cluster(*asks, **how)).members == (own,)
        assert next(times) - began > TOGETHER_SECONDS
    began = next(times)
    assert (await search_cluster(*asks, **how)).members == (own,)
    assert next(times) - began <= TOGETHER_SECONDS


# The end of a group


@pytest.mark.parametrize(
    ("voters", "is_dead"),
    [
        ({"n1": 9}, True),
        ({"n1": 9, "n2": 5}, True),
        ({"n1": 9, "n2": 5, "n3": 6}, False),  # the others go on
        ({"n1": 7}, False),  # it has that disk
        ({"n2": 5}, False),
    ],
)
def test_group_is_dead_that_needs_a_lost_disk(voters: dict[str, int], is_dead: bool) -> None:
    members = tuple(MemberRecord(name=name, disk_id=disk_id) for name, disk_id in voters.items())
    assert is_obsolete(Process(name="n1", incarnation=1, disk_id=7), Introduction(members=members)) is is_dead


# Members that are none any more


def test_guest_is_removed_when_it_stays_away() -> None:
    """How long one was away before this member led is not known, so that does not count."""
    absences = Absences()
    never = -math.inf
    seen = {
        now: absences.find_overdue_non_voters(
            {"here": now - 1, "back": now - 1 if now > 1000 else never, "gone": never}, now
        )
        for now in (0.0, 1000.0, 2000.0, GONE_SECONDS)
    }
    assert seen == {0.0: [], 1000.0: [], 2000.0: [], GONE_SECONDS: ["gone"]}


@pytest.mark.parametrize(("running", "overdue"), [((), []), (("n3",), ["n2"]), (("n3", "n4"), [])])
def test_partner_that_is_away_goes_early_only_for_a_new_pair(running, overdue):
    absences = Absences()
    found = []
    for now in (0.0, 60.0):
        heard_at = {"n2": -math.inf, **dict.fromkeys(running, now)}
        found.append(absences.find_overdue_non_voters(heard_at, now, needs_partner=True))
    assert found == [[], overdue]


def test_removed_guest_is_one_again_when_it_comes_back() -> None:
    group = Group(max_voters=5)
    group.elect()
    for pair in (("n1", "n2"), ("n1", "n3"), ("n2", "n3")):
        group.meet(*pair)
    group.invite("n4")
    group.crash("n4")
    group["n1"].change_members(MemberRecord(name="n4"), is_removal=True, now=group.now)
    group.advance(1)
    assert "n4" not in group["n1"].non_voters
    group.restart("n4")
    group.meet("n1", "n4")
    group.advance(1)
    assert "n4" in group["n1"].non_voters


@pytest.mark.parametrize("name", ["n1", "n3"])
def test_deleted_node_loses_its_vote_and_then_its_place(name):
    group = lead("n4", max_voters=3)
    for each in group.members:
        group[each].roster.cluster = ClusterView(deleted=frozenset({name}))
    group.advance(4)
    leader = group[group.leaders[0]]
    assert {*leader.members} == {*group.members} - {name}
    assert find_deleted(leader, group.now) == []
    group.crash(name)
    group.advance(4)
    assert find_deleted(leader, group.now) == [name]
    assert len(group.holders) == 1


def test_only_the_majority_removes_deleted_nodes():
    """Each side of a partition reads that the other one was deleted."""
    group = lead(max_voters=3)
    group.cut_off("n1")
    group["n1"].roster.cluster = ClusterView(deleted=frozenset({"n2", "n3"}))
    group["n2"].roster.cluster = group["n3"].roster.cluster = ClusterView(deleted=frozenset({"n1"}))
    group.advance(5)
    assert group["n1"].state.agreed.members_index == 0
    assert group["n2"].members == ("n2",)
    assert group.holders == ["n2"]


def test_nodes_out_of_service_count_as_deleted():
    content = GroupFile(address="192.168.0.70", ca_key="/k", deleted=("n2",), out_of_service=("n3",))
    assert content.view_for(0).deleted == {"n2", "n3"}


@pytest.mark.parametrize(
    ("word", "expected"),
    [(None, (False, False)), ("member", (False, False)), ("first\n", (True, False)), ("witness", (False, True))],
)
def test_role_file_makes_a_machine_first_or_a_witness(tmp_path, word, expected):
    if word is not None:
        (tmp_path / "role").write_text(word)
    found = discovery_of(RaftConfig(join=ip_address("192.0.2.1"), role_file=tmp_path / "role"))
    assert (found.is_first, found.is_witness) == expected


def test_role_file_with_another_word_is_refused(tmp_path):
    (tmp_path / "role").write_text("witnes")
    with pytest.raises(ElectionError, match="expected one of first, member, witness"):
        discovery_of(RaftConfig(join=ip_address("192.0.2.1"), role_file=tmp_path / "role"))
