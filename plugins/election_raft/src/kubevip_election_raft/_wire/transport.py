"""Carries messages between the members of a raft cluster over TCP, with one connection for each direction.

A `Link` is the outgoing connection to one peer. Each connection starts with a *greeting*, in which one side sends
`Hello` and the other answers `Welcome`. After that, each message travels as one length-prefixed *frame* (see `codec`).

Delivery is not guaranteed, because the protocol retries by itself. A message that cannot be sent at once waits in a
short queue, where a newer message replaces an older message of the same kind. A broken connection loses its unsent
messages.

`send` needs no task switch if the kernel has buffer space. A batch of messages to one peer is one write. So a heartbeat
costs one system call on each side, plus the encryption of a few hundred bytes.

With TLS, no frame is parsed before the other side has proven its name. Without TLS, its source address must match.

The same port accepts two more kinds of connection. A goodbye needs no TLS, because a secret authenticates it (see
`death_notices`). *Notes* are data that members copy to each other outside the raft log, such as lists of open
connections (see `notes`).
"""

from __future__ import annotations

import logging
import math
import socket
from collections.abc import Callable, Iterable, Mapping
from random import Random

from anyio import (
    CancelScope,
    CapacityLimiter,
    create_task_group,
    current_time,
    move_on_after,
    sleep,
    to_thread,
    wait_readable,
)
from anyio.abc import TaskGroup

from kubevip import Notes
from kubevip_election_raft._consensus.values.messages import Goodbye, Message, Process
from kubevip_election_raft._serialization import prepare
from kubevip_election_raft._tls.channel import ChannelError
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.codec import (
    LARGEST_FRAME_BYTES,
    LARGEST_GREETING_BYTES,
    Decoder,
    Frame,
    FrameError,
    Hello,
    Payload,
    Ping,
    Welcome,
)
from kubevip_election_raft._wire.connection import Connection, read_first_frames
from kubevip_election_raft._wire.death_notices import SecretHashes, read_goodbye
from kubevip_election_raft._wire.goodbye import HEARD
from kubevip_election_raft._wire.greeting import Greeting, is_request
from kubevip_election_raft._wire.handler import TransportHandler
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.link import Link
from kubevip_election_raft._wire.notes import NoteCarrier, is_for_notes
from kubevip_election_raft._wire.tcp.admission import Admission
from kubevip_election_raft._wire.tcp.callbacks import call_when_readable
from kubevip_election_raft._wire.tcp.sockets import Endpoint, connect, new_connection, tune

logger = logging.getLogger("kubevip.raft.transport")

#: The time limit for connecting, and again for the handshake and the greeting, on either side.
HANDSHAKE_SECONDS = 0.5

#: Members get up to this multiple of the time limit. A starting member has handshakes with all non-voters at once, and
#: would never finish if they all timed out and retried.
SLOW_HANDSHAKE_TIMES = 6

#: The range of the random pause before reconnecting. There is no pause if the connection lasted LASTING_SECONDS.
SHORTEST_RETRY_SECONDS = 0.03
LONGEST_RETRY_SECONDS = 0.12
LASTING_SECONDS = 1.0

#: With more peers than this, each peer is retried less often, because some of many non-voters are usually off.
FEW_LINKS = 4

#: The pause is multiplied by this factor after a peer has refused this node as a non-member.
REFUSED_TIMES = 12.0

#: The interval of pings, unless other messages flow; and the silence after which a connection is closed.
PING_SECONDS = 1.0
SILENCE_SECONDS = 5.0
#: A peer that is heard after such a silence was paused or cut off, and may have little of its lease left.
ABSENCE_SECONDS = 1.5 * PING_SECONDS

#: The interval for checking the certificate files, and the pause between reconnecting two peers after a change.
KEYS_SECONDS = 2.0
RENEWAL_SECONDS = 0.5
#: That pause is repeated until the first peer is back. There is a limit, because that peer may no longer be trusted.
RENEWAL_TRIES = 10


