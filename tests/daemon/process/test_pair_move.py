"""`kubevip move` in a pair: a drain of the holder, which is always undone."""

import pytest
from anyio import create_task_group, current_time, move_on_after, sleep

from kubevip import Placement
from kubevip.errors import ControlError
from kubevip_daemon._process.moving import pair_move
from kubevip_daemon._process.moving.pair_move import PairMove, UnfitError

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    async def run_here(work):  # virtual time does not wait for a thread
        return work()

    monkeypatch.setattr(pair_move, "in_background", run_here)


class Pair:
    """The members as the node `own` sees them. n1 holds the group, and n2 takes it a second after n1 is drained."""

    def __init__(self, own="n1"):
        self.own = own
        self.names = ["n1", "n2"]
        self.groups = ["web"]
        self.drained = set()
        self.unreachable = set()
        self.changes = []
        self.fitness = {"n1": 100, "n2": 100}
        self.takes_seconds = 1.0
        self.assigns_seconds = 1.0
        self.health = {"level": "good"}
        self.moves_at = float("inf")
        self._mover = PairMove(own, self._read_own, self, self)

    async def move(self, to="n2", **placement):
        return await self._mover.move("web", to, Placement(**placement))

    def read(self, node):
        if node in self.unreachable:
            return ControlError("no route to host")
        is_leading = node == ("n2" if current_time() >= self.moves_at else "n1")
        is_held = is_leading and (node == "n1" or current_time() >= self.moves_at + self.assigns_seconds)
        return {
            "node": node,
            "is_drained": node in self.drained,
            "groups": [
                {"name": it, "is_leading": is_leading, "fitness": self.fitness.get(node, 0)} for it in self.groups
            ],
            "vips": [{"name": "web", "is_held": is_held, "health": self.health if is_leading else {}}],
        }

    async def _read_own(self):
        return self.read(self.own)

    async def ask_peers(self, verb, args, node=None):
        return {name: self.read(name) for name in self.names if name != self.own}

    async def change(self, node, *, undo, persist, wait):
        await sleep(0.01)
        if node in self.unreachable:
            raise ControlError("no route to host")
        self.changes.append((node, "undo" if undo else "drain"))
        self.drained = set() if undo else {node}
        if not undo:
            self.moves_at = current_time() + self.takes_seconds


DRAIN_AND_UNDO = [("n1", "drain"), ("n1", "undo")]


@pytest.mark.parametrize("own", ["n1", "n2"])
async def test_move_drains_until_the_target_has_the_address(own):
    pair = Pair(own)
    assert await pair.move("N2") == "web is held by n2"
    assert pair.changes == DRAIN_AND_UNDO
    assert current_time() >= pair.moves_at + pair.assigns_seconds


async def test_move_to_the_holder_changes_nothing():
    pair = Pair()
    pair.drained = {"n2"}
    assert (await pair.move("n1"), pair.changes) == ("web is held by n1", [])


@pytest.mark.parametrize(
    "obstacle",
    [
        {"names": ["n1"]},
        {"names": ["n1", "n2", "n3"]},
        {"groups": ["web", "db"]},
        {"groups": []},
        {"drained": {"n1"}},
        {"drained": {"n2"}},
        {"unreachable": {"n2"}},
        {"fitness": {"n1": 100, "n2": 48}},
        {"fitness": {"n1": 0, "n2": 0}},
    ],
    ids=str,
)
async def test_move_refuses_and_names_drain(obstacle):
    pair = Pair()
    vars(pair).update(obstacle)
    with pytest.raises(ControlError, match="use kubevip drain") as refusal:
        await pair.move()
    assert (pair.changes, refusal.type is UnfitError) == ([], "fitness" in obstacle)


async def test_move_ignores_a_fault_that_both_members_have():
    pair = Pair()
    pair.fitness = {"n1": 46, "n2": 46}
    assert await pair.move() == "web is held by n2"


async def test_move_to_a_stranger_lists_the_members():
    with pytest.raises(ControlError, match="n1, n2"):
        await Pair().move("n9")


@pytest.mark.parametrize(
    ("failure", "max_seconds"),
    [
        ({"takes_seconds": 99}, 11),
        ({"assigns_seconds": 99}, 41),
        ({"assigns_seconds": 99, "health": {"level": "failed"}}, 2),
    ],
    ids=str,
)
async def test_failed_move_undoes_the_drain(failure, max_seconds):
    pair = Pair()
    vars(pair).update(failure)
    began = current_time()
    with pytest.raises(ControlError):
        await pair.move()
    assert pair.changes == DRAIN_AND_UNDO
    assert current_time() - began < max_seconds


async def test_cancelled_move_undoes_the_drain():
    pair = Pair("n2")
    with move_on_after(0.5):
        await pair.move()
    assert pair.changes == DRAIN_AND_UNDO


@pytest.mark.parametrize(("own", "lost", "remedy"), [("n1", "n2", "kubevip status"), ("n2", "n1", "drain --undo n1")])
async def test_move_reports_a_member_that_is_lost_meanwhile(own, lost, remedy):
    pair = Pair(own)

    async def lose():
        await sleep(0.5)
        pair.unreachable = {lost}

    async with create_task_group() as tg:
        tg.start_soon(lose)
        with pytest.raises(ControlError, match=remedy):
            await pair.move()
    assert pair.drained == {"n1"} - {own}


async def test_second_move_waits_for_the_first():
    pair = Pair()
    async with create_task_group() as tg:
        tg.start_soon(pair.move)
        await sleep(0.5)
        assert await pair.move() == "web is held by n2"
    assert pair.changes == DRAIN_AND_UNDO


@pytest.mark.parametrize("prefer", [("n1",), ("N1", "n2"), ("n1.example.org",)])
async def test_move_says_when_the_group_returns_to_the_preferred_node(prefer):
    assert "moves it back to n1 in about 30 s" in await Pair().move(prefer=prefer, fail_back_seconds=30.0)


@pytest.mark.parametrize(("prefer", "warns"), [(("n1",), True), ((), True), (("n2", "n1"), False)])
async def test_move_warns_that_fail_back_may_undo_it(prefer, warns):
    assert ("failBack" in await Pair().move(prefer=prefer, fail_back_seconds=30.0)) == warns
