"""Members that find each other although their addresses change, and although nobody answers at `join`."""

from contextlib import AsyncExitStack
from ipaddress import ip_address
from random import Random
from shutil import copytree

import pytest
from attrs import evolve
from tests.plugins.election_raft.shared_key import VIP, machine
from tests.support.raft_members import TIMING, host
from tests.support.waiting import until

from kubevip.testing import free_port
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus.state.log import Log
from kubevip_election_raft._consensus.state.roster import Roster
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process, Snapshot
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._disk.storage import Storage
from kubevip_election_raft._membership import address_watch, own_address, search
from kubevip_election_raft._membership.start_state import find_saved_address
from kubevip_election_raft._tls.key_store import KeyStore
from kubevip_election_raft.plugin import RAFT
from kubevip_netfilter.devices import VIRTUAL_IP_METRIC, AddressEvent, Route

pytestmark = pytest.mark.on_asyncio

OLD = "192.168.0.70"


@pytest.mark.parametrize(
    ("own", "before", "expected"),
    [
        (["fd00::a", "fd00::b", "fd00::c"], "", "fd00::c"),
        (["fd00::a", "fd00::b", "fd00::c"], "fd00::b", "fd00::b"),
        (["fd00::a", "fd00::b"], "fd00::a", "fd00::b"),
        (["fd00::a"], "", "fd00::a"),
        (["fe80::1"], "", "None"),
    ],
)
def test_member_chooses_its_most_stable_address(own, before, expected):
    leased = AddressEvent(1, ip_address("fd00::b"), 64, is_gone=False, is_permanent=False, protocol=0)
    details = (leased, leased._replace(address=ip_address("fd00::a"), is_transient=True))
    interfaces = machine(eth0=[f"{it}/64" for it in own])
    assert str(own_address.own_address(interfaces, ip_address("fd00::75"), before, details)) == expected


@pytest.mark.parametrize(
    ("interface", "devices", "expected"),
    [
        ("eth0", {"eth0": ["192.168.0.92/24"]}, "192.168.0.92"),
        ("eth0", {"eth0": ["10.0.0.1/24"]}, "10.0.0.1"),
        ("eth0", {"br0": ["192.168.0.92/24"]}, "192.168.0.92"),
        ("eth0", {"eth0": ["192.168.0.92/24", f"{OLD}/24"]}, "None"),
        ("eth0", {"eth0": ["169.254.3.4/16"]}, "None"),
        ("eth0", {"eth0": ["10.9.9.3/24"]}, "None"),
        ("eth1", {"eth0": ["10.0.0.1/24"], "eth1": []}, "None"),
    ],
)
def test_member_moves_only_when_its_address_was_replaced(interface, devices, expected):
    before = machine(**{interface: [f"{OLD}/24", "10.9.9.3/24"]})
    assert str(own_address.find_new_address(before, machine(**devices), VIP, ip_address(OLD))) == expected


@pytest.mark.parametrize(
    ("source", "has_gateway", "is_chosen"),
    [("10.0.0.2", True, True), ("10.0.0.2", False, False), ("10.0.0.9", True, False), (str(VIP), True, False)],
)
def test_member_without_a_subnet_follows_its_route(monkeypatch, source, has_gateway, is_chosen):
    virtual = AddressEvent(1, ip_address("10.0.0.9"), 32, is_gone=False, is_permanent=False, protocol=0)
    monkeypatch.setattr(own_address, "read_devices", lambda: ((), [virtual._replace(metric=VIRTUAL_IP_METRIC)]))
    route_from(monkeypatch, source, has_gateway=has_gateway)
    found = own_address.read_own_address(machine(eth0=["198.51.100.1/32"], eth1=[f"{source}/32"]), VIP)
    assert found == (ip_address(source) if is_chosen else None)


