"""The fence against a model of the kernel, in virtual time: whatever delays strike, nothing passes too late."""

from __future__ import annotations

import errno
import itertools
import json
import math
from typing import TYPE_CHECKING, Any, cast

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from tests.plugins.announce_arp.fence_rig import Slow

from kubevip_announce_arp._address.assigning.kernel import Kernel, Work
from kubevip_announce_arp._address.fence import keys
from kubevip_announce_arp._address.fence.fence import GATE_NAMES, Fence, FenceError
from kubevip_announce_arp._address.fence.keys import MARGIN_SECONDS, Keys, Renewal
from kubevip_announce_arp._address.fence.orders import Orders
from kubevip_announce_arp._address.fence.tables import (
    DELETE_KEY,
    FAMILIES,
    LIFETIMES_MS,
    TICK_SECONDS,
    key_in_set,
    order,
)
from kubevip_netfilter import nftables as nft

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

LOST = math.inf


class Model:
    """The kernel, its sockets and the clock in one.

    The process stands still for the next of `delays` before and after each thing that it does. Each order to the table
    of ARP is on its way for the next of `transits`, so orders arrive late, out of order, or never.
    """

    table = "model"

    def __init__(self) -> None:
        self.delays: Iterator[float] = iter(())
        self.transits: Iterator[float] = iter(())
        self.now, self.transactions = 100.0, 0
        self.secret: bytes | None = None  # None: the tables are gone
        self.keys: dict[int, dict[bytes, float]] = {family: {} for family in FAMILIES}
        self.counted = dict.fromkeys(FAMILIES, 0)
        self.under_way: list[tuple[float, int, bytes, bytes]] = []
        self.after_change: Callable[[], None] = lambda: None
        self.refusals: list[OSError] = []

    def sleep(self, seconds: float) -> None:
        end = self.now + seconds
        while self.under_way and (first := min(self.under_way))[0] <= end:
            self.under_way.remove(first)
            self.now = first[0]
            self._arrive(*first[1:])
        self.now = end

    def stall(self) -> None:
        self.sleep(next(self.delays, 0.00001))

    def clock(self) -> float:
        self.stall()
        now = self.now
        self.stall()
        return now

    def send(self, family: int, secret: bytes, body: bytes) -> None:
        self.stall()
        transit = next(self.transits, 0.0) if family == nft.ARP else 0.0
        self.under_way.append((self.now + transit, family, secret, body))
        self.stall()

    def _arrive(self, family: int, secret: bytes, body: bytes) -> None:
        if self.secret is None or secret[4:8] not in self.secret:
            return
        what, key = int.from_bytes(body[:4], "big"), body[4:]
        if what == DELETE_KEY:
            self.keys[family].pop(key, None)
        elif what in LIFETIMES_MS:
            self.keys[family][key] = math.inf  # the rule first gives it the longest timeout
            self.after_change()
            self.keys[family][key] = self.now + what / 1000 + TICK_SECONDS
        self.counted[family] += 1
        self.after_change()

    def ends(self, group: int) -> list[float]:
        """When the group ceases to pass each table if nothing arrives any more; 0 = it does not pass now."""
        ends = [min(found.get(key_in_set(group, slot), 0.0) for slot in (0, 1)) for found in self.keys.values()]
        return [end if end > self.now else 0.0 for end in ends]

    def passes_until(self, group: int) -> float:
        return min(self.ends(group))

    def remove_tables(self) -> None:
        self.secret, self.keys, self.counted = None, {family: {} for family in FAMILIES}, dict.fromkeys(FAMILIES, 0)

    # the socket of nf_tables
    def install(self, families: object, changes: list[nft.Change], clearing: object) -> None:
        self.stall()
        self.remove_tables()
        self.secret = b"".join(change.attributes for change in changes if b"output" in change.attributes)
        self.commit(())

    def commit(self, changes: object) -> None:
        if self.secret is None:
            raise OSError(errno.ENOENT, "no table")
        self.transactions += 1
        self.stall()

    def rules(self, family: int, table: str, chain: str) -> list[dict[int, bytes]]:
        return [] if self.secret is None else [{}]

    def find_counter(self, family: int, table: str, chain: str) -> int | None:
        return None if self.secret is None else family

    def read_counter(self, family: int) -> int | None:
        if self.refusals:
            raise self.refusals.pop()
        self.stall()
        count = self.counted[family]
        self.stall()
        return None if self.secret is None else count

    def has_element(self, family: int, table: str, name: str, key: bytes) -> bool:
        return self.keys[family].get(key, 0.0) > self.now

    def is_intact(self, sizes: object) -> bool:
        return self.secret is not None

    def describe(self) -> None: ...

    def adopt(self, described: None) -> None: ...


class Sender:
    """The model's `OrderSocket`."""

    def __init__(self, model: Model, family: int) -> None:
        self._model, self._family, self._secret = model, family, b""

    def use(self, secret: bytes) -> None:
        self._secret = secret

    def order(self, body: bytes) -> None:
        self._model.send(self._family, self._secret, body)


