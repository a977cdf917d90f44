"""The answers of a running daemon: every refusal names the object and a remedy."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from random import Random
from typing import Any

import pytest
from anyio import create_task_group, current_time, sleep
from attrs import evolve, frozen

from kubevip import Desired, Group, Host, Kind, Latest, Place, Places, Provider, VirtualIP
from kubevip._plugins.builtin import SingleElection
from kubevip._plugins.plugin import built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip._runtime.context import Context, Observers
from kubevip._runtime.reconciler import Reconciler
from kubevip._runtime.resolved import Resolved, ResolvedInstance
from kubevip._runtime.status_store import StatusStore
from kubevip.errors import AnnounceError, ControlError, ElectionError
from kubevip.testing import FakeAnnouncer, ManualElection, Recorder, make_host
from kubevip_daemon._config.sources import Sources
from kubevip_daemon._process.backend_drain import BackendDrain
from kubevip_daemon._process.control_socket import Request
from kubevip_daemon._process.node_drain import NodeDrain
from kubevip_daemon._process.requests import Requests

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@frozen
class NoConfig:
    pass


class Movable(ManualElection):
    """Can move groups and answers requests."""

    async def move(self, group: str, to: str) -> None:
        if to == "n9":
            raise ElectionError("'n9' is not a member (members: n1, n2)")
        self._record(f"move {group} {to}")
        if to == "n1":
            self.lead(group, 100)
        else:
            self.follow(group, to)

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        return {"did": verb, **args}


class Looking(FakeAnnouncer):
    """Sees other nodes answer from `answers_at` on; None: it cannot see that."""

    answers_at: float | None = 0.0

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        if self.answers_at is None:
            raise AnnounceError(f"unknown request {verb!r}")
        return {args["group"]: current_time() >= self.answers_at}


class Rig:
    """One group "api" with a virtual IP, led through `election`."""

    def __init__(self, state_dir: Path, election: ManualElection) -> None:
        self.record = Recorder()
        self.election = election
        election._record = self.record
        self.store = StatusStore(node="n1", instance="test")
        self.sources = Sources(
            Desired(),
            PluginRegistry([load_plugin(built_in())]),
            status=self.store.published,
            report=self.store.report_configuration,
        )
        context = Context(store=self.store, observers=Observers(), rng=Random(1))
        self.reconciler = Reconciler(make_host(state_dir), context)
        self.observers = context.observers
        self.node_drain = NodeDrain(state_dir, self.reconciler, self.store, self.observers)
        drains = (BackendDrain(state_dir), self.node_drain)
        self.requests = Requests(
            self.reconciler, self.sources, self.store, self.status, self, *drains, self.observers, None
        )
        self.announcer = Looking(self.record)
        services = {
            (Kind.ELECTION, "raft"): election,
            (Kind.ANNOUNCER, "arp"): self.announcer,
            (Kind.ANNOUNCER, "mute"): FakeAnnouncer(self.record),
        }
        vip = VirtualIP(name="api", address=IPv4Address("192.0.2.1"), group="api", announcers=("arp",))
        self.resolved = Resolved(
            instances=tuple(
                ResolvedInstance(kind=kind, name=name, provider=providing(name, service), config=NoConfig())
                for (kind, name), service in services.items()
            ),
            groups=(Group(name="api", election="raft"),),
            vips=(vip,),
        )

    async def status(self) -> dict[str, str]:
        return {"node": "n1"}

    async def upgrade(self, software: str, program: str) -> str:
        return f"{program} has {software}"

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        wanted: Latest[Resolved | None] = Latest(self.resolved)
        async with create_task_group() as tg:
            tg.start_soon(self.reconciler.run, wanted)
            await sleep(0.1)
            yield
            tg.cancel_scope.cancel()

    async def ask(self, verb: str, *, kind: str | None = None, name: str | None = None, **args: object) -> object:
        return await self.requests.answer(Request(verb=verb, args=args, kind=kind, name=name))


def providing(name: str, service: object) -> Provider[NoConfig, Any]:
    @asynccontextmanager
    async def open_it(config: NoConfig, host: Host) -> AsyncGenerator[Any]:
        yield service

    return Provider(name=name, summary="", config=NoConfig, open=open_it)


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path, Movable())


async def test_status_is_what_the_node_says(rig: Rig) -> None:
    assert await rig.ask("status") == {"node": "n1"}


async def test_reload_asks_the_sources_to_read_again(rig: Rig) -> None:
    before = rig.sources.reload.value
    await rig.ask("reload")
    assert rig.sources.reload.value == before + 1


async def test_upgrade_is_asked_for_with_the_program(rig: Rig) -> None:
    assert await rig.ask("upgrade", software="1a2b", program="/usr/bin/python3") == "/usr/bin/python3 has 1a2b"
    with pytest.raises(ControlError, match="program is missing"):
        await rig.ask("upgrade", software="1a2b")


async def test_move_is_done_by_the_election_of_the_group(rig: Rig) -> None:
    async with rig.running():
        assert await rig.ask("move", group="api", to="n2") == "api is held by n2"
        assert rig.record.words[-1] == "move api n2"


@pytest.mark.parametrize("can_overlook", [False, True])
async def test_refused_move_lets_the_target_overlook_a_fault(rig: Rig, monkeypatch, can_overlook) -> None:
    asked = []
    began = current_time()
    move = rig.election.move

    async def move_unless_unfit(group, to):
        if not (asked and can_overlook and current_time() > began + 4):  # a standby's fitness rises slowly
            raise ElectionError(f"{to} cannot hold all of {group}")
        await move(group, to)

    async def ask_peers(verb, args, node):
        asked.append((verb, args, node))
        return {node: can_overlook}

    monkeypatch.setattr(rig.election, "move", move_unless_unfit)
    monkeypatch.setattr(rig.observers, "ask_peers", ask_peers)
    async with rig.running():
        if can_overlook:
            assert await rig.ask("move", group="api", to="n2") == "api is held by n2"
        else:
            with pytest.raises(ElectionError, match="cannot hold all"):
                await rig.ask("move", group="api", to="n2")
    assert asked == [("retry", {"group": "api"}, "n2")]


async def test_move_ignores_the_case_of_a_host_name(rig: Rig) -> None:
    rig.election.status = lambda: {"members": [{"name": "web-2"}]}
    async with rig.running():
        await rig.ask("move", group="api", to="Web-2")
        assert rig.record.words[-1] == "move api web-2"


@pytest.mark.parametrize(("everywhere", "warnings"), [(False, 2), (True, 1)])
async def test_reload_omits_a_risk_if_all_have_the_edit(rig: Rig, everywhere, warnings) -> None:
    places = Places(root=Place(file="config.yaml", line=1))
    rig.reconciler.interruptions.note_restart(*(Group(name="api", election=it, places=places) for it in "ab"))
    answer = await rig.ask("reload", wait=True, everywhere=everywhere)
    assert answer.count("config.yaml") == warnings


async def test_move_returns_when_the_address_answers(rig: Rig) -> None:
    async with rig.running():
        rig.announcer.answers_at = current_time() + 10
        assert await rig.ask("move", group="api", to="n2") == "api is held by n2"
        assert current_time() == pytest.approx(rig.announcer.answers_at, abs=0.1)


async def test_move_fails_when_the_address_never_answers(rig: Rig) -> None:
    async with rig.running():
        rig.announcer.answers_at = float("inf")
        with pytest.raises(ControlError, match="went to n2, but api has not answered within 40 s"):
            await rig.ask("move", group="api", to="n2")


@pytest.mark.parametrize("answers_at", [float("inf"), None])
async def test_move_fails_when_the_group_goes_on(rig: Rig, answers_at: float | None) -> None:
    async def give_up() -> None:
        await sleep(2)
        rig.election.follow("api", "n3")

    async with rig.running(), create_task_group() as tg:
        rig.announcer.answers_at = answers_at
        tg.start_soon(give_up)
        with pytest.raises(ControlError, match="n2 could not hold it, and n3 has it now"):
            await rig.ask("move", group="api", to="n2")


async def test_move_says_when_it_cannot_see_the_address(rig: Rig) -> None:
    async with rig.running():
        rig.announcer.answers_at = None
        assert "cannot see whether its addresses answer" in await rig.ask("move", group="api", to="n2")


async def test_drained_node_is_unfit_until_that_is_undone(rig: Rig) -> None:
    async with rig.running():
        (standing,) = rig.reconciler._shared.group_states.values()
        await rig.ask("drain")
        assert (standing.fitness.value.value, standing.fitness.reason) == (0, "this node is drained")
        await rig.ask("drain", undo=True)
        assert (standing.fitness.value.value, standing.fitness.reason) == (100, "")


async def test_move_to_a_drained_node_is_refused(rig: Rig) -> None:
    async with rig.running():
        await rig.ask("drain")
        message = "group 'api': n1 is drained and would give it away; first run kubevip drain --undo"
        with pytest.raises(ControlError, match=f"^{re.escape(message)}$"):
            await rig.ask("move", group="api", to="n1")
        assert await rig.ask("move", group="api", to="n2") == "api is held by n2"
        await rig.ask("drain", undo=True)
        assert await rig.ask("move", group="api", to="n1") == "api is held by n1"


async def test_drain_says_where_the_address_went(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def at_once(work: Any) -> Any:  # the virtual clock would run on beside a thread
        return work()

    monkeypatch.setattr("kubevip_daemon._process.node_drain.in_background", at_once)

    class Keeping(Movable):
        follows_fitness = True  # so the core does not make an unfit holder resign

    rig = Rig(tmp_path, Keeping())

    async def take_over() -> None:
        await sleep(0.01)
        rig.election.follow("api", "n2")

    async with rig.running(), create_task_group() as tasks:
        assert (await rig.ask("drain", wait=True)).endswith("it held no address")
        await rig.ask("drain", undo=True)
        rig.election.lead("api", 100)
        await sleep(1)
        assert "192.0.2.1: still on n1" in await rig.ask("drain", wait=True)
        tasks.start_soon(take_over)
        assert (await rig.ask("drain", wait=True)).endswith("192.0.2.1: moved to n2")


@pytest.mark.parametrize(
    ("requests", "is_kept"),
    [([{}], False), ([{"persist": True}, {}], True), ([{"persist": True}, {"undo": True}], False)],
)
async def test_only_a_persistent_drain_outlasts_a_restart(tmp_path: Path, requests: Any, is_kept: bool) -> None:
    before = Rig(tmp_path, Movable())
    for args in requests:
        await before.ask("drain", **args)
    after = Rig(tmp_path, Movable())
    after.node_drain.restore()
    assert after.reconciler.is_drained == is_kept


async def test_drain_of_another_node_never_drains_this_one(rig: Rig) -> None:
    class Channel:
        async def ask_peers(self, verb: str, args: Any, node: str) -> Any:
            return {node: f"{verb} {node}"}

    with pytest.raises(ControlError, match="cannot ask 'n2'"):
        await rig.ask("drain", node="n2")
    async with create_task_group() as tasks:
        tasks.start_soon(rig.observers.follow, "channel", Channel())
        await sleep(0.1)
        assert await rig.ask("drain", node="n2") == "drain n2"
        request = Request(verb="peers", args={"verb": "exchange", "node": "n2"})
        assert await rig.requests.answer(request) == {"n2": {"answer": "exchange n2"}}
        with pytest.raises(ControlError, match="expected one of"):
            await rig.requests.answer(Request(verb="peers", args={"verb": "drain"}))
        tasks.cancel_scope.cancel()
    assert not rig.reconciler.is_drained


async def test_drain_with_a_wrong_argument_changes_nothing(rig: Rig) -> None:
    async with rig.running():
        (standing,) = rig.reconciler._shared.group_states.values()
        wrong: tuple[object, ...] = ("yes", 1, None, [])
        for undo in wrong:
            with pytest.raises(ControlError, match=f"^undo: expected true or false, got {re.escape(repr(undo))}$"):
                await rig.ask("drain", undo=undo)
        assert standing.fitness.value.value == 100
        await rig.ask("drain", undo=False)
        assert standing.fitness.value.value == 0


async def test_request_for_an_instance_is_passed_on(rig: Rig) -> None:
    async with rig.running():
        assert await rig.ask("add", kind="election", name="raft", member="n4") == {"did": "add", "member": "n4"}


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        ({"verb": "dance"}, "unknown request 'dance'"),
        ({"verb": "move", "to": "n2"}, "group is missing"),
        ({"verb": "move", "group": "api"}, "to is missing"),
        ({"verb": "move", "group": "api", "to": 7}, "to is missing"),
        ({"verb": "move", "group": "web", "to": "n2"}, "there is no group 'web' (groups: api)"),
        ({"verb": "add", "kind": "wizard", "name": "raft"}, "there is no kind 'wizard'"),
        ({"verb": "add", "kind": "election", "name": "etcd"}, "election 'etcd' is not open here"),
        ({"verb": "add", "kind": "announcer", "name": "mute"}, "announcer 'mute' answers no requests"),
    ],
)
async def test_impossible_request_is_refused_by_name(rig: Rig, request_: dict[str, Any], message: str) -> None:
    async with rig.running():
        with pytest.raises(ControlError, match=f"^{re.escape(message)}$"):
            await rig.ask(**request_)


async def test_exchange_with_an_agent_that_does_not_run_is_no_error(rig: Rig) -> None:
    async with rig.running():
        assert await rig.ask("exchange", kind="agent", name="sites") is None


async def test_refusal_of_an_election_comes_through(rig: Rig) -> None:
    async with rig.running():
        with pytest.raises(ElectionError, match="'n9' is not a member"):
            await rig.ask("move", group="api", to="n9")


@pytest.mark.parametrize("election", [ManualElection, SingleElection])
async def test_election_that_cannot_move_says_so(tmp_path: Path, election: Any) -> None:
    rig = Rig(tmp_path, election())
    async with rig.running():
        with pytest.raises(ControlError, match="group 'api': election 'raft' cannot move a group"):
            await rig.ask("move", group="api", to="n2")


async def test_move_says_that_the_election_does_not_run_yet(rig: Rig) -> None:
    @asynccontextmanager
    async def open_slowly(config: NoConfig, host: Host) -> AsyncGenerator[Any]:
        await sleep(1)
        yield rig.election

    election, *others = rig.resolved.instances
    slow = evolve(election, provider=evolve(election.provider, open=open_slowly))
    rig.resolved = evolve(rig.resolved, instances=(slow, *others))
    async with rig.running():
        with pytest.raises(ControlError, match="election 'raft' is not running on n1"):
            await rig.ask("move", group="api", to="n2")
        await sleep(2)
        await rig.ask("move", group="api", to="n2")


async def test_reload_answers_at_once_when_a_module_is_foreign(rig: Rig) -> None:
    class Mixed:
        async def run(self, feed: Any) -> None:
            feed.publish(Desired())
            await feed.reload.wait_until(bool)
            raise ImportError("no name x")

    async def follow() -> None:
        with pytest.raises(ImportError):
            await rig.sources.follow("file", Mixed())

    async with create_task_group() as tg:
        tg.start_soon(follow)
        await sleep(1)
        with pytest.raises(ControlError, match="run: kubevip reload --upgrade"):
            await rig.ask("reload", wait=True)