def route_from(monkeypatch, source, *, has_gateway=True):
    route = Route(ip_address(source).packed, is_local=False, has_gateway=has_gateway)
    monkeypatch.setattr(own_address, "find_outward_route", lambda _: route)


@pytest.mark.parametrize(
    ("private", "before", "expected"),
    [
        ({"eth1": ["10.0.0.2/32"]}, "", "10.0.0.2"),
        ({"eth1": ["10.0.0.2/32"]}, "198.51.100.1", "198.51.100.1"),
        ({"eth1": ["10.0.0.2/24"]}, "", "198.51.100.1"),
        ({"lo": ["10.0.0.2/32"]}, "", "198.51.100.1"),
    ],
)
def test_new_member_prefers_a_clouds_private_network(monkeypatch, private, before, expected):
    route_from(monkeypatch, "10.0.0.2")
    assert str(own_address.read_own_address(machine(eth0=["198.51.100.1/24"], **private), VIP, before)) == expected


@pytest.mark.anyio
async def test_leader_returns_to_a_private_network_that_comes_late(monkeypatch):
    polls = [True] * 3
    monkeypatch.setattr(address_watch, "POLL_SECONDS", 0)
    monkeypatch.setattr(address_watch, "has_address", lambda _: polls.pop())
    route_from(monkeypatch, "10.0.0.2")
    both = machine(eth0=["198.51.100.1/32"], eth1=["10.0.0.2/32"])
    with pytest.raises(address_watch.MovedError):
        await address_watch.watch_address(lambda: both, VIP, ip_address("198.51.100.1"), "10.0.0.2", lambda: True)


def test_replacement_reports_its_own_address():
    voters = tuple(MemberRecord(name=f"n{it}", address=f"10.0.0.{it}", disk_id=it) for it in (1, 2, 3))
    own = MemberRecord(name="n3", address="10.0.0.92")
    initial = InitialCluster(voters=voters[:2], own=own, asks=True)
    roster = Roster(Process(name="n3", incarnation=1, disk_id=9), Log(Snapshot(), ()), initial, 5)
    roster.adopt_seeds(voters)
    roster.update()
    assert [it for it in roster.introduce_to("n1").records if it.name == "n3"] == [own]


# Whole members on loopback


class Members:
    """Opens members as `kubevip join` sets them up. Each has its own `join` address, so it finds nobody there."""

    def __init__(self, directory):
        self.directory = directory
        self.port = free_port()
        self.addresses = {"n1": "127.0.0.11", "n2": "127.0.0.12"}
        self.hosts = {name: self.install(name, directory) for name in self.addresses}
        KeyStore(directory / "keys").create(self.addresses)

    def install(self, name, directory):
        directory.mkdir(exist_ok=True)
        rng = Random(f"{directory.name} {name}")
        return host(directory, name, rng=rng, machine=lambda: machine(eth0=[f"{self.addresses[name]}/24"]))

    def open(self, name, *, restore=False, knows=(), **keys):
        pki = self.directory / "keys" / name
        own = self.hosts[name]
        own.shared(f"members of {pki}").set({it: self.addresses[it] for it in knows})
        if restore:
            own.shared(f"restore of {pki}").set({"is_ordered": True})
        join = ip_address(f"127.0.0.7{name[1]}")
        return RAFT.open(
            RaftConfig(join=join, port=self.port, pki=pki, role_file=pki / "role", timing=TIMING, **keys), own
        )


@pytest.fixture
def members(tmp_path, monkeypatch):
    monkeypatch.setattr(search, "BOOTSTRAP_SECONDS", 0.0)
    monkeypatch.setattr(address_watch, "POLL_SECONDS", 0.01)
    monkeypatch.setattr(own_address, "find_route", lambda _: None)
    return Members(tmp_path)


async def wait_for_leader(election):
    await until(lambda: election.status()["leader"] == "n1")


