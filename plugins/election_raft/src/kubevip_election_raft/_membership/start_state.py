"""Determines what a raft member starts from: its identity, its saved state, and its first peers.

`open_instance` calls `begin` before it creates the member. The identity is the node name, the *disk id* (a random
number in the state file), and the incarnation. The first peers come from the configuration. If it lists none, they come
from the saved state, or else from a search on the network.

In Kubernetes, the *group file* tells the member the current epoch. Saved state of an earlier epoch is moved aside.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

from anyio import to_thread
from attrs import evolve, frozen

from kubevip import Host, __version__
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus.resets import Evidence, OwnState, find_reset
from kubevip_election_raft._consensus.values.entries import (
    OPENINGS_PER_PROCESS,
    HardState,
    MemberRecord,
    Process,
    Saved,
)
from kubevip_election_raft._consensus.values.epoch import draw_next_epoch, members_of
from kubevip_election_raft._consensus.values.ready import Ready
from kubevip_election_raft._disk.reset import reset_state
from kubevip_election_raft._disk.storage import Storage
from kubevip_election_raft._machine.peer_tracker import endpoint_of
from kubevip_election_raft._membership.discovery import Discovery
from kubevip_election_raft._membership.hints import Hints
from kubevip_election_raft._membership.own_address import read_own_address
from kubevip_election_raft._membership.own_keys import OwnKeys, RefusedError
from kubevip_election_raft._membership.search import search_cluster
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import NoAddressError

#: The size of the number that a member draws when its state file is made; large enough that no two are alike.
DISK_ID_BITS = 48

_RESTORE = (
    ". If all machines were restored from backups, run `kubevip init --restore` on one of them that is not a witness"
    ". If the cluster runs, run `kubevip join` here with the address of a member"
)

#: By state directory, the number of the next opening (start) of a member in this process. Each opening gets its own
#: incarnation, because peers would otherwise compare its sequence numbers with those of the previous opening.
_openings: dict[Path, int] = {}


@frozen(kw_only=True)
class StartState:
    """A member's state before it starts. It accepts the `listed` members as peers until its log names the members."""

    identity: Identity
    own: MemberRecord
    saved: Saved
    listed: tuple[MemberRecord, ...]


def own_member(config: RaftConfig, name: str) -> MemberRecord | None:
    """Return this machine's record from the configuration; None if the configuration lists no members.

    :raises RefusedError: when the configuration lists members, but not this machine.
    """
    if not config.members:
        return None
    own = next((record for record in config.records if record.name == name), None)
    if own is None:
        names = ", ".join(member.name for member in config.members)
        raise RefusedError(f"node {name!r} is not a member ({names}): name it with --node")
    return own


