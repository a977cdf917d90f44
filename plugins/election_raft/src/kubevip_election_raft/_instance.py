"""Starts this node's member of a raft cluster: reads its state, finds its peers, opens its port, and starts its tasks.

The plugin calls `open_instance` for each configured raft election. `_Member` connects the protocol (`Node`), which does
no I/O, to the disk and the network. The core then uses the resulting `RaftElection`.

The members are either listed in the configuration, or they find each other; such a cluster is *self-organizing*. In
Kubernetes, an agent describes the cluster in a *group file*, which `GroupLink` follows. `GoodbyeAction` lets the keeper
tell the peers if this process dies. An *introduction* is the list of members that a peer sends when it connects.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

from anyio import create_task_group, to_thread
from anyio.abc import TaskGroup
from attrs import evolve, frozen

from kubevip import Host, Latest
from kubevip_election_raft._config import RaftConfig, is_live_change
from kubevip_election_raft._consensus.node import Node
from kubevip_election_raft._consensus.resets import Evidence
from kubevip_election_raft._consensus.values.entries import Process
from kubevip_election_raft._consensus.values.initial_cluster import InitialCluster
from kubevip_election_raft._consensus.values.messages import Introduction, Message
from kubevip_election_raft._consensus.values.ready import Outgoing, SoftState
from kubevip_election_raft._consensus.values.timing import QUICK
from kubevip_election_raft._disk.storage import Storage
from kubevip_election_raft._election import RaftElection
from kubevip_election_raft._group_file.link import GroupLink, open_link
from kubevip_election_raft._handover import PreviousMember
from kubevip_election_raft._machine.calibration import Calibration, calibrate
from kubevip_election_raft._machine.driver import Driver
from kubevip_election_raft._machine.goodbye_action import GoodbyeAction
from kubevip_election_raft._machine.peer_tracker import PeerTracker, endpoints_of
from kubevip_election_raft._membership.address_watch import watch_address
from kubevip_election_raft._membership.discovery import Discovery, await_discovery, discovery_in
from kubevip_election_raft._membership.gossip import Gossip
from kubevip_election_raft._membership.hints import Hints
from kubevip_election_raft._membership.key_rotation import KeyRotation, find_rotation
from kubevip_election_raft._membership.locator import Locator
from kubevip_election_raft._membership.own_keys import OwnKeys, find_keys
from kubevip_election_raft._membership.quorum_watch import watch_quorum
from kubevip_election_raft._membership.rejoin import Rejoin, is_obsolete
from kubevip_election_raft._membership.removals import remove_lost
from kubevip_election_raft._membership.search import watch_for_others
from kubevip_election_raft._membership.start_state import StartState, begin, find_saved_address, own_member
from kubevip_election_raft._report.cluster_records import ClusterRecords
from kubevip_election_raft._report.missing_members import MissingMembers
from kubevip_election_raft._report.notices import Notices
from kubevip_election_raft._report.reporter import ClusterReporter
from kubevip_election_raft._wire.codec import Ping
from kubevip_election_raft._wire.tcp.sockets import Endpoint, listening
from kubevip_election_raft._wire.transport import Transport
from kubevip_netfilter.clock import Clock

logger = logging.getLogger("kubevip.raft")

LISTEN_BACKLOG = 128

#: After a start, a member does not vote until the promises that it gave earlier have expired. A wait longer than this
#: is logged. The long promises of an upgrade can cause such a wait.
LONG_SILENCE_SECONDS = 3.0

#: By state directory and cluster, the last terms that this process reported: an election that is opened again must not
#: repeat them.
_last_terms: dict[Path, dict[str, int]] = {}

#: By state directory, the member's last run in this process. A run that has lost its IP address cannot close its
#: connections, so the peers report it as running, and the next run would take itself for a copy.
_last_runs: dict[Path, Process] = {}


@asynccontextmanager
async def open_instance(config: RaftConfig, host: Host) -> AsyncGenerator[RaftElection]:
    """Run the member while the body runs.

    :raises RefusedError: when the node is not a member, or has no good keys and may not do without.
    :raises NoClusterError: when its cluster is to be found, and nobody answers yet.
    :raises ElectionError: when the state cannot be used, or the address or port is not to be had.
    """
    own_member(config, host.node_name)
    discovery = await await_discovery(config, host)
    keys = await to_thread.run_sync(find_keys, config, host, discovery)
    rotation = await find_rotation(config, host, keys)
    if rotation is not None:
        keys = rotation.previous
    storage = Storage(host.state_dir / "raft", cluster=keys.cluster, member=host.node_name)
    clock = Clock()
    rng = Random(host.rng.getrandbits(64))
    before = PreviousMember.read(host.handed_over)
    async with AsyncExitStack() as stack:
        stack.enter_context(storage.locked())
        link = None
        if config.group_file is not None and keys.shared is not None:
            link = await stack.enter_async_context(open_link(config.group_file, host, keys.shared.hex))
            discovery = discovery_in(link.content, config.group_file)
        as_before = None if before is None else before.member.process
        start_state = await begin(config, host, discovery, keys, storage, rng=rng, clock=clock.now, before=as_before)
        calibration = await stack.enter_async_context(calibrate(config, host, storage))
        start = _Start(
            config=config,
            host=host,
            discovery=discovery,
            keys=keys,
            rotation=rotation,
            state=start_state,
            before=before,
            link=link,
        )
        member = _Member(start, storage, calibration, clock, rng)
        stack.callback(host.drained_backends.text.follow(lambda _: member.transport.ping_all()))
        host.on_reconfigure(member.reconfigure)
        stack.push_async_callback(member.rejoin.reset_state, storage, start_state.listed)
        async with create_task_group() as tg:
            member.start(tg, stack)
            yield member.election
            tg.cancel_scope.cancel()


@frozen(kw_only=True)
class _Start:
    """The facts that a member starts from.

    `discovery` says where to look for the cluster, and is None if the configuration lists the members. `rotation` is
    set while the cluster changes to a new shared key. `before` is the state that the previous version handed over in an
    upgrade. `link` is None outside Kubernetes.
    """

    config: RaftConfig
    host: Host
    discovery: Discovery | None
    keys: OwnKeys
    rotation: KeyRotation | None
    state: StartState
    before: PreviousMember | None
    link: GroupLink | None

    @property
    def finds_itself(self) -> bool:
        """Whether the cluster is self-organizing, so that no configuration lists its members."""
        return self.discovery is not None


class _Member:
    """Connects the protocol (`Node`) to the disk, the network and the core. It is also the `TransportHandler`."""

    def __init__(self, start: _Start, storage: Storage, calibration: Calibration, clock: Clock, rng: Random) -> None:
        self._start = start
        self._storage = storage
        self._clock = clock
        self._identity = identity = start.state.identity
        self._node = node = self._make_node(calibration, rng)
        self._driver = Driver(node, clock=clock, disk=storage, send=self._send, changed=self._note_state)
        if start.link is not None:
            start.link.attach(node, self._driver.do, clock.now)
        self.rejoin = Rejoin(node, clock.now, is_in_kubernetes=start.link is not None)

        self._goodbye = GoodbyeAction(
            start.host.will, identity.own, None if start.before is None else start.before.secret
        )
        self._gossip = Gossip(node, start.host.drained_backends)
        self._peers = PeerTracker(node, start.state.listed, identity.own, self._goodbye)
        self.transport: Transport = self._make_transport(rng)
        self._peers.address_notes(self.transport)
        self._locator = Locator(node, self.transport, identity, start.keys.keyring, start.config.join)

        self._notices = Notices(finds_itself=start.finds_itself)
        self._records = ClusterRecords(self._node, start.host.record)
        self._reporter = self._make_reporter(calibration)
        self.election: RaftElection = self._make_election(rng)
        self._wanted = Latest(start.config)  # the newest configuration, which may not be applied yet
        self._is_listening = False
        self._has_quick_voter = False

    def start(self, tg: TaskGroup, stack: AsyncExitStack) -> None:
        """Start the member's tasks in `tg`. Its sockets and its goodbye action are removed when `stack` closes."""
        start = self._start
        node = self._node
        identity = self._identity
        tg.start_soon(self.rejoin.leave)
        if start.keys.shared is not None:
            tg.start_soon(start.keys.shared.watch)
        if start.rotation is not None:
            tg.start_soon(start.rotation.watch, identity.own, lambda: (*node.records, *node.non_voters.values()))
        self._listen(tg, stack)
        tg.start_soon(self._follow_configuration, tg, stack)
        tg.start_soon(self.election.run)
        tg.start_soon(self._notices.run, node, identity.own, self._clock.now)
        if start.discovery is not None:
            tg.start_soon(remove_lost, node, self.election, self._clock.now)
            hints = Hints(start.config, start.host, start.discovery)
            tg.start_soon(watch_for_others, hints.list_endpoints, identity, start.keys.keyring, node, self.rejoin)
            tg.start_soon(self._locator.run, hints.list_endpoints)
        if start.config.join is not None and start.config.address is None:
            saved = find_saved_address(start.state.saved, node.process.name)
            addresses = (start.config.join, identity.own.address, saved)
            tg.start_soon(watch_address, start.host.machine, *addresses, lambda: node.state.leader is not None)

        name = node.process.name
        logger.info("member=%s of=%s term=%d", name, ",".join(it.name for it in start.state.listed), node.raft.term)
        silent_seconds = node.voter.silent_until - self._clock.now()
        if silent_seconds > LONG_SILENCE_SECONDS:
            logger.warning(
                "%s does not vote for %.0f s, because it may have given promises of that length before its start",
                name,
                silent_seconds,
            )

    def reconfigure(self, new: RaftConfig) -> bool:
        """Apply a changed configuration without a restart, if possible. Return whether it was possible."""
        node = self._node
        is_possible = bool(node.state.agreed.members) and is_live_change(self._start.config, new, node.process.name)
        if is_possible:
            self._wanted.set(new)
        return is_possible

    def _make_node(self, calibration: Calibration, rng: Random) -> Node:
        start = self._start
        initial = InitialCluster(
            voters=start.state.listed, own=start.state.own, asks=True, stands_first=start.config.stand_first
        )
        node = Node(
            process=self._identity.process,
            initial=initial,
            timing=calibration.timing,
            saved=start.state.saved,
            rng=rng,
            now=self._clock.now(),
            max_voters=start.config.max_voters if start.finds_itself else 0,
            has_certificates=not start.keys.keyring.is_plain,
            ended=_last_runs.get(start.host.state_dir),
        )
        _last_runs[start.host.state_dir] = node.process
        if start.before is not None:
            node.resume(start.before.member, self._clock.now())
        return node

    def _make_transport(self, rng: Random) -> Transport:
        start = self._start
        return Transport(
            self._identity,
            self._peers.select(self._node.roster.peers),
            start.keys.keyring,
            self,
            clock=self._clock.now,
            rng=rng,
            listed=endpoints_of(start.state.listed),
            admits_members=start.finds_itself,
            notes=start.host.notes,
        )

    def _make_reporter(self, calibration: Calibration) -> ClusterReporter:
        return ClusterReporter(
            self._node,
            self.transport,
            self._peers.endpoints,
            self._gossip,
            config=self._start.config,
            host=self._start.host,
            calibration=calibration,
            rotation=self._start.rotation,
            clock=self._clock.now,
        )

    def _make_election(self, rng: Random) -> RaftElection:
        return RaftElection(
            self._driver,
            self._reporter,
            clock=self._clock,
            rng=rng,
            last_terms=_last_terms.setdefault(self._storage.path.parent, {}),
            secret=self._goodbye.secret,
            locate=self._locator.locate if self._start.finds_itself else None,
            before=self._start.before,
            view=self._start.host.shared("kubernetes"),
            manifest=self._start.config.manifest,
        )

    def _send(self, messages: Sequence[Outgoing]) -> None:
        self._peers.follow_newest(self.transport)
        self.transport.send_all(messages)

    def _note_state(self, state: SoftState) -> None:
        self._peers.follow_committed(state.agreed.members, self.transport)
        self._notices.log_new_notices(self._node, self._identity.own, self._clock.now())
        self._records.update()
        self.election.changed(state)

    # The methods of `TransportHandler`

    def on_messages(self, sender: Process, messages: Sequence[Message]) -> None:
        self.election.receive(sender, messages)

    def on_disconnected(self, peer: str) -> None:
        self.election.lost(peer)

    def on_closed(self, sender: Process) -> None:
        self._node.runs.record_close(sender)
        if sender.name in self._node.members:  # the others refuse its next process while this member reports the last
            self.transport.ping_all()

    def on_later_epoch(self, peer: str, epoch: int) -> None:
        self.rejoin.consider(Evidence(peer=peer, peer_epoch=epoch))

    def on_ping(self, sender: Process, ping: Ping) -> None:
        self._gossip.hear(sender.name, ping)
        if self._node.runs.record_ping(sender, ping.running, self._clock.now()):
            self.transport.ping_all()
        self._adapt_heartbeat()

    def _adapt_heartbeat(self) -> None:
        """Send heartbeats as often as `quick` does while a voter runs 0.7.0, where a file without `timing` means that.

        Such a voter would otherwise report its leader as silent between two heartbeats, and refuse its own upgrade.
        """
        links = (self.transport.links.get(name) for name in self._node.roster.other_voters)
        has_older_voter = any(link is not None and link.software.startswith("0.7.") for link in links)
        has_quick_voter = has_older_voter and self._wanted.value.timing is None
        if has_quick_voter != self._has_quick_voter:
            self._has_quick_voter = has_quick_voter
            usual = self._reporter.calibration.timing
            timing = evolve(usual, heartbeat_seconds=QUICK.heartbeat_seconds) if has_quick_voter else usual
            self._driver.do(lambda node, now: node.set_timing(timing, now))

    def make_ping(self) -> Ping:
        ping = Ping(config=self._start.host.config_digest(), secret_hash=self._goodbye.secret_hash)
        return self._gossip.complete(ping, self._clock.now())

    def introduce_to(self, peer: str) -> Introduction:
        return self._node.runs.introduce_to(peer, self._clock.now())

    def check_compatibility(self, introduction: Introduction | None) -> str:
        return self._node.roster.check_compatibility(introduction)

    def check_process(self, sender: Process) -> str:
        return self._node.runs.find_refusal(sender, self._clock.now())

    def on_introduction(self, sender: Process, introduction: Introduction, source: str) -> None:
        """Pass an introduction to the node, after checking whether it shows that either side's state is obsolete."""
        if not source:
            self.rejoin.consider(Evidence(sender=sender, introduction=introduction))
        is_self_reported = self._start.finds_itself and not source
        # The sender of an obsolete introduction will learn about the current cluster.
        if not (is_self_reported and is_obsolete(self._identity.process, introduction)):
            self.election.met(sender, introduction, source)
        if is_self_reported and not self.check_process(sender):  # a refused copy must not divert the original's link
            self._locator.note_records(it for it in introduction.records if it.name == sender.name)

    # The port and the configuration

    def _listen(self, tg: TaskGroup, stack: AsyncExitStack) -> None:
        """Open the port as soon as there can be a peer: a member, a removed member, or a machine that wants to join."""
        config = self._start.config
        node = self._node
        now = self._clock.now
        may_have_peers = self._start.finds_itself or len(self._wanted.value.members) > 1 or node.roster.peers
        if self._is_listening or not may_have_peers:
            return
        listeners = [stack.enter_context(listening(self._identity.own, LISTEN_BACKLOG))]
        if config.join is not None:
            join_endpoint = Endpoint(address=config.join, port=config.port)
            listeners.append(stack.enter_context(listening(join_endpoint, LISTEN_BACKLOG, is_virtual=True)))
        stack.enter_context(self._goodbye.registered(self._peers.select(node.roster.other_voters)))
        tg.start_soon(self.transport.run, *listeners)
        tg.start_soon(MissingMembers(now()).run, lambda: _heard_at(node, self.transport), now)
        tg.start_soon(watch_quorum, self._driver, self.rejoin, self.transport.ping_all, now)
        self._is_listening = True

    async def _follow_configuration(self, tg: TaskGroup, stack: AsyncExitStack) -> None:
        applied = self._start.config
        async with AsyncExitStack() as scheduling:
            while True:
                before = applied
                applied = await self._wanted.wait_for_change(applied)
                if applied.members != before.members:
                    self._node.roster.introductions.listed = applied.records
                    self.transport.set_listed(endpoints_of(applied.records))
                    self._listen(tg, stack)
                if applied.chosen_timing != before.chosen_timing:
                    await scheduling.aclose()
                    self._reporter.calibration = await scheduling.enter_async_context(
                        calibrate(applied, self._start.host, self._storage)
                    )
                    await self._driver.change_timing(self._reporter.calibration.timing)


def _heard_at(node: Node, transport: Transport) -> dict[str, float]:
    """Return when each of the other voters was heard last; nothing if this member is a non-voter."""
    return {name: transport.heard_at(name) for name in node.roster.other_voters} if node.roster.is_member else {}