def fence_on(model: Any) -> Fence:
    orders = Orders(model, model.table, model.sleep, lambda family: cast("Any", Sender(model, family)))
    return Fence(model, orders, model.clock)


def make(delays: Iterable[float] = ()) -> tuple[Fence, Model]:
    model = Model()
    fence = fence_on(model)
    fence.install()
    fence.add([("a", b"\1\1\1\1"), ("b", b"\2\2\2\2")])
    model.delays = iter(delays)
    return fence, model


def test_renewed_group_passes_until_shortly_before_its_time() -> None:
    fence, model = make()
    until = model.now + 0.15
    assert fence.renew({"a": until}).opened == {"a"}
    assert until - MARGIN_SECONDS - 0.01 <= model.passes_until(0) <= until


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
    after = fence_on(model)
    assert after.adopt(described)
    assert until - 1.2 < model.passes_until(0) <= until
    model.now += 6.5
    assert after.renew({"a": model.now + 0.15}) == Renewal(opened=frozenset("a"))
    assert 0 < model.passes_until(0) < model.now + 0.15
    assert not after.adopt({**described, "layout": 0}), "whoever does not know the tables replaces them"


def test_fence_asks_a_slow_kernel_for_shorter_lifetimes() -> None:
    fence, model = make(itertools.repeat(0.001))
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
    assert model.passes_until(0) <= model.now + 5 + TICK_SECONDS


def test_fence_renews_other_groups_when_one_ran_out() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 0.05, "b": model.now + 5})
    model.now += 0.1
    renewal = fence.renew({"a": model.now + 5, "b": model.now + 5})
    assert renewal.opened == {"a", "b"}
    assert renewal.lapsed == {"a"}


def test_fence_opens_renews_and_closes_without_a_transaction() -> None:
    fence, model = make()
    before = model.transactions
    for _ in range(3):
        fence.lead({"b": GATE_NAMES[0]})
        assert len(fence.renew(dict.fromkeys(("a", GATE_NAMES[0]), model.now + 0.15)).opened) == 2
        model.sleep(0.05)
        fence.check()
    fence.close(["a", "b"])
    assert (model.transactions, model.ends(0)) == (before, [0, 0])


def test_fence_sends_nothing_for_a_lease_that_is_unchanged() -> None:
    fence, model = make()
    until = model.now + 3
    fence.renew({"a": until, "b": until})
    before = model.counted[nft.ARP]
    assert fence.renew({"a": until, "b": until + 1}).opened == {"a", "b"}
    assert model.counted[nft.ARP] == before + 2


@pytest.mark.parametrize(("transit", "installs"), [(0.004, 1), (LOST, 2)])
def test_fence_waits_for_a_late_order_and_outlives_a_lost_one(transit: float, installs: int) -> None:
    fence, model = make()
    model.transits = iter([transit])
    assert fence.renew({"a": model.now + 1}).opened == {"a"}
    assert model.passes_until(0) > model.now + 0.5
    assert (fence.installs, fence.restores) == (installs, 0)


@pytest.mark.parametrize("transits", [[0.2], [0.0, 0.2], [1.5], [0.0, 1.5], [0.1, 0.3, 0.7]], ids=str)
def test_fence_stays_open_while_a_confirmation_is_late(transits: list[float]) -> None:
    """A real-time process on the only CPU delays ksoftirqd, which carries the orders out."""
    fence, model = make()
    fence.renew({"a": model.now + 2.7})
    model.sleep(0.2)
    model.transits = iter(transits)
    seen: list[float] = []
    model.after_change = lambda: seen.append(model.passes_until(0))
    assert fence.renew({"a": model.now + 2.7}) == Renewal(opened=frozenset("a"))
    assert fence.installs == 1
    assert min(seen) > 0
    assert model.passes_until(0) > model.now + 0.5


def test_fence_gives_a_lost_order_up_when_the_first_key_ends() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 0.5, "b": model.now + 5})
    first_end = model.passes_until(0)
    model.transits = iter([LOST])
    assert fence.renew({"a": model.now + 2, "b": model.now + 5.5}).opened == {"a", "b"}
    assert model.now == pytest.approx(first_end, abs=0.03)


def test_fence_does_not_wait_for_the_keys_that_it_deletes() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 5})
    model.transits, began = iter([LOST]), model.now
    fence.close(["a"])
    assert model.ends(0) == [0, 0]
    assert model.now < began + 0.1


def test_fence_does_not_wait_for_tables_that_were_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    fence, model = make()
    fence.renew({"a": model.now + 4})
    monkeypatch.setattr(model, "is_intact", lambda sizes: False)
    model.transits, began = iter([LOST]), model.now
    fence.renew({"a": model.now + 5})
    assert fence.restores == 1
    assert model.now < began + 0.1


def test_fence_names_lo_when_no_order_arrives() -> None:
    fence, model = make()
    model.transits = itertools.repeat(LOST)
    with pytest.raises(OSError, match="ip link set lo up"):
        fence.renew({"a": model.now + 1})
    model.transits = iter(())
    assert fence.renew({"a": model.now + 1}).opened == {"a"}


