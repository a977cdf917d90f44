"""BFD without sockets: two sessions with each other, scapy as the second writer and reader, and random packets."""

import math
from random import Random

import pytest
from tests.support.samples.bfd import ROUTER, SETTINGS, from_router, make_session

from kubevip_announce_bgp._protocol.bfd import BfdSettings, State


@pytest.fixture(scope="module")
def bfd():
    from scapy.contrib.bfd import BFD

    return BFD


def converse(one, other, start, end, *, is_cut=False):
    """Let two sessions talk; return the times at which the first one sent."""
    sent = []
    now = start
    while (now := max(now, min(one.next_at, other.next_at))) < end:
        while packets := [(it, to) for by, to in ((one, other), (other, one)) for it in by.step(now)]:
            sent += [now for _, to in packets if to is other]
            for packet, to in () if is_cut else packets:
                to.receive(packet, 255, now)
    return sent


def bring_up(bfd, settings=SETTINGS):
    session = make_session(settings)
    session.receive(from_router(bfd, session, State.INIT), 255, 0.0)
    assert session.state is State.UP
    return session


def test_two_sessions_come_up_and_send_with_jitter():
    one, other = make_session(), make_session(seed=2)
    times = [it for it in converse(one, other, 0, 20) if it > 1]
    gaps = [after - before for before, after in zip(times, times[1:], strict=False)]  # noqa: RUF007
    assert (one.state, other.state) == (State.UP, State.UP)
    assert 0.075 <= min(gaps) < 0.08
    assert 0.095 < max(gaps) <= 0.1


def test_session_fails_after_three_intervals_and_comes_back():
    one, other = make_session(), make_session(seed=2)
    converse(one, other, 0, 5)
    converse(one, other, 5, 5.19, is_cut=True)
    assert one.state is State.UP
    converse(one, other, 5.19, 5.31, is_cut=True)
    assert (one.state, one.failures) == (State.DOWN, 1)
    assert len(converse(one, other, 5.31, 15, is_cut=True)) <= 13  # one packet a second
    converse(one, other, 15, 17)
    assert (one.state, one.failures) == (State.UP, 1)


def test_scapy_reads_the_packets_of_a_session(bfd):
    session = make_session()
    (first,) = map(bfd, session.step(0.0))
    assert (first.version, first.sta, first.len, first.your_discriminator) == (1, State.DOWN, 24, 0)
    assert (first.min_tx_interval, first.min_rx_interval, first.echo_rx_interval) == (1_000_000, 100_000, 0)
    session.receive(from_router(bfd, session, State.INIT, flags="P"), 255, 0.1)
    final, poll = map(bfd, session.step(0.1))
    assert (final.flags, poll.flags) == ("F", "P")
    assert (poll.sta, poll.your_discriminator, poll.min_tx_interval) == (State.UP, ROUTER, 100_000)
    session.receive(from_router(bfd, session, State.UP, flags="F"), 255, 0.15)
    assert bfd(*session.step(0.2)).flags == 0


def test_goodbye_is_repeated_for_a_detection_time(bfd):
    session, now, packets = bring_up(bfd), 0.0, []
    session.shut_down(now)
    while not session.has_ended(now := max(now, session.next_at)):
        packets += map(bfd, session.step(now))
    assert now == pytest.approx(0.3)
    assert len(packets) >= 3
    assert {(it.sta, it.diag) for it in packets} == {(State.ADMIN_DOWN, 7)}


@pytest.mark.parametrize("microseconds", [10_000, 2_000_000])
def test_session_stays_up_when_its_intervals_change(microseconds):
    one, other = make_session(), make_session(seed=2)
    converse(one, other, 0, 5)
    one.change(BfdSettings(microseconds, microseconds, 2))
    times = converse(one, other, 5, 25)
    assert (one.state, one.failures, other.state, other.failures) == (State.UP, 0, State.UP, 0)
    assert 0.75 <= (times[-1] - times[-2]) / max(microseconds / 1e6, 0.1) <= 1


def test_session_over_one_hop_never_waits_for_the_router(bfd):
    assert bfd(*make_session(SETTINGS._replace(is_passive=True)).step(0.0)).sta == State.DOWN


@pytest.mark.parametrize(
    "fields",
    [
        {"version": 0},
        {"len": 23},
        {"len": 25},
        {"detect_mult": 0},
        {"flags": "M"},
        {"flags": "A"},
        {"my_discriminator": 0},
        {"your_discriminator": 5},
    ],
    ids=str,
)
def test_session_discards_a_bad_packet(bfd, fields):
    session = bring_up(bfd)
    session.receive(from_router(bfd, session, State.DOWN, **fields), 255, 0.1)
    assert session.state is State.UP


def test_session_discards_a_packet_that_was_forwarded(bfd):
    session = bring_up(bfd)
    session.receive(from_router(bfd, session, State.DOWN), 254, 0.1)
    assert session.state is State.UP


@pytest.mark.parametrize(("state", "failures"), [(State.ADMIN_DOWN, 0), (State.DOWN, 1)])
def test_only_a_router_that_lost_the_path_is_a_failure(bfd, state, failures):
    session = bring_up(bfd)
    session.receive(from_router(bfd, session, state), 255, 0.1)
    assert (session.state, session.failures) == (State.DOWN, failures)


def test_session_follows_the_timing_of_a_slower_router(bfd):
    session = bring_up(bfd)
    session.receive(from_router(bfd, session, State.UP, min_tx_interval=300_000, min_rx_interval=500_000), 255, 0.0)
    session.step(0.0)
    assert 0.375 <= session.next_at <= 0.5
    session.step(0.89)
    assert session.state is State.UP
    session.step(0.9)
    assert session.state is State.DOWN


def test_passive_session_waits_for_the_router(bfd):
    session = make_session(SETTINGS._replace(is_passive=True, is_multihop=True))
    assert (session.step(0.0), session.next_at) == ([], math.inf)
    session.receive(from_router(bfd, session, State.DOWN, your_discriminator=0), 255, 1.0)
    assert bfd(*session.step(1.0)).sta == State.INIT


@pytest.mark.parametrize("seed", range(5))
def test_random_packets_crash_nothing_and_cause_no_flood(bfd, seed):
    rng, session, now = Random(seed), bring_up(bfd), 0.0
    valid = [from_router(bfd, session, state) for state in State]
    for _ in range(4000):
        packet = bytearray(rng.choice(valid))
        for _ in range(rng.randrange(4)):
            packet[rng.randrange(len(packet))] = rng.randrange(256)
        now += rng.expovariate(20)
        session.receive(rng.choice((bytes(packet), rng.randbytes(rng.randrange(60)))), 255, now)
        assert len(session.step(now)) <= 2
        assert session.next_at > now
    assert session.failures > 10
    router = make_session(seed=99)
    session.receive(valid[State.DOWN], 255, now)  # ends the longest detection time that a random packet has set
    converse(session, router, now, now + 10)
    assert (session.state, router.state) == (State.UP, State.UP)
