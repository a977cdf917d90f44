"""A group at rest: repeated frames, and renewals in step with the heartbeat."""

from __future__ import annotations

import pytest
from attrs import evolve
from tests.plugins.election_raft.non_voters import lead
from tests.simulators.raft.group import Group

from kubevip_election_raft._consensus import node
from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.messages import AppendResponse
from kubevip_election_raft._wire.codec import Decoder, Envelope, FrameError


def test_decoder_checks_the_round_of_a_repeated_message():
    envelope = Envelope(cluster="c", sender=Process(name="n1", incarnation=1))
    decoder = Decoder()
    first = AppendResponse(term=3, round=1, matched=7)
    frames = decoder.feed(envelope.enclose(first) + envelope.enclose_changes(first, evolve(first, round=2)))
    assert [frame.message for frame in frames] == [first, evolve(first, round=2)]
    beyond = b'{"k":"AppendResponse","r":%d}' % (2**53 + 1)
    with pytest.raises(FrameError, match="round"):
        decoder.feed(len(beyond).to_bytes(4, "big") + beyond)


@pytest.mark.parametrize(("holder", "interval"), [("n2", 0.05), ("g0", 0.115)])
def test_holder_takes_over_at_once_and_renews_in_step(holder, interval):
    group = lead(*[f"g{number}" for number in range(23)])
    group.advance(1.017)
    group["n1"].move("g", holder, group.now)
    group.do("n1", node.Node.tick)
    group.stabilize()
    assert group.holders == [holder]
    group["n1"].raft.leader.beat_at += 0.013
    group.advance(1.5)
    said = []
    group._told = lambda name, line: said.append((name, line, round(group.now, 6)))
    group.advance(2.3)
    asked = [at for name, line, at in said if name == holder and line.startswith("-> n1: PromiseRequest")]
    assert len(asked) == pytest.approx(2.3 / interval, abs=1)
    assert {*asked} <= {at for name, line, at in said if line.startswith("-> n3: AppendEntries")}


def test_followers_ask_with_their_answer_to_the_heartbeat():
    group = Group(groups=("a", "b", "c"))
    said = []
    group.advance(1.0)
    group["n1"].raft.leader.beat_at += 0.013
    group.advance(0.2)
    group._told = lambda name, line: said.append((line, group.now))
    group.advance(1.0)
    assert len({at for _, at in said}) == 20
    assert sum("PromiseRequest" in line for line, _ in said) == 20 * 3 * 2
