"""An address has one holder while the members have it in different groups, and moves at most once in a rollout."""

from __future__ import annotations

from itertools import groupby, permutations

import pytest
from attrs import evolve
from tests.simulators.raft.cluster import ViolationError
from tests.simulators.raft.edits import EditedWorld
from tests.simulators.raft.scenarios import Scenario
from tests.stages import two_quick

from kubevip_election_raft._consensus.choices.disputes import PATIENCE_SECONDS
from kubevip_election_raft._consensus.promise.coverage import Coverage
from kubevip_election_raft._consensus.promise.holder_side import Holder
from kubevip_election_raft._consensus.promise.own_addresses import OwnAddresses
from kubevip_election_raft._consensus.values.messages import Offer
from kubevip_election_raft._report.disputes import describe_disputes

CALM = Scenario(loss=0.0, duplication=0.0, slow=0.0, skew=0.0, disk=(0.001,))
STEP_SECONDS = 0.01

#: Each edit as the configuration before and after it.
EDITS = {
    "rename": ({"web": "ab"}, {"www": "ab"}),
    "split": ({"web": "ab"}, {"web": "a", "db": "b"}),
    "merge": ({"web": "a", "db": "b"}, {"web": "ab"}),
    "move": ({"web": "ab", "db": "c"}, {"web": "a", "db": "bc"}),
    "exchange": ({"web": "a", "db": "b"}, {"web": "b", "db": "a"}),
    "spread": ({"services": "abc"}, {"services+1": "a", "services+2": "b", "services+3": "c"}),
    "gather": ({"services+1": "a", "services+2": "b", "services+3": "c"}, {"services": "abc"}),
}


class Rollout(EditedWorld):
    """Three members on a good network, and a client that notes who has each address."""

    def __init__(self, file, seed=1):
        super().__init__(seed, scenario=CALM, file=file)
        self.has_good_network = True
        self.seen = {address: [] for addresses in file.values() for address in addresses}
        for machine in self.machines.values():
            self.start(machine)
        self.play(2.0)

    def watch(self, seconds):
        for _ in range(round(seconds / STEP_SECONDS)):
            self.play(self.now + STEP_SECONDS)
            for address, seen in self.seen.items():
                seen.append("".join(self.list_holders(address)))

    def count_moves(self, address):
        return len([name for name, _ in groupby(filter(None, self.seen[address]))]) - 1

    def find_longest_outage(self, address):
        return STEP_SECONDS * max([len([*run]) for name, run in groupby(self.seen[address]) if not name], default=0)

    def find_holder(self, address):
        [name] = self.list_holders(address)
        return self.machines[name]

    def list_others(self, machine):
        return [other for other in self.machines.values() if other is not machine]


@pytest.mark.parametrize("order", two_quick(["".join(order) for order in permutations("123")]))
@pytest.mark.parametrize("edit", EDITS)
def test_address_moves_once_at_most_in_a_rollout(edit, order):
    before, after = EDITS[edit]
    rollout = Rollout(before)
    rollout.watch(0.1)
    for number in order:
        rollout.edit(rollout.machines[f"n{number}"], after)
        rollout.watch(1.5)
    for address in rollout.seen:
        assert rollout.count_moves(address) <= 1, address
        assert rollout.find_longest_outage(address) < PATIENCE_SECONDS + 0.1, address
    assert not any(describe_disputes(machine.node) for machine in rollout.machines.values())


@pytest.mark.parametrize("edit", EDITS)
def test_address_fails_over_when_a_rollout_has_stopped(edit):
    before, after = EDITS[edit]
    rollout = Rollout(before)
    rollout.edit(rollout.find_holder("b"), after)
    rollout.watch(2.0)
    rollout.crash(rollout.find_holder("b"))
    rollout.watch(1.5)
    for address in rollout.seen:
        assert rollout.find_longest_outage(address) < 0.6, address


