"""Reinstalled, restored and cloned members over real sockets: the greeting, the status, and the state on the disk."""

import shutil
from contextlib import asynccontextmanager
from random import Random

import pytest
from anyio import CancelScope, Event, create_task_group, sleep
from attrs import evolve
from tests.support.certificates import make_keys
from tests.support.raft_members import Stand, config, host, knows_all, moved
from tests.support.waiting import until

from kubevip.errors import ElectionError
from kubevip_election_raft import _leader_requests
from kubevip_election_raft._consensus import resets
from kubevip_election_raft._consensus.state import lost_disks
from kubevip_election_raft._membership.rejoin import SupersededError
from kubevip_election_raft.plugin import RAFT

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.on_asyncio]

NAMES = ("n1", "n2", "n3")


class Machine:
    """Runs a member as the core does: its election is opened again when it has put its state aside."""

    def __init__(self, directory, name, settings):
        self.directory = directory
        self.name = name
        self.settings = settings
        self.election = self.stand = None
        self.incarnation = 10
        self._rng = Random(str(directory))

    async def run(self, task_status):
        self._scope = CancelScope()
        self._ended = Event()
        self.incarnation += 1
        self.directory.mkdir(exist_ok=True)
        task_status.started()
        with self._scope:
            while True:
                try:
                    await self._open()
                except* SupersededError:
                    self.election = None
        self.election = None
        self._ended.set()

    async def _open(self):
        own = host(self.directory, self.name, rng=self._rng, incarnation=self.incarnation)
        async with RAFT.open(self.settings, own) as election:
            self.election = election
            self.stand = Stand()
            self.stand.grace_seconds = 0.0
            await self.stand.run(election)

    async def stop(self):
        self._scope.cancel()
        await self._ended.wait()

    async def reinstall(self):
        await self.stop()
        shutil.rmtree(self.directory)
        self.incarnation = 0

    def status(self):
        return self.election.status() if self.election is not None else {}


@asynccontextmanager
async def cluster(tmp_path, *, insecure):
    keys = make_keys(tmp_path / "keys")
    settings = config(3, insecure=insecure)
    machines = {
        name: Machine(tmp_path / name, name, settings if insecure else evolve(settings, pki=keys / name))
        for name in NAMES
    }
    async with create_task_group() as tg:
        for machine in machines.values():
            await tg.start(machine.run)
        await until(lambda: is_whole(machines))
        yield machines, tg
        tg.cancel_scope.cancel()


def is_whole(machines):
    return all(
        it.status().get("quorum") == "3/3" and knows_all(it.election) and it.status()["warnings"] == []
        for it in machines.values()
    )


async def let_each_hold(machines):
    for name, machine in machines.items():
        await until(lambda machine=machine: machine.election._driver.node.roster.offers.offers)
        await machine.election.move("api", name)
        await until(lambda machine=machine: machine.stand.holds)


@pytest.fixture(autouse=True)
def short_silence(monkeypatch):
    monkeypatch.setattr(lost_disks, "SILENCE_SECONDS", 2.0)


@pytest.mark.parametrize("lost", [["n3"], ["n2", "n3"]], ids=["one", "two"])
async def test_members_with_certificates_need_no_command(tmp_path, lost):
    async with cluster(tmp_path, insecure=False) as (machines, tg):
        await let_each_hold(machines)
        for name in lost:
            await machines[name].reinstall()
        for name in lost:
            await tg.start(machines[name].run)
        await until(lambda: is_whole(machines))
        await let_each_hold(machines)
        assert "nothing to replace" in await machines["n1"].election.request("replace", {"name": "n3"})
        assert machines["n3"].stand.holds
    assert (tmp_path / "n1" / "n1" / "raft" / "state.old").exists() == (len(lost) == 2)


async def test_replace_refuses_the_state_of_another_cluster(tmp_path):
    async with cluster(tmp_path, insecure=True) as (machines, tg):
        await machines["n1"].stop()
        for name in ("n2", "n3"):
            await machines[name].reinstall()
        for name in ("n2", "n3"):
            await tg.start(machines[name].run)
        await until(lambda: machines["n2"].status().get("leader"))
        await tg.start(machines["n1"].run)
        await until(lambda: "n1 has the state of another cluster" in str(machines["n2"].status()["warnings"]))
        with pytest.raises(ElectionError, match="n1 has the state of another cluster"):
            await machines["n2"].election.request("replace", {"name": "n1"})
        await machines["n1"].reinstall()
        await tg.start(machines["n1"].run)
        await until(lambda: is_whole(machines))


