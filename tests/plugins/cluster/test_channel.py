"""Who may ask what, with a real observer on loopback."""

import socket
from contextlib import ExitStack, asynccontextmanager, closing
from ipaddress import ip_address

import pytest
from anyio import fail_after, wait_readable
from attrs import evolve
from tests.support.certificates import make_keys

from kubevip.errors import KubevipError
from kubevip.testing import free_port, make_host
from kubevip_cluster._channel import pool, server
from kubevip_cluster._channel.client import Endpoint, RefusedError, ask, connect, open_session
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import load_member_context, make_joining_context
from kubevip_cluster._commands.join import ask_to_join
from kubevip_cluster._config import ClusterConfig, MemberConfig
from kubevip_cluster._member import observer
from kubevip_cluster._member import peers as peers_module
from kubevip_cluster._member.admission import MAX_FAILURES
from kubevip_cluster._member.daemon import Daemon
from kubevip_cluster._member.observer import Member, open_member
from kubevip_cluster._member.peers import Peers
from kubevip_cluster._token import Token
from kubevip_cluster._versions.store import Store
from kubevip_cluster._versions.version import Version

pytestmark = pytest.mark.anyio

VERBS = ("status", "history", "report", "drain", "leave", "rank", "fetch", "lock", "prepare", "commit", "reload")
FAR_FUTURE = 10**11


@pytest.fixture
def keys(tmp_path):
    return make_keys(tmp_path / "keys", ["n1", "n2", "stranger"])


@pytest.fixture
def open_n1(keys, tmp_path, monkeypatch):
    """Return a function that runs the observer of n1, and yields its endpoint. The daemon accepts every file."""
    store = Store(tmp_path / "etc/config.yaml", tmp_path)
    store.install(Version(number=1, text="first"))

    async def request(self, verb, args=None, target=None):
        return {"answer": {"config": str(store.config_file)}}

    async def status():
        return {"node": "n1"}

    monkeypatch.setattr(Daemon, "request", request)

    @asynccontextmanager
    async def open_n1(port=None, **settings):
        n2 = MemberConfig(name="n2", address=ip_address("127.0.0.1"))
        config = ClusterConfig(port=port or free_port(), pki=keys / "n1", members=(n2,), **settings)
        async with open_member(config, evolve(make_host(tmp_path), node_name="n1", status=status)):
            yield Endpoint(name="n1", address="127.0.0.1", port=config.port)

    return open_n1


def issue(keys, expires_at=FAR_FUTURE):
    return Token.issue((keys / "_ca/ca.key").read_bytes(), (keys / "n1/ca.crt").read_text(), expires_at)


async def test_member_gets_the_status(open_n1, keys):
    async with open_n1() as n1:
        assert await ask(n1, load_member_context(keys / "n2"), "status") == {"answer": {"node": "n1"}}


async def test_only_members_may_ask(open_n1, keys):
    async with open_n1(accept_apply=True) as n1:
        for context in (make_joining_context(None), load_member_context(keys / "stranger")):
            for verb in VERBS:
                with pytest.raises(RefusedError, match="does not know the caller"):
                    await ask(evolve(n1, name=""), context, verb)


async def test_former_member_is_refused_on_its_open_connection(keys, tmp_path, monkeypatch):
    members = [{"name": name, "address": "127.0.0.1:1"} for name in ("n1", "n2")]

    async def status():
        return {"elections": [{"members": members}]}

    monkeypatch.setattr("kubevip_cluster._member.peers.CACHE_FACTOR", 0)
    config = ClusterConfig(port=free_port(), pki=keys / "n1")
    n1 = Endpoint(name="n1", address="127.0.0.1", port=config.port)
    async with open_member(config, evolve(make_host(tmp_path), node_name="n1", status=status)):
        with closing(await open_session(n1, load_member_context(keys / "n2"))) as session:
            assert "n2" in await session.ask("members")
            n2 = members.pop()
            assert "n2" not in await ask(n1, load_member_context(keys / "n1"), "members")
            for verb in VERBS:
                with pytest.raises(RefusedError, match="does not know the caller"):
                    await session.ask(verb)

            members.append(n2)
            assert "n2" in await session.ask("members")


