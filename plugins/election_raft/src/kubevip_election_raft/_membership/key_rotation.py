"""Carries a group over to the keys of a new shared key, such as a new key of a Kubernetes cluster's CA.

Machines get the new key one at a time, perhaps days apart. A member that has it goes on with its previous keys, so the
group keeps all its votes. It also asks the others with the new keys. When all of them accept those, it restarts with
them and with the same state, and deletes the previous keys. The others see that, and follow within a second.

A new key may also mean a new cluster. The member knows that by a group with the new keys and other members. The first
machine knows it, too, when no member of its previous group answers.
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
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._disk.storage import Storage, StorageError, owner_of
from kubevip_election_raft._membership.lookup import FoundGroup, NoGroup, look_up
from kubevip_election_raft._membership.own_keys import AnotherKeyError, OwnKeys, cluster_of
from kubevip_election_raft._membership.start_state import endpoint_of
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._tls.keys import PREVIOUS, KeysError, load_keys
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint

logger = logging.getLogger("kubevip.raft")

#: The pause between two rounds of requests; it bounds how long members have different keys at the end.
ASK_SECONDS = 1.0

#: The first machine gives its previous group up when no member has answered for so long.
GIVE_UP_SECONDS = 5.0

#: A file beside the previous keys: the state belongs to the group of the new keys from now on.
CARRY_OVER = "carry-over"


@frozen(kw_only=True)
class Survey:
    """The answers of the other members to a request with the new keys."""

    lacking: tuple[str, ...] = ()
    """The members that refused the new keys, or did not answer."""
    is_anybody_there: bool = False
    """A member of the previous group answered, with or without the new key."""
    has_moved: bool = False
    """The same group has the new keys already."""
    is_replaced: bool = False
    """Another group has the new keys."""


def summarize(members: Sequence[MemberRecord], answers: Sequence[tuple[str, FoundGroup | NoGroup]]) -> Survey:
    """Return the meaning of the answers. Each has the name of the member that was asked, or "" for the virtual IP."""
    known = {(record.name, record.disk_id) for record in members}
    groups = [answer for _, answer in answers if isinstance(answer, FoundGroup)]
    has_moved = any((record.name, record.disk_id) in known for group in groups for record in group.members)
    refusals = [(name, answer) for name, answer in answers if isinstance(answer, NoGroup)]
    return Survey(
        lacking=tuple(sorted(name for name, answer in refusals if name and not answer.is_other_cluster)),
        is_anybody_there=any(answer.is_other_cluster or answer.has_other_keys for _, answer in refusals),
        has_moved=has_moved,
        is_replaced=bool(groups) and not has_moved,
    )


class KeyRotation:
    """A member that has new keys, and speaks with its `previous` ones until all members have new ones."""

    def __init__(self, config: RaftConfig, name: str, new: OwnKeys, folder: Path) -> None:
        """Read both sets of keys; each trusts the other's CA, too. May block.

        :raises KeysError: when one of them cannot be used.
        """
        assert config.join is not None
        self._folder, self._join_endpoint = folder / PREVIOUS, Endpoint(address=config.join, port=config.port)
        self._name, self._new_cluster = name, new.cluster
        asking = load_keys(folder, name, also_trusted=load_keys(self._folder, name).trusted)
        self._asking = Keyring(name, asking)
        keyring = Keyring(name, load_keys(self._folder, name, also_trusted=asking.trusted))
        self.previous = evolve(new, keyring=keyring, cluster=cluster_of(config, self._folder))
        self.warnings: tuple[str, ...] = ()

    async def survey(self, own: Endpoint, members: Sequence[MemberRecord]) -> Survey:
        """Ask every other member, and the holder of the virtual IP, with the new keys."""
        process = Process(name=self._name, incarnation=0)
        identity = Identity(process=process, cluster=self._new_cluster, own=own, software=__version__)
        places = {it.name: endpoint_of(it) for it in members if it.name != self._name and it.address}
        answers: list[tuple[str, FoundGroup | NoGroup]] = []

        async def ask(name: str, at: Endpoint) -> None:
            answers.append((name, await look_up(at, identity, self._asking)))

        async with create_task_group() as tg:
            for name, at in (places | {"": self._join_endpoint}).items():
                tg.start_soon(ask, name, at)
        return summarize(members, answers)

    async def watch(self, own: Endpoint, members: Callable[[], Sequence[MemberRecord]]) -> None:
        """Ask until the previous keys are needed no more, then end this member's run with them.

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
        """Write down whether the state is carried over, if the survey settles that; return whether it does."""
        if survey.is_replaced:
            await to_thread.run_sync(shutil.rmtree, self._folder)
        elif survey.has_moved or not survey.lacking:
            await to_thread.run_sync((self._folder / CARRY_OVER).touch)
        else:
            return False
        return True


async def find_rotation(config: RaftConfig, host: Host, keys: OwnKeys) -> KeyRotation | None:
    """Return the rotation that this member is in; None when it takes part with `keys`. It has not locked its state yet.

    :raises ElectionError: when the state cannot be carried over.
    """
    if keys.folder is None or not await to_thread.run_sync((keys.folder / PREVIOUS).exists):
        return None
    rotation, members = await to_thread.run_sync(_resume, config, host, keys, keys.folder)
    own = next((endpoint_of(it) for it in members if it.name == host.node_name), None)
    if rotation is not None and own is not None:
        with move_on_after(GIVE_UP_SECONDS):
            while not await rotation.decide(survey := await rotation.survey(own, members)):
                if survey.is_anybody_there or not config.first:
                    return rotation
                await sleep(ASK_SECONDS)
    await to_thread.run_sync(_finish, host, keys, keys.folder / PREVIOUS)
    return None


def _resume(
    config: RaftConfig, host: Host, keys: OwnKeys, folder: Path
) -> tuple[KeyRotation | None, tuple[MemberRecord, ...]]:
    """Return the rotation and the members of the previous group, if the previous keys are still of use. May block."""
    if config.join is None or (folder / PREVIOUS / CARRY_OVER).exists():
        return None, ()
    try:
        rotation = KeyRotation(config, host.node_name, keys, folder)
        storage = Storage(host.state_dir / "raft", cluster=rotation.previous.cluster, member=host.node_name)
        saved = storage.load(only_looks=True)
    except (KeysError, StorageError):  # they are of another name, or the state is of another group
        return None, ()
    state = saved.snapshot.state.after(saved.entries)
    return rotation, (*state.members, *state.guests)


def _finish(host: Host, keys: OwnKeys, previous: Path) -> None:
    """Give the state the name of the new keys if that was decided, and delete the previous keys. May block."""
    folder = host.state_dir / "raft"
    if (previous / CARRY_OVER).exists() and (cluster := owner_of(folder)[0]) != keys.cluster:
        storage = Storage(folder, cluster=keys.cluster, member=host.node_name)
        with storage.locked():
            saved = Storage(folder, cluster=cluster, member=host.node_name).load(only_looks=True)
            storage.replace(saved, "state.old")
        logger.info("the group goes on with the new key")
    shutil.rmtree(previous, ignore_errors=True)
