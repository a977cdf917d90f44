"""Reinstalled members over real sockets: the greeting, the status, and the state on the disk."""

import shutil
from contextlib import asynccontextmanager
from random import Random

import pytest
from anyio import CancelScope, Event, create_task_group, sleep
from attrs import evolve
from tests.event_loops import on_asyncio
from tests.waiting import until

from kubevip.errors import ElectionError
from kubevip_election_raft import _leader_requests
from kubevip_election_raft._consensus.state import lost_disks
from kubevip_election_raft._membership.rejoin import SupersededError
from kubevip_election_raft.plugin import RAFT

from .certificates import make_keys
from .members import Stand, config, host, knows_all, moved

pytestmark = [pytest.mark.anyio, pytest.mark.slow, on_asyncio]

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

    async def reinstall(self):
        self._scope.cancel()
        await self._ended.wait()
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
