"""Two holders that take part in different elections, on a simulated network in virtual time."""

from contextlib import asynccontextmanager
from ipaddress import ip_address
from random import Random
from types import SimpleNamespace

import pytest
from anyio import create_task_group, current_time, sleep

from kubevip_announce_arp._address.second_holders import CONTESTED_SECONDS, SecondHolders
from kubevip_netfilter.frames import Claim, mark_of, read_claim

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

VIP = ip_address("10.9.0.100")
MARKS = (mark_of("test", "api"),)


class Machine:
    """A holder with one interface, and that interface's segment.

    Its kernel answers probes. Its kubevip announces the address too, if it `announces`, and is of a release that never
    yields unless it `listens`.
    """

    def __init__(self, number, addresses=(VIP,), *, listens=True, announces=True):
        self.mac = bytes([2, 0, 0, 0, 0, number])
        self.device = SimpleNamespace(hardware_address=self.mac, name="e0")
        self.held = set(addresses)
        self.listens, self.announces = listens, announces
        self.peer, self.tasks, self.is_cut_off = None, None, False
        self.loses = lambda claim: False
        self.probes = 0
        self.holders = SecondHolders(
            is_own=lambda mac: mac == self.mac,
            find_served=lambda address: self if address in self.held else None,
            list_held=lambda: sorted(self.held),
            give_up=lambda claim: self.tasks.start_soon(self.withdraw, claim.address),
        )

    async def withdraw(self, address):
        await sleep(0.01)
        self.held.discard(address)

    def delay(self, frames):
        return 0

    async def catch_up(self):
        pass

    def send(self, address, frame):
        self.probes += 1
        self.tell(read_claim(frame))

    def announce(self, address=VIP):
        self.tell(Claim(address, self.mac, False, MARKS))

    def tell(self, claim):
        if not (self.is_cut_off or self.peer.is_cut_off or self.loses(claim)):
            self.tasks.start_soon(self.peer.receive, claim)

    async def receive(self, claim):
        await sleep(0.001)
        if self.listens:
            self.holders.note_claim(claim)
        if claim.is_probe and claim.address in self.held:
            self.tell(Claim(claim.address, self.mac, False))
            if self.announces:
                self.announce(claim.address)


@asynccontextmanager
async def network(first, second):
    first.peer, second.peer = second, first
    async with create_task_group() as tasks:
        for machine in (first, second):
            machine.tasks = tasks
            tasks.start_soon(machine.holders.run)
        await sleep(0.1)
        yield
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("address", [VIP, ip_address("2001:db8:9::100")], ids=["arp", "ndp"])
@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
async def test_latecomer_yields_when_the_network_is_back(address, numbers):
    first, late = (Machine(number, [address]) for number in numbers)
    async with network(first, late):
        late.is_cut_off = True
        late.holders.note_in_use(address)
        await sleep(300)
        assert late.held == {address}
        late.is_cut_off = False
        await sleep(8)
        assert (first.held, late.held) == ({address}, set())
        await sleep(60)
        assert first.held == {address}


@pytest.mark.parametrize("were_late", [False, True])
async def test_one_of_two_equal_holders_remains(were_late):
    low, high = Machine(1), Machine(2)
    async with network(low, high):
        for machine in (low, high):
            if were_late:
                machine.holders.note_in_use(VIP)
            machine.announce()
        await sleep(60)
        assert (low.held, high.held) == (set(), {VIP})


@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
async def test_first_holder_yields_to_a_release_that_never_does(numbers):
    first, late = Machine(numbers[0]), Machine(numbers[1], listens=False)
    async with network(first, late):
        late.tell(Claim(VIP, late.mac, True))
        await sleep(15)
        assert (first.held, late.held) == (set(), {VIP})


@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
@pytest.mark.parametrize("second", range(12))
async def test_one_holder_remains_if_the_answers_of_one_second_are_lost(numbers, second):
    one, other = map(Machine, numbers)
    async with network(one, other):
        began = current_time()
        other.loses = lambda claim: not claim.is_probe and second <= current_time() - began < second + 1
        one.announce()
        other.announce()
        await sleep(60)
        assert len(one.held) + len(other.held) == 1


