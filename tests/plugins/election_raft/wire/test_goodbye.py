"""The goodbye of a member's parent process: live peers hear it at once, and it is bounded in time."""

from __future__ import annotations

import logging
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from ipaddress import ip_address
from pathlib import Path

import pytest
from anyio import create_task_group, to_thread
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st
from tests.plugins.election_raft.peers import Peer, member
from tests.support.certificates import make_keys
from tests.support.raft_members import config, host
from tests.support.samples.raft_notes import ONE, SECRET
from tests.support.waiting import until

from kubevip import Port
from kubevip_election_raft._consensus.values.messages import Goodbye
from kubevip_election_raft._machine.goodbye_action import GoodbyeAction
from kubevip_election_raft._wire import goodbye, transport
from kubevip_election_raft._wire.death_notices import GOODBYE_BYTES, SecretHashes, hash_secret
from kubevip_election_raft._wire.goodbye import HEARD, MAGIC, SECRET_BYTES
from kubevip_election_raft._wire.tcp.sockets import Endpoint
from kubevip_election_raft.plugin import RAFT
from kubevip_keeper._protocol import will_message
from kubevip_keeper._wills import FIRST_NOTICE

pytestmark = pytest.mark.anyio

PEERS = ("n2", "n3")
SAID = [("n1", Goodbye())]


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_keys(tmp_path_factory.mktemp("pki") / "keys")


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(goodbye, "SECONDS", 10.0)  # the machine may be busy


@pytest.fixture(params=[True, False], ids=["keys", "plain"])
def peer(request: pytest.FixtureRequest, port: int, keys: Path) -> Callable[[str], Peer]:
    """A peer that knows the secret hash of n1, as every one does that n1 has spoken to."""

    def made(name: str) -> Peer:
        peer = member(name, port, keys) if request.param else Peer(name, port)
        peer.transport._peer_hashes.learn(ONE, hash_secret(SECRET))
        return peer

    return made


def will(port: int, secret: bytes = SECRET) -> bytes:
    """Return the will of n1, or one with a guessed secret."""
    return goodbye.make("127.0.0.1", secret, [(peer, f"127.0.0.{peer[1]}", port) for peer in PEERS])


async def say(payload: bytes) -> None:
    await to_thread.run_sync(lambda: list(goodbye.say(payload)))


async def test_goodbye_reaches_every_peer(port: int, peer: Callable[[str], Peer]) -> None:
    two = peer("n2")
    three = peer("n3")
    async with two.running(), three.running():
        await say(will(port))
        assert two.received == three.received == SAID


async def test_member_tells_its_commitment_before_anything_else(port: int, keys: Path) -> None:
    """The member is frozen: its own connections stand, and are silent."""
    one = member("n1", port, keys)
    two = member("n2", port, keys)
    one.secret_hash = hash_secret(SECRET)
    async with two.running(), one.running():
        await until(lambda: not one.problem("n2") and two.transport._peer_hashes.dead(MAGIC + SECRET))
        await say(will(port))
        assert two.received == SAID


async def test_goodbye_reaches_the_others_when_a_peer_is_away(port: int, peer: Callable[[str], Peer]) -> None:
    three = peer("n3")
    async with three.running():
        await say(will(port))
        assert three.received == SAID


async def test_goodbye_raises_an_error_when_no_peer_hears_it(port: int) -> None:
    with pytest.raises(OSError, match=r"no peer heard it: n2 \(refused\), n3 \(refused\)"):
        await say(will(port))


async def test_member_ignores_a_goodbye_without_the_secret(
    port: int, peer: Callable[[str], Peer], caplog: pytest.LogCaptureFixture
) -> None:
    two = peer("n2")
    with caplog.at_level(logging.INFO, "kubevip.raft"):
        async with two.running():
            with pytest.raises(OSError, match=r"n2 \(refused\)"):
                await say(will(port, bytes(SECRET_BYTES)))
    assert two.received == []
    assert two.transport.refused_count == 2  # it is said twice: the first might have been late
    assert "a goodbye with an unknown secret" in caplog.text
    assert SECRET.hex() not in caplog.text


async def test_goodbye_counts_in_pieces_but_not_cut_short(port: int, peer: Callable[[str], Peer]) -> None:
    two = peer("n2")
    said = MAGIC + SECRET

    def speak(*pieces: bytes) -> bytes:
        with socket.create_connection(("127.0.0.2", port), timeout=10) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for piece in pieces:
                connection.sendall(piece)
            connection.shutdown(socket.SHUT_WR)
            return connection.recv(10)

    async with two.running():
        assert await to_thread.run_sync(speak, said[:20]) == b""
        assert two.received == []
        assert await to_thread.run_sync(speak, said[:1], said[1:7], said[7:]) == HEARD
    assert two.received == SAID


async def test_goodbye_reconnects_when_a_peer_hung_up_meanwhile(
    port: int, peer: Callable[[str], Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 0.01)
    two = peer("n2")
    async with two.running():
        steps = goodbye.say(will(port))
        await to_thread.run_sync(next, steps)
        await until(lambda: two.transport.refused_count)  # "no greeting in time"
        monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 30.0)
        await to_thread.run_sync(lambda: list(steps))
    assert two.received == SAID


@pytest.fixture
def mute(port: int) -> Iterator[None]:
    """Peers that accept and say nothing."""
    with socket.create_server(("127.0.0.2", port)), socket.create_server(("127.0.0.3", port)):
        yield