@pytest.mark.anyio
async def test_member_bootstraps_only_once_for_each_order(members, tmp_path):
    for _ in range(2):  # the second order finds saved state
        async with members.open("n1", restore=True) as n1:
            await wait_for_leader(n1)
            assert n1.status()["epoch"] == 1
    (tmp_path / "n1/raft/state").unlink()
    with pytest.raises(search.NoClusterError, match="init --restore"):
        await AsyncExitStack().enter_async_context(members.open("n1"))


@pytest.mark.anyio
async def test_new_machine_bootstraps_after_an_early_stop(members, tmp_path):
    (tmp_path / "keys/n1/role").write_text("new\n")
    async with members.open("n1"):
        pass
    async with members.open("n1") as n1:
        await wait_for_leader(n1)


@pytest.mark.anyio
async def test_member_stops_when_its_address_changes(members):
    with pytest.RaisesGroup(address_watch.MovedError):
        async with members.open("n1", restore=True) as n1:
            await wait_for_leader(n1)
            members.addresses["n1"] = "127.0.0.91"
            await until(lambda: False)
    async with members.open("n1") as n1:
        assert n1.status()["members"][0]["address"] == f"127.0.0.91:{members.port}"


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.quick
async def test_member_returns_to_an_address_that_comes_late(members, monkeypatch):
    monkeypatch.setattr(address_watch, "has_address", lambda _: True)
    async with members.open("n1", restore=True) as n1:
        await wait_for_leader(n1)
        async with members.open("n2", knows=["n1"]):
            storage = Storage(members.hosts["n2"].state_dir / "raft", cluster="default", member="n2")
            await until(lambda: find_saved_address(storage.load(read_only=True), "n2"))
    addresses = ["127.9.9.3/24"]
    members.hosts["n2"] = evolve(members.hosts["n2"], machine=lambda: machine(eth0=addresses))
    with pytest.RaisesGroup(address_watch.MovedError):
        async with members.open("n2"):
            addresses.append("127.0.0.12/24")
            await until(lambda: False)


@pytest.mark.anyio
async def test_refused_first_machine_does_not_bootstrap(members, tmp_path):
    KeyStore(tmp_path / "backup").create(["n2"])
    copytree(tmp_path / "backup/n2", tmp_path / "keys/n2", dirs_exist_ok=True)
    (tmp_path / "keys/n2/role").write_text("first")
    async with members.open("n1", restore=True):
        with pytest.raises(search.NoClusterError):
            async with members.open("n2", knows=["n1"]):
                pass
    async with members.open("n2", knows=["n1"]) as n2:
        await until(lambda: n2.status()["leader"] == "n2")


@pytest.mark.anyio
async def test_configured_address_is_never_replaced(members):
    async with members.open("n1", restore=True, address=ip_address("127.0.0.50")) as n1:
        await wait_for_leader(n1)
        assert n1.status()["members"][0]["address"] == f"127.0.0.50:{members.port}"


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.quick
async def test_link_follows_a_replacement_but_no_copy(members, tmp_path):
    async with members.open("n1", restore=True) as n1:
        await wait_for_leader(n1)
        transport = n1._reporter._transport
        async with members.open("n2", restore=True, knows=["n1"]) as n2:  # a running cluster wins over the order
            await wait_for_leader(n2)
            await until(lambda: n1._driver.node.roster.peers["n2"].process)
            copy = evolve(n2._process, incarnation=n2._process.incarnation + 1)
            elsewhere = MemberRecord(name="n2", address="127.0.0.99", port=members.port)
            transport._handler.on_introduction(copy, Introduction(guests=(elsewhere,)), "")
            assert transport.links["n2"].addresses == {"127.0.0.12"}

        members.addresses["n2"] = "127.0.0.92"
        members.hosts["n2"] = members.install("n2", tmp_path / "new")
        async with members.open("n2", knows=["n1"]) as n2:
            await wait_for_leader(n2)
            assert n1.status()["members"][1]["address"] == f"127.0.0.92:{members.port}"
