"""The fence against a model of the kernel, in virtual time: whatever delays strike, nothing passes too late."""

from __future__ import annotations

import errno
import itertools
import json
from typing import TYPE_CHECKING, Any, cast

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from tests.plugins.announce_arp.test_kernel import Slow

from kubevip_announce_arp._fence.fence import Fence, FenceError
from kubevip_announce_arp._fence.keys import MARGIN_SECONDS, TICK_SECONDS, Renewal, _lifetime_ms
from kubevip_announce_arp._upkeep.kernel import Kernel, Work

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

Step = tuple[Any, ...]
Key = tuple[int, int]


class Model:
    """Tables, socket and clock in one. `delays` yields how long each look at the clock and each commit takes.

    An element is judged by the time at which its transaction began and added by the time at which it is reached, as
    Linux does from 6.8 on: the worse of all orders for a fence.
    """

    name = "model"

    def __init__(self, delays: Iterator[float]) -> None:
        self._delays = delays
        self.now = 100.0
        self.commits = 0
        self.rules = 0
        self.alive: dict[tuple[int, int], float] = {}
        self.active: set[tuple[int, int]] = set()
        self.opened: list[tuple[float, float]] = []  # from when until when something passes, as far as known
        self.before_commit: Callable[[], None] = lambda: None

    def clock(self) -> float:
        now = self.now
        self.now += next(self._delays)
        return now

    # the socket
    def generation(self) -> int:
        return self.rules

    def rules_in_chain(self, family: int, table: str, chain: str) -> int:
        from kubevip_announce_arp._fence.tables import base_rules

        return base_rules(family)[chain] if self.rules >= 0 else 0

    def commit(self, changes: Iterable[Step]) -> None:
        self.now += next(self._delays)
        self.before_commit()
        began = self.now
        alive, active = dict(self.alive), set(self.active)
        gone = self.rules < 0
        for what, *arguments in changes:
            self.now += next(self._delays) / 50
            if what == "install":
                gone = False
                alive.clear()
                active.clear()
            elif gone:
                raise OSError(errno.ENOENT, "no table")
            elif what == "begin":
                key, milliseconds = arguments
                assert alive.get(key, 0) <= began, "an element that lives is not replaced"
                alive[key] = self.now + milliseconds / 1000
            elif what == "discard":
                alive.pop(arguments[0], None)
            elif what == "delete":
                if alive.pop(arguments[0], 0) <= began:
                    raise OSError(errno.ENOENT, "ran out")
            elif what == "activate":
                active.add(arguments[0])
            elif what == "deactivate":
                active.discard(arguments[0])
        self.alive, self.active = alive, active
        if gone is False and self.rules < 0:
            self.rules = 0
        self.commits += 1
        self.rules += 1
        self.now += next(self._delays)

    def passes_until(self, group: int) -> float:
        """When the group ceases to pass if nothing is done any more; 0 = it does not pass now."""
        ends = [self.alive[key] for key in self.active if key[0] == group and self.alive.get(key, 0) > self.now]
        return max(ends, default=0.0)

    # the tables
    def install(self) -> list[Step]:
        return [("install",)]

    def add_group(self, group: int) -> list[Step]:
        return [("group", group)]

    def add_addresses(self, members: Iterable[tuple[int, bytes]], parked: object) -> list[Step]:
        return [("address", *member) for member in members]

    remove_addresses = add_addresses

    def begin(self, lifetimes_ms: dict[Key, int]) -> list[Step]:
        return [("begin", key, lifetime) for key, lifetime in lifetimes_ms.items()]

    def discard(self, keys: list[Key]) -> list[Step]:
        return [("discard", key) for key in keys]

    def switch(self, keys: Iterable[Key], instead_of: Iterable[Key]) -> list[Step]:
        old = list(instead_of)
        return [
            *(("delete", key) for key in old),
            *(("deactivate", key) for key in old),
            *(("activate", key) for key in keys),
        ]

    def close(self, groups: Iterable[int]) -> list[Step]:
        return [("deactivate", (group, slot)) for group in groups for slot in (0, 1)]