@pytest.mark.usefixtures("mute")
async def test_goodbye_ends_in_time_when_peers_do_not_answer(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(goodbye, "SECONDS", 0.05)
    began = time.monotonic()
    with pytest.raises(OSError, match=r"n2 \(no answer\), n3 \(no answer\)"):
        await say(will(port))
    assert time.monotonic() - began >= 0.05


async def test_goodbye_ends_in_time_when_a_peer_does_not_accept(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(goodbye, "SECONDS", 0.05)
    with ExitStack() as stack:
        stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
        for _ in range(3):  # more than its queue takes: later connections get no answer
            waiting = stack.enter_context(socket.socket())
            waiting.setblocking(False)
            with suppress(BlockingIOError):
                waiting.connect(("127.0.0.2", port))
        with pytest.raises(OSError, match=r"n2 \(no answer\), n3 \(refused\)"):
            await say(will(port))


@pytest.mark.parametrize("answer", [b"", b"\x15\x03\x03", b"x" * 20_000])
async def test_answer_that_is_none_is_a_refusal(port: int, answer: bytes) -> None:
    with socket.create_server(("127.0.0.2", port)) as listener:
        listener.settimeout(10)

        def serve() -> None:
            for _ in range(2):
                connection, _ = listener.accept()
                with connection:
                    connection.recv(4096)
                    connection.sendall(answer)

        async with create_task_group() as tg:
            tg.start_soon(to_thread.run_sync, serve)
            with pytest.raises(OSError, match=r"n2 \(refused\)"):
                await say(will(port))


# Whom it is believed of


def test_commitment_is_that_of_the_newest_process_of_a_peer() -> None:
    hashes = SecretHashes()
    other = b"o" * SECRET_BYTES
    hashes.learn(ONE, hash_secret(SECRET))
    assert hashes.dead(MAGIC + SECRET) == ONE
    hashes.learn(evolve(ONE, incarnation=2), hash_secret(other))
    hashes.learn(ONE, hash_secret(SECRET))  # late
    assert hashes.dead(MAGIC + SECRET) is None
    assert hashes.dead(MAGIC + other) == evolve(ONE, incarnation=2)


def test_peer_without_a_commitment_is_never_declared_dead() -> None:
    hashes = SecretHashes()
    hashes.learn(ONE, "")
    assert hashes.dead(MAGIC + SECRET) is None


@given(said=st.binary(max_size=2 * GOODBYE_BYTES) | st.binary(min_size=SECRET_BYTES).map(lambda end: MAGIC + end))
def test_commitment_accepts_nothing_but_its_secret(said: bytes) -> None:
    hashes = SecretHashes()
    hashes.learn(ONE, hash_secret(SECRET))
    assert hashes.dead(said) is None


def test_each_process_draws_a_secret_of_its_own() -> None:
    own = Endpoint(address=config(1).members[0].address, port=Port(10000))
    assert len({GoodbyeAction(lambda *_: None, own).secret_hash for _ in range(100)}) == 100


class Wills:
    """The wills that a keeper was given."""

    def __init__(self) -> None:
        self.left: dict[tuple[int, str], bytes] = {}

    def __call__(self, order: int, function: str, payload: bytes | None) -> None:
        will_message(order, function, payload)  # as the keeper's link checks it
        self.left.pop((order, function), None)
        if payload is not None:
            self.left[order, function] = payload


@pytest.mark.parametrize("has_keys", [True, False], ids=["keys", "plain"])
async def test_member_revokes_its_goodbye_when_it_stops(port: int, keys: Path, tmp_path: Path, has_keys: bool) -> None:
    settings = config(3, port=Port(port), insecure=not has_keys, pki=keys / "n1" if has_keys else None)
    two = member("n2", port, keys) if has_keys else Peer("n2", port)
    wills = Wills()
    two.transport._identity = two.transport._greeting._identity = evolve(two.identity, cluster="default")
    async with two.running():
        async with RAFT.open(settings, host(tmp_path, "n1", will=wills, incarnation=7)):
            ((order, function), payload), *others = wills.left.items()
            assert others == []
            assert (order, function) == (goodbye.ORDER, goodbye.FUNCTION)
            assert order >= FIRST_NOTICE  # it comes after the cleanups
            await until(lambda: two.transport._peer_hashes._hashes)
            await say(payload)
            assert ("n1", Goodbye()) in two.received
        assert wills.left == {}


async def test_member_that_is_alone_leaves_none(tmp_path: Path) -> None:
    wills = Wills()
    async with RAFT.open(config(1), host(tmp_path, "n1", will=wills)):
        assert wills.left == {}


@pytest.mark.process
def test_goodbye_imports_only_the_standard_library() -> None:
    code = (
        "import sys; before = set(sys.modules); import kubevip_election_raft._wire.goodbye; "
        "assert 'ssl' not in sys.modules; "
        "print(*{name.partition('.')[0] for name in set(sys.modules) - before} - set(sys.stdlib_module_names))"
    )
    result = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, timeout=60)
    assert result.stdout.split() == ["kubevip_election_raft"]


def test_member_without_peers_leaves_no_goodbye():
    """The member's keeper would report that no peer heard the goodbye."""
    left = []
    will = GoodbyeAction(
        lambda order, function, data: left.append(data), Endpoint(address=ip_address("127.0.0.1"), port=1)
    )
    will.set_recipients({})
    assert left == [None]
