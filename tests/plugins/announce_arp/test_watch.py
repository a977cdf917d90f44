"""Nodes on a simulated switch check their links and each other's addresses, on virtual time."""

import json
from bisect import bisect_left
from collections import deque
from contextlib import ExitStack, asynccontextmanager
from contextvars import ContextVar
from functools import partial
from ipaddress import IPv4Interface, ip_address, ip_interface
from random import Random
from types import SimpleNamespace

import pytest
from anyio import create_task_group, current_time, fail_after, sleep
from attrs import evolve
from tests.stages import long_except

from kubevip import Health, Interface, Latest, Level, Machine, VirtualIP
from kubevip.testing import make_host
from kubevip_announce_arp._address.watch import network_watch, schedule
from kubevip_announce_arp._address.watch.holder_check import HolderCheck, Observed
from kubevip_announce_arp._address.watch.network_watch import NetworkWatch
from kubevip_announce_arp._arp.marks import HERE
from kubevip_netfilter import frames
from kubevip_netfilter.devices import Device
from kubevip_netfilter.neighbours import NeighbourSockets

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

VIP = ip_address("10.0.0.100")
GATEWAY = ip_address("10.0.0.254")
#: Within this time the fitness has to follow a fault, which leaves the election half a second.
MOVE_SECONDS = 4.5
UNADDRESSED_MOVE_SECONDS = 7.5  # if no node has even a link-local address
TURN_SECONDS = 2 * schedule.SLOT_SECONDS
CLOCK_ERROR = ContextVar("CLOCK_ERROR")


def round_seconds(nodes):
    """Return the time in which a node asks each of its peers once."""
    return (nodes - 1) * TURN_SECONDS


def vip_in(vlan):
    return ip_address(f"10.{vlan}.0.100")


class Neighbour:
    """A machine whose kernel answers ARP and NDP for its addresses. It is its own packet socket."""

    def __init__(self, switch, number, vlan=0):
        self.switch = switch
        self.vlan = vlan
        self.mac = bytes((2, 0, 0, 0, vlan, number))
        self.address = ip_address(f"10.{vlan}.0.{number}")
        self.addresses = {self.address}
        self.received = deque(maxlen=256)
        self.frames = []  # those that it has sent, each with its time
        switch.machines.append(self)

    @property
    def sent(self):
        return len(self.frames)

    def getsockname(self):
        return "", 0, 0, 0, self.mac

    def recv(self, size):
        if not self.received:
            raise BlockingIOError
        return self.received.popleft()

    def send(self, frame):
        self.frames.append((current_time(), frame))
        for other in self.switch.machines:
            is_addressed = other.vlan == self.vlan and (frame[0] & 1 or frame[:6] == other.mac)
            if other is not self and is_addressed and self.switch.passes(self, other):
                other.receive(frame)

    def receive(self, frame):
        self.received.append(frame)
        question = frames.read_question(frame.partition(frames.MARK_BEGIN)[0])
        if question is not None and question.address in self.addresses:
            self.send(frames.answer(question, self.mac, is_router=False))


class Node(Neighbour):
    """A machine with kubevip. Each of its further `ports` is in another VLAN, and has one more virtual IP."""

    def __init__(self, switch, number, vips, vlans=(0,)):
        super().__init__(switch, number, vlans[0])
        self.ports = [self, *(Neighbour(switch, number, vlan) for vlan in vlans[1:])]
        self.vips = dict.fromkeys(vips, self) | {vip_in(port.vlan): port for port in self.ports[1:]}
        self.link_local = ip_interface(f"fe80::{number}/64")
        for port in self.ports:
            port.addresses.add(self.link_local.ip)
        self.directory = switch.directory / str(number)
        self.directory.mkdir()
        self.has_addresses = number not in switch.without_addresses
        self.is_alone = False
        self.devices = {}  # by index
        self.unfit_at = None  # when a holder would have lowered its fitness

    def read_machine(self):
        def list_own(port):
            if not self.has_addresses:
                return ()
            return (self.link_local, *[IPv4Interface((int(port.address), 16))] * self.switch.has_ipv4)

        return Machine(interfaces=tuple(Interface(name=it.mac.hex(), addresses=list_own(it)) for it in self.ports))

    def holds(self, address):
        return address in self.vips and address in self.vips[address].addresses

    serves = holds

    async def run(self, marks):
        self.devices = {port.vlan: Device(port.vlan, port.mac.hex(), hardware_address=port.mac) for port in self.ports}
        by_name = {device.name: device for device in self.devices.values()}
        devices = SimpleNamespace(device=self.devices.get, device_named=by_name.get, machine=self.read_machine)
        host = evolve(make_host(self.directory), marks=lambda group: marks, is_alone=lambda group: self.is_alone)
        CLOCK_ERROR.set(Random(self.mac).uniform(0, self.switch.max_clock_error))
        async with create_task_group() as tg:
            self.stop = tg.cancel_scope.cancel
            self.watch = NetworkWatch(host, devices, tg, self)
            with ExitStack() as stack:
                self.healths = []
                for address, port in self.vips.items():
                    vip = VirtualIP(name=str(address), address=address, group="web")
                    watching = self.watch.watching(vip, self.devices[port.vlan], Latest(Health()))
                    self.healths.append(stack.enter_context(watching))
                self.healths[0].follow(self._note_health)
                await sleep(10**6)

    def count_peak(self, since=0):
        """Return the largest number of frames that the node has sent within one second, in all VLANs together."""
        times = sorted(at for port in self.ports for at, _ in port.frames if at >= since)
        return max((bisect_left(times, at + 1) - index for index, at in enumerate(times)), default=0)

    def read_peers(self):
        return sorted(json.loads((self.directory / "peers.json").read_text())[self.mac.hex()].values())

    def _note_health(self, health):
        self.unfit_at = current_time() + health.settle_seconds if health.shortfall else None

    @property
    def health(self):
        return self.healths[0].value

    @property
    def is_unfit(self):
        return self.unfit_at is not None and self.unfit_at <= current_time()


