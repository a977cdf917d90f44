"""The rules of the reconciler, on virtual time, with a cloud in memory."""

from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from ipaddress import IPv4Address, ip_address
from itertools import cycle, pairwise

import pytest
from anyio import create_task_group, current_time, sleep
from attrs import evolve
from tests.plugins.announce_cloud.nodes import RENEWAL_SECONDS, make_vip, prepared
from tests.support.waiting import until, until_thread_is_done

from kubevip import Health
from kubevip._runtime.leadership.fitness import Fitness
from kubevip.testing import Wire, check_announcer
from kubevip_announce_cloud._driver import Anchor, CloudError, Intervals, Location, RefusedError, require_tenure
from kubevip_announce_cloud._reconciling.announcer import CloudAnnouncer
from kubevip_announce_cloud._reconciling.locations import UNUSED_SECONDS, Locations, load
from kubevip_announce_cloud._reconciling.rules import CONTESTED, MAX_PAUSE_SECONDS, PATIENCE_SECONDS

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time]

VIP = "203.0.113.5"
OTHER = "203.0.113.6"
ADDRESS = ip_address(VIP)
SAVED_HERE = {ADDRESS: Location(is_here=True)}
READ_SECONDS = 0.1
MOVE_SECONDS = 1.0


class Cloud:
    def __init__(self):
        self.holders = {}
        self.reads = []  # (time, node)
        self.writes = []
        self.without_api = set()
        self.read_seconds = {}  # of the nodes whose reads are slow
        self.read_only = set()
        self.slow = set()  # the addresses whose moves take a minute
        self.refused = {}  # the error for each address that no node can move
        self.unreadable = set()
        self.have_worked = set()
        self.anchor = None
        self.problem = ""

    def writers(self):
        return [node for _, node in self.writes]


class Driver:
    intervals = Intervals(15.0, 30.0)
    max_seconds = 20.0

    def __init__(self, cloud, node, reads_all_at_once):
        self.reads_all_at_once = reads_all_at_once
        self._cloud = cloud
        self._node = node

    async def read(self, addresses):
        cloud = self._cloud
        cloud.reads.append((current_time(), self._node))
        found = {it: Location(is_here=cloud.holders.get(it) == self._node, problem=cloud.problem) for it in addresses}
        await sleep(cloud.read_seconds.get(self._node, READ_SECONDS))
        if self._node in cloud.without_api:
            raise CloudError("no API")
        found = {it: evolve(found[it], anchor=cloud.anchor, has_worked=it in cloud.have_worked) for it in found}
        return found | dict.fromkeys(cloud.unreadable, CloudError("unreadable"))

    async def move_here(self, address, still_holds):
        require_tenure(still_holds)
        self._cloud.writes.append((current_time(), self._node))
        if address in self._cloud.refused:
            raise self._cloud.refused[address]("refused")
        if self._node in self._cloud.read_only:
            raise CloudError("read only")
        await sleep(60 if address in self._cloud.slow else MOVE_SECONDS)
        self._cloud.holders[address] = self._node


@asynccontextmanager
async def running(cloud, name, addresses=(VIP,), *, saved=None, reads_all_at_once=True, handed_over=None):
    announcer = CloudAnnouncer(Driver(cloud, name, reads_all_at_once), Locations(saved or {}), 15.0, handed_over)
    async with create_task_group() as tasks:
        tasks.start_soon(announcer.run)
        async with prepared(announcer, addresses) as node:
            await sleep(1)
            yield node
        tasks.cancel_scope.cancel()


@pytest.fixture
def cloud():
    return Cloud()


both_kinds = pytest.mark.parametrize("reads_all_at_once", [True, False])


@both_kinds
async def test_failover_takes_one_read_and_one_move(cloud, reads_all_at_once):
    async with running(cloud, "n1", reads_all_at_once=reads_all_at_once) as n1:
        began = current_time()
        await n1.take()
        assert current_time() == began
        await n1.wait_until_announced(VIP)
        assert current_time() - began == pytest.approx(READ_SECONDS + MOVE_SECONDS, abs=0.025)
        await sleep(600)
    assert (cloud.holders, cloud.writers()) == ({ADDRESS: "n1"}, ["n1"])


