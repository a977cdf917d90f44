"""Adding, removing, replacing and readdressing members, with whole members over real sockets on loopback."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from anyio import Event, create_task_group, fail_after, sleep
from attrs import evolve
from tests.support.certificates import make_keys
from tests.support.raft_members import (
    TIMING,
    Rig,
    Stand,
    ask_one_that_dies,
    config,
    host,
    knows_all,
    membership_of,
    moved,
)
from tests.support.waiting import until

from kubevip import Latest
from kubevip.errors import ElectionError
from kubevip_election_raft import _leader_requests
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus import raft
from kubevip_election_raft._consensus.state.introductions import Membership
from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.messages import MembersResponse
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft._leader_requests import LeaderRequests, LeaderResponse
from kubevip_election_raft.plugin import RAFT
from kubevip_netfilter.clock import Clock

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]


@pytest.mark.process
async def test_group_is_held_while_members_are_changed(tmp_path: Path) -> None:
    """Asked of any member, also to remove the leader."""
    rig = Rig(tmp_path)
    async with rig.running():
        holder = await rig.holder()
        tenure = rig.stands[holder].terms
        others = [name for name in rig.stands if name != holder]
        address = {member.name: str(member.address) for member in rig.config.members}
        asked = rig.elections[others[0]]
        said = str(await asked.request("remove", {"name": others[1]}))
        assert said.startswith(f"{others[1]} is no longer a member. ")
        assert "are left, and two cannot fail over: add a third member, or a witness" in said
        await until(lambda: asked.status()["quorum"] == "2/2")
        assert address[others[1]].encode() not in rig.wills[others[0]]  # it gets no goodbye when that one dies
        fields = {"name": others[1], "address": address[others[1]], "port": int(rig.config.port)}
        assert await asked.request("add", fields) == f"{others[1]} is a member"
        await until(lambda: asked.status()["quorum"] == "3/3")
        assert address[others[1]].encode() in rig.wills[others[0]]
        assert rig.holders == [holder]
        assert rig.stands[holder].terms == tenure
        assert await rig.elections[holder].request("replace", {"name": others[1]})
        leader = str(asked.status()["leader"])
        rest = next(name for name in rig.stands if name != leader)
        assert await rig.elections[rest].request("remove", {"name": leader})
        await until(lambda: len(rig.holders) == 1 and rig.holders != [leader])
        listed = await rig.elections[rest].request("list", {})
        assert isinstance(listed, dict)
        assert leader not in [row["name"] for row in listed["members"]]
        with pytest.raises(ElectionError, match=f"{leader} is no member already"):
            await rig.elections[rest].request("remove", {"name": leader})
        with pytest.raises(ElectionError, match="does not appear to be an IPv4"):
            await rig.elections[rest].request("add", {"name": "n9", "address": "nowhere"})
        with pytest.raises(ElectionError, match="unknown request 'recover'"):
            await rig.elections[rest].request("recover", {})


@pytest.mark.process
async def test_member_removes_itself_when_asked_to(tmp_path: Path) -> None:
    """The leader and a follower are asked; a repeated request finds it done, which is no failure."""
    rig = Rig(tmp_path, size=4)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        leader = str(rig.elections["n1"].status()["leader"])
        follower = next(name for name in rig.stands if name != leader)
        for name in (follower, leader):
            with fail_after(5):
                assert f"{name} is no longer a member" in str(
                    await rig.elections[name].request("remove", {"name": name})
                )
            await until(lambda name=name: membership_of(rig.elections[name]) is Membership.REMOVED)
            assert "is no longer a member" in str(await rig.elections[name].request("remove", {"name": name}))
            with pytest.raises(
                ElectionError, match=f"{name} is not accepted as a member by the others: run this on another member"
            ):
                await rig.elections[name].request("remove", {"name": "n9"})


@pytest.mark.process
@pytest.mark.parametrize("verb", ["remove", "add"])
async def test_member_change_is_retried_when_the_answer_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    monkeypatch.setattr(_leader_requests, "ANSWER_SECONDS", 0.3)
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        leader = str(rig.elections["n1"].status()["leader"])
        asked, other = (name for name in rig.stands if name != leader)
        fields = {"name": other, "address": f"127.0.0.{other[1:]}", "port": int(rig.config.port)}
        if verb == "add":
            await rig.elections[leader].request("remove", {"name": other})
        take = rig.elections[asked]._leader_requests.handle_answer
        lost = list[LeaderResponse]()

        def lose_the_first(answer: LeaderResponse) -> None:
            is_done = isinstance(answer, MembersResponse) and not answer.refusal
            lost.append(answer) if is_done and not lost else take(answer)

        monkeypatch.setattr(rig.elections[asked]._leader_requests, "handle_answer", lose_the_first)
        assert await rig.elections[asked].request(verb, fields)
        assert lost


@pytest.mark.process
async def test_member_change_is_retried_when_lost_with_the_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_leader_requests, "ANSWER_SECONDS", 0.3)
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        ask_one_that_dies(rig.elections["n1"], MembersResponse(request=0), monkeypatch)
        await rig.elections["n1"].request("remove", {"name": "n3"})
        driver = rig.elections["n1"]._driver
        assert [record.name for record in driver.node.state.agreed.members] == ["n1", "n2"]


async def test_member_learns_from_peers_that_its_removal_is_done() -> None:
    """The removed member hears no leader any more."""
    node = SimpleNamespace(process=SimpleNamespace(name="n3"), roster=SimpleNamespace(membership=Membership.MEMBER))
    state = Latest(SimpleNamespace(leader=None))
    requests = LeaderRequests(SimpleNamespace(node=node), state, clock=Clock(), rng=Random(1))
    returned = Event()

    async def remove() -> None:
        await requests.change(MemberRecord(name="n3"), is_removal=True)
        returned.set()

    async with create_task_group() as tg:
        tg.start_soon(remove)
        await sleep(2 * _leader_requests.LEADERLESS_SECONDS)
        assert not returned.is_set()
        node.roster.membership = Membership.REMOVED
        with fail_after(_leader_requests.CHANGE_SECONDS / 2):
            await returned.wait()


@pytest.mark.process
async def test_interrupted_replacement_goes_on_when_it_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        asked, other = (name for name in rig.stands if name != "n3")
        change = rig.elections[asked]._leader_requests.change

        async def only_remove(member: MemberRecord, *, is_removal: bool, may_be_so: bool = False) -> None:
            if not is_removal:
                raise ElectionError("the cluster has no leader at the moment")
            await change(member, is_removal=True, may_be_so=may_be_so)

        monkeypatch.setattr(rig.elections[asked]._leader_requests, "change", only_remove)
        again = (
            "n3 is removed, but not added again yet: the cluster has no leader at the moment; run the same "
            "command again"
        )
        with pytest.raises(ElectionError, match=again):
            await rig.elections[asked].request("replace", {"name": "n3"})
        assert "n3 can join again" in str(await rig.elections[other].request("replace", {"name": "n3"}))
        await until(lambda: membership_of(rig.elections["n3"]) is Membership.MEMBER)
        with pytest.raises(ElectionError, match=r"'n9' is not a member \(members: .*\): kubevip raft add n9"):
            await rig.elections[other].request("replace", {"name": "n9"})


@pytest.mark.process
async def test_member_that_is_asked_to_replace_itself_stays_one(tmp_path: Path) -> None:
    """Nobody would be there to ask that it is added again."""
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        node = rig.elections["n2"]._driver
        before = node.node.state.agreed.members_index
        said = await rig.elections["n2"].request("replace", {"name": "n2"})
        assert said == "n2 is a member with the disk that it has: there is nothing to replace"
        assert node.node.state.agreed.members_index == before


@pytest.mark.process
async def test_group_records_the_disk_of_a_member_when_it_is_heard(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with rig.running():
        await rig.holder()
        node = rig.elections["n1"]._driver
        await until(lambda: all(record.disk_id for record in node.node.records))
        disk_ids = {record.disk_id for record in node.node.records}
        assert len(disk_ids) == 3


@pytest.mark.process
async def test_member_that_lost_its_disk_waits_until_it_is_replaced(tmp_path: Path) -> None:
    """The others go on; the member votes for nobody, names the remedy, and joins again afterwards."""
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
    (tmp_path / "n3" / "raft" / "state").unlink()
    rig.chance = "2"
    async with rig.running():
        await until(lambda: "kubevip raft replace n3" in str(rig.elections["n3"].status().get("waiting")))
        await until(lambda: rig.holders)
        assert rig.holders != ["n3"]
        assert membership_of(rig.elections["n3"]) is Membership.REPLACED
        for verb in ("replace", "remove"):
            with pytest.raises(
                ElectionError, match="n3 is not accepted as a member by the others: run this on another member"
            ):
                await rig.elections["n3"].request(verb, {"name": "n3"})
        await until(lambda: "n3 lost its disk, or is new hardware" in str(rig.elections["n1"].status()["warnings"]))
        assert await rig.elections["n1"].request("replace", {"name": "n3"})
        await until(lambda: membership_of(rig.elections["n3"]) is Membership.MEMBER)
        await until(lambda: rig.elections["n3"].status()["leader"])
        assert "lost its disk" not in str(rig.elections["n1"].status()["warnings"])


@pytest.mark.process
async def test_member_removed_while_offline_learns_of_it(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    async with AsyncExitStack() as stack:
        tasks = await stack.enter_async_context(create_task_group())
        stack.callback(tasks.cancel_scope.cancel)
        elections: dict[str, RaftElection] = {}

        async def start(name: str, within: AsyncExitStack) -> None:
            election = await within.enter_async_context(RAFT.open(rig.config, host(tmp_path, name)))
            assert isinstance(election, RaftElection)
            elections[name] = election
            tasks.start_soon(Stand().run, election)

        async with AsyncExitStack() as away:
            for name in ("n1", "n2"):
                await start(name, stack)
            await start("n3", away)
            await until(lambda: knows_all(elections["n3"]))
        await elections["n1"].request("remove", {"name": "n3"})
        await start("n3", stack)
        await until(lambda: "removed from the cluster, as n" in str(elections["n3"].status().get("waiting")))
        await until(lambda: "n3 was removed, but still runs" in str(elections["n1"].status()["warnings"]))
        term = elections["n1"].status()["term"]
        await sleep(2 * TIMING.promise)
        assert elections["n1"].status()["term"] == term  # it disturbs nobody
        fields = {"name": "n3", "address": "127.0.0.3", "port": int(rig.config.port)}
        await elections["n2"].request("add", fields)
        await until(lambda: "waiting" not in elections["n3"].status() and elections["n3"].status()["leader"])


def places(election: RaftElection) -> list[str]:
    rows: Any = election.status()["members"]
    return [row["address"].partition(":")[0] for row in rows]


@pytest.mark.process
@pytest.mark.parametrize("names", [("n2",), ("n1", "n2", "n3")])
async def test_members_find_each_other_when_all_addresses_changed(tmp_path: Path, names: tuple[str, ...]) -> None:
    """One after the other, or all at once."""
    rig = Rig(tmp_path)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
    rig.config = moved(rig.config, *names)
    async with rig.running():
        await until(lambda: rig.holders)
        listed = [str(member.address) for member in rig.config.members]
        for election in rig.elections.values():
            await until(lambda election=election: election.status()["quorum"] == "3/3")
            driver = election._driver
            await until(lambda node=driver.node: [it.address for it in node.state.agreed.members] == listed)
            assert places(election) == listed
            assert election.status()["warnings"] == []


@pytest.mark.process
async def test_members_with_keys_find_a_peer_at_an_unknown_address(tmp_path: Path) -> None:
    keys = make_keys(tmp_path / "keys")
    old = config(3, insecure=False)
    new = moved(old, "n3")

    def own(settings: RaftConfig, name: str) -> RaftConfig:
        return evolve(settings, pki=keys / name)

    async with AsyncExitStack() as stack:
        elections: dict[str, RaftElection] = {}

        async def start(name: str, settings: RaftConfig, within: AsyncExitStack) -> None:
            election = await within.enter_async_context(RAFT.open(own(settings, name), host(tmp_path, name)))
            assert isinstance(election, RaftElection)
            elections[name] = election

        async with AsyncExitStack() as before:
            for name in ("n1", "n2"):
                await start(name, old, stack)
            await start("n3", old, before)
            await until(lambda: all(knows_all(election) for election in elections.values()))
        await start("n3", new, stack)
        for election in elections.values():
            await until(lambda election=election: places(election) == ["127.0.0.1", "127.0.0.2", "127.0.0.103"])
            await until(lambda election=election: election.status()["quorum"] == "3/3")
        differs = f"n3 is at 127.0.0.103:{old.port}, the file says 127.0.0.3:{old.port}"
        assert elections["n1"].status()["warnings"] == [
            f"the members in the file of n1 differ from the cluster's members, which apply: {differs}"
        ]
        assert elections["n3"].status()["warnings"] == []


@pytest.mark.process
async def test_status_warns_when_the_file_differs_from_the_group(tmp_path: Path) -> None:
    """A witness by the log holds nothing, despite its file; a member that its file omits stays a member."""
    rig = Rig(tmp_path)
    four = evolve(config(4), port=rig.config.port)
    async with rig.running():
        await until(lambda: all(knows_all(election) for election in rig.elections.values()))
        async with RAFT.open(four, host(tmp_path, "n4")) as election, create_task_group() as tg:
            assert isinstance(election, RaftElection)
            stand = Stand("only-n4")
            tg.start_soon(stand.run, election)
            await until(lambda: "waiting to be added" in str(election.status().get("waiting")))
            fields = {"name": "n4", "address": "127.0.0.4", "port": int(four.port), "witness": True}
            assert await rig.elections["n1"].request("add", fields) == "n4 is a member"
            await until(lambda: membership_of(election) is Membership.MEMBER)
            counts = "differ from the cluster's members, which apply:"
            assert rig.elections["n1"].status()["warnings"] == [
                f"the members in the file of n1 {counts} n4 is a member, but not in the file"
            ]
            assert election.status()["warnings"] == [
                f"the members in the file of n4 {counts} n4 is a witness, but the file says otherwise"
            ]
            await sleep(2 * TIMING.promise)
            assert not stand.holds
            tg.cancel_scope.cancel()


@pytest.mark.process
async def test_members_form_no_group_when_their_files_differ(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    raft = config(4)
    ours = evolve(raft, members=raft.members[:3])
    theirs = evolve(raft, members=(*raft.members[:2], raft.members[3]))
    async with (
        RAFT.open(ours, host(tmp_path, "n1")) as one,
        RAFT.open(theirs, host(tmp_path, "n2")) as two,
    ):
        assert isinstance(one, RaftElection)
        assert isinstance(two, RaftElection)
        notice = "n2 has n1, n2, n4; n1 has n1, n2, n3"
        await until(lambda: notice in str(one.status()["warnings"]))
        await until(lambda: "n1 has n1, n2, n3; n2 has n1, n2, n4" in str(two.status()["warnings"]))
        assert [record.getMessage() for record in caplog.records].count(str(one.status()["warnings"][0])) == 1
        await sleep(TIMING.promise)
        assert membership_of(one) is membership_of(two) is Membership.ASKS


@pytest.mark.process
async def test_member_restarts_with_a_removed_one_in_its_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the snapshot still has the address of the removed member: neither the log's end nor the configuration."""
    rig = Rig(tmp_path, size=4)

    def list_snapshots():
        return [election._driver.node.raft.log.snapshot for election in rig.elections.values()]

    with monkeypatch.context() as patch:
        patch.setattr(raft, "MAX_COMMITTED_ENTRIES", 1)
        async with rig.running():
            await until(lambda: all(knows_all(election) for election in rig.elections.values()))
            await until(lambda: all(snapshot.index > 0 for snapshot in list_snapshots()))
            patch.undo()
            await rig.elections["n1"].request("remove", {"name": "n4"})
            del rig.elections["n4"], rig.stands["n4"]
            await until(lambda: all(election.status()["quorum"] == "3/3" for election in rig.elections.values()))
    rig.config = evolve(rig.config, members=rig.config.members[:3])
    rig.config = moved(rig.config, "n1", "n2", "n3")
    async with rig.running():
        assert await rig.holder()
