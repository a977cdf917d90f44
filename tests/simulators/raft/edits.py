"""The simulator with members whose configurations differ, and change during the faults. It judges by address.

A configuration says which addresses each group has. No two machines may have one address up at any instant. An address
is up from the first lease that lets the machine use it, until the machine withdraws it or the group's lease ends.
After the faults, with the configurations still different, each address that all machines have must have a holder.

    python -m tests.simulators.raft.edits --seeds 10000
"""

from __future__ import annotations

import sys
from collections import defaultdict
from functools import partial

from attrs import evolve
from tests.simulators.raft.faults import World
from tests.simulators.raft.simulator import main

from kubevip._runtime.reconciler import REGROUP_SECONDS
from kubevip_election_raft._consensus.values.messages import Offer

GROUPS = ("g1", "g2", "g3", "g4")
ADDRESSES = ("a", "b", "c", "d")


class EditedWorld(World):
    """`files` has the configuration of each machine: the addresses of each group."""

    def __init__(self, seed, *, file=None, **options):
        super().__init__(seed, **options)
        self.scenario = evolve(self.scenario, harms=(*self.scenario.harms, *["edit"] * 8, *["copy_file"] * 4))
        self.groups = GROUPS if file is None else tuple(file)
        self.files = dict.fromkeys(self.machines, file or self._draw_file())
        self._up = defaultdict(dict)  # by machine and address: its group, the run that has it, the end of the lease

    def _draw_file(self):
        file = defaultdict(list)
        for address in ADDRESSES:
            if self.rng.random() < 0.9:
                file[self.rng.choice(GROUPS)].append(address)
        return dict(file) or {"g1": ["a"]}

    def make_offer(self, machine, group):
        return Offer(group=group, fitness=machine.fitness)

    def offers_of(self, machine):
        def offer(node, now):
            file = {} if machine.is_bystander else self.files[machine.name]
            offers = [self.make_offer(machine, group) for group in file]
            machine.queue.appendleft(lambda node, now: node.offer(offers, now, promise_seconds=machine.promise_seconds))
            return node.list_addresses(file, now)

        return offer

    # Edits

    def _edit(self, machine):
        self.edit(machine, self._draw_file())

    def _copy_file(self, machine):
        self.edit(machine, self.rng.choice(list(self.files.values())))

    def edit(self, machine, file):
        """Reload a machine as the core does: withdraw the addresses that change, and keep an emptied group a while."""
        if machine.node is None:
            self.files[machine.name] = file
        self.do(machine, partial(self._reload, machine, file))

    def _reload(self, machine, file, node, now):
        self._note(machine, "gets the file %s", file)
        before = self.files[machine.name]
        for address, (group, run, _) in tuple(self._up[machine.name].items()):
            if run == machine.run and address not in file.get(group, ()):
                del self._up[machine.name][address]
        gone = [group for group in before if group not in file]
        kept = {address for addresses in file.values() for address in addresses}
        emptied = [group for group in gone if self.holds(machine, group) and not kept.isdisjoint(before[group])]
        self.files[machine.name] = running = file | dict.fromkeys(emptied, ())
        if emptied:
            self.at(self.now + REGROUP_SECONDS, partial(self._stop_emptied, machine, running, file))
        ended = [group for group in gone if group not in emptied]
        for group in ended:
            if group in node.state.holdings or group in node.state.leaving:  # else an earlier run may have it up
                machine.holds_until.pop(group, None)
        machine.queue.appendleft(self.offers_of(machine))
        return node.release(ended, now)

    def _stop_emptied(self, machine, running, file):
        if self.files[machine.name] is running:
            self.edit(machine, file)

    # The judge

    def list_holders(self, address):
        return [name for name, machine in self.machines.items() if self._has_up(machine, address)]

    def _has_up(self, machine, address):
        group, _, until = self._up[machine.name].get(address, ("", 0, 0.0))
        return group in machine.holds_until and until > machine.local(self.now)

    def _check_holders(self, machine, state):
        up = self._up[machine.name]
        for address in [address for address, (group, _, _) in up.items() if group not in machine.holds_until]:
            del up[address]
        super()._check_holders(machine, state)
        for group, holding in state.holdings.items():
            assigned = {address for address, (of, run, _) in up.items() if (of, run) == (group, machine.run)}
            listed = set(self.files[machine.name].get(group, ()))
            for address in assigned | (state.addresses.of(group) & listed):
                up[address] = group, machine.run, max(holding.until, up.get(address, ("", 0, 0.0))[2])
                if len(holders := self.list_holders(address)) > 1:
                    self.fail(f"{' and '.join(holders)} both have the address {address}")

    # The schedule

    def _play_all(self, until):
        super()._play_all(until)
        if self.scenario.is_reckless:
            return
        files = [self.files[name] for name, machine in self.machines.items() if not machine.is_bystander]
        self.play(self.now + 12.0)  # a member that has failed to get a lease is avoided for that long
        for address in ADDRESSES:
            is_everywhere = all(any(address in addresses for addresses in file.values()) for file in files)
            if is_everywhere and not self.list_holders(address):
                self.fail(f"nobody has the address {address} although the network is good")
        self.groups = ("g1",)
        for machine in self.machines.values():
            self.edit(machine, {"g1": ADDRESSES})
        self.play(self.now + 2 * REGROUP_SECONDS)

    def heal(self):
        super().heal()
        self.groups = ()  # not every group is in a file


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], EditedWorld, "edits"))
