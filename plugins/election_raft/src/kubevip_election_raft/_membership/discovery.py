"""Determines where a machine looks for its raft cluster, if its configuration lists no members.

The addresses come from the key `join`, or from the *group file*. In Kubernetes, the agent `k8s-group` writes that file
from the API server's data. The file also names the epoch.
"""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path

from anyio import current_time, sleep, to_thread
from attrs import frozen

from kubevip import Host, IPAddress
from kubevip.errors import ElectionError
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._group_file.content import SUSPENDED, AwaitedFileError, GroupFile, read_group_file
from kubevip_election_raft._wire.tcp.sockets import Endpoint

#: How long to wait for the group file before raising an error, and the polling interval.
FILE_SECONDS = 10.0
POLL_SECONDS = 0.1

#: A member that starts waits this long for news from the API server. Then it continues with what it knows.
REFRESH_SECONDS = 3.0

ROLES = ("first", "member", "witness")


@frozen(kw_only=True)
class Discovery:
    """How a machine finds its cluster: it asks for members `at` these addresses.

    If `is_first` is set, the machine bootstraps the cluster when no member answers. `address` is its own address; None
    selects its address in the same subnet. `ca_key` is as in the configuration. The cluster uses `zone` and
    `is_control_plane` to choose its voters.
    """

    at: tuple[IPAddress, ...]
    is_first: bool = False
    is_witness: bool = False
    address: IPAddress | None = None
    ca_key: Path | None = None
    zone: str = ""
    is_control_plane: bool = False
    group_file: GroupFile | None = None
    """In a Kubernetes cluster, the file that all this was read from."""

    def endpoints(self, port: int) -> list[Endpoint]:
        """Return the endpoints at which to ask for members, which listen on `port`."""
        return [Endpoint(address=address, port=port) for address in self.at]


async def await_discovery(config: RaftConfig, host: Host) -> Discovery | None:
    """Return how to find the cluster. Wait up to FILE_SECONDS for a group file that does not exist yet.

    :raises AwaitedFileError: when the file does not come.
    :raises ElectionError: as `discovery_of`.
    """
    began = current_time()
    while True:
        is_published = bool(host.shared(str(config.group_file)).value)  # the agent saves the file first
        try:
            discovery = await to_thread.run_sync(discovery_of, config)
        except AwaitedFileError:
            if current_time() >= began + FILE_SECONDS:
                raise
        else:
            if (
                not _is_outdated(discovery, host, is_published=is_published)
                or current_time() >= began + REFRESH_SECONDS
            ):
                return discovery
        await sleep(POLL_SECONDS)


def _is_outdated(discovery: Discovery | None, host: Host, *, is_published: bool) -> bool:
    """Return whether an earlier process has written the group file, so that an epoch may have started since."""
    content = discovery.group_file if discovery is not None else None
    if content is None or host.handed_over is not None:
        return False
    return content.needs_record and not is_published


def discovery_of(config: RaftConfig) -> Discovery | None:
    """Return how to find the cluster; None where the configuration lists its members. May block.

    :raises AwaitedFileError: when the file is not there yet.
    :raises ElectionError: when it cannot be read.
    """
    if config.join is not None:
        role = read_role(config)
        return Discovery(
            at=(config.join,),
            is_first=role == "first",
            is_witness=role == "witness",
            address=config.address,
            ca_key=config.ca_key,
        )
    if config.group_file is None:
        return None
    content = read_group_file(config.group_file)
    if content.suspended:
        raise AwaitedFileError(SUSPENDED)
    return discovery_in(content, config.group_file)


def read_role(config: RaftConfig) -> str:
    """Return this machine's role, one of `ROLES`. May block.

    :raises ElectionError: when `roleFile` cannot be read, or has another word.
    """
    if config.first:
        return "first"
    if config.role_file is None:
        return "member"
    try:
        role = config.role_file.read_text(errors="replace").strip()
    except FileNotFoundError:
        return "member"
    except OSError as error:
        raise ElectionError(f"{config.role_file}: {error.strerror}") from error
    if role == "new":  # the observer `cluster` replaces this word after the bootstrap
        return "first"
    if role not in ROLES:
        raise ElectionError(f"{config.role_file}: expected one of {', '.join(ROLES)}, got {role[:40]!r}")
    return role


def discovery_in(content: GroupFile, path: Path) -> Discovery:
    """Return how to find the cluster by the group file that was read from `path`.

    :raises ElectionError: when an address in it is wrong.
    """
    try:
        return Discovery(
            at=tuple(ip_address(text) for text in content.join),
            is_first=content.first,
            address=ip_address(content.address),
            ca_key=Path(content.ca_key),
            zone=content.zone,
            is_control_plane=content.control_plane,
            group_file=content,
        )
    except ValueError as error:
        raise ElectionError(f"{path}: {error}") from None
