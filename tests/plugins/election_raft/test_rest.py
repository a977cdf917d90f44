"""The short path of a heartbeat that changes nothing: it says what the long one would."""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve
from tests.plugins.election_raft.group import Group

from kubevip_election_raft._consensus import node
from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import AppendResponse
from kubevip_election_raft._wire.codec import Decoder, Envelope, FrameError


def play(seed):
    """Return all that members say while links break, fitness changes and groups are moved."""
    rng, lines = Random(seed), []
    group = Group(rng.choice((1, 3, 5)), groups=("a", "b"), told=lambda *line: lines.append(line))
    for _ in range(20):
        group.advance(rng.choice((0.03, 0.06, 0.2, 0.7)))
        one, other = rng.choices(group.names, k=2)
        match rng.randrange(5):
            case 0:
                group.blocked |= {(name, one) for name in group.names}
            case 1:
                group.blocked.add((one, other))
            case 2:
                group.offer(one, rng.choice((None, 0, 50, 100)))
            case 3:
                group[one].move("a", other, group.now)
            case _:
                group.blocked.clear()
    return lines


@pytest.mark.parametrize("seed", range(12))
def test_leader_at_rest_says_what_it_would_work_out(seed, monkeypatch):
    resting = play(seed)
    monkeypatch.setattr(node, "REST_SECONDS", 0.0)
    assert resting == play(seed)


def test_leader_at_rest_works_out_few_heartbeats():
    group, worked_out = Group(3), []
    group.advance(1.0)
    leader = group[group.leaders[0]]
    beat = leader._beat
    leader._beat = lambda *arguments: worked_out.append(beat(*arguments))
    group.advance(5.0)  # a hundred heartbeats
    assert 9 <= len(worked_out) <= 10
    assert group.holders == group.leaders


def test_decoder_checks_the_round_of_a_repeated_message():
    envelope, decoder = Envelope(cluster="c", sender=Process(name="n1", incarnation=1), version=2), Decoder()
    first = AppendResponse(term=3, round=1, matched=7)
    frames = decoder.feed(envelope.enclose(first) + envelope.enclose_changes(first, first.again(2)))
    assert [frame.message for frame in frames] == [first, evolve(first, round=2)]
    with pytest.raises(FrameError, match="round"):
        decoder.feed(envelope.enclose_changes(first, first.again(2**53 + 1)))