class Switch:
    def __init__(self, directory, tasks):
        self.directory = directory
        self.tasks = tasks
        self.machines = []
        self.gateway = None
        self.has_ipv4 = True  # whether the nodes have IPv4 addresses of their own
        self.without_addresses = ()  # the numbers of the nodes that lack even a link-local address
        self.has_virtual_route = False  # whether only the holder has the default route
        self.max_clock_error = 0.01
        self.passes = lambda sender, receiver: True

    async def start(self, nodes, vips=(VIP,), marks=("n",), seed=0, vlans=1):
        """Start nodes at random moments. The first node holds the addresses."""
        started = [Node(self, number, vips, range(vlans)) for number in range(1, nodes + 1)]
        random = Random(seed)
        for node in started:
            self.tasks.start_soon(node.run, marks)
            await sleep(random.uniform(0.01, 1))
        self.hold(started[0], started[0].vips)
        await sleep(7 + 3 * vlans + random.random())
        return started

    def hold(self, holder, addresses):
        for address in addresses:
            holder.vips[address].addresses.add(address)
            holder.watch.end_outage(address, None)
        for node in self.machines:
            if isinstance(node, Node) and node is not holder and self.passes(holder, node):
                for address in addresses:
                    node.watch.note_announcement(address, holder.vips[address].mac)

    def add_gateway(self):
        self.gateway = Neighbour(self, 254)
        return self.gateway

    def delay(self, node, seconds):
        async def send_late(port, frame):
            await sleep(seconds)
            Neighbour.send(port, frame)

        for port in node.ports:
            port.send = partial(self.tasks.start_soon, send_late, port)

    def cut(self, *island):
        self.passes = lambda sender, receiver: (sender in island) == (receiver in island)


@pytest.fixture
def open_switch(tmp_path, monkeypatch):
    async def run_at_once(function, *arguments, limiter):
        return function(*arguments)

    @asynccontextmanager
    async def opened():
        @asynccontextmanager
        async def open_sockets(name, keep_open, filter_ipv6):
            machine = next(machine for machine in switch.machines if machine.mac.hex() == name)
            yield NeighbourSockets({frames.ETHERTYPE_ARP: machine, frames.ETHERTYPE_IPV6: machine})

        def read_gateways():
            routed = (it for it in switch.machines if VIP in it.addresses or not switch.has_virtual_route)
            return {machine.mac.hex(): GATEWAY for machine in routed if switch.gateway and not machine.vlan}

        monkeypatch.setattr(network_watch, "open_neighbour_sockets", open_sockets)
        monkeypatch.setattr(network_watch, "read_default_gateways", read_gateways)
        monkeypatch.setattr(schedule, "time", SimpleNamespace(time=lambda: current_time() + CLOCK_ERROR.get()))
        monkeypatch.setattr("anyio.to_thread.run_sync", run_at_once)
        async with create_task_group() as tg:
            switch = Switch(tmp_path, tg)
            yield switch
            tg.cancel_scope.cancel()

    return opened


async def assert_stays(seconds, is_true):
    for _ in range(round(seconds * 20)):
        assert is_true()
        await sleep(0.05)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", ["both ways", "outgoing", "incoming", "island"])
@pytest.mark.parametrize(("nodes", "has_gateway"), [(3, False), (2, True), (5, False), (9, False)])
async def test_holder_on_a_dead_link_becomes_unfit_alone(open_switch, nodes, has_gateway, fault, seed):
    async with open_switch() as switch:
        if has_gateway:
            switch.add_gateway()
        neighbour = Neighbour(switch, 50)
        holder, *others = await switch.start(nodes, seed=seed)
        neighbour.send(frames.arp_request(VIP, neighbour.mac, neighbour.address))
        switch.passes = {
            "both ways": lambda sender, receiver: holder not in (sender, receiver),
            "outgoing": lambda sender, receiver: sender is not holder,
            "incoming": lambda sender, receiver: receiver is not holder,
            "island": lambda sender, receiver: (sender in (holder, neighbour)) == (receiver in (holder, neighbour)),
        }[fault]
        began = current_time()
        await assert_stays(MOVE_SECONDS, lambda: not any(node.health.shortfall for node in others))
        assert holder.is_unfit
        assert (
            "no other node" if fault == "island" and nodes + has_gateway > 2 else "no neighbour replies"
        ) in holder.health.reason
        await sleep(round_seconds(nodes))
        assert all(node.health.down_reason for node in others)
        starts = [node.watch.end_outage(VIP, current_time()) for node in others]
        assert min(starts) == pytest.approx(began, abs=0.6)  # the node whose turn came first
        assert max(starts) < began + round_seconds(nodes)
        assert max(node.count_peak() for node in (holder, *others)) <= 10

        switch.cut()
        await sleep(2 * TURN_SECONDS + schedule.SLOT_SECONDS)  # the first request may go to the client
        assert [node.health for node in (holder, *others)] == [Health()] * nodes


@pytest.mark.parametrize("delay", [0.35, 0.4, 0.6, 0.9])
@pytest.mark.parametrize("vlans", [1, 3])
async def test_slow_link_is_not_dead(open_switch, delay, vlans):
    async with open_switch() as switch:
        nodes = await switch.start(3, vlans=vlans)
        switch.delay(nodes[0], delay)
        await assert_stays(20, lambda: not any(it.value.shortfall for node in nodes for it in node.healths))
        max_peak = 12 if (vlans, delay) == (3, 0.9) else 11  # a delayed request is answered in a later slot
        assert max(node.count_peak() for node in nodes) <= max_peak

        if vlans == 1 and delay < schedule.SLOT_SECONDS:  # a delay is not taken for loss, which would delay the move
            switch.cut(nodes[0])
            await sleep(MOVE_SECONDS + delay)
            assert nodes[0].is_unfit


@pytest.mark.parametrize("delay", [0.4, 0.6, 0.9])
@pytest.mark.parametrize(("count", "vlans"), [(2, 1), (3, 3), (9, 1)])
async def test_address_of_a_slow_holder_is_not_down(open_switch, count, vlans, delay):
    async with open_switch() as switch:
        switch.add_gateway()
        holder, *others = await switch.start(count, vlans=vlans)
        switch.delay(holder, delay)
        await assert_stays(30, lambda: not any(it.value.down_reason for node in others for it in node.healths))

        holder.addresses.remove(VIP)
        await sleep(vlans * round_seconds(count) + 6)
        assert all(node.health.down_reason for node in others)


async def test_slow_holder_without_marks_is_found(open_switch):
    async with open_switch() as switch:
        switch.add_gateway()
        former, holder = await switch.start(2, marks=())
        switch.delay(holder, 0.4)
        former.addresses.remove(VIP)
        former.watch.end_outage(VIP, None)
        holder.addresses.add(VIP)
        await assert_stays(20, lambda: not former.health.down_reason)


async def test_client_tells_which_node_of_a_pair_is_cut_off(open_switch):
    async with open_switch() as switch:
        client = Neighbour(switch, 50)
        holder, standby = await switch.start(2)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        await sleep(2)
        switch.cut(standby)
        await assert_stays(20, lambda: holder.health == Health())
        switch.cut(holder)
        await sleep(MOVE_SECONDS)
        assert (holder.is_unfit, standby.is_unfit) == (True, False)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("has_client", [False, True])
