"""Asks at one address, usually the virtual IP, which raft cluster is there. For a machine that knows no member yet.

The machine sends a `Hello` that names no receiver. A member answers with a `Welcome`, whose *introduction* lists the
members. The answer also has the epoch.
"""

from __future__ import annotations

from anyio import move_on_after
from attrs import frozen

from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._tls.channel import ChannelError, WrongCaError
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.codec import LARGEST_FRAME_BYTES, Decoder, Frame, FrameError, Hello, Welcome
from kubevip_election_raft._wire.connection import Connection, read_first_frames
from kubevip_election_raft._wire.greeting import ANYBODY
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint, connect, new_connection

#: How long to wait for an answer. If no machine has the address, no answer comes at all.
ANSWER_SECONDS = 0.5


@frozen(kw_only=True)
class FoundCluster:
    """The cluster that holds the address: the member that answered, all members, and the epoch."""

    answered_by: str
    members: tuple[MemberRecord, ...]
    epoch: int = 0
    answered_at: Endpoint | None = None
    is_name_in_use: bool = False
    """Whether a running member has the name of the machine that asked."""


@frozen
class NoCluster:
    """No member of the cluster answered; `why` in a few words."""

    why: str
    has_other_keys: bool = False
    """A member of another cluster answered, and one side refused the other's keys."""
    is_other_cluster: bool = False
    """A member accepted the keys, but its cluster has another name."""
    is_silent: bool = False
    """Nothing accepted the connection."""


async def look_up(at: Endpoint, identity: Identity, keyring: Keyring) -> FoundCluster | NoCluster:
    """Return the cluster whose member answers at `at`; takes ANSWER_SECONDS at most.

    :param identity: this machine's identity. Both sides prove their names with their certificates.
    """
    why = "no answer"
    is_silent = True
    with move_on_after(ANSWER_SECONDS):
        try:
            with new_connection(identity.own) as plain:
                connection = Connection(plain, keyring.channel(is_server=False))
                await connect(plain, at)
                is_silent = False
                await connection.handshake()
                connection.write(identity.encode(Hello(to=ANYBODY, software=identity.software)))
                frames = await read_first_frames(connection, Decoder(LARGEST_FRAME_BYTES, versions=identity.versions))
                return _cluster_of(frames[0], connection.peer_names, identity, at) if frames else NoCluster("refused")
        except ConnectionRefusedError:
            why = "refused"
        except OSError as error:
            why = str(error.strerror or "no answer").lower()
        except (ChannelError, FrameError) as error:
            return NoCluster(str(error), has_other_keys=isinstance(error, WrongCaError))
    return NoCluster(why, is_silent=is_silent)


def _cluster_of(
    frame: Frame, proven: tuple[str, ...] | None, identity: Identity, at: Endpoint
) -> FoundCluster | NoCluster:
    """Return the cluster that a first frame describes."""
    answer = frame.message
    if frame.cluster != identity.cluster or not isinstance(answer, Welcome):
        return NoCluster("wrong cluster", is_other_cluster=True)
    if frame.sender.name not in (proven or ()):
        return NoCluster(f"its certificate is not for {frame.sender.name}")
    if answer.refusal:
        return NoCluster(answer.refusal)
    if answer.introduction is None or not answer.introduction.has_state:
        return NoCluster(f"{frame.sender.name} is there, and is not a member yet")
    seen = answer.introduction.last_seen
    return FoundCluster(
        answered_by=frame.sender.name,
        members=answer.introduction.members,
        epoch=frame.epoch,
        answered_at=at,
        is_name_in_use=frame.sender.name == identity.process.name or (seen is not None and seen.is_running),
    )
