"""Opens a member: reads its state, finds its peers, listens, and puts the parts together."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

from anyio import create_task_group, to_thread

from kubevip import Host, Latest
from kubevip_election_raft._config import RaftConfig, is_live_change
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.values.entries import MemberRecord, Process
from kubevip_election_raft._consensus.values.messages import Introduction
from kubevip_election_raft._consensus.values.ready import Outgoing, SoftState
from kubevip_election_raft._disk.storage import Storage
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft._handover import PreviousMember
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft._machine.last_will import LastWill
from kubevip_election_raft._machine.pace import keep_pace
from kubevip_election_raft._membership.discovery import await_discovery
from kubevip_election_raft._membership.gossip import Gossip
from kubevip_election_raft._membership.key_rotation import find_rotation
from kubevip_election_raft._membership.locator import Locator
from kubevip_election_raft._membership.own_keys import find_keys
from kubevip_election_raft._membership.rejoin import Rejoin, is_founded_anew, is_needless, is_obsolete
from kubevip_election_raft._membership.removals import follow_deleted, remove_lost
from kubevip_election_raft._membership.search import watch_for_others
from kubevip_election_raft._membership.start_state import begin, endpoint_of, own_member
from kubevip_election_raft._report.missing_members import MissingMembers
from kubevip_election_raft._report.notices import Notices
from kubevip_election_raft._report.status import describe_members, silent_members, why_nobody_leads
from kubevip_election_raft._wire.tcp.sockets import Endpoint, listening
from kubevip_election_raft._wire.transport import Transport
from kubevip_netfilter.clock import Clock

logger = logging.getLogger("kubevip.raft")

LISTEN_BACKLOG = 128

#: By state folder and group, the last terms that this process reported: an election that is opened again must not
#: repeat them.
_last_terms: dict[Path, dict[str, int]] = {}


@asynccontextmanager
async def open_instance(config: RaftConfig, host: Host) -> AsyncGenerator[RaftElection]:
    """Run the member while the body runs.

    :raises RefusedError: when the node is not a member, or has no good keys and may not do without.
    :raises NoGroupError: when its group is to be found, and nobody answers yet.
    :raises ElectionError: when the state cannot be used, or the address or port is not to be had.
    """
    own_member(config, host.node_name)
    discovery = await await_discovery(config)
    keys = await to_thread.run_sync(find_keys, config, host, discovery)
    if (rotation := await find_rotation(config, host, keys)) is not None:
        keys = rotation.previous
    storage = Storage(host.state_dir / "raft", cluster=keys.cluster, member=host.node_name)
    clock, rng, before = Clock(), Random(host.rng.getrandbits(64)), PreviousMember.read(host.handed_over)
    async with AsyncExitStack() as stack:
        stack.enter_context(storage.locked())
        as_before = None if before is None else before.member.process
        start_state = await begin(config, host, discovery, keys, storage, rng=rng, clock=clock.now, before=as_before)
        identity, listed = start_state.identity, start_state.listed
        process, finds_itself = identity.process, discovery is not None
        pace = await stack.enter_async_context(keep_pace(config, host, storage))
        members = tuple(record.name for record in listed)
        node = Node(
            process=process,
            members=members,
            timing=pace.timing,
            saved=start_state.saved,
            rng=rng,
            now=clock.now(),
            stands_first=config.stand_first,
            seeds=listed,
            asks=True,
            own=start_state.own,
            most_voters=config.most_voters if finds_itself else 0,
        )
        if before is not None:
            node.resume(before.member, clock.now())
        here = {process.name: identity.own}  # the group hears it from this member, if it has moved
        endpoints = endpoints_of(listed) | endpoints_of((*node.records, *node.guests.values())) | here
        gossip = Gossip(node, host.drained_backends)
        known, agreed = (node.records, node.guests), node.state.agreed.members
        notices = Notices(finds_itself=finds_itself)

        def is_known() -> bool:
            return node.records is known[0] and node.guests is known[1]

        def follow_members() -> None:
            """Connect to the members that the log names last.

            A removed member stays connected until all agree that it is removed: it may have asked for that, and waits.
            """
            nonlocal known
            if not is_known():  # others are members now
                (voters, guests), known = known, (node.records, node.guests)
                endpoints.update(endpoints_of((*node.records, *node.guests.values())) | here)
                will.address_to({name: endpoints[name] for name in node.roster.other_voters})
                if node.records is not voters:
                    logger.info("members=%s", ",".join(node.members))
                for name in sorted(node.guests.keys() ^ guests.keys()):
                    logger.info("guest=%s %s", name, "is here" if name in node.guests else "left")
            leaving = [it.name for it in agreed if it.name not in node.members and it.name != process.name]
            transport.set_peers({name: endpoints[name] for name in (*node.roster.peers, *leaving)})

        def send(messages: Sequence[Outgoing]) -> None:
            if not is_known():
                follow_members()
            transport.send_all(messages)

        def changed(state: SoftState) -> None:
            nonlocal agreed
            if not is_known() or state.agreed.members is not agreed:
                agreed = state.agreed.members
                follow_members()
            notices.log_new_notices(node, identity.own, clock.now())
            election.changed(state)

        driver: Driver = Driver(node, clock=clock, disk=storage, send=send, changed=changed)
        election: RaftElection = RaftElection(
            driver,
            clock=clock,
            rng=rng,
            is_witness=any(record.is_witness for record in listed if record.name == process.name),
            last_terms=_last_terms.setdefault(storage.path.parent, {}),
            describe=lambda: describe_members(
                node,
                transport,
                endpoints,
                clock.now(),
                pace=pace,
                gossip=gossip,
                warnings=rotation.warnings if rotation is not None else (),
                digest=host.config_digest(),
                finds_itself=finds_itself,
                is_unfenced=lambda: election.unfenced_seconds > node.leases.holding_timing.promise_seconds,
            ),
            explain=lambda: why_nobody_leads(node, silent_members(node, transport, clock.now())),
            secret=lambda: will.secret,
            silent=lambda: silent_members(node, transport, clock.now()),
            locate=(lambda address: locator.locate(address)) if finds_itself else None,
            before=before,
        )
        rejoin = Rejoin()
        peers = {name: endpoints[name] for name in node.roster.peers}
        other_voters = {name: endpoints[name] for name in node.roster.other_voters}
        will = LastWill(host.will, identity.own, None if before is None else before.secret)

        def meet(sender: Process, introduction: Introduction, source: str) -> None:
            if finds_itself and not source and introduction.has_state:
                locator.note_records(it for it in introduction.records if it.name == sender.name)
                if is_founded_anew(node.records, sender, introduction):
                    rejoin.note_founder(sender.name)
                elif is_needless(node, introduction.members):
                    rejoin.note_group(sender.name)
                elif is_obsolete(process, introduction):
                    return  # its sender will hear of the group that there is
            election.met(sender, introduction, source)

        transport = Transport(
            identity,
            peers,
            keys.keyring,
            receive=election.receive,
            lost=election.lost,
            clock=clock.now,
            rng=rng,
            digest=host.config_digest,
            superseded=rejoin.note_epoch,
            introduce=node.roster.introduce_to,
            object_to=node.roster.object_to,
            met=meet,
            secret_hash=will.secret_hash,
            listed=endpoints_of(listed),
            admits_members=finds_itself,
            complete_ping=lambda ping: gossip.complete(ping, clock.now()),
            hear_ping=gossip.hear,
        )
        locator = Locator(node, transport, identity, keys.keyring, config.join)
        stack.callback(host.drained_backends.text.follow(lambda _: transport.ping_all()))
        wanted, is_listening = Latest(config), False

        def listen() -> None:
            """Open the port once there is a peer to hear: removed members must learn of it, added ones may come."""
            nonlocal is_listening
            if is_listening or not (finds_itself or len(wanted.value.members) > 1 or peers):
                return
            listeners = [stack.enter_context(listening(identity.own, LISTEN_BACKLOG))]
            if config.join is not None:
                join_endpoint = Endpoint(address=config.join, port=config.port)
                listeners.append(stack.enter_context(listening(join_endpoint, LISTEN_BACKLOG, is_virtual=True)))
            stack.enter_context(will.left(other_voters))
            tg.start_soon(transport.run, *listeners)
            tg.start_soon(MissingMembers(clock.now()).run, lambda: _heard_at(node, transport), clock.now)
            is_listening = True

        def reconfigure(new: RaftConfig) -> bool:
            if is_possible := bool(node.state.agreed.members) and is_live_change(config, new, process.name):
                wanted.set(new)
            return is_possible

        async def follow_configuration() -> None:
            nonlocal pace
            applied = config
            async with AsyncExitStack() as scheduling:
                while True:
                    before, applied = applied, await wanted.wait_for_change(applied)
                    if applied.members != before.members:
                        node.roster.introductions.listed = applied.records
                        transport.set_listed(endpoints_of(applied.records))
                        listen()
                    if applied.timing != before.timing:
                        await scheduling.aclose()
                        pace = await scheduling.enter_async_context(keep_pace(applied, host, storage))
                        await driver.change_timing(pace.timing)

        host.on_reconfigure(reconfigure)
        stack.push_async_callback(rejoin.begin_anew, storage, process.name, listed)
        async with create_task_group() as tg:
            tg.start_soon(rejoin.leave)
            if keys.shared is not None:
                tg.start_soon(keys.shared.watch)
            if rotation is not None:
                tg.start_soon(rotation.watch, identity.own, lambda: (*node.records, *node.guests.values()))
            listen()
            tg.start_soon(follow_configuration)
            tg.start_soon(election.run)
            if config.group_file is not None:
                tg.start_soon(follow_deleted, node, config.group_file)
            if discovery is not None:
                tg.start_soon(remove_lost, node, election, clock.now)
                places = discovery.endpoints(config.port)
                tg.start_soon(watch_for_others, places, identity, keys.keyring, node, rejoin)
                tg.start_soon(locator.run, places)
            logger.info("member=%s of=%s term=%d", process.name, ",".join(members), node.raft.term)
            yield election
            tg.cancel_scope.cancel()


def _heard_at(node: Node, transport: Transport) -> dict[str, float]:
    """Return when each of the other voters was heard last; nothing if this member is a guest."""
    return {name: transport.heard_at(name) for name in node.roster.other_voters} if node.roster.is_member else {}


def endpoints_of(records: Iterable[MemberRecord]) -> dict[str, Endpoint]:
    """Return where members listen that the log knows."""
    return {record.name: endpoint_of(record) for record in records if record.address}
