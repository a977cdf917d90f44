"""Reads the group file, in which the agent `k8s-group` describes the cluster.

docs/explanation/raft.md lists its fields.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from attrs import field, frozen

from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._consensus.resets import RecordedEpoch
from kubevip_election_raft._consensus.values.cluster_view import ClusterView, RecordedVoters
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
    promise_seconds: float = 0.0
    needs_record: bool = False
    voters: tuple[str, ...] = ()
    voters_index: int = 0
    suspended: bool = False
    incarnation: int = 0

    def view_for(self, epoch: int) -> ClusterView:
        """Return the facts for a member of `epoch`. The voters of another epoch are no record for it."""
        names = frozenset(self.voters if epoch == self.epoch else ())
        return ClusterView(
            deleted=frozenset((*self.deleted, *self.out_of_service)),
            draining=frozenset(self.draining),
            created=self.created,
            recorded=RecordedVoters(index=self.voters_index, names=names) if self.needs_record else None,
        )

    @property
    def recorded(self) -> RecordedEpoch:
        """The epoch and its voters."""
        return RecordedEpoch(epoch=self.epoch, voters=self.voters, voters_index=self.voters_index)


def read_group_file(path: Path) -> GroupFile:
    """Return the content of the file. May block.

    :raises AwaitedFileError: when the file is not there yet.
    :raises ElectionError: when it cannot be read.
    """
    try:
        return parse(GroupFile, json.loads(path.read_text()))
    except FileNotFoundError:
        raise AwaitedFileError(
            f"{path}: not there yet; the agent `k8s-group` writes it when it reaches the API"
        ) from None
    except OSError as error:
        raise ElectionError(f"{path}: {error.strerror}") from error
    except (ShapeError, ValueError) as error:
        raise ElectionError(f"{path}: {error}") from None
