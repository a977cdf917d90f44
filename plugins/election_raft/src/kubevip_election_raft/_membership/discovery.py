"""Where a machine finds its group: as its configuration says, or as a program does that knows the cluster."""

from __future__ import annotations

import json
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from anyio import current_time, sleep, to_thread
from attrs import frozen

from kubevip import IPAddress
from kubevip.errors import Awaited, ElectionError
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._serialization import ShapeError, parse
from kubevip_election_raft._wire.tcp.sockets import Endpoint

#: A program that starts at the same time has so long to write the file before an error is raised; and how often to
#: look.
FILE_SECONDS, POLL_SECONDS = 10.0, 0.1


class AwaitedFileError(Awaited, ElectionError):
    """The program that keeps the file has not written it yet."""


@frozen(kw_only=True)
class Discovery:
    """How a machine finds its group: members are asked `at` these addresses.

    `is_first`: it founds the group if no member answers. `address` is its own, None: the one beside those. `ca_key` is
    that of the configuration. By `zone` and `is_control_plane` the group decides who votes.
    """

    at: tuple[IPAddress, ...]
    is_first: bool = False
    address: IPAddress | None = None
    ca_key: Path | None = None
    zone: str = ""
    is_control_plane: bool = False

    def endpoints(self, port: int) -> list[Endpoint]:
        """Return where members are asked that listen on `port`."""
        return [Endpoint(address=address, port=port) for address in self.at]


@frozen(kw_only=True)
class _GroupFile:
    """The content of `groupFile`, in JSON: the same, with addresses and the path as text."""

    join: tuple[str, ...] = ()
    first: bool = False
    address: str
    ca_key: str
    zone: str = ""
    control_plane: bool = False


@frozen(kw_only=True)
class _Deletions:
    """The part of `groupFile` that a running member follows."""

    deleted: tuple[str, ...] = ()


def read_deleted(file: Path) -> frozenset[str]:
    """Return the machines that a `groupFile` calls deleted; an unreadable file names none. May block."""
    try:
        return frozenset(parse(_Deletions, json.loads(file.read_text())).deleted)
    except (OSError, ShapeError, ValueError):
        return frozenset()


async def await_discovery(config: RaftConfig) -> Discovery | None:
    """Return how to find the group; a file that is not there yet is awaited for some time.

    :raises AwaitedFileError: when the file does not come.
    :raises ElectionError: as `discovery_of`.
    """
    end = current_time() + FILE_SECONDS
    while True:
        try:
            return await to_thread.run_sync(discovery_of, config)
        except AwaitedFileError:
            if current_time() >= end:
                raise
        await sleep(POLL_SECONDS)


def discovery_of(config: RaftConfig) -> Discovery | None:
    """Return how to find the group; None where the configuration lists its members. May block.

    :raises AwaitedFileError: when the file is not there yet.
    :raises ElectionError: when it cannot be read.
    """
    if config.join is not None:
        return Discovery(at=(config.join,), is_first=config.first, address=config.address, ca_key=config.ca_key)
    if config.group_file is None:
        return None
    try:
        data: Any = json.loads(config.group_file.read_text())  # of another program
        found = parse(_GroupFile, data)
        return Discovery(
            at=tuple(ip_address(text) for text in found.join),
            is_first=found.first,
            address=ip_address(found.address),
            ca_key=Path(found.ca_key),
            zone=found.zone,
            is_control_plane=found.control_plane,
        )
    except FileNotFoundError:
        raise AwaitedFileError(
            f"{config.group_file}: not there yet; the agent `k8s-group` writes it when it reaches the API"
        ) from None
    except OSError as error:
        raise ElectionError(f"{config.group_file}: {error.strerror}") from error
    except (ShapeError, ValueError) as error:
        raise ElectionError(f"{config.group_file}: {error}") from None
