"""Frames between members over real sockets on loopback. Times are limits for a busy machine; none decides a test."""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Sequence
from contextlib import AsyncExitStack
from ipaddress import ip_address
from typing import Any

import anyio.lowlevel
import pytest
from anyio import fail_after
from tests.plugins.election_raft.peers import Peer, frame, talk
from tests.support.waiting import until

from kubevip.errors import ElectionError
from kubevip_election_raft._consensus.values.epoch import EPOCH_STEP
from kubevip_election_raft._consensus.values.messages import Message, MoveRequest, MoveResponse, OffersResponse, Process
from kubevip_election_raft._tls.channel import PlainChannel
from kubevip_election_raft._wire import transport
from kubevip_election_raft._wire.codec import LARGEST_FRAME_BYTES, VERSIONS, Decoder, Hello, Ping, Welcome
from kubevip_election_raft._wire.connection import Connection
from kubevip_election_raft._wire.link import Link
from kubevip_election_raft._wire.tcp import admission
from kubevip_election_raft._wire.tcp.sockets import Endpoint, listening

pytestmark = pytest.mark.anyio


async def test_messages_arrive_in_order_in_both_directions(port: int) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    async with one.running(), two.running():
        await until(lambda: not one.problem("n2") and not two.problem("n1"))
        for number in range(100):
            one.transport.send("n2", MoveRequest(request=number, group="g", to="n2"))
            await anyio.lowlevel.checkpoint()
        two.transport.send("n1", MoveResponse(request=7))
        await until(lambda: len(two.received) >= 100 and one.received)
    assert two.received == [("n1", MoveRequest(request=number, group="g", to="n2")) for number in range(100)]
    assert one.received == [("n2", MoveResponse(request=7))]


async def test_link_connects_at_once_when_a_paused_peer_speaks(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    lost = []

    async def lose_first_syn(connection, endpoint, connect=transport.connect):
        if endpoint == one.endpoints["n2"] and not lost:
            lost.append(connection)
            await anyio.sleep_forever()
        await connect(connection, endpoint)

    monkeypatch.setattr(transport, "connect", lose_first_syn)
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 3600)
    async with one.running(), two.running():
        await until(lambda: not two.problem("n1"))
        two.transport.send("n1", MoveResponse(request=1))
        await until(lambda: one.received)
        assert one.problem("n2")  # on a slow link, each heartbeat would otherwise end an attempt
        one.transport._clock = lambda: 2.0
        two.transport.send("n1", MoveResponse(request=2))
        await until(lambda: not one.problem("n2"))


