"""Replicates this member's notes (`kubevip.Notes`) to the members that could take over, and stores their notes.

Notes are sets of short records, by topic, that help after a failover, such as lists of open connections.

Notes use a separate connection to each member, with the same certificates. So heartbeats never queue behind notes, and
a slow member delays only its own copy. A member without notes opens no such connection. Notes never enter the log.

The sender's `Hello` names no receiver. An earlier release treats that as a question about the cluster, and answers it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from itertools import islice

from anyio import CancelScope, create_task_group, fail_after, move_on_after, sleep

from kubevip import Latest, Notes
from kubevip_election_raft._tls.channel import ChannelError
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.codec import LARGEST_GREETING_BYTES, Decoder, Frame, FrameError, Hello, Welcome
from kubevip_election_raft._wire.connection import Connection, read_first_frames
from kubevip_election_raft._wire.greeting import ANYBODY
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.link import Link
from kubevip_election_raft._wire.note_frames import MAX_TOPICS, SIGN_OF_LIFE, NoteDecoder, encode_changes
from kubevip_election_raft._wire.tcp.sockets import Endpoint, connect, new_connection

logger = logging.getLogger("kubevip.raft.transport")

GREETING_SECONDS = 3.0
#: The pause before the next attempt to connect, and between two frames.
RETRY_SECONDS = 1.0
FRAME_SECONDS = 0.002
#: An idle sender sends a keep-alive at this interval. A receiver closes the connection after SILENCE_SECONDS.
ALIVE_SECONDS = 1.0
SILENCE_SECONDS = 30.0
#: The notes of a member outlive its connection for this long, since a failover may have to wait for a majority.
KEEP_SECONDS = 600.0

_Topics = Mapping[str, frozenset[bytes]]


def is_for_notes(frame: Frame) -> bool:
    """Return whether the first frame of a connection offers notes."""
    return isinstance(frame.message, Hello) and frame.message.has_notes


class NoteCarrier:
    """Sends and receives notes while `run` runs."""

    def __init__(self, identity: Identity, keyring: Keyring, notes: Notes) -> None:
        self._identity = identity
        self._keyring = keyring
        self._notes = notes
        self._members: Latest[Mapping[str, Endpoint]] = Latest({})
        self._receiving: dict[str, CancelScope] = {}
        self._connections: set[Connection] = set()
        # A cache for `_encode`: the notes before and after the last change, and their differences.
        self._changes: tuple[object, object, list[tuple[str, frozenset[bytes], bool]]] = None, None, []

    def set_members(self, members: Mapping[str, Endpoint]) -> None:
        """Exchange notes with these other members from now on: all that may hold a group."""
        if members != self._members.value:
            self._members.set(members)

    def hang_up(self) -> None:
        """End all connections, so that they are made again."""
        for connection in self._connections:
            connection.hang_up()

    async def run(self, find_link: Callable[[str], Link | None]) -> None:
        """Keep the copy of each member up to date, until cancelled.

        :param find_link: returns the link for heartbeats to a member; one non-voter has none to another.
        """
        sending: dict[str, CancelScope] = {}
        try:
            async with create_task_group() as tg:
                members = None
                while True:
                    members = await self._members.wait_for_change(members)
                    if members:
                        self._notes.carriers.add(self)
                    else:
                        self._notes.carriers.discard(self)
                    for name in sending.keys() - members.keys():
                        sending.pop(name).cancel()
                    for name in members.keys() - sending.keys():
                        sending[name] = CancelScope()
                        tg.start_soon(self._keep_sending, name, find_link, sending[name])
        finally:
            self._notes.carriers.discard(self)

    # Outgoing

    async def _keep_sending(self, name: str, find_link: Callable[[str], Link | None], scope: CancelScope) -> None:
        with scope:
            while True:
                await self._notes.own.wait_until(lambda topics: any(topics.values()))
                link = find_link(name)
                endpoint = self._members.value.get(name)
                if endpoint is not None and (link is None or (link.connection is not None and link.takes_notes)):
                    try:
                        await self._send(name, endpoint if link is None else link.tried)
                    except (OSError, ChannelError, FrameError) as error:
                        logger.debug("notes do not reach peer=%s: %r", name, error)
                await sleep(RETRY_SECONDS)

    async def _send(self, name: str, endpoint: Endpoint) -> None:
        """Connect, and send all notes and then their changes, until the connection breaks."""
        with new_connection(self._identity.own) as opened:
            connection = Connection(opened, self._keyring.channel(is_server=False))
            with fail_after(GREETING_SECONDS):
                is_welcome = await self._greet(name, endpoint, connection)
            if not is_welcome:
                opened.close()
                await sleep(SILENCE_SECONDS)
                return
            self._connections.add(connection)
            try:
                sent: _Topics = {}
                while True:
                    before = sent
                    sent = self._notes.own.value
                    for frame in self._encode(before, sent):
                        await connection.send(frame)
                        await sleep(FRAME_SECONDS)
                    with move_on_after(ALIVE_SECONDS):
                        await self._notes.own.wait_for_change(sent)
            finally:
                self._connections.discard(connection)

    async def _greet(self, name: str, endpoint: Endpoint, connection: Connection) -> bool:
        await connect(connection.socket, endpoint)
        await connection.handshake()
        if connection.peer_names is not None and name not in connection.peer_names:
            return False
        await connection.send(self._identity.encode(Hello(to=ANYBODY, has_notes=True)))
        frames = await read_first_frames(connection, Decoder(LARGEST_GREETING_BYTES))
        if not frames or not isinstance(welcome := frames[0].message, Welcome):
            raise FrameError("no welcome")
        if welcome.takes_notes and welcome.refusal:  # the peer may not know yet that this node is a member
            raise FrameError(welcome.refusal)
        return welcome.takes_notes

    def _encode(self, before: _Topics, after: _Topics) -> Iterator[bytes]:
        """Yield the frames that turn `before` into `after`. As a rule all members need the same changes."""
        if before is after:
            yield SIGN_OF_LIFE
            return
        if self._changes[0] is not before or self._changes[1] is not after:
            changes: list[tuple[str, frozenset[bytes], bool]] = []
            for topic, records in islice(after.items(), MAX_TOPICS):
                old = before.get(topic, frozenset())
                changes += [(topic, old - records, False), (topic, records - old, True)] if old is not records else []
            self._changes = before, after, changes
        for topic, records, is_added in self._changes[2]:
            yield from encode_changes(topic, records, is_added=is_added)

    # Incoming

    def find_refusal(self, hello: Frame, source: str, proven: tuple[str, ...] | None) -> str:
        """Return why the sender of a greeting may leave no notes here, or "".

        :param proven: the names that it has proven; without keys its address decides.
        """
        name = hello.sender.name
        endpoint = self._members.value.get(hello.sender.name)
        if endpoint is None or (hello.cluster, hello.epoch) != (self._identity.cluster, self._identity.epoch):
            return f"notes of {name}, which is not a member of the cluster"
        is_proven = source == str(endpoint.address) if proven is None else name in proven
        return "" if is_proven else f"notes of a machine that is not {name}"

    async def receive(self, name: str, connection: Connection) -> None:
        """Keep the notes of a member that was welcomed, until it connects again, or long after its connection ended."""
        older = self._receiving.get(name)
        if older is not None:
            older.cancel()
        decoder = NoteDecoder()
        with CancelScope() as scope:
            self._receiving[name] = scope
            self._notes.heard[self, name] = decoder.topics
            try:
                await self._read(name, connection, decoder)
                await sleep(KEEP_SECONDS)
            finally:
                if self._receiving[name] is scope:
                    del self._receiving[name], self._notes.heard[self, name]

    async def _read(self, name: str, connection: Connection, decoder: NoteDecoder) -> None:
        self._connections.add(connection)
        try:
            while name in self._members.value:
                with fail_after(SILENCE_SECONDS):
                    data = await connection.read()
                    if not data:
                        return
                decoder.feed(data)
                await sleep(FRAME_SECONDS)
        except OSError:
            pass  # the same as its end
        except (ChannelError, FrameError) as error:
            logger.warning("notes from peer=%s ended: %s", name, error)
        finally:
            self._connections.discard(connection)
            connection.socket.close()