@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
@pytest.mark.parametrize("second", range(12))
async def test_one_holder_remains_if_its_rival_seems_to_be_of_an_earlier_release(numbers, second):
    """All probes of `other` are lost, and it begins to count at any time."""
    one, other = map(Machine, numbers)
    async with network(one, other):
        other.loses = lambda claim: claim.is_probe
        other.listens = False
        other.announce()
        await sleep(second)
        other.listens = True
        await sleep(60)
        assert len(one.held) + len(other.held) == 1


@pytest.mark.parametrize("rival", [{}, {"listens": False}, {"announces": False}], ids=["same", "earlier", "silent"])
@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
@pytest.mark.parametrize("is_late", [False, True])
async def test_one_holder_remains_on_a_lossy_network(rival, numbers, is_late):
    for seed in range(10):
        one, other = Machine(numbers[0]), Machine(numbers[1], **rival)
        rng = Random(seed)
        one.loses = other.loses = lambda claim, rng=rng: rng.random() < 0.2
        async with network(one, other):
            if is_late:
                one.holders.note_in_use(VIP)
            else:
                one.holders.note_claim(Claim(VIP, other.mac, True))
            await sleep(120)
            assert len(one.held) + len(other.held) == 1, seed


@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
async def test_latecomer_yields_although_neither_holder_announces(numbers):
    shared = [VIP + number for number in range(100)]
    first, late = (Machine(number, shared, announces=False) for number in numbers)
    async with network(first, late):
        for address in shared:
            late.holders.note_in_use(address)
        await sleep(8)
        assert (first.held, late.held) == (set(shared), set())


async def test_each_address_keeps_a_holder_if_each_node_came_late_for_one():
    one, other = Machine(1, [VIP, VIP + 1]), Machine(2, [VIP, VIP + 1])
    async with network(one, other):
        one.holders.note_in_use(VIP)
        other.holders.note_in_use(VIP + 1)
        await sleep(60)
        assert (one.held, other.held) == ({VIP + 1}, {VIP})


@pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=str)
async def test_latecomer_yields_to_a_release_that_never_does(numbers):
    first, late = Machine(numbers[0], listens=False), Machine(numbers[1])
    async with network(first, late):
        late.holders.note_in_use(VIP)
        await sleep(10)
        assert (first.held, late.held) == ({VIP}, set())


async def test_holder_never_yields_to_another_program():
    holder, printer = Machine(1), Machine(2, listens=False, announces=False)
    async with network(holder, printer):
        holder.holders.note_in_use(VIP)
        await sleep(60)
        assert holder.probes > 30
        assert holder.held == {VIP}


async def test_holder_does_not_yield_to_a_hung_node():
    holder, hung = Machine(1), Machine(2, listens=False, announces=False)
    async with network(holder, hung):
        hung.announce()
        await sleep(60)
        assert holder.held == {VIP}


async def test_holder_ignores_the_frames_of_its_own_machine():
    holder, sibling = Machine(1), Machine(1, listens=False)
    async with network(holder, sibling):
        holder.holders.note_in_use(VIP)
        await sleep(60)
        assert holder.held == {VIP}


async def test_holder_leaves_short_conflicts_to_the_election():
    """As in a VRRP pair after each of several faults: the standby withdraws at the next advertisement."""
    holder, standby = Machine(1), Machine(2)
    async with network(holder, standby):
        holder.holders.note_in_use(VIP)
        for _ in range(10):
            standby.held.add(VIP)
            standby.announce()
            await sleep(2)
            standby.held.clear()
            await sleep(2)
        assert holder.held == {VIP}


async def test_one_probe_a_second_stands_for_a_thousand_addresses():
    shared, own = [VIP + number for number in range(1000)], VIP + 1000
    first, late = Machine(1, shared), Machine(2, [*shared, own])
    async with network(first, late):
        late.is_cut_off = True
        began = current_time()
        for address in sorted(late.held):
            late.holders.note_in_use(address)
        await sleep(5)
        assert 0 < late.probes <= current_time() - began
        late.is_cut_off = False
        await sleep(8)
        assert (first.held, late.held) == (set(shared), {own})


async def test_holder_probes_only_while_an_address_is_contested():
    holder = Machine(1)
    async with network(holder, Machine(2, ())):
        await sleep(60)
        assert holder.probes == 0
        holder.holders.note_in_use(VIP)
        await sleep(CONTESTED_SECONDS + 1)
        holder.probes = 0
        await sleep(60)
        assert holder.probes == 0
