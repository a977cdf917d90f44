"""The identity of a raft member, which it writes into the frames (encoded messages) that it sends.

An *envelope* encodes frames in one version of the protocol.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property

from attrs import frozen

from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._wire.codec import VERSIONS, Envelope, GreetingEnvelope, Payload
from kubevip_election_raft._wire.tcp.sockets import Endpoint


@frozen(kw_only=True)
class Identity:
    """The name, cluster, epoch and address of a member, and the protocol versions that it supports."""

    process: Process
    cluster: str
    own: Endpoint
    software: str
    epoch: int = 0
    versions: tuple[int, ...] = VERSIONS

    def encode(self, message: Payload, version: int | None = None, before: Payload | None = None) -> bytes:
        """Return the bytes of a frame of this member.

        :param version: None means the oldest version, which is used for the first exchange on a connection.
        :param before: the last message of its kind that was written into the same connection.
        """
        envelope = self._envelopes[version or self.versions[0]]
        return envelope.enclose(message) if before is None else envelope.enclose_changes(before, message)

    def common_version(self, newest: int) -> int:
        """Return the newest protocol version that both this member and a peer with version `newest` support."""
        return max([version for version in self.versions if version <= newest], default=self.versions[0])

    @cached_property
    def _envelopes(self) -> Mapping[int, Envelope]:
        kinds = (GreetingEnvelope, Envelope)
        return {it.version: it(cluster=self.cluster, sender=self.process, epoch=self.epoch) for it in kinds}
