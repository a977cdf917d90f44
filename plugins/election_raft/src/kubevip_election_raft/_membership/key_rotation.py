"""Migrates a cluster to the certificates of a new shared key, such as a new key of the Kubernetes CA.

Machines get the new key one at a time, perhaps days apart. A member that has the new key keeps using its previous
certificate, so the cluster keeps all its votes. It also probes the other members with the new certificate. When all of
them accept it, the member restarts with the new certificate and the same state, and deletes the previous one. The other
members notice that, and follow within a second.

A new key can also mean a new cluster. A member recognizes this when a cluster with other members accepts the new
certificate. The `first` machine also assumes it when no member of its previous cluster answers.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from anyio import create_task_group, move_on_after, sleep, to_thread
from attrs import evolve, frozen

from kubevip import Host, __version__
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus.resets import Reason, Reset
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._disk.reset import reset_state
from kubevip_election_raft._disk.storage import Storage, StorageError, owner_of
from kubevip_election_raft._machine.peer_tracker import endpoint_of
from kubevip_election_raft._membership.lookup import FoundCluster, NoCluster, look_up
from kubevip_election_raft._membership.own_keys import AnotherKeyError, OwnKeys, cluster_of
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._tls.keys import PREVIOUS, KeysError, load_keys
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint

logger = logging.getLogger("kubevip.raft")

#: The pause between two probes. It limits how long members use different certificates at the end of a rotation.
ASK_SECONDS = 1.0

#: The first machine gives its previous cluster up when no member has answered for this long.
GIVE_UP_SECONDS = 5.0

#: A marker file next to the previous certificates. It means that the state now belongs to the new key's cluster.
CARRY_OVER = "carry-over"


@frozen(kw_only=True)
class Survey:
    """The answers of the other members to a request with the new keys."""

    lacking: tuple[str, ...] = ()
    """The members that refused the new keys, or did not answer."""
    is_anybody_there: bool = False
    """A member of the previous cluster answered, with or without the new key."""
    has_moved: bool = False
    """The same cluster has the new keys already."""
    is_replaced: bool = False
    """Another cluster has the new keys."""


def summarize(members: Sequence[MemberRecord], answers: Sequence[tuple[str, FoundCluster | NoCluster]]) -> Survey:
    """Return the meaning of the answers. Each has the name of the member that was asked, or "" for the virtual IP."""
    known = {(record.name, record.disk_id) for record in members}
    groups = [answer for _, answer in answers if isinstance(answer, FoundCluster)]
    has_moved = any((record.name, record.disk_id) in known for group in groups for record in group.members)
    refusals = [(name, answer) for name, answer in answers if isinstance(answer, NoCluster)]
    return Survey(
        lacking=tuple(sorted(name for name, answer in refusals if name and not answer.is_other_cluster)),
        is_anybody_there=any(answer.is_other_cluster or answer.has_other_keys for _, answer in refusals),
        has_moved=has_moved,
        is_replaced=bool(groups) and not has_moved,
    )


class KeyRotation:
    """A member that has a new certificate, but uses the `previous` one until all members have new certificates."""

    def __init__(self, config: RaftConfig, name: str, new: OwnKeys, directory: Path) -> None:
        """Load the new and the previous certificates, and let both trust both CAs. May block.

        :raises KeysError: when one of them cannot be used.
        """
        assert config.join is not None
        self._directory = directory / PREVIOUS
        self._join_endpoint = Endpoint(address=config.join, port=config.port)
        self._name = name
        self._new_cluster = new.cluster
        asking = load_keys(directory, name, also_trusted=load_keys(self._directory, name).trusted)
        self._asking = Keyring(name, asking)
        keyring = Keyring(name, load_keys(self._directory, name, also_trusted=asking.trusted))
        self.previous = evolve(new, keyring=keyring, cluster=cluster_of(config, self._directory))
        self.warnings: tuple[str, ...] = ()

    async def survey(self, own: Endpoint, members: Sequence[MemberRecord]) -> Survey:
        """Ask every other member, and the holder of the virtual IP, with the new keys."""
        process = Process(name=self._name, incarnation=0)
        identity = Identity(process=process, cluster=self._new_cluster, own=own, software=__version__)
        endpoints = {it.name: endpoint_of(it) for it in members if it.name != self._name and it.address}
        answers: list[tuple[str, FoundCluster | NoCluster]] = []

        async def ask(name: str, at: Endpoint) -> None:
            answers.append((name, await look_up(at, identity, self._asking)))

        async with create_task_group() as tg:
            for name, at in (endpoints | {"": self._join_endpoint}).items():
                tg.start_soon(ask, name, at)
        return summarize(members, answers)

    async def watch(self, own: Endpoint, members: Callable[[], Sequence[MemberRecord]]) -> None:
        """Probe until the previous certificate is no longer needed, and then stop this member so that it restarts.

        :raises AnotherKeyError: always, at that time.
        """
        while not await self.decide(survey := await self.survey(own, members())):
            warning = (
                f"this node has a new key, and uses the previous one until {', '.join(survey.lacking)} has it, too: "
                "restart kubevip there with the new key, or run `kubevip raft remove` for a node that is gone"
            )
            if self.warnings != (warning,):
                self.warnings = (warning,)
                logger.warning("%s", warning)
            await sleep(ASK_SECONDS)
        raise AnotherKeyError("the other members have the new key, too: this member restarts with it")

    async def decide(self, survey: Survey) -> bool:
        """Return whether the survey ends the rotation. If so, record on disk whether the raft state is kept."""
        if survey.is_replaced:
            await to_thread.run_sync(shutil.rmtree, self._directory)
        elif survey.has_moved or not survey.lacking:
            await to_thread.run_sync((self._directory / CARRY_OVER).touch)
        else:
            return False
        return True


async def find_rotation(config: RaftConfig, host: Host, keys: OwnKeys) -> KeyRotation | None:
    """Return the rotation in progress, or None if the member can use `keys`. The state is not locked yet.

    :raises ElectionError: when the state cannot be carried over.
    """
    if keys.directory is None or not await to_thread.run_sync((keys.directory / PREVIOUS).exists):
        return None
    rotation, members = await to_thread.run_sync(_resume, config, host, keys, keys.directory)
    own = next((endpoint_of(it) for it in members if it.name == host.node_name), None)
    if rotation is not None and own is not None:
        with move_on_after(GIVE_UP_SECONDS):
            while not await rotation.decide(survey := await rotation.survey(own, members)):
                if survey.is_anybody_there or not config.first:
                    return rotation
                await sleep(ASK_SECONDS)
    await to_thread.run_sync(_finish, host, keys, keys.directory / PREVIOUS)
    return None


def _resume(
    config: RaftConfig, host: Host, keys: OwnKeys, directory: Path
) -> tuple[KeyRotation | None, tuple[MemberRecord, ...]]:
    """Return the rotation and the members of the previous cluster, if the previous keys are still of use. May block."""
    if config.join is None or (directory / PREVIOUS / CARRY_OVER).exists():
        return None, ()
    try:
        rotation = KeyRotation(config, host.node_name, keys, directory)
        storage = Storage(host.state_dir / "raft", cluster=rotation.previous.cluster, member=host.node_name)
        saved = storage.load(read_only=True)
    except KeysError, StorageError:  # certificates for another name, or state of another cluster
        return None, ()
    state = saved.snapshot.state.after(saved.entries)
    return rotation, (*state.members, *state.guests)


def _finish(host: Host, keys: OwnKeys, previous: Path) -> None:
    """Move the state to the new key's cluster if CARRY_OVER says so, and delete the previous keys. May block."""
    directory = host.state_dir / "raft"
    if (previous / CARRY_OVER).exists() and owner_of(directory)[0] != keys.cluster:
        storage = Storage(directory, cluster=keys.cluster, member=host.node_name)
        with storage.locked():
            reset_state(storage, Reset(Reason.NEW_KEY))
    shutil.rmtree(previous, ignore_errors=True)