async def test_client_tells_the_only_node_whose_link_works(open_switch, has_client, seed):
    async with open_switch() as switch:
        client = Neighbour(switch, 50)
        *dead, _ = nodes = await switch.start(3, seed=seed)
        if has_client:
            client.send(frames.arp_request(VIP, client.mac, client.address))
        await sleep(2)
        switch.passes = lambda sender, receiver: sender not in dead and receiver not in dead
        began = current_time()
        await sleep(MOVE_SECONDS)
        now = current_time()
        assert nodes[-1].watch.end_outage(VIP, now) == pytest.approx(began if has_client else now, abs=1)
        expected = [(Level.DEGRADED, 1.0)] * 2 + [(Level.DEGRADED, 0.125 if has_client else 1.0)]
        await assert_stays(20, lambda: [(node.health.level, node.health.shortfall) for node in nodes] == expected)


async def test_nodes_that_reach_only_a_client_stay_equally_fit(open_switch):
    async with open_switch() as switch:
        client = Neighbour(switch, 50)
        nodes = await switch.start(3)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        await sleep(2)
        switch.passes = lambda sender, receiver: client in (sender, receiver)
        await assert_stays(20, lambda: all(node.health.shortfall <= 0.125 for node in nodes))
        assert [node.health.shortfall for node in nodes] == [0.125] * 3


@pytest.mark.computing
@pytest.mark.parametrize("seed", long_except(range(3), 0))
@pytest.mark.parametrize(("vlans", "clock_error"), [(1, 0.01), (1, 100), (2, 0.01), (2, 100), (6, 100)])
async def test_holder_is_never_less_fit_after_a_fault_of_all(open_switch, vlans, clock_error, seed):
    """An outage of any length: the holder must not count it while a standby does not, or has counted 3 s without it."""
    async with open_switch() as switch:
        switch.max_clock_error = clock_error
        holder, *others = await switch.start(3, seed=seed, vlans=vlans)
        healthy_since = dict.fromkeys(others, 0.0)

        def is_holder_safe():
            healthy_since.update({node: current_time() for node in others if node.health.shortfall})
            return not holder.is_unfit or all(current_time() < since + 3 for since in healthy_since.values())

        for tenths in (*range(15, 45, 2), 60, 100, 140, 200):
            switch.passes = lambda sender, receiver: False
            await assert_stays(tenths / 10, is_holder_safe)
            switch.cut()
            await assert_stays(6, is_holder_safe)


@pytest.mark.parametrize("has_gateway", [False, True])
async def test_isolated_nodes_report_nothing(open_switch, has_gateway):
    async with open_switch() as switch:
        gateway = switch.add_gateway() if has_gateway else None
        switch.passes = lambda sender, receiver: gateway in (sender, receiver)
        nodes = await switch.start(3)
        await assert_stays(20, lambda: all(node.health == Health() for node in nodes))
        switch.passes = lambda sender, receiver: False
        await assert_stays(20, lambda: all(node.health == Health() for node in nodes))


async def test_lost_frames_and_absent_machines_move_nothing(open_switch):
    async with open_switch() as switch:
        gateway = switch.add_gateway()
        holder, *others = await switch.start(3)
        random = Random(1)
        switch.passes = lambda sender, receiver: random.random() > 0.2
        await assert_stays(300, lambda: not holder.is_unfit)
        for absent in ([gateway], others, [gateway, others[0]], [gateway, others[1]]):
            switch.passes = lambda sender, receiver, absent=absent: sender not in absent
            await assert_stays(10, lambda: not holder.is_unfit)


async def test_holder_on_a_lossy_link_waits_longer(open_switch):
    async with open_switch() as switch:
        holder, *_ = await switch.start(3, vlans=2)
        random = Random(1)
        switch.passes = lambda sender, receiver: random.random() > 0.3
        await sleep(40)
        switch.cut(holder)
        await assert_stays(6, lambda: not holder.is_unfit)
        await sleep(9)
        assert holder.is_unfit


async def test_node_that_restarts_on_a_dead_link_is_unfit(open_switch):
    async with open_switch() as switch:
        holder, *_ = await switch.start(3)
        switch.cut(holder)
        holder.stop()
        switch.tasks.start_soon(holder.run, ("n",))
        await sleep(MOVE_SECONDS)
        assert holder.is_unfit


async def test_node_that_never_hears_its_gateway_is_unfit(open_switch):
    async with open_switch() as switch:
        switch.add_gateway()
        switch.passes = lambda sender, receiver: 1 not in (sender.mac[-1], receiver.mac[-1])
        holder, standby, _ = await switch.start(3)
        assert (holder.is_unfit, standby.is_unfit) == (True, False)
        assert standby.health.down_reason == f"no machine answers on {standby.mac.hex()}"


@pytest.mark.parametrize("first", ["10.0.1.0", "fd00::1"])
async def test_number_of_frames_does_not_depend_on_addresses(open_switch, first):
    async with open_switch() as switch:
        vips = [ip_address(first) + number for number in range(1000)]
        holder, standby, _ = await switch.start(3, vips)
        before = standby.sent
        await sleep(30)
        assert standby.sent - before <= 30 * 4  # two requests a second, and the replies to those of two peers
        assert {health.value for health in standby.healths} == {Health()}

        switch.cut(holder)
        began = current_time()
        await sleep(MOVE_SECONDS)
        assert {health.value.shortfall for health in holder.healths} == {1.0}
        starts = [standby.watch.end_outage(address, current_time()) for address in vips]
        assert starts == pytest.approx([began] * 1000, abs=0.55)


@pytest.mark.parametrize("delay", range(6))
async def test_outage_of_a_holder_of_few_addresses_is_dated(open_switch, delay):
    async with open_switch() as switch:
        vips = [ip_address("10.0.1.0") + number for number in range(9)]
        first, second, standby = await switch.start(3, vips)
        first.addresses.difference_update(vips[:3])
        switch.hold(second, vips[:1])
        switch.hold(standby, vips[1:3])
        sent = standby.sent
        await sleep(10 + delay)
        assert standby.sent - sent <= (10 + delay) * 7  # its requests, and the replies to those of two peers
        switch.cut(second)
        began = current_time()
        await sleep(MOVE_SECONDS)
        assert began - 0.55 < standby.watch.end_outage(vips[0], current_time()) < began + round_seconds(3)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("nodes", [3, 5])
async def test_two_holders_that_fail_together_are_noticed(open_switch, nodes, is_cut_off, seed):
    async with open_switch() as switch:
        if is_cut_off and nodes == 3:  # without it, the third node could not tell that its own link works
            switch.add_gateway()
        first, second, *others = await switch.start(nodes, [VIP, VIP + 1], seed=seed, vlans=2)
        first.addresses.remove(VIP + 1)
        switch.hold(second, [VIP + 1])
        await sleep(5 + seed)
        for port in (*first.ports, *second.ports):
            port.addresses.difference_update(first.vips)
        first.stop()
        second.stop()
        if is_cut_off:
            switch.cut(*first.ports, *second.ports)
        began = current_time()
        await sleep(round_seconds(nodes) + 2.5)  # for three misses
        assert all(any(health.value != Health() for health in node.healths) for node in others)
        await sleep(1)
        starts = [node.watch.end_outage(vip, current_time()) for node in others for vip in (VIP, VIP + 1)]
        assert all(began - 1 < start < began + round_seconds(nodes) for start in starts)
        assert max(node.count_peak() for node in others) <= 10