async def test_status_and_replace_name_recover_without_quorum(tmp_path, monkeypatch):
    monkeypatch.setattr(_leader_requests, "CHANGE_SECONDS", 0.3)
    async with cluster(tmp_path, insecure=True) as (machines, tg):
        for name in ("n2", "n3"):
            await machines[name].reinstall()
        for name in ("n2", "n3"):
            await tg.start(machines[name].run)
        for machine in machines.values():
            await until(lambda machine=machine: "disks of n2 and n3 are lost" in str(machine.status().get("warnings")))
            assert machine.status()["voters_heard"] <= 1
            assert "raft replace" not in str(machine.status())
            with pytest.raises(ElectionError, match="kubevip raft recover --keep n1"):
                await machine.election.request("replace", {"name": "n2"})
        assert machines["n1"].status()["quorum"] == "1/3"


async def test_second_machine_of_a_name_disturbs_nobody(tmp_path):
    async with cluster(tmp_path, insecure=False) as (machines, tg):
        await let_each_hold(machines)
        terms = machines["n3"].stand.terms
        twin = Machine(tmp_path / "twin", "n3", moved(machines["n3"].settings, "n3"))
        await tg.start(twin.run)
        await until(lambda: "a second machine uses the name n3" in str(machines["n1"].status()["warnings"]))
        await sleep(2 * lost_disks.SILENCE_SECONDS)
        assert machines["n3"].stand.holds
        assert machines["n3"].stand.terms == terms
        assert twin.status()["waiting"].startswith("waiting to be replaced")
        assert twin.stand.terms == []


@pytest.mark.parametrize("reboots", [0, 2])
async def test_member_with_an_old_disk_joins_as_a_new_one(tmp_path, reboots):
    async with cluster(tmp_path, insecure=False) as (machines, tg):
        await until(lambda: machines["n1"].status()["leader"])
        machine = next(it for it in machines.values() if it.name != machines["n1"].status()["leader"])
        shutil.copytree(machine.directory, tmp_path / "snapshot")
        incarnation = machine.incarnation
        await let_each_hold(machines)
        for _ in range(reboots):
            await machine.stop()
            await tg.start(machine.run)
            await until(lambda: is_whole(machines))
        await machine.reinstall()
        shutil.copytree(tmp_path / "snapshot", machine.directory)
        machine.incarnation = incarnation
        await tg.start(machine.run)
        await until((machine.directory / machine.name / "raft" / "state.old").exists)
        await until(lambda: is_whole(machines))
        await let_each_hold(machines)


async def test_clone_does_not_disturb_the_original(tmp_path, monkeypatch):
    monkeypatch.setattr(resets, "COPY_SECONDS", 1.0)
    async with cluster(tmp_path, insecure=False) as (machines, tg):
        await let_each_hold(machines)
        original = machines["n3"]
        terms = original.stand.terms
        clone = Machine(tmp_path / "clone", "n3", moved(original.settings, "n3"))
        shutil.copytree(original.directory, clone.directory)
        clone.incarnation = original.incarnation
        await tg.start(clone.run)
        await until(lambda: "a second machine uses the name n3" in str(machines["n1"].status()["warnings"]))
        await clone.stop()
        assert original.stand.holds
        assert original.stand.terms == terms
        assert not (original.directory / "n3" / "raft" / "state.old").exists()
        await let_each_hold(machines)


async def test_quorum_leaves_out_a_member_that_raft_ignores(tmp_path, monkeypatch):
    monkeypatch.setattr(resets, "_is_behind", lambda *_: False)  # as in an earlier release
    async with cluster(tmp_path, insecure=True) as (machines, tg):
        await machines["n3"].stop()
        machines["n3"].incarnation = 0
        await tg.start(machines["n3"].run)
        for name in ("n1", "n2"):
            status = machines[name].status
            await until(lambda status=status: status()["quorum"] == "2/3")
            await until(lambda status=status: "older disk" in status()["members"][2]["problem"])
            assert status()["quorum"] == "2/3"