async def test_certificate_of_another_ca_is_refused(open_n1, keys, tmp_path):
    other = make_keys(tmp_path / "other", ["n2"]) / "n2"
    async with open_n1() as n1:
        with pytest.raises(ChannelError, match="not trusted"):
            await ask(n1, load_member_context(other), "status")
        (other / "ca.crt").write_bytes((keys / "n1/ca.crt").read_bytes())
        with pytest.raises(ChannelError):
            await ask(n1, load_member_context(other), "status")


async def test_client_refuses_another_member_at_the_address(open_n1, keys):
    async with open_n1() as n1:
        with pytest.raises(ChannelError, match="that of n1"):
            await ask(evolve(n1, name="n3"), load_member_context(keys / "n2"), "status")


async def test_stranger_cannot_send_a_large_request(open_n1):
    async with open_n1() as n1:
        with pytest.raises(ChannelError):
            await ask(evolve(n1, name=""), make_joining_context(None), "ca", {"": "x" * server.STRANGER_BYTES})


async def test_idle_connections_do_not_keep_members_out(open_n1, keys, monkeypatch):
    monkeypatch.setattr(server, "MAX_STRANGERS", 3)
    async with open_n1() as n1:
        with ExitStack() as idle:
            for _ in range(6):
                idle.enter_context(socket.create_connection((n1.address, n1.port)))
            assert await ask(n1, load_member_context(keys / "n2"), "status")


@pytest.mark.parametrize(("count", "seconds"), [(1, 3600), (64, 0)])
async def test_server_ends_the_oldest_idle_connection(open_n1, monkeypatch, count, seconds):
    monkeypatch.setattr(server, "MAX_STRANGERS", count)
    monkeypatch.setattr(server, "STRANGER_SECONDS", seconds)
    async with open_n1() as n1:
        with socket.create_connection((n1.address, n1.port)) as oldest, socket.create_connection((n1.address, n1.port)):
            with fail_after(20):
                await wait_readable(oldest)
            assert oldest.recv(1) == b""


async def test_node_without_opt_in_takes_no_version(open_n1, keys):
    async with open_n1() as n1:
        for verb in ("fetch", "lock", "prepare", "commit"):
            with pytest.raises(RefusedError, match="acceptApply"):
                await ask(n1, load_member_context(keys / "n2"), verb)


async def test_lock_admits_one_command_until_it_ends(open_n1, keys, tmp_path):
    context = load_member_context(keys / "n2")
    version = {"version": Version(number=2, text="second").to_json()}
    async with open_n1(accept_apply=True) as n1, connect(n1, context) as loser:
        async with connect(n1, context) as winner:
            await winner.ask("lock")
            await winner.ask("prepare", version)
            for verb in ("lock", "prepare", "commit"):
                with pytest.raises(RefusedError):
                    await loser.ask(verb, version)
        await ask(n1, context, "rank")  # the server has seen the end of the connection by now
        assert (await loser.ask("lock"))["number"] == 1
        with pytest.raises(RefusedError, match="no version is prepared"):
            await loser.ask("commit")
        assert (tmp_path / "etc/config.yaml").read_text() == "first"
        await loser.ask("prepare", version)
        await loser.ask("commit")
        assert (tmp_path / "etc/config.yaml").read_text() == "second"


async def test_valid_token_gets_the_key_and_the_file(open_n1, keys):
    token = issue(keys)
    async with open_n1(ca_key=keys / "_ca/ca.key") as n1:
        _, answer = await ask_to_join(evolve(n1, name=""), token, {"token": token.write(), "name": "n3"})
    assert (answer["ca_key"], answer["version"]["text"]) == ((keys / "_ca/ca.key").read_text(), "first")