async def test_holder_writes_nothing_if_the_cloud_is_right(cloud):
    cloud.holders[ADDRESS] = "n1"
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(600)
        await n1.give_up()
        await sleep(600)
    assert cloud.writes == []


@pytest.mark.parametrize("is_silenced", [True, False])
async def test_node_never_writes_after_its_tenure(cloud, is_silenced):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(READ_SECONDS / 2)
        if is_silenced:
            await n1.announcer.silence_all([n1.tenure])
        else:  # as after a freeze
            n1.tenure.end()
        await sleep(100)
        assert (cloud.writes, n1.health()) == ([], Health())


@pytest.mark.parametrize(("renewals", "holder"), [(0, "n2"), (1, "n2"), (2, "n1")])
async def test_holder_takes_back_only_after_two_renewals(cloud, renewals, holder):
    async with running(cloud, "n1") as n1:
        n1.is_renewing = False  # as on a machine that resumes with the rest of its lease
        await n1.take()
        await sleep(5)
        assert cloud.holders[ADDRESS] == "n1"
        cloud.holders[ADDRESS] = "n2"
        await sleep(5)
        for _ in range(renewals):
            n1.tenure.renew(1e6)
            await sleep(5)
        assert cloud.holders[ADDRESS] == holder


async def test_holder_of_an_endless_lease_takes_back(cloud):
    async with running(cloud, "n1") as n1:
        n1.is_renewing = False
        await n1.take()
        n1.tenure.renew(float("inf"))
        await sleep(5)
        cloud.holders[ADDRESS] = "n2"
        await until(lambda: cloud.holders[ADDRESS], "n1")


async def test_standby_never_tries_to_move(cloud, monkeypatch):
    monkeypatch.setattr(Driver, "move_here", lambda *_: pytest.fail("a standby has started a move"))
    async with running(cloud, "n1"):
        await sleep(100)
    assert cloud.reads


