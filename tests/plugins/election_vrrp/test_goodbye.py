"""A goodbye spares the next holder its probes only if it proves that no machine answers for the addresses."""

from __future__ import annotations

import json

import pytest
from anyio import current_time, sleep
from attrs import evolve
from tests.plugins.election_vrrp.pair import ADVERT, MEMBERS, STRANGER, deliver, start_pair
from tests.support.networks.vrrp_segment import config_of, open_segment

from kubevip import Leading
from kubevip_election_vrrp._protocol.advertisement import MULTICAST, Packet, encode

pytestmark = [pytest.mark.anyio, pytest.mark.virtual_time, pytest.mark.on_asyncio]


def vacant_seconds(node) -> float:
    """Return for how long after its last takeover a node may raise addresses without probes."""
    term = node.reports[-1].term
    first = next(it for it in node.reports if isinstance(it, Leading) and it.term == term)
    assert first.needs_probes
    return max(first.vacant_until - first.cause.stood_at, 0.0)


async def test_stop_of_one_of_a_pair_spares_the_probes(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        first.scope.cancel()
        await sleep(0.01)
        assert 0.14 < vacant_seconds(second) <= 0.25  # the first node would listen for 0.3 s after a restart


async def test_goodbye_of_the_keeper_spares_the_probes(tmp_path) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        segment.dropped.add(("n1", "n2"))
        ((_, source, destination, payload),) = json.loads(*first.wills.values())
        source, destination = (type(STRANGER)(bytes.fromhex(it)) for it in (source, destination))
        deliver(segment, "n2", Packet(source=source, destination=destination, payload=bytes.fromhex(payload)))
        await sleep(0.01)
        assert vacant_seconds(second) > 0.14


@pytest.mark.parametrize(
    "config",
    [
        config_of(id=51),
        config_of(id=51, members=[*MEMBERS, {"name": "n3", "priority": 50}]),
        config_of(id=51, members=MEMBERS, version=2),
    ],
    ids=["unknown members", "three members", "version 2"],
)
async def test_probes_stay_unless_it_is_a_pair_of_version_3(tmp_path, config) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment, config)
        first.scope.cancel()
        await sleep(1)
        assert vacant_seconds(second) == 0


@pytest.mark.parametrize("case", ["silence", "plain goodbye", "offer", "not up", "rival", "mismatch"])
async def test_probes_stay_without_proof(tmp_path, case: str) -> None:
    async with open_segment(tmp_path) as segment:
        first, second = await start_pair(segment)
        if case in ("silence", "plain goodbye"):
            segment.dropped |= {("n1", "n2"), ("n2", "n1")}
        if case == "plain goodbye":  # of keepalived, or of an earlier release
            deliver(segment, "n2", encode(evolve(ADVERT, priority=0), STRANGER, MULTICAST[4]))
        elif case == "offer":
            first.fitness.set(0)
        elif case == "not up":
            first.has_all_up = False
        elif case == "rival":
            deliver(segment, "n1", encode(evolve(ADVERT, priority=10), STRANGER, MULTICAST[4]))
        elif case == "mismatch":
            deliver(segment, "n2", encode(evolve(ADVERT, router_id=99), STRANGER, MULTICAST[4]))
        await sleep(0.15)
        first.scope.cancel()
        await sleep(1)
        assert vacant_seconds(second) == 0


async def test_goodbye_that_waited_in_the_socket_proves_nothing(tmp_path) -> None:
    """The backup reads nothing for a while, as when it hangs. Meanwhile the sender could hold again."""
    async with open_segment(tmp_path) as segment:
        _, second = await start_pair(segment)
        segment.dropped.add(("n1", "n2"))
        last_read = max(at for at, _, _ in segment.sent)
        await sleep(last_read + 0.3 - current_time())
        deliver(segment, "n2", encode(evolve(ADVERT, priority=0, is_silenced=True), STRANGER, MULTICAST[4]))
        await sleep(0.01)
        assert (second.reports[-1].cause.kind, vacant_seconds(second)) == ("stopped", 0)
