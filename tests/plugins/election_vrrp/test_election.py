"""Nodes that elect by VRRP on a segment in memory, on virtual time."""

from __future__ import annotations

import json
import logging
from ipaddress import ip_address
from random import Random

import pytest
from anyio import current_time, sleep
from attrs import evolve
from tests.plugins.election_vrrp.pair import ADVERT, MEMBERS, PAIR, STRANGER, deliver, start_pair
from tests.support.networks.vrrp_segment import VIP, config_of, open_segment

from kubevip import Following, Leading
from kubevip.errors import ElectionError
from kubevip_election_vrrp._protocol.advertisement import MULTICAST, Packet, decode, encode

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time, pytest.mark.on_asyncio]

TAKEOVER = 0.3 + 156 / 256 * 0.1  # of priority 100


async def test_backup_names_the_holder_and_sends_nothing(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        assert await segment.watch(5) == [["n1"]]
        assert second.reports == [Following(leader="n1")]
        assert {node for _, node, _ in segment.sent} == {"n1"}
        assert all(it.needs_probes for it in first.reports)
        assert second.election.status() == {
            "routers": [
                {
                    "id": 51,
                    "group": "web",
                    "device": "e0",
                    "state": "backup",
                    "priority": 100,
                    "effective_priority": 100,
                    "holder_priority": 150,
                }
            ],
            "warnings": [],
            "notes": [],
            "ignored": {},
            "problem_details": [],
        }
        assert "cannot see whether one is alive" in first.election.status()["notes"][0]


@pytest.mark.parametrize("keys", [{}, {"version": 2}, {"version": 2, "interval": "3s"}, {"interval": "10ms"}], ids=str)
@pytest.mark.parametrize("priority", [1, 100, 254])
async def test_lease_ends_before_a_backup_takes_over(tmp_path, keys, priority) -> None:
    """The holder is lost at a random point of its interval."""
    config = config_of(id=51, members=[{"name": "n1", "priority": 255}, {"name": "n2", "priority": priority}], **keys)
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config)
        await sleep(Random(priority).random() * config.interval_seconds)
        segment.dropped |= {("n1", "n2"), ("n2", "n1")}
        valid_until = first.reports[-1].valid_until
        await sleep(4 * config.interval_seconds + 1)
        cause = second.reports[-1].cause
        assert (cause.kind, cause.why) == ("lost", "n1 stopped responding")
        assert config.interval_seconds / 2 < cause.stood_at - valid_until <= 1.51 * config.interval_seconds


async def test_best_backup_takes_over_at_once_after_a_goodbye(tmp_path) -> None:
    config = config_of(id=51, members=[*MEMBERS, {"name": "n3", "priority": 50}])
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config)
        third = segment.start("n3", config)
        await sleep(1)
        first.scope.cancel()
        await sleep(0.005)
        assert segment.holders() == ["n2"]
        assert await segment.watch(2) == [["n2"]]
        assert (second.reports[-1].cause.kind, third.terms, set(first.wills.values())) == ("stopped", set(), {None})


async def test_backup_waits_its_skew_when_it_knows_no_members(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51))
        first.scope.cancel()
        await sleep(1)
        cause = second.reports[-1].cause
        assert cause.stood_at - cause.silent_since == pytest.approx(TAKEOVER - 0.3)


