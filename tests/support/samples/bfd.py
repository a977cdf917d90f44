"""A BFD session, and sample packets of its router."""

from random import Random

from kubevip_announce_bgp._protocol.bfd import BfdSession, BfdSettings

SETTINGS = BfdSettings(send_microseconds=100_000, receive_microseconds=100_000, multiplier=3)
ROUTER = 77


def make_session(settings=SETTINGS, seed=1):
    return BfdSession(settings, Random(seed))


def from_router(bfd, session, state, **fields):
    yours = bfd(session._packet(0)).my_discriminator
    usual = {"flags": 0, "detect_mult": 3, "my_discriminator": ROUTER, "your_discriminator": yours}
    return bytes(bfd(sta=state, **{**usual, "min_tx_interval": 100_000, "min_rx_interval": 100_000, **fields}))