@pytest.mark.parametrize("seed", range(4))
async def test_holders_soon_notice_the_loss_of_a_quorum(open_switch, seed):
    vips = [VIP, VIP + 1, VIP + 2]
    async with open_switch() as switch:
        nodes = await switch.start(5, vips, seed=seed, vlans=2)
        nodes[0].addresses.difference_update(vips)
        for holder, vip in zip(nodes[1:4], vips, strict=True):
            switch.hold(holder, [vip])
        await sleep(5 + seed)
        for node in nodes:
            for port in node.ports:
                port.addresses.difference_update(node.vips)
        await sleep(13)
        assert all(health.value.down_reason for node in nodes for health in node.healths[:3])
        assert max(node.count_peak() for node in nodes) <= 10


@pytest.mark.parametrize("seconds", [2, 4, 20])
async def test_node_that_was_cut_off_dates_no_outage_itself(open_switch, seconds):
    async with open_switch() as switch:
        _, standby, _ = await switch.start(3)
        switch.cut(standby)
        await sleep(seconds)
        presumed = current_time() - 0.2
        assert standby.watch.end_outage(VIP, presumed) == presumed


@pytest.mark.parametrize(
    ("answered_at", "missed_at", "start"), [(9, None, 10), (10.2, None, 10.2), (10.2, 12.5, 10.2), (12, None, 12.5)]
)
def test_reply_after_the_last_heartbeat_dates_the_outage(answered_at, missed_at, start):
    """The election last heard the holder at 10, and the failover ends at 13."""
    check = HolderCheck(lambda address: None)
    observed = check.observed[VIP] = Observed(VIP)
    check.note_answer(observed, b"holder", answered_at, is_member=True)
    if missed_at:
        check.record(observed, [], missed_at)
    assert check.estimate_outage_start(observed, 10, 13, schedule.Turn()) == start


@pytest.mark.parametrize("turns", range(3))
@pytest.mark.parametrize(("nodes", "vlans", "seconds", "later"), [(3, 1, 1.2, 0.6), (5, 2, 3, 2), (9, 1, 10, 5)])
async def test_move_to_a_node_that_was_cut_off_is_no_outage(open_switch, nodes, vlans, seconds, later, turns):
    async with open_switch() as switch:
        _, standby, *_ = await switch.start(nodes, vlans=vlans)
        await sleep(turns * TURN_SECONDS)
        switch.cut(*standby.ports)
        await sleep(seconds)
        switch.cut()
        await sleep(later)
        now = current_time()
        assert {standby.watch.end_outage(vip, now) for vip in standby.vips} == {now}


@pytest.mark.parametrize("turns", range(2))
async def test_own_dead_link_dates_no_later_outage(open_switch, turns):
    async with open_switch() as switch:
        holder, standby, _ = await switch.start(3, [VIP, VIP + 1, VIP + 2])
        holder.addresses.remove(VIP + 2)
        switch.hold(standby, [VIP + 2])
        await sleep(turns * TURN_SECONDS)
        switch.cut(standby)
        await sleep(5)
        switch.cut()
        standby.addresses.remove(VIP + 2)
        switch.hold(holder, [VIP + 2])
        holder.addresses.difference_update(holder.vips)
        began = current_time()
        await sleep(4)
        assert [standby.watch.end_outage(vip, began) for vip in holder.vips] == [began] * 3


@pytest.mark.parametrize("turns", range(4))
@pytest.mark.parametrize(("others_restart", "seconds"), [(False, 15), (True, 7)])
async def test_others_ask_in_place_of_a_stopped_peer(open_switch, others_restart, seconds, turns):
    async with open_switch() as switch:
        holder, *standbys, stopped = await switch.start(5)
        stopped.stop()  # its kernel still replies
        if others_restart:
            for node in (holder, *standbys):
                node.stop()
                switch.tasks.start_soon(node.run, ())
            await sleep(0.1)
            switch.hold(holder, [VIP])
        await sleep(seconds + turns * TURN_SECONDS)
        switch.cut(holder)
        began = current_time()
        await sleep(MOVE_SECONDS)
        starts = [node.watch.end_outage(VIP, current_time()) for node in standbys]
        assert min(starts) == pytest.approx(began, abs=0.6)


@pytest.mark.parametrize("turns", range(4))
async def test_lost_reply_of_a_standby_dates_no_outage(open_switch, turns):
    async with open_switch() as switch:
        holder, *standbys, lossy = await switch.start(5)
        await sleep(turns * TURN_SECONDS)
        switch.passes = lambda sender, receiver: sender is not lossy
        await sleep(TURN_SECONDS)
        switch.cut()
        await sleep(TURN_SECONDS)
        switch.cut(holder)
        began = current_time()
        await sleep(MOVE_SECONDS)
        assert min(node.watch.end_outage(VIP, current_time()) for node in standbys) > began - 0.6


@pytest.mark.parametrize("seed", range(3))
async def test_former_holder_soon_finds_all_addresses_down(open_switch, seed):
    async with open_switch() as switch:
        holder, *_ = nodes = await switch.start(5, [VIP, VIP + 1, VIP + 2], seed=seed, vlans=2)
        for port in holder.ports:
            port.addresses.difference_update(holder.vips)
        with fail_after(15):
            await holder.healths[0].wait_until(lambda it: it.down_reason)
        await sleep(4)
        assert all(health.value.down_reason for health in holder.healths[:3])
        assert max(node.count_peak() for node in nodes) <= 10


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("seconds", [2, 4, 6])
async def test_old_address_of_a_peer_dates_no_outage(open_switch, seconds, seed):
    async with open_switch() as switch:
        holder, *standbys = nodes = await switch.start(6, [VIP, VIP + 1, VIP + 2], seed=seed, vlans=2)
        for node in nodes:
            node.stop()
            node.addresses.remove(node.address)
            node.address += 40
            node.addresses.add(node.address)
        for node in nodes:
            node.received.clear()
            switch.tasks.start_soon(node.run, ())
            await sleep(0.3)
        switch.hold(holder, holder.vips)
        await assert_stays(seconds, lambda: not any(node.is_unfit for node in nodes))
        now = current_time()
        assert {node.watch.end_outage(vip, now) for node in standbys for vip in holder.vips} == {now}