@pytest.mark.parametrize(
    ("expires_at", "request_", "words"),
    [
        (1, {}, "expired"),
        (FAR_FUTURE, {"release": "0.0.1"}, "--ignore-version"),
        (FAR_FUTURE, {"name": "n1"}, "--node"),
    ],
)
async def test_member_refuses_a_join_with_its_reason(open_n1, keys, expires_at, request_, words):
    token = issue(keys, expires_at)
    async with open_n1(ca_key=keys / "_ca/ca.key") as n1:
        with pytest.raises(KubevipError, match=words):
            await ask_to_join(evolve(n1, name=""), token, {"token": token.write(), "name": "n3", **request_})


async def test_token_is_not_sent_to_another_cluster(open_n1, keys, tmp_path, caplog):
    token = issue(make_keys(tmp_path / "other", ["n1"]))
    async with open_n1(ca_key=keys / "_ca/ca.key") as n1:
        with pytest.raises(KubevipError, match="not for the cluster"):
            await ask_to_join(evolve(n1, name=""), token, {"token": token.write()})
    assert "wants to join" not in caplog.text


async def test_wrong_tokens_are_limited_and_never_logged(open_n1, keys, caplog):
    token = evolve(issue(keys), signature="0" * 32)
    async with open_n1(ca_key=keys / "_ca/ca.key") as n1:
        for words in [*["is wrong"] * MAX_FAILURES, "too many"]:
            with pytest.raises(KubevipError, match=words):
                await ask_to_join(evolve(n1, name=""), token, {"token": token.write()})
    assert token.signature not in caplog.text


@pytest.fixture
def handshakes(monkeypatch):
    """The sessions that pools have opened."""
    opened = []

    async def open_and_record(*arguments):
        opened.append(await open_session(*arguments))
        return opened[-1]

    monkeypatch.setattr(pool, "open_session", open_and_record)
    return opened


def make_peers_of_n2(keys, port):
    members = (MemberConfig(name="n1", address=ip_address("127.0.0.1")),)
    config = ClusterConfig(port=port, pki=keys / "n2", members=members)
    return closing(Peers(config, evolve(make_host(keys), node_name="n2"), {}))


async def test_regular_requests_reconnect_only_after_a_restart(open_n1, keys, handshakes):
    port = free_port()
    with make_peers_of_n2(keys, port) as peers:
        for starts in (1, 2):
            async with open_n1(port=port):
                for _ in range(3):
                    assert (await peers.ask(["n1"], "rank"))["n1"]["number"] == 1
            assert len(handshakes) == starts
        assert isinstance((await peers.ask(["n1"], "rank"))["n1"], ChannelError)


@pytest.mark.parametrize(
    ("verb", "state", "expected"), [("exchange", "leader", 1), ("exchange", "unreachable", 3), ("status", "leader", 3)]
)
async def test_only_exchange_reuses_a_list_of_heard_members(keys, monkeypatch, verb, state, expected):
    async def read_status():
        reads.append(verb)
        return {"elections": [{"members": [{"name": "n1", "address": "127.0.0.1:1", "state": state}]}]}

    reads = []
    monkeypatch.setattr(peers_module, "CACHE_FACTOR", 0)
    config = ClusterConfig(port=free_port(), pki=keys / "n2")
    host = evolve(make_host(keys), node_name="n2", status=read_status)
    with closing(Peers(config, host, {})) as peers:
        member = Member(config, host, None, peers, None)
        for _ in range(3):
            assert list(await member.ask_peers(verb, {}, None)) == ["n1"]
        assert len(reads) == expected

        monkeypatch.setattr(observer, "COMPARE_SECONDS", 0)
        await member.ask_peers(verb, {}, None)
        assert len(reads) == expected + 1


@pytest.mark.parametrize("names", [["ca.crt"], ["tls.crt", "tls.key"]])
async def test_kept_connection_ends_with_its_certificates(open_n1, keys, tmp_path, names):
    other = make_keys(tmp_path / "other", ["n2"])
    async with open_n1() as n1:
        with make_peers_of_n2(keys, n1.port) as peers:
            assert (await peers.ask(["n1"], "rank"))["n1"]["number"] == 1
            for name in names:
                (keys / "n2" / name).write_bytes((other / "n2" / name).read_bytes())
            assert isinstance((await peers.ask(["n1"], "rank"))["n1"], ChannelError)