async def test_holder_leaves_its_goodbye_as_a_will(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        ((device, source, destination, payload),) = json.loads(*first.wills.values())
        source, destination = (ip_address(bytes.fromhex(it)) for it in (source, destination))
        said = decode(Packet(source=source, destination=destination, payload=bytes.fromhex(payload)))
        assert (device, str(source), said) == ("e0", "10.0.0.1", evolve(ADVERT, priority=0, is_silenced=True))
        assert set(second.wills.values()) == {None}


@pytest.mark.parametrize(("fail_back", "after"), [(None, None), (0.0, 0.3), (5.0, 5.0)])
async def test_better_node_preempts_as_fail_back_says(tmp_path, fail_back, after) -> None:
    async with open_segment(tmp_path) as segment:
        segment.start("n2", PAIR, fail_back_seconds=fail_back)
        await sleep(1)
        better, began = segment.start("n1", PAIR, fail_back_seconds=fail_back), current_time()
        assert await segment.watch(8) == ([["n2"]] if after is None else [["n2"], ["n1"]])
        if after is not None:
            assert after <= better.reports[-1].cause.stood_at - began <= after + 0.5
            assert better.reports[-1].cause.kind == "preferred"


async def test_fail_back_begins_anew_while_the_better_node_flaps(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        segment.start("n2", PAIR)
        await sleep(1)
        better = segment.start("n1", PAIR, fail_back_seconds=5.0)
        for fitness in (100, 0, 100, 0, 100):
            better.fitness.set(fitness)
            assert await segment.watch(4) == [["n2"]]
        assert await segment.watch(2) == [["n2"], ["n1"]]


async def test_prefer_orders_members_without_priorities(tmp_path) -> None:
    config = config_of(id=51, members=[{"name": "n1"}, {"name": "n2"}])
    async with open_segment(tmp_path) as segment:
        await start_pair(segment, config, prefer=("n2",), fail_back_seconds=1.0)
        assert await segment.watch(2) == [["n1"], ["n2"]]


@pytest.mark.parametrize("prefer", [("n2",), ("N2", "n1"), ("n3", "n4", "n5", "n2", "n1")], ids=str)
@pytest.mark.parametrize("keys", [{}, {"interval": "1400ms", "priority": 250}], ids=str)
async def test_prefer_needs_no_members(tmp_path, keys, prefer) -> None:
    async with open_segment(tmp_path) as segment:
        _, second = await start_pair(segment, config_of(id=51, **keys), prefer=prefer, fail_back_seconds=5.0)
        assert await segment.watch(15) == [["n1"], ["n2"]]
        assert second.reports[-1].cause.is_planned


@pytest.mark.parametrize(("member", "preferred"), [("n2.example.org", "n2"), ("n2", "n2.example.org"), ("N2", "n2")])
def test_prefer_finds_a_member_in_any_spelling(member, preferred) -> None:
    config = config_of(id=51, members=[{"name": "n1"}, {"name": member}])
    assert [config.priority_of_node(it, (preferred,)) for it in ("n1", "n2.example.org")] == [100, 101]


def test_prefer_without_members_may_have_the_domain() -> None:
    config = config_of(id=51)
    assert [config.priority_of_node(it, ("n2.example.org",)) for it in ("n1", "n2", "N2.example.org")] == [
        100,
        101,
        101,
    ]


async def test_names_of_members_are_added_without_a_restart(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51))
        named = config_of(id=51, members=[{"name": "n1"}, {"name": "n2"}])
        assert [it.election.reconfigure(named) for it in (first, second)] == [True, True]
        await sleep(1)
        assert second.reports == [Following(leader="10.0.0.1")]  # another name would be recorded as a failover
        first.scope.cancel()
        await sleep(0.005)
        assert segment.holders() == ["n2"]


async def test_prefer_moves_nothing_without_fail_back(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        await start_pair(segment, config_of(id=51), prefer=("n2",))
        assert await segment.watch(15) == [["n1"]]


@pytest.mark.parametrize(("priorities", "winner"), [((150, 100), "n1"), ((100, 100), "n2"), ((255, 255), "n2")])
async def test_one_holder_stays_within_an_interval_after_a_partition(tmp_path, priorities, winner) -> None:
    members = [{"name": name, "priority": it} for name, it in zip(("n1", "n2"), priorities, strict=True)]
    async with open_segment(tmp_path) as segment:
        await start_pair(segment, config_of(id=51, members=members))
        segment.dropped |= {("n1", "n2"), ("n2", "n1")}
        assert await segment.watch(1) == [["n1"], ["n1", "n2"]]
        segment.dropped.clear()
        assert await segment.watch(0.11) == [["n1", "n2"], [winner]]
        assert await segment.watch(2) == [[winner]]
        assert len(segment.nodes[winner].terms) == 1
        assert segment.nodes[winner].election._candidates["web"].router.split_brains == 1  # so it announces again


@pytest.mark.parametrize("seed", range(12))
async def test_one_unfit_holder_stays_after_a_partition(tmp_path, seed) -> None:
    """The loser advertises once more, which the winner must not take for the acceptance of its offer."""
    rng = Random(seed)
    async with open_segment(tmp_path) as segment:
        nodes = await start_pair(segment, config_of(id=51, interval="1400ms", priority=250))
        segment.dropped |= {("n1", "n2"), ("n2", "n1")}
        await sleep(6)
        for node in nodes:
            node.fitness.set(0)
            await sleep(3 * rng.random())
        segment.dropped.clear()
        assert [len(it) for it in await segment.watch(10)] == [2, 1]


async def test_holder_advertises_at_once_when_it_hears_priority_0(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        await start_pair(segment)
        await sleep(segment.sent[-1][0] + 0.13 - current_time())
        deliver(segment, "n1", encode(evolve(ADVERT, priority=0), STRANGER, MULTICAST[4]))
        await sleep(0.001)
        assert current_time() - segment.sent[-1][0] <= 0.002
        assert segment.holders() == ["n1"]


@pytest.mark.parametrize("priorities", [(150, 100), (2, 1), (1, 1)])
async def test_unfit_holder_gives_way_without_preemption(tmp_path, priorities) -> None:
    members = [{"name": name, "priority": it} for name, it in zip(("n1", "n2"), priorities, strict=True)]
    async with open_segment(tmp_path) as segment:
        first, _ = await start_pair(segment, config_of(id=51, members=members))
        first.fitness.set(0)
        assert await segment.watch(0.05) == [["n1"], ["n2"]]
        first.fitness.set(100)
        assert await segment.watch(3) == [["n2"]]


@pytest.mark.parametrize("interval", ["100ms", "1400ms"])
async def test_unfit_backup_follows_its_holder_through_offers(tmp_path, interval) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51, interval=interval))
        second.fitness.set(0)
        first.fitness.set(0)
        await sleep(30)
        assert second.reports == [Following(leader="10.0.0.1")]
        first.scope.cancel()
        await sleep(3)
        assert segment.holders() == ["n2"]


@pytest.mark.parametrize("interval", ["100ms", "1400ms"])
@pytest.mark.parametrize("prefer", [(), ("n1",), ("n2",)], ids=str)
async def test_group_returns_at_once_right_after_a_drain(tmp_path, interval, prefer) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51, interval=interval, priority=250), prefer=prefer)
        for old, new in [(first, second), (second, first)] * 2:
            old.fitness.set(0)
            assert await segment.watch(0.05) == [[old.name], [new.name]]
            old.fitness.set(100)
            await sleep(0.01)