async def test_address_that_is_down_dates_no_outage_of_another(open_switch):
    async with open_switch() as switch:
        holder, *_ = await switch.start(3, [VIP, VIP + 1])
        holder.addresses.remove(VIP)
        await sleep(20)
        assert holder.watch.end_outage(VIP + 1, current_time()) == current_time()


@pytest.mark.parametrize(("marks", "level"), [(("n",), Level.GOOD), ((), Level.FAILED)], ids=["raft", "vrrp"])
async def test_standby_tells_a_stranger_from_a_holder(open_switch, marks, level):
    async with open_switch() as switch:
        elected, standby, _ = await switch.start(3, marks=marks)
        stranger = Neighbour(switch, 50)
        elected.addresses.remove(VIP)
        stranger.addresses.add(VIP)
        await assert_stays(5, lambda: not standby.health.is_in_use)  # it may be keepalived, with the election's consent
        for _ in range(6):
            elected.send(frames.probe(VIP, elected.mac))
            await sleep(0.8)
        assert (standby.health.level, standby.health.is_in_use) == (level, True)
        assert standby.health.down_reason.startswith("02:00:00:00:00:32 answers")
        switch.hold(elected, [VIP])
        assert standby.health == Health()


async def test_member_that_has_renamed_the_group_is_no_stranger(open_switch):
    """It probes and takes the address, and the others do not recognize its announcement."""
    async with open_switch() as switch:
        holder, edited, standby = await switch.start(3)
        holder.addresses.remove(VIP)
        edited.send(frames.probe(VIP, edited.mac))
        edited.addresses.add(VIP)
        await assert_stays(10, lambda: standby.health == Health())


async def test_holder_that_has_left_the_election_is_a_stranger(open_switch):
    async with open_switch() as switch:
        holder, elected, standby = await switch.start(3)
        standby.watch.note_other_announcement(VIP, holder.mac)
        since = current_time()
        for _ in range(6):
            elected.send(frames.probe(VIP, elected.mac))
            await sleep(0.8)
        assert (standby.health.is_in_use, standby.watch.has_answered(VIP, since)) == (True, False)


async def test_move_is_confirmed_without_further_requests(open_switch):
    async with open_switch() as switch:
        vips = [ip_address("10.0.1.0") + number for number in range(1000)]
        old, new, standby = await switch.start(3, vips)
        since = current_time()
        sent = standby.sent
        assert set(standby.watch.list_answers("web", None).values()) == {True}
        assert set(standby.watch.list_answers("web", since).values()) == {False}
        old.addresses.difference_update(vips)
        switch.hold(new, vips[1:])
        for node in (old, standby):
            assert node.watch.list_answers("web", since) == {str(vip): vip != vips[0] for vip in vips}
        assert (standby.sent, standby.watch.list_answers("db", since)) == (sent, {})


async def test_isolated_node_cannot_confirm_a_move(open_switch):
    async with open_switch() as switch:
        switch.passes = lambda sender, receiver: False
        _, standby = await switch.start(2)
        assert standby.watch.list_answers("web", current_time()) == {}


async def test_replies_correct_an_early_estimate_of_an_outage(open_switch):
    """A holder that has lost its election's server answers until its lease ends."""
    async with open_switch() as switch:
        holder, standby, third = await switch.start(3)
        last_renewal = current_time() - 8
        holder.addresses.remove(VIP)
        began = current_time()
        await sleep(0.3)
        assert standby.watch.end_outage(VIP, last_renewal) == pytest.approx(began, abs=0.6)
        assert third.watch.end_outage(VIP, began) == began


@pytest.mark.computing
@pytest.mark.parametrize(("nodes", "vlans"), [(2, 1), (3, 2), (2, 6), (16, 1), (5, 7), (2, 20)])
async def test_frames_stay_within_the_budget(open_switch, nodes, vlans):
    async with open_switch() as switch:
        switch.add_gateway()
        *running, last = await switch.start(nodes, vlans=vlans)

        async def assert_rests():
            since = current_time()
            await sleep(12)
            assert 0 < max(node.count_peak(since) for node in running) <= 5

        await assert_rests()
        for passes in (lambda sender, receiver: False, lambda sender, receiver: receiver not in last.ports):
            switch.passes = passes
            await sleep(8)
            switch.cut()
            await sleep(8)
        switch.cut(*last.ports)
        await sleep(nodes * vlans + 3 * vlans)
        await assert_rests()
        assert max(node.count_peak() for node in (*running, last)) <= 10


@pytest.mark.parametrize("count", long_except([2, 3, 5, 9], 2))
@pytest.mark.parametrize("vlans", long_except([1, 2, 4], 2))
async def test_restart_of_standbys_stays_within_the_budget(open_switch, count, vlans):
    async with open_switch() as switch:
        holder, *standbys = nodes = [Node(switch, number + 1, [VIP], range(vlans)) for number in range(count)]
        for node in nodes:
            node.vips |= {vip_in(port.vlan) + number: port for port in node.ports for number in range(12)}
            for port in node.ports[1::2]:  # the nodes have another order in these VLANs
                port.mac = port.mac[:5] + bytes([100 - port.mac[5]])
            switch.tasks.start_soon(node.run, ())
        await sleep(1)
        switch.hold(holder, holder.vips)
        await sleep(5 * vlans)
        since = current_time()
        for node in standbys:
            node.stop()
            switch.tasks.start_soon(node.run, ())
        for number in range(12):  # the holder answers the standbys' conflict probes, at a low `rate`
            await sleep(1)
            switch.hold(holder, [vip_in(vlan) + number for vlan in range(vlans)])
        await sleep(5 * vlans)
        assert max(node.count_peak(since) for node in nodes) <= 5


@pytest.mark.parametrize("seed", [1, 2])
async def test_one_way_faults_stay_within_the_budget(open_switch, seed):
    async with open_switch() as switch:
        holder, *_ = nodes = await switch.start(9, seed=seed)
        for passes in (lambda sender, receiver: receiver is not holder, lambda sender, receiver: sender is not holder):
            switch.passes = passes
            await sleep(8)
            switch.cut()
            await sleep(5)
        assert max(node.count_peak() for node in nodes) <= 10


