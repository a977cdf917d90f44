"""Reads the group file, in which the agent `k8s-group` describes the cluster.

docs/explanation/raft.md lists its fields.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from pathlib import Path

from anyio import to_thread
from attrs import evolve, field, frozen

from kubevip import Host
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._consensus.resets import RecordedEpoch
from kubevip_election_raft._consensus.values.cluster_view import ApiLease, ClusterView, RecordedVoters
from kubevip_election_raft._serialization import ShapeError, parse

SUSPENDED = "this node has told the API server that it has stopped, and waits until it can take that back"


class AwaitedFileError(Awaited, ElectionError):
    """The program that keeps the file has not written it yet, or does not let this member run yet."""


@frozen(kw_only=True)
class GroupFile:
    """The content of `groupFile`. Earlier releases write only the fields up to `deleted`."""

    address: str
    ca_key: str
    join: tuple[str, ...] = ()
    first: bool = False
    zone: str = ""
    control_plane: bool = False
    deleted: tuple[str, ...] = ()
    out_of_service: tuple[str, ...] = ()
    draining: tuple[str, ...] = ()
    created: Mapping[str, str] = field(factory=dict[str, str])
    epoch: int = 0
    epoch_at_departure: int = 0  # replaces `epoch` in the file of a node that has left a pair
    promise_seconds: float = 0.0
    needs_record: bool = False
    voters: tuple[str, ...] = ()
    voters_index: int = 0
    former: tuple[str, ...] = ()
    suspended: bool = False
    needs_lease: bool = False
    partner: str = ""
    contact_seconds: float = 0.0
    # The agent passes the remaining fields only in memory.
    lease_until: float = 0.0  # on the clock of the event loop
    departure_revision: int = 0
    presumed_off: tuple[str, ...] = ()

    def view_for(self, epoch: int, clock_offset: float = 0.0) -> ClusterView:
        """Return the facts for a member of `epoch`. The voters of another epoch are no record for it.

        :param clock_offset: by how much the member's clock is ahead of the event loop's.
        """
        until = self.lease_until + clock_offset if self.lease_until else -math.inf
        lease = ApiLease(partner=self.partner, contact_seconds=self.contact_seconds, until=until)
        names = frozenset(self.voters if epoch == self.epoch else ())
        return ClusterView(
            deleted=frozenset((*self.deleted, *self.out_of_service)),
            draining=frozenset(self.draining),
            created=self.created,
            recorded=RecordedVoters(index=self.voters_index, names=names) if self.needs_record else None,
            lease=lease if self.needs_lease else None,
            expects_return=bool(self.former),
            presumed_off=frozenset(self.presumed_off),
            departure_revision=self.departure_revision,
        )

    @property
    def recorded(self) -> RecordedEpoch:
        """The epoch and its voters."""
        return RecordedEpoch(epoch=self.epoch, voters=self.voters, voters_index=self.voters_index)


async def find_content(path: Path, host: Host) -> GroupFile:
    """Return the content that the agent of this process has published, or else that of the file.

    :raises ElectionError: as `read_group_file`.
    """
    published = host.shared(str(path))
    saved = None if published.value else await to_thread.run_sync(read_group_file, path)
    return saved if saved is not None and not published.value else parse(GroupFile, published.value)


def read_group_file(path: Path) -> GroupFile:
    """Return the content of the file. May block.

    :raises AwaitedFileError: when the file is not there yet.
    :raises ElectionError: when it cannot be read.
    """
    try:
        content = parse(GroupFile, json.loads(path.read_text()))
    except FileNotFoundError:
        raise AwaitedFileError(
            f"{path}: does not exist yet; the agent `k8s-group` writes it when it reaches the API"
        ) from None
    except OSError as error:
        raise ElectionError(f"{path}: {error.strerror}") from error
    except (ShapeError, ValueError) as error:
        raise ElectionError(f"{path}: {error}") from None
    return evolve(content, epoch=content.epoch or content.epoch_at_departure)
