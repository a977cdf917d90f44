"""A series of BFD packets for one session. Each has two bytes before it: its length, and the time since the last."""

from scapy.contrib.bfd import BFD
from tests.fuzz.cases import Case, make_seed
from tests.support.samples.bfd import SETTINGS, from_router, make_session

from kubevip_announce_bgp._protocol import bfd
from kubevip_announce_bgp._protocol.bfd import State

PARSERS = (bfd,)
# Each session of `make_session` has the same discriminator, so the seeds know it, as a router would.
WORDS = [from_router(BFD, make_session(), state) for state in State]
WORDS.append(WORDS[0][8:12])
SEEDS = [make_seed(b"\x18\1%b\x18\1%b" % (first, second)) for first in WORDS[:4] for second in WORDS[:4]]


def check(case: Case) -> None:
    settings = SETTINGS._replace(is_passive=case.has(0), is_multihop=case.has(1), multiplier=1 if case.has(2) else 3)
    session = make_session(settings)
    data = case.data[:4096]
    now = 0.0
    while len(data) >= 2:
        packet = data[2 : 2 + data[0]]
        now += data[1] / 100
        data = data[2 + data[0] :]
        session.receive(packet, 254 if case.has(3) else 255, now)
        assert len(session.step(now)) <= 2
        assert session.next_at > now, "the worker would never sleep"
        if case.has(4):
            session.change(settings._replace(send_microseconds=50_000))
    session.shut_down(now)
    session.step(now)
    assert session.next_at >= now