async def begin(
    config: RaftConfig,
    host: Host,
    discovery: Discovery | None,
    keys: OwnKeys,
    storage: Storage,
    *,
    rng: Random,
    clock: Callable[[], float],
    before: Process | None = None,
) -> StartState:
    """Read the state of this machine, which has locked its `storage`, and find its cluster.

    :param before: after an upgrade without downtime, this member's identity in the previous version of kubevip. The
        member keeps that incarnation, so its peers see no restart.
    :raises NoAddressError: when it has no address for others yet.
    :raises NoClusterError: when its cluster is to be found, and nobody answers yet.
    :raises ElectionError: when its state cannot be used.
    """
    group_file = discovery.group_file if discovery is not None else None
    # The names differ if the certificates are derived from a shared key, because the cluster's name then includes the
    # derived CA. A state file of another cluster or node name is then moved to `state.old`. If the names are equal, an
    # operator has chosen the name, and also decides what happens to such a file.
    is_of_other_owner = keys.cluster != config.cluster and await to_thread.run_sync(storage.is_of_other_owner)
    saved = Saved() if is_of_other_owner else await to_thread.run_sync(storage.open)
    evidence = Evidence(is_of_other_owner=is_of_other_owner, recorded=group_file.recorded if group_file else None)
    reset = find_reset(OwnState.of_saved(host.node_name, saved), evidence)
    if reset is not None:
        await to_thread.run_sync(reset_state, storage, reset)
        saved = await to_thread.run_sync(storage.open)
    disk_id = saved.hard_state.disk_id or rng.getrandbits(DISK_ID_BITS) or 1
    if not saved.hard_state.disk_id:  # save a new disk id before any peer learns it
        saved = await _save(storage, saved, evolve(saved.hard_state, disk_id=disk_id))
    own = own_member(config, host.node_name) if discovery is None else _find_own_record(config, host, discovery, saved)
    assert own is not None  # `open_instance` has checked that
    identity = Identity(
        process=Process(name=own.name, incarnation=_next_incarnation(host, before, rng), disk_id=disk_id),
        cluster=keys.cluster,
        own=endpoint_of(own),
        software=__version__,
        epoch=saved.hard_state.epoch,
    )
    if discovery is None:
        return StartState(identity=identity, own=own, saved=saved, listed=config.records)
    hints = Hints(config, host, discovery)
    is_restore = hints.take_restore_order()
    known = members_of(saved)
    if known:
        others = tuple(record for record in known if record.name != own.name)
        return StartState(identity=identity, own=own, saved=saved, listed=(*others, own))
    is_first = is_restore or discovery.is_first
    found = await search_cluster(
        hints.list_endpoints,
        identity,
        keys.keyring,
        own,
        is_first=is_first and (group_file is None or group_file.epoch == identity.epoch),
        clock=clock,
        group_file=group_file,
        needs_silence=config.is_from_init and discovery.is_first and not is_restore,
        remedy=_RESTORE if config.is_from_init else "",
    )
    is_restore |= hints.take_restore_order()  # the first machine may have been searching already
    if is_restore and not found.answered_by:  # a survivor's log has nothing in common with the new one
        found = evolve(found, epoch=draw_next_epoch(identity.epoch, rng))
    if found.epoch != identity.epoch:
        saved = await _save(storage, saved, evolve(saved.hard_state, epoch=found.epoch))
    return StartState(identity=evolve(identity, epoch=found.epoch), own=own, saved=saved, listed=found.members)


def find_saved_address(saved: Saved, name: str) -> str:
    """Return the address that the saved log has for a member; "" if it has none."""
    state = saved.snapshot.state.after(saved.entries)
    return next((it.address for it in (*state.members, *state.guests) if it.name == name), "")


def _find_own_record(config: RaftConfig, host: Host, discovery: Discovery, saved: Saved) -> MemberRecord:
    """Return the member record of this machine, in a cluster whose configuration lists no members.

    :raises NoAddressError: when the machine has no address on the network of the virtual IP yet.
    """
    before = find_saved_address(saved, host.node_name)
    address = discovery.address or read_own_address(host.machine(), discovery.at[0], before)
    if address is None:
        raise NoAddressError(
            f"this machine has no address on the network of {discovery.at[0]} yet; correct `join` if the cluster has "
            "left that network, or set `address` where the machine never has one"
        )
    return MemberRecord(
        name=host.node_name,
        address=str(address),
        port=config.port,
        is_witness=discovery.is_witness,
        zone=discovery.zone,
        is_control_plane=discovery.is_control_plane,
    )


async def _save(storage: Storage, saved: Saved, hard_state: HardState) -> Saved:
    await to_thread.run_sync(storage.save, Ready(hard_state=hard_state))
    return saved.after(hard_state, None, ())


def _next_incarnation(host: Host, before: Process | None, rng: Random) -> int:
    """Return the incarnation of the member that is being opened, and count the opening.

    The result is `host.incarnation * OPENINGS_PER_PROCESS`, plus the number of the opening in this process. So it
    grows with each new process, and with each opening inside one process. The first opening has a random number, so
    that two machines that start from copies of one disk are two processes, and never share a grant or a promise.

    An upgrade keeps the process and `host.incarnation`, but the new version starts with an empty `_openings`. The
    number is then taken from the remainder of `before.incarnation`, so the member gets the same incarnation again.
    """
    if before is not None:
        opening = before.incarnation % OPENINGS_PER_PROCESS
    else:
        opening = _openings.get(host.state_dir) or rng.randrange(OPENINGS_PER_PROCESS // 2)
    _openings[host.state_dir] = opening + 1
    return host.incarnation * OPENINGS_PER_PROCESS + opening