async def test_transport_sends_simultaneous_messages_in_one_write(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    writes: list[int] = []

    def write(connection: Connection, data: bytes, write: Any = Connection.write) -> bool:
        if said := [frame for frame in Decoder().feed(data) if not isinstance(frame.message, Ping)]:
            writes.append(len(said))
        return bool(write(connection, data))

    def answer(sender: Process, messages: Sequence[Message]) -> None:
        answers = [MoveResponse(request=number) for number, _ in enumerate(messages, len(two.received) + 1)]
        two.received += [(sender.name, message) for message in messages]
        two.transport.send_all((sender.name, answer) for answer in answers)

    two.on_messages = answer
    async with one.running(), two.running():
        await until(lambda: not one.problem("n2") and not two.problem("n1"))
        monkeypatch.setattr(Connection, "write", write)
        questions = [MoveRequest(request=number, group="g", to="n2") for number in range(3)]
        one.transport.send_all(("n2", question) for question in questions)
        await until(lambda: len(one.received) == 3)
    assert two.received == [("n1", question) for question in questions]
    assert one.received == [("n2", MoveResponse(request=number)) for number in (1, 2, 3)]
    assert writes == [3, 3]


@pytest.mark.parametrize(
    ("ours", "theirs", "spoken"), [(VERSIONS, (1,), 1), ((1,), VERSIONS, 1), (VERSIONS, VERSIONS, 3)]
)
async def test_members_speak_the_newest_version_that_both_know(
    port: int, monkeypatch: pytest.MonkeyPatch, ours: tuple[int, ...], theirs: tuple[int, ...], spoken: int
) -> None:
    one = Peer("n1", port, versions=ours)
    two = Peer("n2", port, versions=theirs)
    writes: list[bytes] = []

    def write(connection: Connection, data: bytes, write: Any = Connection.write) -> bool:
        writes.append(data)
        return bool(write(connection, data))

    monkeypatch.setattr(Connection, "write", write)
    async with one.running(), two.running():
        await until(lambda: not one.problem("n2") and not two.problem("n1"))
        assert all(data[4:].startswith(b'{"v":1,') for data in writes if b'"Hello"' in data or b'"Welcome"' in data)
        writes.clear()
        one.transport.send("n2", MoveRequest(request=1, group="g", to="n2"))
        two.transport.send("n1", MoveResponse(request=1))
        await until(lambda: one.received and two.received)
    assert writes[:2] == [data for data in writes[:2] if data[4:].startswith(b'{"v":%d,' % spoken)]


async def test_members_without_a_common_version_do_not_hear_each_other(
    port: int, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, logger="kubevip.raft")
    one = Peer("n1", port, versions=(1,))
    two = Peer("n2", port, versions=(3,))
    async with one.running(), two.running():
        await until(lambda: "protocol version 3; this member understands 1" in caplog.text)
        await until(lambda: "protocol version 1; this member understands 3" in caplog.text)
        await until(lambda: one.problem("n2") == two.problem("n1") == "refused")


async def test_connection_comes_from_the_members_own_address(port: int) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    async with one.running(), two.running():
        await until(lambda: not one.problem("n2"))
        connection = one.transport.links["n2"].connection
        assert connection is not None
        assert connection.socket.getsockname()[0] == "127.0.0.1"
        assert connection.socket.getpeername() == ("127.0.0.2", port)
        assert connection.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert connection.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 1000
        assert one.transport.links["n2"].software == "0.1.0"
        assert one.transport.links["n2"].round_trip_seconds() is not None


async def test_transport_reconnects_when_a_peer_returns(port: int) -> None:
    one = Peer("n1", port)
    async with one.running():
        async with (two := Peer("n2", port)).running():
            await until(lambda: not one.problem("n2") and not two.problem("n1"))
        await until(lambda: "n2" in one.lost)
        await until(lambda: one.problem("n2") == "refused")
        async with (two := Peer("n2", port, incarnation=2)).running():
            await until(lambda: not one.problem("n2") and not two.problem("n1"))
            two.transport.send("n1", MoveResponse(request=1))
            await until(lambda: one.received)


async def test_peer_that_comes_back_before_its_reset_was_read_is_heard(port: int) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    with socket.socket() as reset:  # as the kernel leaves a connection after a RST: shutdown(2) says ENOTCONN
        one.transport._incoming["n2"] = Connection(reset, PlainChannel())
        async with one.running(), two.running():
            await until(lambda: not two.problem("n1"))
            two.transport.send("n1", MoveResponse(request=1))
            await until(lambda: one.received)


async def test_transport_waits_when_descriptors_run_out(
    port: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    accept = socket.socket.accept
    left = [3]

    def exhausted(listener: socket.socket) -> tuple[socket.socket, Any]:
        if left[0]:
            left[0] -= 1
            raise OSError(errno.EMFILE, "Too many open files")
        return accept(listener)

    monkeypatch.setattr(socket.socket, "accept", exhausted)
    async with one.running(), two.running():
        await until(lambda: not one.problem("n2") and not two.problem("n1"))
    assert "cannot accept a connection now: Too many open files" in caplog.text


async def test_link_knows_why_it_has_no_connection(port: int) -> None:
    """Another cluster, a member of another name, nobody."""
    one = Peer("n1", port)
    other_cluster = Peer("n2", port, cluster="rack-8")
    impostor = Peer("n2", port)
    impostor.endpoints = one.endpoints | {"n2": one.endpoints["n3"]}  # listens where n3 should
    async with one.running(), other_cluster.running(), impostor.running():
        await until(lambda: one.problem("n2") == "wrong cluster")
        await until(lambda: one.problem("n3") == "this is n2, not n3")
        await until(lambda: other_cluster.problem("n1") == "wrong cluster")
    assert one.received == []


async def test_members_of_two_epochs_refuse_each_other(port: int) -> None:
    old = Peer("n1", port)
    recovered = Peer("n2", port, epoch=EPOCH_STEP)
    later: set[tuple[str, int]] = set()
    old.on_later_epoch = lambda peer, epoch: later.add((peer, epoch))
    async with old.running(), recovered.running():
        await until(lambda: old.problem("n2") == "the cluster was recovered without it")
        await until(lambda: recovered.problem("n1").startswith("epoch 0 is over"))
    assert later == {("n2", EPOCH_STEP)}
    assert old.met == recovered.met == []


@pytest.mark.parametrize(
    ("greeting", "source", "refusal"),
    [
        (frame(Hello(to="n1"), cluster="rack-8"), "127.0.0.2", "wrong cluster"),
        (frame(Hello(to="n1"), name="n9"), "127.0.0.2", "n9 is not a member of the cluster (members: n1, n2, n3)"),
        (frame(Hello(to="n1")), "127.0.0.9", "n2 is at 127.0.0.2 here, not at 127.0.0.9"),
        (frame(Hello(to="n3")), "127.0.0.2", "this is n1, not n3"),
        (frame(Ping()), "127.0.0.2", "no greeting"),
    ],
)
async def test_stranger_is_told_why_it_is_not_heard(
    port: int, greeting: bytes, source: str, refusal: str, caplog: pytest.LogCaptureFixture
) -> None:
    one = Peer("n1", port)
    async with one.running():
        with caplog.at_level(logging.WARNING, "kubevip.raft.transport"):
            answer = await talk(port, greeting, frame(MoveRequest(request=1, group="g", to="n2")), source=source)
    # A connection that is closed with unread data is reset, which may overtake the answer.
    assert [it.message for it in Decoder().feed(answer)] in (
        [],
        [Welcome(refusal=refusal, newest=VERSIONS[-1], software="0.1.0")],
    )
    assert refusal in caplog.text
    assert one.received == []


@pytest.mark.parametrize(
    "noise",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00" + b"\x00" * 100,
        (LARGEST_FRAME_BYTES + 1).to_bytes(4, "big"),
        b"\x00\x00\x00\x02{}",
    ],
)
async def test_noise_ends_a_connection_and_nothing_else(port: int, noise: bytes) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    async with one.running(), two.running():
        assert await talk(port, noise) == b""
        await until(lambda: not two.problem("n1"))
        two.transport.send("n1", Ping())
    assert one.received == []


async def test_transport_hangs_up_on_silent_strangers(port: int) -> None:
    one = Peer("n1", port)
    async with one.running():
        assert await talk(port) == b""


async def test_strangers_that_say_nothing_do_not_keep_a_member_out(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 30.0)
    one = Peer("n1", port)
    two = Peer("n2", port)
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(one.running())
        for _ in range(admission.MAX_STRANGERS):
            stranger = await anyio.connect_tcp("127.0.0.1", port, local_host="127.0.0.9")
            await stack.enter_async_context(stranger)
        last = await stack.enter_async_context(await anyio.connect_tcp("127.0.0.1", port, local_host="127.0.0.9"))
        with fail_after(10), pytest.raises(anyio.EndOfStream):  # their places are taken
            await last.receive()
        await stack.enter_async_context(two.running())
        await until(lambda: not two.problem("n1"))


async def test_frame_of_somebody_else_ends_the_connection(port: int) -> None:
    one = Peer("n1", port)
    async with one.running():
        request = MoveRequest(request=1, group="g", to="n2")
        forged = frame(request, incarnation=9)
        await talk(port, frame(Hello(to="n1")), frame(request), forged, frame(request), source="127.0.0.2")
        await until(lambda: one.lost == ["n2"])
    assert one.received == [("n2", request)]


async def test_error_names_an_address_or_port_that_cannot_be_used() -> None:
    with pytest.raises(ElectionError, match=r"192\.0\.2\.1 is not an address of this machine"):
        with listening(Endpoint(address=ip_address("192.0.2.1"), port=10000), 1):
            pass
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.listen()
        taken = holder.getsockname()[1]
        with pytest.raises(ElectionError, match=f"127.0.0.1:{taken}/tcp: the port is in use"):
            with listening(Endpoint(address=ip_address("127.0.0.1"), port=taken), 1):
                pass


def link_to_n2(connection: Connection | None = None, version: int = 1) -> Link:
    endpoint = Endpoint(address=ip_address("127.0.0.2"), port=1)
    identity = Peer("n1", 1).transport._identity
    return Link(name="n2", endpoint=endpoint, connection=connection, encode=identity.encode, version=version)


@pytest.mark.parametrize("version", VERSIONS)
async def test_link_keeps_the_newest_of_what_a_peer_does_not_read(version: int) -> None:
    """Each field that a frame leaves out was in a frame that was written."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        connection = Connection(ours, PlainChannel())
        link = link_to_n2(connection, version)
        sent = 0
        while connection.is_clear:
            sent += 1
            link.send(MoveRequest(request=sent, group="g" * 200, to="n2"))
        for number in range(1000):
            link.send(OffersResponse(request=number, kept=7))
            link.send(MoveResponse(request=number))
        assert list(link._unsent.values()) == [OffersResponse(request=999, kept=7), MoveResponse(request=999)]
        received = b""
        while not link.flush():
            received += theirs.recv(1 << 20)
        received += theirs.recv(1 << 20)
    assert [frame.message for frame in Decoder().feed(received)] == [
        *(MoveRequest(request=number, group="g" * 200, to="n2") for number in range(1, sent + 1)),
        OffersResponse(request=999, kept=7),
        MoveResponse(request=999),
    ]


async def test_peers_that_come_and_go_while_it_runs(port: int) -> None:
    one = Peer("n1", port)
    two = Peer("n2", port)
    three = Peer("n3", port)
    async with one.running(), two.running(), three.running():
        await until(lambda: not (one.problem("n2") or one.problem("n3") or two.problem("n1") or three.problem("n1")))
        kept = one.transport.links["n2"].connection
        one.transport.set_peers({"n2": one.endpoints["n2"]})
        assert list(one.transport.links) == ["n2"]
        await until(lambda: three.problem("n1") == "n3 is not a member of the cluster (members: n1, n2, n3)")
        assert one.transport.links["n2"].connection is kept
        assert one.lost == []  # who is no peer any more is not missed
        one.transport.set_peers({"n2": one.endpoints["n2"], "n3": one.endpoints["n3"]})
        await until(lambda: not one.problem("n3") and not three.problem("n1"))
        three.transport.send("n1", MoveResponse(request=1))
        await until(lambda: one.received)


async def test_link_queues_nothing_without_a_connection() -> None:
    link = link_to_n2()
    link.send(Ping())
    assert not link._unsent