def test_only_member_with_a_group_gives_way_when_unfit():
    rollout = Rollout({"web": "a"})
    edited = rollout.find_holder("a")
    rollout.edit(edited, {"www": "a"})
    rollout.watch(2.0)
    assert rollout.find_holder("a") is edited
    edited.fitness = 0
    rollout.do(edited, rollout.offers_of(edited))
    rollout.watch(0.2)
    assert rollout.find_holder("a") is not edited


def test_each_member_says_what_differs():
    rollout = Rollout({"web": "ab"})
    holder = rollout.find_holder("a")
    edited, third = rollout.list_others(holder)
    rollout.edit(edited, {"www": "ab"})
    rollout.watch(2.5)
    unedited = ", ".join(sorted([holder.name, third.name]))
    assert {describe_disputes(machine.node) for machine in rollout.machines.values()} == {
        f"the members have an address in different groups (and 1 more): a is in web on {unedited}, and in www on "
        f"{edited.name}. The holder of web serves it. Give all members the same configuration"
    }
    assert edited.node.state.addresses.served_as == {"www": "web"}


def test_preference_does_not_take_an_address_away_again():
    """Each group prefers its own member. Only while both are on one member does the moved address have a holder."""

    class Preferring(Rollout):
        def make_offer(self, machine, group):
            return Offer(group=group, prefer=("n1",) if group == "web" else ("n2",), fail_back_seconds=0.1)

    before, after = EDITS["move"]
    rollout = Preferring(before)
    rollout.edit(rollout.machines["n1"], after)
    rollout.watch(3.0)
    assert rollout.find_longest_outage("b") < PATIENCE_SECONDS + 0.1
    assert sum(map(rollout.count_moves, "ac")) == 1
    for name in ("n2", "n3"):
        rollout.edit(rollout.machines[name], after)
    rollout.watch(0.5)
    assert [rollout.find_holder(address).name for address in "abc"] == ["n1", "n2", "n2"]


def test_other_addresses_stay_up_while_one_changes_its_group():
    many = [f"10.0.{number // 250}.{number % 250}" for number in range(1000)]
    rollout = Rollout({"services": many[:3]})
    for machine in rollout.machines.values():
        rollout.edit(machine, {"services": many})
    rollout.watch(0.05)
    holder = rollout.find_holder(many[-1])
    tenure = holder.node.state.holdings["services"].tenure
    with_endpoint, without = rollout.list_others(holder)
    rollout.edit(with_endpoint, {"services": many[:-1], "local": many[-1:]})
    rollout.edit(without, {"services": many[:-1]})
    rollout.watch(0.2)
    assert rollout.find_holder(many[-1]) is holder  # it has not learnt of the change
    rollout.edit(holder, {"services": many[:-1]})
    rollout.watch(0.01)
    assert rollout.find_holder(many[-1]) is with_endpoint
    assert holder.node.state.holdings["services"].tenure == tenure


@pytest.mark.parametrize("seed", two_quick(range(40)))
def test_address_never_has_two_holders_among_faults(seed):
    EditedWorld(seed).run()


def ignore_withheld(holder, lines, round_):
    return frozenset(), frozenset()


def use_new_addresses_at_once(addresses, claimed, next_round, update=OwnAddresses.update_requested):
    return update(addresses, (), next_round)


def keep_lost_addresses_up(addresses, claimed, next_round, update=OwnAddresses.update_requested):
    update(addresses, claimed, next_round)
    return []


@pytest.mark.computing
@pytest.mark.parametrize(
    "broken",
    [
        (Coverage, "cover", lambda *_, **__: {}),
        (Holder, "_apply_withheld", ignore_withheld),
        (OwnAddresses, "update_requested", use_new_addresses_at_once),
        (OwnAddresses, "update_requested", keep_lost_addresses_up),
    ],
    ids=["the voter withholds", "the holder obeys", "a new address waits", "a lost address ends the lease"],
)
def test_simulator_finds_two_holders_without_each_rule(broken, monkeypatch):
    monkeypatch.setattr(*broken)

    def play():
        for seed in range(300):
            EditedWorld(seed, scenario=evolve(Scenario(), slow=0.3, faults_per_second=12.0)).play_faults()

    with pytest.raises(ViolationError, match="both have the address"):
        play()