@pytest.mark.parametrize("seconds", [0.1, 1.5, 2.9, 6.5])
async def test_backup_that_recovers_accepts_the_next_offer(tmp_path, seconds) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51, interval="1400ms", priority=250))
        second.fitness.set(0)
        first.fitness.set(0)
        await sleep(seconds)
        second.fitness.set(100)
        assert await segment.watch(2.9) == [["n1"], ["n2"]]
        assert (first.records, second.records) == ([], [])


@pytest.mark.parametrize(("interval", "fitness", "every"), [("1s", 0, 5), ("1400ms", 46, 5), ("1400ms", 0, 2)])
async def test_slow_holder_offers_more_often_if_it_serves_nobody(tmp_path, interval, fitness, every) -> None:
    config = config_of(id=51, interval=interval)
    async with open_segment(tmp_path) as segment:
        first = segment.start("n1", config)
        await sleep(10)
        segment.sent.clear()
        first.fitness.set(fitness)
        await sleep(9.5 * config.interval_seconds)
        offers = [number for number, (*_, sent) in enumerate(segment.sent) if sent.priority == 0]
        assert offers == [*range(0, 10, every)]


@pytest.mark.parametrize("is_stopped", [True, False], ids=["stop", "drain"])
@pytest.mark.parametrize(("members", "seconds"), [([], 1.2), ([{"name": "n1"}, {"name": "n2"}], 0.05)])
async def test_fault_of_both_nodes_delays_no_planned_handover(tmp_path, is_stopped, members, seconds) -> None:
    """Both nodes have the fitness 46 while one of their sites has no backend. The other sites have clients."""
    config = config_of(id=51, interval="1400ms", priority=250, members=members)
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config)
        second.fitness.set(46)
        first.fitness.set(46)
        assert await segment.watch(30) == [["n1"]]
        if is_stopped:
            first.scope.cancel()
        else:
            first.is_drained.set(True)
        await sleep(seconds)
        assert await segment.watch(30) == [["n2"]]


