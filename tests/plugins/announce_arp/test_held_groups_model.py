"""Random schedules of held groups: no group is ever open beyond its promise, and every group that is led opens."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from contextlib import suppress
from functools import partial
from random import Random

import pytest
from anyio import current_time, sleep

from kubevip import Lease, Tenure
from kubevip.errors import AnnounceError
from kubevip_announce_arp._address.assigning.held_groups import HeldGroups

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

GROUPS, LEASE_SECONDS = "abcd", 0.15


class ModelThread:
    """The kernel's thread and the fence. It takes one step for each call, however late that is."""

    def __init__(self):
        self.steps, self.renewing = deque(), {}
        self.keys, self.gates = defaultdict(lambda: -math.inf), {}

    def set_renewing(self, until):
        self.renewing = dict(until)

    def stop_renewing(self, name):
        self.renewing.pop(name, None)

    def renews(self, name):
        return name in self.renewing

    def renew(self):
        self.steps.append(lambda: self.keys.update({name: until() for name, until in self.renewing.items()}))

    def carry_out(self, turn, done):
        for name in turn.close:
            if self.gates.pop(name, None) is None:
                self.keys.pop(name, None)
        for group, gate in turn.fence_keys.items():
            self.keys.pop(group, None)
            self.gates[group] = gate
        self.keys.update({name: turn.until[name] for name in turn.renew})
        opened = {name for name in turn.renew if self.keys[name] > current_time()}
        opened |= {group for group, gate in turn.fence_keys.items() if gate in opened}
        self.steps.appendleft(partial(done, opened))

    def open_until(self, group):
        return max(self.keys[group], self.keys[self.gates.get(group)])


class World:
    """An election, the core and the upkeep, as far as `HeldGroups` sees them."""

    def __init__(self):
        self.thread = ModelThread()
        self.held_groups = HeldGroups(self.thread, is_fenced=True, offset=0.0, wake=self.wake)
        self.lease = Lease(current_time() + LEASE_SECONDS)
        self.tenures, self.wanted = {}, set()
        self.promised = dict.fromkeys(GROUPS, -math.inf)
        self.is_woken = self.is_working = False

    def wake(self):
        self.is_woken = True

    def take(self, group):
        if group not in self.tenures and self.lease.remaining_seconds > 0:
            self.tenures[group] = Tenure(group, 1, self.lease.valid_until, lease=self.lease)
            self.held_groups.join(self.tenures[group])
            self.wanted.add(group)
            self.wake()

    def limit(self, group):
        if tenure := self.tenures.get(group):
            tenure._move(tenure.valid_until)

    def lift_limit(self, group):
        if (tenure := self.tenures.get(group)) and tenure.remaining_seconds > 0:
            tenure._move(math.inf)

    def silence(self, group):
        self.limit(group)
        if tenure := self.tenures.pop(group, None):
            self.held_groups.leave(tenure)
            self.held_groups.note_removal(tenure)
            self.wake()

    def renew(self):
        if not self.lease.renew(current_time() + LEASE_SECONDS):
            self.lease = Lease(current_time() + LEASE_SECONDS)

    def plan(self, named=()):
        def done(opened):
            self.is_working = False
            self.held_groups.note_opened(turn.renew, opened, turn.until)

        if not self.is_working:
            turn = self.held_groups.plan(current_time(), self.wanted, named)
            self.wanted, self.is_woken, self.is_working = set(), False, True
            self.thread.steps.append(partial(self.thread.carry_out, turn, done))

    def hand_over(self):
        if not self.is_working:
            with suppress(AnnounceError):
                self.thread.steps.append(partial(self.thread.keys.update, self.held_groups.find_gate_limits()))

    def step(self):
        if self.thread.steps:
            self.thread.steps.popleft()()

    def open_too_long(self):
        for group, tenure in self.tenures.items():
            self.promised[group] = max(self.promised[group], tenure.valid_until)
        return [it for it in GROUPS if self.thread.open_until(it) > max(self.promised[it], current_time())]

    def come_to_rest(self):
        while self.thread.steps or self.is_woken:
            self.step()
            if self.is_woken:
                self.plan()


@pytest.mark.computing
async def test_fence_follows_tenures_in_any_schedule():
    for seed in range(300):
        rng, world = Random(seed), World()
        for _ in range(150):
            of_group = (world.take, world.take, world.limit, world.lift_limit, world.silence, world.plan)
            actions = [partial(action, rng.choice(GROUPS)) for action in of_group]
            rng.choice([*actions, world.renew, world.renew, world.plan, world.hand_over, *[world.step] * 5])()
            assert not world.open_too_long(), seed
            if rng.random() < 0.1:
                await sleep(rng.choice((0.01, 0.03, 0.1)))
        for group in [group for group, tenure in world.tenures.items() if tenure.ends_at < math.inf]:
            world.silence(group)
        world.come_to_rest()
        world.renew()
        world.come_to_rest()
        assert not world.open_too_long(), seed
        for group, tenure in world.tenures.items():
            assert tenure.remaining_seconds <= 0 or world.thread.open_until(group) == tenure.valid_until, seed


async def test_group_leaves_its_gate_when_it_gets_own_keys():
    """Both gates are taken by leases that ran out. One of them opens other groups next."""
    world = World()
    for groups in ("ab", "c"):
        for group in groups:
            world.take(group)
        world.come_to_rest()
        await sleep(2 * LEASE_SECONDS)
        world.renew()
    world.silence("a")
    world.take("a")
    world.come_to_rest()
    assert ("a" in world.thread.gates, world.thread.open_until("a")) == (False, world.lease.valid_until)


async def test_plan_names_only_the_groups_that_changed():
    world = World()
    for number in range(1000):
        world.take(f"g{number}")
    world.come_to_rest()
    world.take("new")
    world.silence("g1")
    turn = world.held_groups.plan(current_time(), {"new"}, {"g2"})
    assert (turn.until.keys() - turn.renew, turn.close) == ({"new", "g2"}, {"g1"})