class Transport:
    """Sends to the peers and receives from them while `run` runs."""

    def __init__(
        self,
        identity: Identity,
        peers: Mapping[str, Endpoint],
        keyring: Keyring,
        handler: TransportHandler,
        *,
        clock: Callable[[], float],
        rng: Random,
        listed: Mapping[str, Endpoint] | None = None,
        admits_members: bool = False,
        notes: Notes | None = None,
    ) -> None:
        """Create a link for each peer. No connection is opened yet.

        :param listed: alternative addresses for peers that do not answer at their address in `peers`.
        :param admits_members: the leader admits any machine that proves its name, so refusing one is not logged.
        :param notes: the notes that this member exchanges with other members, on separate connections.
        """
        self._identity = identity
        self._keyring = keyring
        self.certificates_digest = keyring.digest  # of the certificates that all connections use
        self._handler = handler
        self._clock = clock
        self._rng = rng
        self._greeting = Greeting(identity, handler)
        self._listed = dict(listed or {})
        self._admits_members = admits_members
        self.links = {name: self._new_link(name, endpoint) for name, endpoint in peers.items()}
        self._heard_at: dict[str, float] = {}
        self._incoming: dict[str, Connection] = {}
        self._senders: dict[str, Process] = {}  # of the incoming connections
        self._admission = Admission(self._addresses, clock)
        self._peer_hashes = SecretHashes()
        self._tasks: TaskGroup | None = None
        self.notes = NoteCarrier(identity, keyring, notes or Notes())
        prepare(Payload)  # some messages are first needed in a failover

    @property
    def refused_count(self) -> int:
        """The number of connections refused since the start."""
        return self._admission.refused_count

    @property
    def warnings(self) -> tuple[str, ...]:
        """Problems of the keys that need a remedy."""
        return self._keyring.warnings

    def heard_at(self, peer: str) -> float:
        """Return when bytes of `peer` were last received, a reading of `clock`; minus infinity for never.

        A process whose messages raft ignores has no connection, so it is not heard.
        """
        return self._heard_at.get(peer, -math.inf)

    def send(self, to: str, message: Payload) -> None:
        """Send a message to a peer, or drop it; never blocks."""
        link = self.links.get(to)
        if link is not None:
            link.send(message)

    def send_all(self, messages: Iterable[tuple[str, Payload]]) -> None:
        """Send messages, in one write for each peer; drop those to former peers."""
        by_peer: dict[str, list[Payload]] = {}
        for to, message in messages:
            by_peer.setdefault(to, []).append(message)
        for to, batch in by_peer.items():
            link = self.links.get(to)
            if link is not None:
                link.send(*batch)

    def set_peers(self, peers: Mapping[str, Endpoint]) -> None:
        """Speak with these peers from now on, and with no others; the links to remaining peers are not touched."""
        for name, link in tuple(self.links.items()):
            endpoint = peers.get(name)
            if endpoint is not None and endpoint in (link.endpoint, link.tried):
                link.endpoint = endpoint  # the link already uses this address, so it stays open
            else:
                del self.links[name]
                link.scope.cancel()
                connection = self._incoming.get(name)
                if connection is not None:
                    connection.hang_up()
        for name, endpoint in peers.items():
            if name not in self.links:
                link = self.links[name] = self._new_link(name, endpoint)
                if self._tasks is not None:
                    self._tasks.start_soon(self._keep_connected, link)
        self._admission.expect(self._addresses)

    def hang_up(self, peer: str) -> None:
        """End both connections with a peer. Each side connects again, and is checked again."""
        link = self.links.get(peer)
        for connection in (link.connection if link is not None else None, self._incoming.get(peer)):
            if connection is not None:
                connection.hang_up()

    def set_listed(self, listed: Mapping[str, Endpoint]) -> None:
        """Try these peers at these endpoints, too, if they do not answer at the endpoints in the log."""
        self._listed |= listed
        for name, link in self.links.items():
            link.listed = listed.get(name, link.listed)
        self._admission.expect(self._addresses)

    def _new_link(self, name: str, endpoint: Endpoint) -> Link:
        listed = self._listed.get(name, endpoint)
        return Link(name=name, endpoint=endpoint, listed=listed, encode=self._identity.encode)

    @property
    def _addresses(self) -> set[str]:
        """The addresses from which members may connect."""
        return {address for link in self.links.values() for address in link.addresses}

    async def run(self, *listeners: socket.socket) -> None:
        """Accept and connect until cancelled; all connections are closed when it returns."""
        try:
            async with create_task_group() as tg:
                self._tasks = tg
                for link in self.links.values():
                    tg.start_soon(self._keep_connected, link)
                tg.start_soon(self._ping)
                tg.start_soon(self.notes.run, self.links.get)
                if not self._keyring.is_plain:
                    tg.start_soon(self._watch_keys)
                for listener in listeners:
                    tg.start_soon(self._accept, listener, tg)
        finally:
            self._tasks = None
            for connection in self._incoming.values():
                connection.socket.close()

    # Outgoing

    async def _keep_connected(self, link: Link) -> None:
        with link.scope:
            while True:
                began = self._clock()
                has_worked = False
                try:
                    connection = new_connection(self._identity.own)
                except OSError as error:
                    link.problem = str(error.strerror)
                else:
                    with connection, CancelScope() as attempt:
                        link.unanswered = attempt
                        channel = self._keyring.channel(is_server=False)
                        has_worked = await self._use(link, Connection(connection, channel))
                    if attempt.cancelled_caught:
                        continue
                if not (has_worked and self._clock() - began > LASTING_SECONDS):
                    times = REFUSED_TIMES if link.is_refused else max(1.0, len(self.links) / FEW_LINKS)
                    await link.rest(times * self._rng.uniform(SHORTEST_RETRY_SECONDS, LONGEST_RETRY_SECONDS))

    async def _use(self, link: Link, connection: Connection) -> bool:
        """Connect, greet, and send until the connection ends; return whether it worked."""
        problem = "no answer"
        with move_on_after(HANDSHAKE_SECONDS) as limit:
            problem = await self._greet(link, connection, limit)
        link.lateness = min(link.lateness + 1, SLOW_HANDSHAKE_TIMES - 1) if limit.cancelled_caught else 0
        if problem:
            tried = link.tried
            if link.fail(problem):
                logger.info("cannot reach peer=%s at=%s: %s", link.name, tried, problem)
            return False
        logger.info("connected to peer=%s at=%s", link.name, link.tried)
        link.connection = connection
        link.problem = ""
        self.send(link.name, self._handler.make_ping())  # first, because it lets the peer verify a goodbye
        try:
            async with create_task_group() as tg:
                tg.start_soon(link.keep_flushing)
                await self._wait_for_end(connection)
                tg.cancel_scope.cancel()
        finally:
            link.end("connection lost")
        logger.info("connection to peer=%s ended", link.name)
        if self.links.get(link.name) is link:
            self._handler.on_disconnected(link.name)
        return True

    async def _greet(self, link: Link, connection: Connection, limit: CancelScope) -> str:
        """Connect and greet; return the problem, or "". Once it is connected there is more time for the rest."""
        is_connected = False
        try:
            await connect(connection.socket, link.tried)
            is_connected = True
            link.unanswered = None
            limit.deadline = current_time() + HANDSHAKE_SECONDS * (1 + link.lateness)
            await connection.handshake()
            names = connection.peer_names
            if names is not None and link.name not in names:
                return f"{', '.join(names) or 'nobody'} is there"
            link.is_refused = False
            connection.write(self._identity.encode(self._greeting.hello(link.name)))
            frames = await read_first_frames(connection, self._new_decoder())
        except ConnectionRefusedError:
            return "refused"
        except OSError:
            return "no answer"
        except (ChannelError, FrameError) as error:
            return str(error)
        finally:
            link.has_answered = is_connected
        return self._greeting.check_welcome(frames[0], link) if frames else "refused"

    async def _wait_for_end(self, connection: Connection) -> None:
        try:
            while await connection.read():
                pass
        except OSError, ChannelError:
            pass  # the same as its end

    # Incoming

    async def _accept(self, listener: socket.socket, tg: TaskGroup) -> None:
        while True:
            await wait_readable(listener)
            try:
                connection, source = listener.accept()
            except BlockingIOError, ConnectionError:
                continue  # gone before it was accepted
            except OSError as error:  # out of descriptors or memory: the listener stays readable, so wait
                logger.warning("cannot accept a connection now: %s", error.strerror)
                await sleep(SHORTEST_RETRY_SECONDS)
                continue
            connection.setblocking(False)
            address = str(source[0]).partition("%")[0]
            slot = self._admission.admit(address)
            if slot is None:
                connection.close()
                continue
            tg.start_soon(self._serve, connection, address, slot)

    async def _serve(self, accepted: socket.socket, source: str, slot: str) -> None:
        with accepted:
            decoder = self._new_decoder()
            frames = list[Frame]()
            connection = Connection(accepted, self._keyring.channel(is_server=True))
            try:
                tune(accepted)
                with move_on_after(HANDSHAKE_SECONDS * (SLOW_HANDSHAKE_TIMES if slot else 1)) as limit:
                    goodbye = await read_goodbye(accepted)
                    if goodbye is not None:
                        self._handle_goodbye(goodbye, accepted, source)
                        return
                    frames = await self._read_hello(connection, decoder, source)
                if limit.cancelled_caught:
                    self._admission.refuse(source, "no greeting in time")
            except (OSError, ChannelError, FrameError) as error:
                self._admission.refuse(source, str(error))
            finally:
                self._admission.leave(slot)
            if frames and is_for_notes(frames[0]):
                await self.notes.receive(frames[0].sender.name, connection)
            elif frames:
                decoder.limit = LARGEST_FRAME_BYTES
                await self._listen_to(frames[0].sender, connection, decoder, frames[1:])

    def _handle_goodbye(self, goodbye: bytes, accepted: socket.socket, source: str) -> None:
        process = self._peer_hashes.dead(goodbye)
        if process is None:
            self._admission.refuse(source, "a goodbye with an unknown secret")
            return
        logger.info("peer=%s is dead, as its parent process reports incarnation=%d", process.name, process.incarnation)
        self._handler.on_messages(process, (Goodbye(),))
        accepted.send(HEARD)

    async def _read_hello(self, connection: Connection, decoder: Decoder, source: str) -> list[Frame]:
        """Return the hello and any frames that came with it; nothing when it was refused, or only asked."""
        await connection.handshake()
        frames = await read_first_frames(connection, decoder)
        if not frames:
            return []
        if is_for_notes(frames[0]):
            refusal = self.notes.find_refusal(frames[0], source, connection.peer_names)
            welcome = Welcome(refusal=refusal, takes_notes=True)
        else:
            welcome = self._greeting.answer_hello(frames[0], self.links, source, connection.peer_names)
        connection.write(self._identity.encode(welcome))
        if welcome.refusal:
            is_applicant = self._admits_members or frames[0].sender.name not in self.links
            if is_applicant and welcome.introduction is not None:  # the leader admits it, or a notice names it
                logger.debug("%s asks to be a member", frames[0].sender.name)
            else:
                self._admission.refuse(source, f"{welcome.refusal} (it says it is {frames[0].sender.name})")
            return []
        return [] if is_request(frames[0]) and not is_for_notes(frames[0]) else frames

    async def _listen_to(self, sender: Process, connection: Connection, decoder: Decoder, frames: list[Frame]) -> None:
        older = self._incoming.get(sender.name)
        if older is not None:
            older.hang_up()  # its reader ends, and the new connection replaces it
        self._incoming[sender.name] = connection
        self._senders[sender.name] = sender
        link = self.links.get(sender.name)
        if link is not None:
            link.wake_up()  # the peer is up, so reconnect at once
        self._note_heard(sender.name)

        def receive() -> bool:
            """Handle the bytes that the peer has sent; return whether it has ended the connection."""
            data = connection.receive()
            if data:
                self._note_heard(sender.name)
                self._handle_frames(sender, decoder.feed(data))
            return data == b""

        is_closed = False
        try:
            self._handle_frames(sender, frames)
            await call_when_readable(connection.socket, receive)
            is_closed = True
        except OSError:
            pass  # it was reset, or has timed out
        except (ChannelError, FrameError) as error:
            logger.warning("connection from peer=%s ended: %s", sender.name, error)
        if self._incoming.get(sender.name) is connection:
            del self._incoming[sender.name]
            del self._senders[sender.name]
            if sender.name in self.links:
                self._handler.on_disconnected(sender.name)
            if is_closed:
                self._handler.on_closed(sender)

    def _note_heard(self, peer: str) -> None:
        now = self._clock()
        if now - self._heard_at.get(peer, now) > ABSENCE_SECONDS and peer in self.links:
            self.links[peer].retry_now()
        self._heard_at[peer] = now

    def _handle_frames(self, sender: Process, frames: list[Frame]) -> None:
        messages: list[Message] = []
        try:
            for frame in frames:
                message = self._message_of(sender, frame)
                if message is not None:
                    messages.append(message)
        finally:
            if messages:
                self._handler.on_messages(sender, messages)

    def _message_of(self, sender: Process, frame: Frame) -> Message | None:
        """Return the raft message in a frame; None for a ping or a greeting, which the transport handles itself.

        :raises FrameError: when the frame names another sender, cluster or epoch than the connection has.
        """
        identity = self._identity
        if frame.sender != sender or frame.cluster != identity.cluster or frame.epoch != identity.epoch:
            raise FrameError(f"a frame of {frame.sender} on a connection of {sender}")
        message = frame.message
        if isinstance(message, Ping):
            link = self.links.get(sender.name)
            if link is not None:
                link.config = message.config
            self._peer_hashes.learn(sender, message.secret_hash)
            self._handler.on_ping(sender, message)
            return None
        return None if isinstance(message, Hello | Welcome) else message

    # Both

    def _new_decoder(self) -> Decoder:
        """Return a decoder with the small limit for greetings."""
        return Decoder(LARGEST_GREETING_BYTES, versions=self._identity.versions)

    def ping_all(self) -> None:
        """Send a ping to each peer for which it is new, or that got no message since the last one."""
        ping = self._handler.make_ping()
        for link in self.links.values():
            link.send_ping(ping)

    async def _ping(self) -> None:
        while True:
            await sleep(PING_SECONDS)
            self.ping_all()
            for name, connection in self._incoming.items():
                if self._clock() - self.heard_at(name) > SILENCE_SECONDS:
                    connection.hang_up()
                elif self._handler.check_process(self._senders[name]):  # the next greeting tells it why
                    self.hang_up(name)

    async def _watch_keys(self) -> None:
        """Load changed certificates, and then reconnect, because a peer that was trusted before may no longer be.

        Peers are reconnected one at a time, so that a holder keeps getting responses from the other voters.
        """
        limiter = CapacityLimiter(1)
        while True:
            await sleep(KEYS_SECONDS)
            if not await to_thread.run_sync(self._keyring.refresh, limiter=limiter):
                continue
            self.notes.hang_up()
            for name in tuple(self.links):
                await self._reconnect(name)
            self.certificates_digest = self._keyring.digest

    async def _reconnect(self, peer: str) -> None:
        """Hang up, and wait until the peer is back, which takes seconds on a busy machine."""
        was_connected = self._is_connected(peer)
        self.hang_up(peer)
        for _ in range(RENEWAL_TRIES if was_connected else 1):
            await sleep(RENEWAL_SECONDS)
            if self._is_connected(peer):
                return

    def _is_connected(self, peer: str) -> bool:
        link = self.links.get(peer)
        return link is not None and link.connection is not None and peer in self._incoming
