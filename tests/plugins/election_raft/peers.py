"""The transports of members, over real sockets on loopback."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from random import Random

from anyio import create_task_group, to_thread
from tests.simulators.raft.group import encode
from tests.support.certificates import NAMES

from kubevip_election_raft._consensus.values.entries import MemberRecord
from kubevip_election_raft._consensus.values.messages import Introduction, Process
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft._wire.codec import VERSIONS, Frame, Payload, Ping
from kubevip_election_raft._wire.identity import Identity
from kubevip_election_raft._wire.tcp.sockets import Endpoint, listening
from kubevip_election_raft._wire.transport import Transport


class Peer:
    """A member's transport, its received messages, and the ends of connections that it noticed."""

    def __init__(
        self,
        name: str,
        port: int,
        *,
        cluster: str = "rack-7",
        incarnation: int = 1,
        epoch: int = 0,
        keyring: Keyring | None = None,
        versions: tuple[int, ...] = VERSIONS,
    ) -> None:
        self.endpoints = {n: Endpoint(address=ip_address(f"127.0.0.{i}"), port=port) for i, n in enumerate(NAMES, 1)}
        self.name = name
        self.received = list[tuple[str, Payload]]()
        self.lost = list[str]()
        self.secret_hash = ""
        self.met = list[tuple[str, Introduction, str]]()
        self.identity = Identity(
            process=Process(name=name, incarnation=incarnation),
            cluster=cluster,
            own=self.endpoints[name],
            software="0.1.0",
            epoch=epoch,
            versions=versions,
        )
        self.transport = Transport(
            self.identity,
            {n: endpoint for n, endpoint in self.endpoints.items() if n != name},
            keyring or Keyring(name, None),
            self,
            clock=lambda: 0.0,
            rng=Random(1),
        )

    # The methods of `TransportHandler`

    def on_messages(self, sender, messages):
        self.received.extend((sender.name, message) for message in messages)

    def on_disconnected(self, peer):
        self.lost.append(peer)

    def on_closed(self, sender):
        pass

    def on_introduction(self, sender, introduction, source):
        self.met.append((sender.name, introduction, source))

    def on_later_epoch(self, peer, epoch):
        pass

    def on_ping(self, peer, ping):
        pass

    def make_ping(self):
        return Ping(secret_hash=self.secret_hash)

    def introduce_to(self, peer):
        return Introduction(members=tuple(MemberRecord(name=n) for n in NAMES))

    def check_compatibility(self, introduction):
        return ""

    def check_process(self, sender):
        return ""

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        with listening(self.endpoints[self.name], 16) as listener:
            async with create_task_group() as tg:
                tg.start_soon(self.transport.run, listener)
                yield
                tg.cancel_scope.cancel()

    def problem(self, peer: str) -> str:
        return self.transport.links[peer].problem


async def talk(port: int, *data: bytes, source: str = "127.0.0.9", wait: bool = True) -> bytes:
    """Say something to n1 as a stranger; return everything that it says before it hangs up."""

    def run() -> bytes:
        answer = b""
        with socket.create_connection(("127.0.0.1", port), timeout=10, source_address=(source, 0)) as connection:
            for part in data:
                connection.sendall(part)
            try:
                while wait and (more := connection.recv(4096)):
                    answer += more
            except ConnectionResetError:
                pass
        return answer

    return await to_thread.run_sync(run)


def frame(message: Payload, *, name: str = "n2", cluster: str = "rack-7", incarnation: int = 1) -> bytes:
    return encode(Frame(cluster=cluster, sender=Process(name=name, incarnation=incarnation), message=message))


def member(name: str, port: int, keys: Path, *, owner: str = "", incarnation: int = 1) -> Peer:
    """Return a member with the keys of `owner`, by default its own."""
    owner = owner or name
    return Peer(name, port, keyring=Keyring.load(keys / owner, owner), incarnation=incarnation)