def make(delays: Iterable[float] = (), kind: type[Fence] = Fence) -> tuple[Fence, Model]:
    def endless() -> Iterator[float]:
        yield from delays
        while True:
            yield 0.00001

    model = Model(endless())
    fence = kind(cast("Any", model), cast("Any", model), model.clock)
    fence.install()
    fence.add([("a", b"\1\1\1\1"), ("b", b"\2\2\2\2")])
    return fence, model


def test_renewed_group_passes_until_shortly_before_its_time() -> None:
    fence, model = make()
    until = model.now + 0.15
    assert fence.renew({"a": until}).opened == {"a"}
    assert until - MARGIN_SECONDS - 0.002 <= model.passes_until(0) <= until - TICK_SECONDS


def test_renewal_in_time_leaves_no_gap() -> None:
    fence, model = make()
    for _ in range(10):
        renewal = fence.renew({"a": model.now + 0.15})
        assert renewal == Renewal(opened=frozenset("a"))
        model.now += 0.05
        assert model.passes_until(0) > 0


def test_fence_goes_on_with_tables_of_another_version() -> None:
    """Nothing is silent for a moment, and nothing passes for longer than it was meant to before."""
    before, model = make()
    until = model.now + 8.0
    assert before.renew({"a": until}, longest_seconds=20.0).opened == {"a"}
    described = json.loads(json.dumps(before.describe()))
    after = Fence(cast("Any", model), cast("Any", model), model.clock)
    assert after.adopt(described)
    assert until - 1.0 < model.passes_until(0) <= until - TICK_SECONDS
    model.now += 7.0
    assert after.renew({"a": model.now + 0.15}) == Renewal(opened=frozenset("a"))
    assert 0 < model.passes_until(0) < model.now + 0.15
    assert not after.adopt({**described, "layout": 0}), "whoever does not know the tables replaces them"


def test_fence_asks_a_slow_kernel_for_shorter_lifetimes() -> None:
    fence, model = make(itertools.repeat(0.007))
    renewal = fence.renew({"a": model.now + 0.15})
    assert renewal.opened == {"a"}
    assert model.passes_until(0) > model.now + 0.03


def test_fence_closes_when_the_time_is_in_the_past() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 5})
    assert fence.renew({"a": model.now - 1}).opened == set()
    assert model.passes_until(0) == 0


def test_fence_gives_every_element_an_end() -> None:
    fence, model = make()
    assert fence.renew({"a": float("inf")}).opened == {"a"}
    assert model.passes_until(0) <= model.now + 5


def test_fence_renews_other_groups_when_one_ran_out() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 0.05, "b": model.now + 5})
    model.now += 0.1
    renewal = fence.renew({"a": model.now + 5, "b": model.now + 5})
    assert renewal.opened == {"a", "b"}
    assert renewal.lapsed == {"a"}


def test_late_renewal_sends_nothing_that_the_kernel_refuses() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 0.15})
    model.now += 0.2
    before, sent = model.commits, []
    model.before_commit = lambda: sent.append(True)
    assert fence.renew({"a": model.now + 0.15}) == Renewal(opened=frozenset("a"), lapsed=frozenset("a"))
    assert model.commits - before == len(sent)


def test_fence_restores_removed_tables() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 5})
    for act in (lambda: fence.renew({"a": model.now + 5}), fence.check, lambda: fence.close(["a"])):
        model.rules, model.alive, model.active = -1, {}, set()
        installs, restores = fence.installs, fence.restores
        act()
        assert (fence.installs, fence.restores) == (installs + 1, restores + 1)


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_renewal", [False, True])
def test_kernel_blames_others_only_for_removed_tables(is_renewal, is_removed, tmp_path) -> None:
    """After two refusals the fence makes new tables by itself."""
    fence, model = make()
    kernel, until = Kernel(cast("Any", Slow()), fence, 2, tmp_path), {"b": model.now + 5}
    fence.renew({"a": model.now + 5, **until})
    refusals = [OSError(errno.ENOMEM, "no memory")] * 2

    def refuse() -> None:
        if refusals:
            raise refusals.pop()

    if is_removed:
        model.rules, model.alive, model.active = -1, {}, set()
    else:
        model.before_commit = refuse
        with pytest.raises(OSError, match="no memory"):
            fence.close(["a"])
    outcome = kernel.renew(until) if is_renewal else kernel.carry_out(Work(until=until, renew=("b",)))
    assert (outcome.was_removed, outcome.opened, fence.installs) == (is_removed, {"b"}, 2)