@pytest.mark.computing
@pytest.mark.parametrize("has_ipv4", [False, True])
@pytest.mark.parametrize("is_holder", [False, True])
@pytest.mark.parametrize(("count", "limit"), [(1, 5), (2, 6)])
async def test_node_with_many_links_is_asked_less_often(open_switch, count, limit, is_holder, has_ipv4):
    """A node with one link may ask a slot after a router's turn, and so together with a second router."""
    async with open_switch() as switch:
        switch.has_ipv4 = has_ipv4
        routers = await switch.start(count, vlans=8)
        for vlan in range(8):
            node = Node(switch, 10 + vlan, [vip_in(vlan)], [vlan])
            switch.tasks.start_soon(node.run, ())
            if not is_holder:
                routers[0].ports[vlan].addresses.remove(vip_in(vlan))
                node.addresses.add(vip_in(vlan))
                for router in routers:
                    router.watch.note_announcement(vip_in(vlan), node.mac)
        await sleep(30)
        since = current_time()
        await sleep(20)
        assert max(router.count_peak(since) for router in routers) <= limit
        for router in routers:
            router.stop()  # its kernel still replies
        since = current_time()
        # One of two stopped peers is forgotten later, and the limits do not cover a holder that is not a peer.
        await sleep(30 if is_holder and count > 1 else 60)
        assert max(router.count_peak(since) for router in routers) <= 5


@pytest.mark.parametrize(("shared", "seconds"), [(0, 0), (0, 18), (6, 6)])
async def test_standby_with_one_link_less_asks_in_time(open_switch, shared, seconds):
    async with open_switch() as switch:
        standbys = [Node(switch, number, [VIP], range(7)) for number in (1, 2)]
        holder = Node(switch, 3, [VIP], range(8))
        for node in (*standbys, holder):
            switch.tasks.start_soon(node.run, ("n",))
            await sleep(0.4)
        switch.hold(holder, list(holder.vips)[:7])
        await sleep(40 + seconds)
        holder.ports[shared].addresses.remove(vip_in(shared))
        await sleep(15)
        assert all(node.healths[shared].value.down_reason for node in standbys)


@pytest.mark.parametrize(("links", "shared"), [(3, 0), (3, 1), (3, 2), (5, 4)])
async def test_each_standby_asks_a_holder_with_more_links(open_switch, links, shared):
    async with open_switch() as switch:
        vip = vip_in(shared)
        standbys = [Node(switch, number, [vip], [shared]) for number in (1, 2)]
        holder = Node(switch, 3, [vip], [shared, *(vlan for vlan in range(links) if vlan != shared)])
        for node in (*standbys, holder):
            switch.tasks.start_soon(node.run, ("n",))
            await sleep(0.4)
        switch.hold(holder, holder.vips)
        await sleep(20)
        holder.addresses.remove(vip)
        await sleep(15)
        assert all(node.health.down_reason for node in standbys)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("clock_error", [0.01, 100])
async def test_one_of_two_links_is_found_dead_in_time(open_switch, clock_error, seed):
    async with open_switch() as switch:
        switch.max_clock_error = clock_error
        holder, *others = await switch.start(3, seed=seed, vlans=2)
        switch.cut(holder)
        await sleep(MOVE_SECONDS if clock_error < 1 else 4.9)  # the peers' requests may come together
        assert [node.is_unfit for node in (holder, *others)] == [True, False, False]
        assert holder.healths[1].value == Health()


@pytest.mark.parametrize("has_gateway", [False, True])
async def test_pair_without_addresses_probes_only_its_own(open_switch, has_gateway):
    async with open_switch() as switch:
        switch.has_ipv4 = False
        client = switch.add_gateway() if has_gateway else Neighbour(switch, 50)
        holder, standby = await switch.start(2)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        switch.cut(standby)
        await assert_stays(20, lambda: holder.health == Health() and not standby.health.down_reason)
        switch.cut()
        await sleep(10)
        switch.cut(holder)
        await sleep(MOVE_SECONDS)
        assert (holder.is_unfit, standby.is_unfit) == (True, False)
        claims = filter(None, (frames.read_claim(frame) for _, frame in holder.frames + standby.frames))
        assert {claim.address for claim in claims if claim.is_probe} == {VIP}


async def start_gateways(switch, has_link_local, has_ipv4=False):
    """Start a pair in which only the holder has the default route."""
    switch.has_ipv4 = has_ipv4
    switch.has_virtual_route = True
    switch.without_addresses = () if has_link_local else (1, 2)
    switch.add_gateway()
    first, second = await switch.start(2)
    # As after a start of real nodes: the standby asks who holds the address, and the holder announces it.
    first.send(frames.announcement(VIP, first.mac, is_router=False, marks=[HERE])[0])
    await sleep(5)
    return first, second


def hand_over(switch, former, holder):
    former.addresses.remove(VIP)
    switch.hold(holder, [VIP])


both_uplinks = pytest.mark.parametrize("has_link_local", [True, False])


@both_uplinks
async def test_dead_uplink_is_found_before_any_failover(open_switch, has_link_local):
    async with open_switch() as switch:
        holder, standby = await start_gateways(switch, has_link_local)
        switch.cut(holder)
        await sleep(MOVE_SECONDS if has_link_local else UNADDRESSED_MOVE_SECONDS)
        assert holder.is_unfit
        await assert_stays(20, lambda: standby.health.shortfall < 0.4 < holder.health.shortfall)
        hand_over(switch, holder, standby)
        await sleep(3)
        await assert_stays(60, lambda: standby.health == Health() and holder.is_unfit)
        switch.cut()
        await sleep(5)
        assert holder.health == Health()


@both_uplinks
async def test_silent_gateway_moves_nothing(open_switch, has_link_local):
    async with open_switch() as switch:
        nodes = await start_gateways(switch, has_link_local)
        switch.cut(switch.gateway)
        await assert_stays(60, lambda: not any(node.is_unfit for node in nodes))


@pytest.mark.parametrize("has_ipv4", [False, True])
async def test_hypervisor_does_not_revive_a_dead_uplink(open_switch, has_ipv4):
    async with open_switch() as switch:
        former, holder = await start_gateways(switch, has_link_local=True, has_ipv4=has_ipv4)
        hypervisor = Neighbour(switch, 50)
        hypervisor.addresses.add(ip_address("fe80::50"))
        switch.cut(former, hypervisor)
        await sleep(MOVE_SECONDS)
        assert former.health.shortfall > holder.health.shortfall
        hand_over(switch, former, holder)
        await sleep(2)
        hypervisor.send(frames.announcement(ip_address("fe80::50"), hypervisor.mac, is_router=False)[-1])
        await assert_stays(60, lambda: former.health.shortfall and not former.health.down_reason)


@both_uplinks
async def test_former_holder_is_tried_when_the_other_uplink_dies(open_switch, has_link_local):
    async with open_switch() as switch:
        first, second = await start_gateways(switch, has_link_local)
        switch.cut(first)
        await sleep(UNADDRESSED_MOVE_SECONDS)
        hand_over(switch, first, second)
        await sleep(20)
        switch.cut(second)
        await sleep(UNADDRESSED_MOVE_SECONDS)
        assert 0 < first.health.shortfall < second.health.shortfall
        hand_over(switch, second, first)
        await sleep(2)
        assert first.health == Health()


