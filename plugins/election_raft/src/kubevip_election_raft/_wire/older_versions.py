"""Writes frames in versions 1 and 2 of the protocol, for members of earlier releases and for greetings.

Their frames are a subset of those of the newest version, so one decoder reads all.
"""

from __future__ import annotations

from kubevip_election_raft._wire.codec import Envelope, Payload


class SecondEnvelope(Envelope):
    """Version 2, which does not pack lists."""

    version = 2
    _packs = False


class FirstEnvelope(SecondEnvelope):
    """Version 1, which also knows no changes."""

    version = 1

    def enclose_changes(self, before: Payload, message: Payload) -> bytes:
        """Return the bytes of a frame with the whole `message`."""
        return self.enclose(message)