def test_probe_detects_a_kernel_whose_elements_never_end() -> None:
    fence, model = make()

    def linger() -> None:
        model.alive = {key: end + 60 for key, end in model.alive.items()}

    model.before_commit = linger

    def sleep(seconds: float) -> None:
        model.now += seconds

    with pytest.raises(FenceError, match="does not run out"):
        fence.probe(sleep)


def test_probe_accepts_a_good_kernel() -> None:
    fence, model = make()

    def sleep(seconds: float) -> None:
        model.now += seconds

    fence.probe(sleep)
    assert model.active == set()


def test_probe_accepts_a_good_kernel_on_a_busy_machine() -> None:
    """A node that takes its kernel for a bad one runs unfenced until its next start."""
    fence, model = make([0.06] * 100)

    def sleep(seconds: float) -> None:
        model.now += seconds

    fence.probe(sleep)
    assert model.active == set()


DELAYS = st.lists(
    st.one_of(st.just(0.0), st.floats(0, 0.005), st.floats(0, 0.3), st.just(30.0)), min_size=1, max_size=60
)


RENEWALS = st.lists(st.tuples(st.floats(0, 0.3), st.floats(-0.05, 0.4)), min_size=1, max_size=10)


def play(kind: type[Fence], delays: list[float], renewals: list[tuple[float, float]]) -> None:
    """Renew a group after each pause for so many seconds, and make sure that nothing passes after its time.

    The model commits to the end of each element as soon as it counts, so this holds also if nothing follows.
    """
    fence, model = make(delays, kind)
    latest = 0.0

    def hold() -> None:  # at each commit: the key that counts now must end by the latest time that was ever promised
        for end in (model.alive.get(key, 0.0) for key in model.active):
            assert end <= latest, "passes after its time"

    model.before_commit = hold
    for pause, seconds in renewals:
        model.now += pause
        latest = max(latest, model.now + seconds)
        fence.renew({"a": model.now + seconds})
        hold()


@settings(max_examples=400)
@given(DELAYS, RENEWALS)
def test_fence_passes_nothing_late_whatever_is_delayed(
    delays: list[float], renewals: list[tuple[float, float]]
) -> None:
    play(Fence, delays, renewals)


class _RenewsWhatRanOut(Fence):
    """One element a group, made anew whether the one before lives or not; a late element is closed afterwards."""

    def renew(self, until: Mapping[str, float]) -> Renewal:
        ((name, end),) = until.items()
        group, lifetime = self._groups[name], _lifetime_ms(end - self._clock())
        if lifetime:
            key = (group.number, 0)
            anew = self._tables.discard([key]) + self._tables.begin({key: lifetime})
            self._netlink.commit(anew + self._tables.switch([key], []))
            if self._clock() + lifetime / 1000 + TICK_SECONDS <= end:
                return Renewal(opened=frozenset(until))
        self._keys.close(until)
        return Renewal(opened=frozenset())


class _LooksAtTheClockOnce(Fence):
    """A new key is made to count without another reading of the clock."""

    def renew(self, until: Mapping[str, float]) -> Renewal:
        now = self._clock()
        lifetimes = {name: ms for name, end in until.items() if (ms := _lifetime_ms(end - now))}
        opened = self._keys._switch(list(lifetimes)) if lifetimes and self._keys._begin(lifetimes) else []
        self._keys.close(name for name in until if name not in opened)
        return Renewal(opened=frozenset(opened))


@pytest.mark.parametrize("broken", [_RenewsWhatRanOut, _LooksAtTheClockOnce])
def test_model_finds_a_fence_that(broken: type[Fence]) -> None:
    """Each design works without delays, and fails when the process stands still at the wrong moment."""
    play(broken, [0.0], [(0.05, 0.15)] * 10)

    @settings(max_examples=400, derandomize=True, database=None, phases=[Phase.generate], report_multiple_bugs=False)
    @given(DELAYS, RENEWALS)
    def search(delays: list[float], renewals: list[tuple[float, float]]) -> None:
        play(broken, delays, renewals)

    with pytest.raises(AssertionError, match="passes after its time"):
        search()