async def test_two_dead_uplinks_are_tried_ever_more_rarely(open_switch):
    async with open_switch() as switch:
        holder, standby = await start_gateways(switch, has_link_local=True)
        switch.passes = lambda sender, receiver: False
        moves = []
        for second in range(0, 1800, 5):
            await sleep(5)
            if standby.health.shortfall < holder.health.shortfall:
                hand_over(switch, holder, standby)
                holder, standby = standby, holder
                moves.append(second)
        assert len(moves) < 20
        assert 1 <= len([it for it in moves if it > 1200]) <= 3


@pytest.mark.parametrize("is_moved", [False, True])
async def test_move_lets_a_former_holder_try_its_uplink(open_switch, is_moved):
    async with open_switch() as switch:
        former, holder = await start_gateways(switch, has_link_local=True)
        switch.cut(former)
        await sleep(MOVE_SECONDS)
        hand_over(switch, former, holder)
        await sleep(5)
        assert [it.watch.retry_links(group) for it, group in ((holder, "web"), (former, "other"))] == [False, False]
        assert former.watch.retry_links("web")
        await sleep(1)
        await assert_stays(10, lambda: former.health == Health())
        if is_moved:
            hand_over(switch, holder, former)
        await sleep(MOVE_SECONDS if is_moved else 30)
        assert former.is_unfit
        if is_moved:
            hand_over(switch, former, holder)
            await sleep(2)
        assert former.health.shortfall < 0.5  # it would take the group from a holder whose link dies


async def test_move_excuses_a_dead_uplink_for_one_group_only(open_switch):
    async with open_switch() as switch:
        former, holder = await start_gateways(switch, has_link_local=True)
        switch.cut(former)
        await sleep(MOVE_SECONDS)
        hand_over(switch, former, holder)
        vip = VirtualIP(name="db", address=VIP + 1, group="db")
        with former.watch.watching(vip, former.devices[0], Latest(Health())) as health:
            await sleep(5)
            assert former.watch.retry_links("web")
            await sleep(1)
            await assert_stays(10, lambda: former.health == Health() and health.value.shortfall)


@pytest.mark.parametrize(("has_link_local", "has_hypervisor"), [(False, False), (True, False), (True, True)])
async def test_former_holder_remembers_its_dead_uplink(open_switch, has_link_local, has_hypervisor):
    async with open_switch() as switch:
        former, holder = await start_gateways(switch, has_link_local)
        hypervisor = Neighbour(switch, 50)
        hypervisor.addresses.add(ip_address("fe80::50"))
        switch.cut(former, hypervisor)
        await sleep(UNADDRESSED_MOVE_SECONDS)
        hand_over(switch, former, holder)

        async def restart():
            await sleep(5)
            former.stop()
            switch.tasks.start_soon(former.run, ("n",))
            await sleep(1)

        await restart()
        if has_hypervisor:
            hypervisor.send(frames.announcement(ip_address("fe80::50"), hypervisor.mac, is_router=False)[-1])
        await sleep(MOVE_SECONDS)
        await assert_stays(60, lambda: 0 < former.health.shortfall < 0.5)
        switch.cut()
        await restart()
        await assert_stays(20, lambda: former.health == Health())


async def test_holder_that_reaches_clients_beats_a_dead_standby(open_switch):
    async with open_switch() as switch:
        switch.has_ipv4 = False
        client = Neighbour(switch, 50)
        holder, *standbys = await switch.start(3)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        await sleep(2)
        switch.passes = lambda sender, receiver: sender not in standbys and receiver not in standbys
        await sleep(20)
        await assert_stays(60, lambda: all(holder.health.shortfall < it.health.shortfall for it in standbys))


async def test_check_stays_off_if_no_node_has_an_address(open_switch):
    async with open_switch() as switch:
        switch.without_addresses = (1, 2)
        client = Neighbour(switch, 50)
        holder, standby = await switch.start(2)
        standby.send(frames.probe(VIP, standby.mac, mark=HERE))
        client.send(frames.arp_request(VIP, client.mac, client.address))
        await sleep(10)
        switch.cut(client)
        await assert_stays(30, lambda: holder.health == Health())


@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize("fault", ["both ways", "outgoing"])
async def test_former_holder_without_addresses_recovers(open_switch, nodes, fault):
    async with open_switch() as switch:
        switch.without_addresses = (1,)
        former, *_, holder = await switch.start(nodes)
        switch.cut(former)
        if fault == "outgoing":
            switch.passes = lambda sender, receiver: sender is not former
        await sleep(6)
        former.addresses.remove(VIP)
        switch.hold(holder, [VIP])
        await assert_stays(30, lambda: former.health.shortfall)
        switch.cut()
        await sleep(5)
        await assert_stays(30, lambda: former.health == Health())
        assert former.count_peak() <= 10
        claims = filter(None, (frames.read_claim(frame) for _, frame in former.frames))
        assert {claim.address for claim in claims if claim.is_probe} == {VIP}


async def test_standby_without_addresses_asks_again_after_a_miss(open_switch):
    async with open_switch() as switch:
        switch.without_addresses = (1,)
        standby, holder = await switch.start(2)
        standby.addresses.remove(VIP)
        switch.hold(holder, [VIP])
        await sleep(5)
        switch.cut(holder)
        await assert_stays(10, lambda: not standby.health.shortfall)
        switch.cut()
        await sleep(5)
        sent = standby.sent
        await assert_stays(5, lambda: standby.health == Health())
        assert standby.sent > sent


async def test_machines_of_another_ip_family_do_not_stop_the_check(open_switch):
    async with open_switch() as switch:
        switch.has_ipv4 = False
        client, *others = (Neighbour(switch, number) for number in range(50, 54))
        holder, standby = await switch.start(2, [ip_address("fd00::100")])
        client.addresses.add(ip_address("fd00::50"))
        client.send(frames.announcement(ip_address("fd00::50"), client.mac, is_router=False)[-1])
        for machine in (client, *others):
            machine.send(frames.arp_request(GATEWAY, machine.mac, machine.address))
        await sleep(2)
        switch.cut(holder)
        await sleep(MOVE_SECONDS)
        assert (holder.is_unfit, standby.is_unfit) == (True, False)


async def test_new_node_finds_its_dead_link_again_after_a_bounce(open_switch):
    async with open_switch() as switch:
        switch.cut(switch.add_gateway())
        (node,) = await switch.start(1)
        device = node.devices[0]
        node.devices[0] = SimpleNamespace(trouble="no carrier")
        await sleep(2)
        assert not node.is_unfit
        node.devices[0] = device
        await sleep(10)
        assert node.is_unfit