async def test_end_of_a_tenure_cancels_its_move(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(MOVE_SECONDS / 2)
        await n1.give_up()
        cloud.without_api = {"n1"}
        await sleep(100)
        assert (cloud.holders, n1.health().shortfall) == ({}, 1)


async def test_node_leaves_a_withdrawn_address_alone(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await n1.wait_until_announced(VIP)  # and withdrawn, although the lease is still valid
        cloud.holders[ADDRESS] = "n2"
        await sleep(100)
    assert cloud.holders[ADDRESS] == "n2"


async def test_earlier_tenure_does_not_end_the_current_one(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        earlier = n1.tenure
        async with n1.announcer.announce(make_vip(VIP), earlier, lambda health: None):
            await n1.give_up()
            await n1.take()
        await n1.announcer.raise_all([(make_vip(VIP), earlier)])
        cloud.holders[ADDRESS] = "n2"
        await until(lambda: cloud.holders[ADDRESS], "n1")


async def test_new_holder_trusts_no_answer_from_before(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await n1.wait_until_announced(VIP)
        reads = len(cloud.reads)
        await until(lambda: len(cloud.reads) > reads)  # this read is going to say "here"
        cloud.holders[ADDRESS] = "n2"
        await n1.take()
        await n1.wait_until_announced(VIP)
        assert cloud.holders[ADDRESS] == "n1"


async def test_new_holder_waits_while_the_api_is_down(cloud):
    cloud.without_api = {"n1"}
    async with running(cloud, "n1") as n1:
        began = current_time()
        await n1.take()
        await n1.wait_until_announced(VIP)
        assert current_time() - began == pytest.approx(Driver.max_seconds)


@pytest.mark.parametrize(("after_seconds", "within_seconds"), [(2, 3), (17.3, 3), (59, 3), (100, 17)])
async def test_holder_corrects_a_late_request(cloud, after_seconds, within_seconds):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(after_seconds)
        cloud.holders[ADDRESS] = "n2"
        await until(lambda: cloud.holders[ADDRESS], "n1", seconds=within_seconds + 2 * RENEWAL_SECONDS)
        assert n1.health() == Health()


async def test_only_the_last_target_stays_fit_without_the_api(cloud):
    async with running(cloud, "n1") as n1, running(cloud, "n2") as n2:
        await n1.take()
        await sleep(5)
        await n1.give_up()
        await n2.take()
        await sleep(5)  # the former holder has to learn that the address has left
        cloud.without_api = {"n1", "n2"}
        await sleep(31)
        assert [(it.reason(), it.health().shortfall) for it in (n1, n2)] == [("no API", 1), ("no API", 0)]
        cloud.without_api = set()
        await sleep(31)
        assert (n1.health(), n2.health()) == (Health(), Health())


async def test_restarted_holder_serves_without_the_api(cloud):
    cloud.without_api = {"n1"}
    async with running(cloud, "n1", saved={ADDRESS: Location(is_here=True)}) as n1:
        began = current_time()
        await n1.take()
        await n1.wait_until_announced(VIP)
        assert (current_time() - began < 0.2, n1.health().shortfall < 1) == (True, True)


@pytest.mark.parametrize("has_restarted", [False, True])
async def test_former_holder_without_the_api_is_less_fit(cloud, has_restarted):
    async with running(cloud, "n1") as n1, running(cloud, "n2") as n2, AsyncExitStack() as stack:
        await n1.take()
        await sleep(5)
        cloud.without_api = {"n1"}
        await n1.give_up()
        await n2.take()
        if has_restarted:
            n1 = await stack.enter_async_context(running(cloud, "n1", saved=SAVED_HERE))
        await sleep(31)
        assert n1.health().shortfall > n2.health().shortfall == 0

        cloud.without_api = {"n1", "n2"}
        await sleep(31)
        assert n1.health().shortfall > n2.health().shortfall == 0

        async with running(cloud, "n2", saved=SAVED_HERE) as restarted, running(cloud, "n3") as n3:
            await restarted.take()
            await sleep(1)
            assert restarted.health().shortfall < n1.health().shortfall
            assert 0 == n3.health().shortfall < restarted.health().shortfall
            cloud.without_api.add("n3")
            await sleep(31)
            assert n1.health().shortfall < n3.health().shortfall


@pytest.mark.parametrize("is_second_choice", [False, True])
async def test_guess_is_fitter_than_elsewhere_for_the_election(cloud, is_second_choice):
    def rate(node):
        fitness = Fitness()
        fitness.expect("vip")
        fitness.set_choice(is_second=is_second_choice)
        fitness.report("vip", node.health())
        return fitness.value.value

    cloud.without_api = {"n1", "n2"}
    async with running(cloud, "n1", saved=SAVED_HERE) as n1, running(cloud, "n2") as n2:
        assert rate(n1) > rate(n2)


async def test_move_lets_a_guessing_standby_equal_the_holder(cloud):
    cloud.without_api = {"n1", "n2"}
    async with running(cloud, "n1", saved=SAVED_HERE) as n1, running(cloud, "n2", saved=SAVED_HERE) as n2:
        await n1.take()
        await sleep(5)
        assert not await n2.announcer.request("retry", {"group": "other"})
        assert n2.health().shortfall > n1.health().shortfall
        assert await n2.announcer.request("retry", {"group": "web"})
        await sleep(10)
        assert n2.health().shortfall == n1.health().shortfall
        await sleep(60)
        assert n2.health().shortfall > n1.health().shortfall


@pytest.mark.parametrize("was_guessing", [False, True])
async def test_upgraded_holder_knows_what_it_knew(cloud, was_guessing):
    cloud.holders[ADDRESS] = "n1"
    cloud.without_api = {"n1"} if was_guessing else set()
    async with running(cloud, "n1", saved=SAVED_HERE) as old:
        await old.take()
        await sleep(5)
        async with old.announcer.hand_over(8) as describe:
            await sleep(0.01)
            handover = describe()
        assert bool(old.health().shortfall) == was_guessing
    cloud.without_api = {"n1"}
    async with running(cloud, "n1", saved=SAVED_HERE, handed_over=handover) as new:
        await new.take(kind="upgraded")
        await sleep(1)
        assert bool(new.health().shortfall) == was_guessing


async def test_one_failed_read_costs_no_new_holder_its_group(cloud):
    cloud.holders[ADDRESS] = "n1"
    async with running(cloud, "n1", saved=SAVED_HERE) as n1:
        cloud.without_api = {"n1"}
        await n1.take()
        await until(lambda: n1.health().shortfall)
        cloud.without_api = set()
        await sleep(PATIENCE_SECONDS / 2)
        assert n1.health() == Health()


@both_kinds
@pytest.mark.parametrize("saved", [SAVED_HERE, {}])
async def test_standby_is_less_fit_while_its_first_read_hangs(cloud, saved, reads_all_at_once):
    cloud.read_seconds["n1"] = 20
    async with running(cloud, "n1", saved=saved, reads_all_at_once=reads_all_at_once) as n1:
        await sleep(1.5)
        assert n1.health().shortfall
        await sleep(20)
        for _ in range(100):  # a slow API is no fault once it has answered
            assert n1.health() == Health()
            await sleep(1)


async def test_hanging_read_counts_for_the_addresses_behind_it(cloud):
    cloud.read_seconds["n1"] = 20
    addresses = [f"203.0.113.{it}" for it in range(1, 10)]
    async with running(cloud, "n1", addresses, reads_all_at_once=False) as n1:
        await sleep(1.5)
        assert [it for it in addresses if not n1.health(it).shortfall] == []


async def test_former_holder_is_less_fit_while_its_read_hangs(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(5)
        cloud.read_seconds["n1"] = 20
        await n1.give_up()
        await sleep(4)
        assert n1.health().shortfall


async def test_restarted_holder_stays_fit_while_its_read_is_slow(cloud):
    cloud.read_seconds["n1"] = 20
    async with running(cloud, "n1", saved=SAVED_HERE) as n1:
        await sleep(5)
        await n1.take()
        await sleep(3)
        assert n1.health() == Health()


async def test_failed_move_lowers_the_fitness_ever_longer(cloud):
    cloud.read_only = {"n1"}
    unfit_seconds = []
    async with running(cloud, "n1") as n1:
        for _ in range(3):
            await n1.take()
            await sleep(1)
            healths = []
            stop = n1.healths[VIP].follow(healths.append)
            await sleep(5)
            stop()
            assert (healths, n1.reason(), n1.health().shortfall) == ([], "read only", 1)  # a good read changes nothing
            await n1.give_up()
            began = current_time()
            await until(n1.is_healthy, seconds=200)
            unfit_seconds.append(round(current_time() - began))
    assert unfit_seconds == pytest.approx([30, 60, 120], abs=2)


async def test_node_retries_at_once_long_after_failed_tenures(cloud):
    cloud.read_only = {"n1"}
    async with running(cloud, "n1") as n1:
        for _ in range(6):
            await n1.take()
            await sleep(PATIENCE_SECONDS)
            await n1.give_up()
        await sleep(1800)
        await n1.take()
        await sleep(2 * READ_SECONDS)  # the first move fails
        cloud.read_only = set()
        await sleep(2)
        assert cloud.holders == {ADDRESS: "n1"}


async def test_missing_address_does_not_move_its_group(cloud):
    cloud.problem = "no such address"
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(10)
        assert (n1.reason(), n1.health().shortfall, cloud.writes) == ("no such address", 0, [])
        cloud.problem = ""
        await until(cloud.writers, ["n1"], seconds=16)


async def test_two_holders_stop_fighting(cloud):
    """Two clusters claim one address, or a VRRP pair is partitioned."""
    async with running(cloud, "n1") as n1, running(cloud, "n2") as n2:
        await n1.take()
        await n2.take()
        await sleep(3600)
        assert (n1.reason(), n2.reason(), n1.health().shortfall) == (CONTESTED, CONTESTED, 0)
        times = [time for time, node in cloud.writes if node == "n1"]
        pauses = [later - earlier + RENEWAL_SECONDS for earlier, later in pairwise(times)]  # the renewals' phase varies
        # The count begins again at the first read that says "here", because the reads before it may have been stale.
        assert all(pause >= least for pause, least in zip(pauses[6:], [10, 20, 40, 80, 160, *[240] * 20], strict=False))
        assert len(times) < 25
        await n2.give_up()
        await sleep(560)
        assert (cloud.holders[ADDRESS], n1.health()) == ("n1", Health())


@pytest.mark.parametrize(("lag_seconds", "stale"), [(12, [True]), (110, [True]), (25, [True, False])])
async def test_stale_reads_are_no_rival(cloud, monkeypatch, lag_seconds, stale):
    is_stale = cycle(stale)
    caught_up_at = current_time() + lag_seconds

    async def read(self, addresses):
        await sleep(READ_SECONDS)
        return {ADDRESS: Location(is_here=current_time() > caught_up_at or not next(is_stale))}

    monkeypatch.setattr(Driver, "read", read)
    async with running(cloud, "n1") as n1:
        healths = []
        n1.healths[VIP].follow(healths.append)
        await n1.take()
        await sleep(400)
    assert healths == []
    assert 1 <= len(cloud.writes) <= 7


async def test_holder_reports_a_move_that_never_shows(cloud, monkeypatch):
    monkeypatch.setattr(Driver, "move_here", lambda *_: sleep(MOVE_SECONDS))
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(180)
        assert n1.reason() == CONTESTED


async def elect(nodes, group, holders, later_kind):
    """Give a group to the fittest node, as an election does, and append each new holder to `holders`."""

    def shortfall(node):
        return sum(node.health(address).shortfall for address in group)

    kind = "first"
    while True:
        holder = min(nodes, key=shortfall)
        holders.append(holder)
        await holder.take(*group, kind=kind)
        kind = later_kind
        tenure = holder.tenure
        await sleep(PATIENCE_SECONDS)
        while shortfall(holder) == min(map(shortfall, nodes)):
            await sleep(PATIENCE_SECONDS)
        await holder.announcer.silence_all([tenure])


async def count_tenures(cloud, groups, seconds, later_kind="unfit"):
    """Run three nodes."""
    holders = []
    addresses = [address for group in groups for address in group]
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(running(cloud, name, addresses)) for name in ("n1", "n2", "n3")]
        async with create_task_group() as tasks:
            for group in groups:
                tasks.start_soon(elect, nodes, group, holders, later_kind)
            await sleep(seconds)
            tasks.cancel_scope.cancel()
    return len(holders)


@pytest.mark.parametrize(("error", "tenures"), [(RefusedError, 1), (CloudError, 3)])
async def test_group_with_a_bad_address_tries_each_node_at_most_once(cloud, error, tenures):
    cloud.refused = {ADDRESS: error}
    assert await count_tenures(cloud, [(VIP, OTHER)], 1800) == tenures
    assert len(cloud.writes) < 20 * tenures


async def test_group_settles_although_the_causes_are_wrong(cloud):
    cloud.refused = {ADDRESS: CloudError}
    assert await count_tenures(cloud, [(VIP, OTHER)], 3600, later_kind="lost") <= 6


@pytest.mark.parametrize(("error", "count", "writes_each"), [(RefusedError, 20, 10), (CloudError, 4, 110)])
async def test_lone_bad_addresses_spare_the_rate_limit(cloud, error, count, writes_each):
    cloud.refused = {ADDRESS + number: error for number in range(count)}
    await count_tenures(cloud, [[str(address)] for address in cloud.refused], 3600)
    assert len(cloud.writes) < count * writes_each
    assert len(cloud.reads) < 700  # 480 at rest


@asynccontextmanager
async def holding_refused(cloud, count):
    """Run a node that holds refused addresses, and yield it with its tenure. Then VIP is refused once, too."""
    others = [str(ADDRESS + 1 + number) for number in range(count)]
    cloud.refused = {ip_address(it): RefusedError for it in (VIP, *others)}
    async with running(cloud, "n1", (VIP, *others)) as n1:
        await n1.take(*others)
        tenure = n1.tenure
        await sleep(1)
        await n1.take(VIP)
        await sleep(1)
        del cloud.refused[ADDRESS]
        yield n1, tenure


async def test_pause_shrinks_when_other_bad_addresses_go(cloud):
    async with holding_refused(cloud, 20) as (n1, tenure):
        await n1.announcer.silence_all([tenure])
        await sleep(MAX_PAUSE_SECONDS + 30)
        assert cloud.holders == {ADDRESS: "n1"}


async def test_good_address_does_not_wait_for_bad_ones(cloud):
    cloud.have_worked = {ADDRESS}
    async with holding_refused(cloud, 20):
        await sleep(PATIENCE_SECONDS)
        assert cloud.holders == {ADDRESS: "n1"}


async def test_group_stays_when_its_holder_loses_an_address(cloud):
    cloud.have_worked = {ADDRESS}
    async with create_task_group() as tasks:
        tasks.start_soon(count_tenures, cloud, [(VIP, OTHER)], 120)
        await sleep(30)
        del cloud.holders[ADDRESS]
        cloud.refused = {ADDRESS: RefusedError}
    assert set(cloud.writers()) == {"n1"}


async def test_full_holder_keeps_offering_a_lone_address(cloud):
    """The only running node has no room for an alias, and the other node needs minutes to reboot."""
    cloud.have_worked = {ADDRESS}
    cloud.refused = {ADDRESS: RefusedError}
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(600)
        assert n1.health().shortfall == 1


async def test_unreadable_address_costs_holder_and_standby_the_same(cloud):
    cloud.unreadable = {ADDRESS}
    async with running(cloud, "n1", (VIP, OTHER)) as n1, running(cloud, "n2", (VIP, OTHER)) as n2:
        await n1.take()
        await sleep(60)
        assert n1.health(VIP) == n2.health(VIP)


async def test_group_leaves_a_node_that_cannot_move_one_address(cloud):
    cloud.holders[ip_address(OTHER)] = "n1"
    cloud.read_only = {"n1"}
    assert await count_tenures(cloud, [(VIP, OTHER)], 10) == 2
    assert list(cloud.holders.values()) == ["n2", "n2"]


@pytest.mark.parametrize("kind", ["first", "lost", "stopped", "drained"])
async def test_group_goes_to_a_node_that_returns_late(cloud, kind):
    cloud.holders[ip_address(OTHER)] = "n1"
    cloud.read_only = {"n1"}
    async with running(cloud, "n1", (VIP, OTHER)) as n1:
        await n1.take(kind=kind)
        await sleep(600)
        async with running(cloud, "n2", (VIP, OTHER)) as n2:
            assert (n1.health(VIP).shortfall, n2.health(VIP).shortfall) == (1, 0)


async def test_move_follows_soon_after_a_passing_fault(cloud):
    cloud.refused = {ADDRESS: CloudError}
    async with running(cloud, "n1", (VIP, OTHER)) as n1:
        await n1.take()
        await sleep(80)
        cloud.refused = {}
        await until(n1.is_healthy, seconds=22)


@pytest.mark.parametrize(("error", "within_seconds"), [(CloudError, 60), (RefusedError, MAX_PAUSE_SECONDS)])
async def test_moves_follow_soon_after_a_long_fault(cloud, error, within_seconds):
    cloud.refused = {ADDRESS + number: error for number in range(3)}
    async with running(cloud, "n1", [str(address) for address in cloud.refused]) as n1:
        await n1.take()
        await sleep(3000)
        cloud.refused = {}
        await sleep(within_seconds + 2)
        assert len(cloud.holders) == 3


async def test_held_address_gets_the_only_anchor(cloud):
    cloud.anchor = Anchor(IPv4Address("10.0.1.9"), "ens5")
    async with running(cloud, "n1", (OTHER, VIP), reads_all_at_once=False) as n1:
        await n1.take(VIP)
        await sleep(60)
        assert (cloud.holders, n1.health(VIP), n1.health(OTHER).shortfall) == ({ADDRESS: "n1"}, Health(), 1)


async def test_restarted_node_may_swap_its_anchors(cloud, monkeypatch):
    first, second = (Anchor(IPv4Address(it), "ens5") for it in ("10.0.1.8", "10.0.1.9"))

    async def read(self, addresses):
        return {ADDRESS: Location(anchor=first), ip_address(OTHER): Location(anchor=second)}

    monkeypatch.setattr(Driver, "read", read)
    async with running(
        cloud, "n1", (VIP, OTHER), saved={ip_address(OTHER): Location(is_here=True, anchor=first)}
    ) as n1:
        assert n1.is_healthy()


async def test_holder_that_can_move_nothing_offers_the_group(cloud):
    cloud.read_only = {"n1"}
    async with running(cloud, "n1", (VIP, "203.0.113.6")) as n1:
        await n1.take()
        await sleep(600)
        assert [it.value.shortfall for it in n1.healths.values()] == [1, 1]


async def test_rare_corrections_are_no_fight(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        for _ in range(10):
            await sleep(200)
            cloud.holders[ADDRESS] = "n2"
            await until(lambda: cloud.holders[ADDRESS], "n1", seconds=17)
            assert n1.health() == Health()


@both_kinds
async def test_slow_move_delays_no_other_failover(cloud, reads_all_at_once):
    other = "203.0.113.6"
    cloud.slow = {ADDRESS}
    async with running(cloud, "n1", (VIP, other), reads_all_at_once=reads_all_at_once) as n1:
        await n1.take(VIP)
        await sleep(1)
        await n1.take(other)
        await until(lambda: cloud.holders, {ip_address(other): "n1"}, seconds=1.2)


@pytest.mark.computing
async def test_thousand_changing_addresses_share_their_reads(cloud):
    addresses = [str(IPv4Address("198.18.0.0") + number) for number in range(1000)]
    async with running(cloud, "n1", ()) as n1, AsyncExitStack() as stack:
        for address in addresses:
            n1.healths[address] = await stack.enter_async_context(n1.announcer.prepare(make_vip(address)))
            await sleep(0.01)
        await sleep(2)
        assert len(cloud.reads) <= 9
        await n1.take()
        await sleep(1.2)
        assert set(cloud.holders.values()) == {"n1"}
        assert (len(cloud.holders), len(cloud.writes), len(cloud.reads) <= 10) == (1000, 1000, True)


async def test_standby_reads_leave_room_for_a_failover(cloud):
    addresses = [str(IPv4Address("198.18.0.0") + number) for number in range(200)]
    async with running(cloud, "n1", addresses, reads_all_at_once=False) as n1:
        await n1.take(addresses[-1])
        await until(lambda: cloud.holders, {ip_address(addresses[-1]): "n1"}, seconds=1.2)


async def test_upgrade_waits_for_a_move_and_not_for_a_read(cloud):
    async with running(cloud, "n1") as n1:
        await n1.take()
        await sleep(0.5)
        async with n1.announcer.hand_over(8) as describe:
            with pytest.raises(BlockingIOError):
                describe()
        reads = len(cloud.reads)
        await until(lambda: len(cloud.reads) > reads)
        async with n1.announcer.hand_over(8) as describe:
            await sleep(0.01)
            describe()
            await sleep(8)
            assert len(cloud.reads) == reads + 1
        await until(lambda: len(cloud.reads) > reads + 1, seconds=1)


async def test_announcer_keeps_its_duties(cloud):
    async def is_here():
        return cloud.holders.get(ADDRESS) == "n1"

    async def take_away():
        cloud.holders[ADDRESS] = "n2"

    async with running(cloud, "n1", ()) as n1:
        wire = Wire(is_reachable=is_here, count_sent=lambda: len(cloud.writes), disturb=take_away)
        await check_announcer(lambda: nullcontext(n1.announcer), make_vip(VIP), wire)
        with pytest.raises(AssertionError, match="still answers"):
            await check_announcer(lambda: nullcontext(n1.announcer), evolve(make_vip(VIP), is_routed=False), wire)


async def test_locations_outlive_a_restart(tmp_path):
    file = tmp_path / "cloud.json"
    here = Location(is_here=True, anchor=Anchor(IPv4Address("10.0.1.9"), "ens5"))
    gone = ip_address("2001:db8::5")
    locations = Locations(load(file))
    async with create_task_group() as tasks:
        tasks.start_soon(locations.keep_saved, file)
        locations.set(ADDRESS, here)
        locations.set(gone, Location(is_here=True))
        locations.set(ip_address("203.0.113.6"), Location(problem="missing"))
        await until_thread_is_done(lambda: load(file) == {ADDRESS: here, gone: Location(is_here=True)})
        tasks.start_soon(locations.forget_unused, ADDRESS.__eq__)
        await sleep(UNUSED_SECONDS - 1)
        assert locations.get(gone).is_here
        await until_thread_is_done(lambda: load(file) == {ADDRESS: here})
        tasks.cancel_scope.cancel()


def test_file_of_the_first_release_is_read(tmp_path):
    (tmp_path / "file").write_text('{"here": {"2001:db8::5": null, "203.0.113.5": ["10.0.1.9", "ens5"]}}')
    anchors = {str(address): location.anchor for address, location in load(tmp_path / "file").items()}
    assert anchors == {"2001:db8::5": None, VIP: Anchor(IPv4Address("10.0.1.9"), "ens5")}


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b'{"here": {"x": null}}', b'{"here": {"::1": 5}}'])
def test_damaged_file_of_locations_counts_as_empty(tmp_path, content):
    (tmp_path / "file").write_bytes(content)
    assert load(tmp_path / "file") == {}