async def test_holder_stays_while_all_are_unfit(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, fail_back_seconds=0.0)
        second.fitness.set(0)
        await sleep(0.01)
        first.fitness.set(0)
        assert await segment.watch(5) == [["n1"]]
        assert len(first.terms) == 1
        second.fitness.set(25)  # it can hold a part of the group
        assert await segment.watch(3) == [["n1"], ["n2"]]


@pytest.mark.parametrize(
    ("weight", "fit", "unfit", "after"), [(2, 103, 101, "n2"), (-2, 101, 99, "n2"), (-1, 101, 100, "n1")]
)
async def test_weight_follows_the_arithmetic_of_keepalived(tmp_path, weight, fit, unfit, after) -> None:
    config = config_of(id=51, weight=weight, members=[{"name": "n1", "priority": 101}, {"name": "n2"}])
    async with open_segment(tmp_path) as segment:
        first, _ = await start_pair(segment, config, fail_back_seconds=0.0)
        first.fitness.set(0)
        await sleep(1)
        assert list(dict.fromkeys(it.priority for _, node, it in segment.sent if node == "n1")) == [fit, unfit]
        assert segment.holders() == [after]
        first.is_drained.set(True)
        await sleep(0.05)
        assert segment.holders() == ["n2"]


async def test_node_without_a_link_listens_before_it_holds_again(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, _ = await start_pair(segment)
        segment.cut.add(("n1", "e0"))
        assert await segment.watch(1) == [["n1"], [], ["n2"]]
        assert first.problems() == ["router 51: e0 has no link"] == [first.election.why_nobody_leads("web")]
        segment.cut.clear()
        assert await segment.watch(2) == [["n2"]]
        assert first.problems() == []


async def test_routers_of_a_group_change_their_state_together(tmp_path) -> None:
    config = config_of(routers=[{"id": 1, "interface": "e0"}, {"id": 2, "interface": "e1"}], members=MEMBERS)
    inner = evolve(VIP, name="inner", address=ip_address("10.0.1.100"))
    async with open_segment(tmp_path) as segment:
        await start_pair(segment, config, vips=(VIP, inner))
        listed = {(it.router_id, it.addresses) for _, _, it in segment.sent}
        assert listed == {(1, (VIP.address.packed,)), (2, (inner.address.packed,))}
        segment.cut.add(("n1", "e1"))
        assert await segment.watch(1) == [["n1"], [], ["n2"]]
        assert {(node, it.router_id) for _, node, it in segment.sent[-4:]} == {("n2", 1), ("n2", 2)}


async def test_unicast_goes_to_the_other_members(tmp_path) -> None:
    members = [it | {"address": f"10.0.0.{it['name'][1]}"} for it in MEMBERS]
    async with open_segment(tmp_path) as segment:
        _, second = await start_pair(segment, config_of(id=51, members=members, unicast=True))
        assert [(str(it.site.source), *map(str, it.site.peers)) for it in segment.links] == [
            ("10.0.0.1", "10.0.0.2"),
            ("10.0.0.2", "10.0.0.1"),
        ]
        assert second.reports == [Following(leader="n1")]


async def test_bad_packets_are_counted_logged_once_and_cost_no_lease(tmp_path, caplog) -> None:
    good = encode(ADVERT, STRANGER, MULTICAST[4])
    bad = [
        evolve(good, payload=good.payload[:-1]),
        evolve(good, hops=254),
        encode(evolve(ADVERT, addresses=()), STRANGER, MULTICAST[4]),
        encode(evolve(ADVERT, router_id=52, addresses=(STRANGER.packed,)), STRANGER, MULTICAST[4]),
    ]
    async with open_segment(tmp_path) as segment:
        first, _ = await start_pair(segment)
        for _ in range(10):
            for packet in bad * 100:
                deliver(segment, "n1", packet)
            assert await segment.watch(0.05) == [["n1"]]
        assert first.election.status()["ignored"] == dict.fromkeys(
            ("wrong length", "TTL", "addresses", "other router"), 1000
        )
        assert len([it for it in caplog.records if it.levelno == logging.WARNING]) == 3
        assert (len(first.terms), len(first.problems())) == (1, 2)
        await sleep(21)
        assert first.problems() == []


@pytest.mark.computing
async def test_random_packets_crash_nothing(tmp_path) -> None:
    rng = Random(36)
    async with open_segment(tmp_path) as segment:
        first, _ = await start_pair(segment, fail_back_seconds=0.0)
        for _ in range(1500):
            advert = evolve(
                ADVERT,
                version=rng.choice((2, 3, 3)),
                priority=rng.choice((0, 1, 150, 255)),
                interval_seconds=rng.choice((0.0, 0.01, 1.0)),
                addresses=(*ADVERT.addresses, rng.randbytes(4))[: rng.randrange(3)],
            )
            packet = encode(advert, STRANGER, MULTICAST[4])
            spoilt = bytes(it ^ (rng.random() < 0.03) << rng.randrange(8) for it in packet.payload)
            deliver(segment, "n1", evolve(packet, payload=rng.choice((spoilt, rng.randbytes(rng.randrange(30))))))
            await sleep(rng.random() / 50)
        await sleep(21)
        assert (segment.holders(), first.problems()) == (["n1"], [])


async def test_address_added_on_one_node_is_warned_of_and_obeyed(tmp_path, caplog) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        first.vips.append(evolve(VIP, name="more", address=ip_address("10.0.0.101")))
        assert await segment.watch(2) == [["n1"]]
        assert "keepalived will ignore these advertisements" in caplog.text
        assert second.problems() == [
            "router 51: `addresses` differs: 10.0.0.1 has also 10.0.0.101, this node has 10.0.0.100"
        ]
        second.vips = first.vips
        assert (await segment.watch(0.2), second.problems()) == ([["n1"]], [])


async def test_advert_lists_255_of_a_thousand_addresses(tmp_path) -> None:
    vips = [evolve(VIP, name=f"v{it}", address=ip_address("10.9.0.1") + it) for it in range(1000)]
    async with open_segment(tmp_path) as segment:
        segment.start("n1", PAIR, vips=vips)
        await sleep(1)
        second = segment.start("n2", PAIR, vips=vips[::-1])
        assert await segment.watch(1) == [["n1"]]
        assert (len(segment.sent[-1][2].addresses), second.problems()) == (255, [])


async def test_changed_priority_takes_effect_in_the_same_tenure(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, _ = await start_pair(segment)
        assert first.election.reconfigure(config_of(id=51, members=[{"name": "n1", "priority": 200}, MEMBERS[1]]))
        assert not first.election.reconfigure(config_of(id=52, members=MEMBERS))
        await sleep(0.01)
        assert (segment.sent[-1][2].priority, len(first.terms)) == (200, 1)


async def test_backup_waits_while_the_holder_is_upgraded(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        async with first.election.hand_over(8) as tell:
            assert first.reports[-1].valid_until >= current_time() + 8
            handed_over = tell()
            segment.dropped.add(("n1", "n2"))  # an execve says no goodbye
            first.scope.cancel()
            await sleep(0.01)
        segment.dropped.clear()
        successor = segment.start("n1", PAIR, handed_over=handed_over)
        await sleep(0.001)
        assert isinstance(report := successor.reports[0], Leading)
        assert (report.cause.kind, report.needs_probes) == ("upgraded", False)
        assert await segment.watch(12) == [["n1"]]
        assert (second.terms, len(successor.terms), segment.sent[-1][2].interval_seconds) == (set(), 1, 0.1)


async def test_only_a_backup_of_version_2_is_upgraded(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config_of(id=51, version=2))
        async with second.election.hand_over(8) as tell:
            assert tell().state == {"held_until": {}}
        with pytest.raises(ElectionError, match="run `kubevip drain` first"):
            async with first.election.hand_over(8):
                pass


@pytest.mark.parametrize(("age", "held_after"), [(2.0, 28.3), (3600.0, TAKEOVER)])
async def test_node_only_listens_during_its_startup_delay(tmp_path, monkeypatch, age, held_after) -> None:
    """An old process opens the election after an edit or an upgrade, and does not wait again."""
    monkeypatch.setattr("kubevip_election_vrrp._election.read_process_age", lambda: age)
    async with open_segment(tmp_path) as segment:
        node, began = segment.start("n2", config_of(id=51, members=MEMBERS, startupDelay="30s")), current_time()
        await sleep(40)
        assert node.reports[-1].cause.stood_at - began == pytest.approx(held_after, abs=0.15)
        assert segment.sent[0][0] >= node.reports[-1].cause.stood_at


@pytest.fixture
def delayed_pair(monkeypatch):
    """The configuration of a pair with a startupDelay, whose processes started long ago."""
    monkeypatch.setattr("kubevip_election_vrrp._election.read_process_age", lambda: 3600.0)
    return config_of(id=51, members=MEMBERS, startupDelay="30s")


@pytest.mark.parametrize("is_short", [False, True], ids=["cut", "bounce between two steps"])
async def test_node_whose_link_returns_waits_for_its_switch_port(tmp_path, delayed_pair, is_short) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, delayed_pair)
        segment.dropped |= {("n1", "n2"), ("n2", "n1")}  # the port blocks
        if is_short:
            segment.links[0].has_bounced = True
        else:
            segment.cut.add(("n1", "e0"))
        await sleep(1)
        segment.cut.clear()
        assert await segment.watch(28) == [["n2"]]
        assert "startupDelay" in first.election.why_nobody_leads("web")
        segment.dropped.clear()
        assert await segment.watch(1) == [["n2"]]
        second.scope.cancel()  # n1 has heard its peer, so it waits no longer
        assert (await segment.watch(0.5))[-1] == ["n1"]


async def test_lone_node_holds_again_after_its_link_has_returned(tmp_path, delayed_pair) -> None:
    async with open_segment(tmp_path) as segment:
        segment.start("n1", delayed_pair)
        await sleep(1)
        segment.cut.add(("n1", "e0"))
        await sleep(1)
        segment.cut.clear()
        assert await segment.watch(30) == [[]]
        assert await segment.watch(1) == [[], ["n1"]]


async def test_delay_after_a_bounce_ends_when_the_port_forwards(tmp_path, delayed_pair) -> None:
    async with open_segment(tmp_path) as segment:
        await start_pair(segment, delayed_pair)
        for _ in range(2):
            segment.forwards.set(False)
            segment.cut |= {("n1", "e0"), ("n2", "e0")}
            await sleep(2)
            segment.cut.clear()
            assert await segment.watch(5) == [[]]
            segment.forwards.set(True)
            assert await segment.watch(1.4) == [[]]
            assert len((await segment.watch(1))[-1]) == 1


async def test_holder_without_a_startup_delay_ignores_a_bounce(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        await start_pair(segment)
        segment.links[0].has_bounced = True
        assert await segment.watch(2) == [["n1"]]
