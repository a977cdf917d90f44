"""Sample values for raft's notes, and for the keeper's goodbye."""

from __future__ import annotations

import os

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._wire.goodbye import SECRET_BYTES

SECRET = bytes(range(SECRET_BYTES))
ONE = Process(name="n1", incarnation=1)


def records(count):
    return frozenset(os.urandom(12 + 24 * (number % 2)) for number in range(count))