async def test_gateway_that_never_replied_does_not_decide(open_switch):
    async with open_switch() as switch:
        switch.add_gateway().addresses.clear()
        client = Neighbour(switch, 50)
        holder, standby = await switch.start(2)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        switch.cut(standby)
        await assert_stays(20, lambda: holder.health == Health())


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("has_other_holder", [False, True])
async def test_two_links_that_fail_together_are_found_in_time(open_switch, has_other_holder, seed):
    async with open_switch() as switch:
        holder, *_ = await switch.start(3, seed=seed, vlans=2)
        if has_other_holder:  # such as keepalived, which is asked with spare frames
            holder.ports[1].addresses.remove(vip_in(1))
            Neighbour(switch, 50, 1).addresses.add(vip_in(1))
            await sleep(10)
        switch.cut(*holder.ports)
        began = current_time()
        for link in holder.healths:
            health = await link.wait_until(lambda it: it.shortfall)
            assert current_time() + health.settle_seconds - began < 4.85


@pytest.mark.parametrize("delay", [0, 3])
async def test_peer_with_many_links_does_not_delay_a_move(open_switch, delay):
    async with open_switch() as switch:
        switch.add_gateway()
        switch.tasks.start_soon(Node(switch, 9, [VIP], range(12)).run, ())
        (holder,) = await switch.start(1)
        await sleep(15 + delay)
        switch.cut(holder)
        await sleep(MOVE_SECONDS)
        assert holder.is_unfit


@pytest.mark.parametrize("delay", range(3))
async def test_outage_with_many_links_is_right_to_half_a_turn(open_switch, delay):
    async with open_switch() as switch:
        switch.add_gateway()
        holder, standby = await switch.start(2, vlans=6)
        await sleep(delay)
        switch.cut(holder)
        began = current_time()
        await sleep(8)
        assert standby.watch.end_outage(VIP, current_time()) == pytest.approx(began, abs=3 * schedule.SLOT_SECONDS)


@pytest.mark.computing
@pytest.mark.parametrize("seed", long_except(range(3), 0))
async def test_holder_of_many_links_recovers_in_time(open_switch, seed):
    """After a fault of all links, a standby that has been healthy for 3 s would take the group."""
    async with open_switch() as switch:
        holder, *standbys, absent = await switch.start(4, seed=seed, vlans=12)
        for client in [Neighbour(switch, 50, vlan) for vlan in range(12)]:
            client.send(frames.arp_request(vip_in(client.vlan), client.mac, client.address))
        absent.stop()
        switch.passes = lambda sender, receiver: False
        await sleep(45 + 4 * seed)
        switch.cut(*absent.ports)
        failed_at = {}
        for _ in range(300):
            for node in (holder, *standbys):
                failed_at |= {(node, vlan): current_time() for vlan in range(12) if node.healths[vlan].value.shortfall}
            await sleep(0.1)
        assert max(failed_at[holder, vlan] - at for (_, vlan), at in failed_at.items()) < 3
        assert max(failed_at.values()) < current_time() - 1


@pytest.mark.computing
async def test_many_nodes_see_an_address_return(open_switch):
    async with open_switch() as switch:
        holder, *others = await switch.start(16)
        holder.addresses.remove(VIP)
        await sleep(round_seconds(16) + 3)
        assert all(node.health.down_reason for node in others)
        holder.addresses.add(VIP)  # without an announcement
        await sleep(round_seconds(16) + 3)
        assert not any(node.health.down_reason for node in others)


async def test_client_is_not_asked_while_peers_can_decide(open_switch):
    async with open_switch() as switch:
        client = Neighbour(switch, 50)
        *_, last = await switch.start(3)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        switch.cut(last)
        await sleep(60)
        assert client.sent == 1


async def test_peers_are_forgotten_only_on_a_working_link(open_switch):
    async with open_switch() as switch:
        holder, _, retired = await switch.start(3)
        switch.cut(holder)
        retired.stop()  # its kernel still replies
        await sleep(60)
        assert (holder.is_unfit, holder.read_peers()) == (True, ["10.0.0.2", "10.0.0.3"])
        switch.cut()
        await sleep(60)
        assert (holder.is_unfit, holder.read_peers()) == (False, ["10.0.0.2"])


@pytest.mark.parametrize("has_moved", [False, True])
async def test_last_holder_stops_missing_its_peers(open_switch, has_moved):
    async with open_switch() as switch:
        client = Neighbour(switch, 50)
        holder, *_ = await switch.start(3)
        client.send(frames.arp_request(VIP, client.mac, client.address))
        switch.cut(holder, client)
        await sleep(MOVE_SECONDS)
        if has_moved:
            holder.addresses.remove(VIP)
        await sleep(60)
        assert holder.is_unfit == has_moved


async def test_only_member_sends_and_reports_nothing(open_switch):
    async with open_switch() as switch:
        switch.add_gateway()
        holder, *_ = await switch.start(3)
        switch.cut(holder)
        await sleep(MOVE_SECONDS)
        holder.is_alone = True
        sent = holder.sent
        await sleep(20)
        assert (holder.health, holder.sent, holder.read_peers()) == (Health(), sent, [])


async def test_peer_with_a_new_mac_address_replaces_itself(open_switch):
    async with open_switch() as switch:
        holder, standby = await switch.start(2)
        standby.stop()
        standby.mac = bytes((6, 0, 0, 0, 0, 2))
        switch.tasks.start_soon(standby.run, ())
        await assert_stays(10, lambda: not holder.is_unfit)
        assert holder.read_peers() == ["10.0.0.2"]


async def test_greeting_names_no_silent_holder_to_version_0_5(open_switch):
    """That version reads a MAC address and a number of seconds behind the turn."""
    async with open_switch() as switch:
        holder, *standbys = await switch.start(3)
        holder.addresses.remove(VIP)
        await sleep(20)
        claims = filter(None, (frames.read_claim(frame) for node in standbys for _, frame in node.frames))
        assert {claim.marks[1] for claim in claims if claim.marks} == {frames.MARK_BEGIN + b"\0\0\0\2" + bytes(8)}


async def test_greetings_of_any_content_break_nothing(open_switch):
    async with open_switch() as switch:
        nodes = await switch.start(3)
        other = Neighbour(switch, 50)
        for content in (bytes(12), b"\xff" * 12, b"\0\0\xff\xff" + nodes[0].mac + b"\xff\xff"):
            other.send(frames.arp_request(GATEWAY, other.mac, other.address) + HERE + frames.MARK_BEGIN + content)
            await assert_stays(3, lambda: all(node.health == Health() for node in nodes))


@pytest.mark.parametrize("content", ["", "[]", '{"020000000001": {"xy": 1}}', '{"020000000001": {"02": "z"}}'])
async def test_node_ignores_a_damaged_record_of_peers(open_switch, content):
    async with open_switch() as switch:
        node = Node(switch, 1, [VIP])
        (node.directory / "peers.json").write_text(content)
        switch.tasks.start_soon(node.run, ())
        await sleep(10)
        assert node.health == Health()