def test_fence_restores_removed_tables() -> None:
    fence, model = make()
    fence.renew({"a": model.now + 1})
    for act in (lambda: fence.renew({"a": model.now + 5}), fence.check, lambda: fence.close(["a"])):
        model.remove_tables()
        installs, restores = fence.installs, fence.restores
        act()
        assert (fence.installs, fence.restores) == (installs + 1, restores + 1)


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_renewal", [False, True])
def test_kernel_blames_others_only_for_removed_tables(is_renewal, is_removed, tmp_path) -> None:
    """After a refusal the fence makes new tables by itself."""
    fence, model = make()
    kernel, until = Kernel(cast("Any", Slow()), fence, 2, tmp_path), {"b": model.now + 5}
    fence.renew({"a": model.now + 1, "b": model.now + 1})
    if is_removed:
        model.remove_tables()
    else:
        model.refusals = [OSError(errno.ENOMEM, "no memory")]
        with pytest.raises(OSError, match="no memory"):
            fence.close(["a"])
    outcome = kernel.renew(until) if is_renewal else kernel.carry_out(Work(until=until, renew=("b",)))
    assert (outcome.was_removed, outcome.opened, fence.installs) == (is_removed, {"b"}, 2)


def test_probe_detects_a_kernel_whose_elements_never_end() -> None:
    fence, _ = make()
    with pytest.raises(FenceError, match="does not expire"):
        fence.probe(lambda seconds: None)


@pytest.mark.parametrize("delays", [[], [0.01] * 300], ids=["idle", "busy"])
def test_probe_accepts_a_good_kernel(delays: list[float]) -> None:
    """A node that takes its kernel for a bad one runs unfenced until its next start."""
    fence, model = make(delays)
    fence.probe(model.sleep)
    assert model.ends(2) == [0, 0]


#: Most steps take no time, so that a long stop falls on any one of the steps of a play.
DELAYS = st.dictionaries(
    st.integers(0, 120), st.one_of(st.floats(0, 0.005), st.floats(0, 0.3), st.just(30.0)), max_size=12
).map(lambda stops: [stops.get(step, 0.0) for step in range(121)])
TRANSITS = st.lists(st.one_of(st.just(0.0), st.floats(0, 0.005), st.floats(0, 0.5), st.just(LOST)), max_size=12)
RENEWALS = st.lists(st.tuples(st.floats(0, 0.3), st.floats(-0.05, 0.4)), min_size=1, max_size=10)
STEADY = [(0.05, 0.15)] * 4


def play(delays: list[float], transits: list[float], renewals: list[tuple[float, float]]) -> None:
    """Renew a group after each pause for so many seconds, and make sure that nothing passes after its time.

    The model looks at the group's end after every change in the kernel, so this holds if the process never goes on.
    """
    fence, model = make(delays)
    model.transits, latest = iter(transits), 0.0

    def hold() -> None:
        assert max(model.ends(0)) <= latest, "passes after its time"

    model.after_change = hold
    for pause, seconds in renewals:
        model.sleep(pause)
        until = model.now + seconds
        latest = max(latest, until)
        try:
            fence.renew({"a": until})
        except OSError:  # the first order to new tables was lost, too
            continue
        latest = until  # a shorter lease counts as soon as the renewal has returned
        hold()
    model.sleep(1.0)  # orders that are still under way


@pytest.mark.computing
@settings(max_examples=300, deadline=None)
@given(DELAYS, TRANSITS, RENEWALS)
def test_fence_passes_nothing_late_whatever_is_delayed(delays, transits, renewals) -> None:
    play(delays, transits, renewals)


@pytest.mark.parametrize("stop", [0.02, 0.11, 30.0])
def test_fence_passes_nothing_late_after_a_stop_at_any_step(stop: float) -> None:
    for step in range(100):
        play([0.0] * step + [stop], [], STEADY)


def write_both_keys_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    def write(self: Keys, lifetimes_ms: dict[str, int]) -> bool:
        return self._carry_out([order(ms, 0, slot) for ms in lifetimes_ms.values() for slot in (0, 1)])

    monkeypatch.setattr(Keys, "_write_spares", write)


def look_at_the_clock_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keys, "ends_by", lambda now, lifetime_ms: 1.0)


def wait_for_no_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Orders, "_wait_for", lambda *arguments: True)


def keep_the_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubevip_announce_arp._address.fence.fence.new_secret", lambda: b"twelve bytes")


@pytest.mark.parametrize("fault", [write_both_keys_at_once, look_at_the_clock_once, wait_for_no_order, keep_the_secret])
def test_model_finds_a_fence_that_would(fault, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each part of the protocol is needed: without it a stop or a late order at the wrong moment opens the fence."""
    fault(monkeypatch)

    @settings(max_examples=3000, derandomize=True, database=None, phases=[Phase.generate], deadline=None)
    @given(DELAYS, TRANSITS, RENEWALS)
    def search(delays, transits, renewals) -> None:
        play(delays, transits, renewals)

    with pytest.raises(AssertionError, match="passes after its time"):
        search()
