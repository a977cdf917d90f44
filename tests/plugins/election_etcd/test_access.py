"""The authentication of etcd and of nodes: certificates, users, tokens."""

from __future__ import annotations

import logging
from collections.abc import Generator
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from anyio import create_task_group, fail_after, sleep
from cryptography import x509
from tests.plugins.election_etcd.nodes import opened, standing
from tests.support.certificates import make_own
from tests.support.servers.etcd_members import Member, running
from tests.support.waiting import until

from kubevip_election_raft._tls.authority import new_authority

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.etcd,
    # asyncio leaves the transport of a failed TLS handshake to the collector
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
    pytest.mark.on_asyncio,
]

USER, PASSWORD = "kubevip", "tell nobody"


def address(name: str) -> x509.GeneralName:
    return x509.IPAddress(ip_address(name))


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Certificates of a server and of a client of one authority, and one of another authority."""
    folder, authority = tmp_path_factory.mktemp("keys"), new_authority()
    make_own(folder / "server", "127.0.0.1", authority=authority, alternative=address)
    make_own(folder / "client", "n1", authority=authority)
    make_own(folder / "other", "n1")
    return folder


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory, keys: Path) -> Generator[str]:
    """An etcd that wants certificates of its clients, as kubeadm sets it up."""
    place = keys / "server"
    options = [
        *(f"--cert-file={place / 'tls.crt'}", f"--key-file={place / 'tls.key'}"),
        *(f"--trusted-ca-file={place / 'ca.crt'}", "--client-cert-auth"),
    ]
    with running(tmp_path_factory.mktemp("etcd"), options=options, scheme="https") as (member,):
        yield member.url


def files(keys: Path, authority: str = "client", name: str = "client") -> dict[str, Any]:
    return {
        "ca_file": keys / authority / "ca.crt",
        "cert_file": keys / name / "tls.crt",
        "key_file": keys / name / "tls.key",
    }


async def problem(folder: Path, url: str, **options: Any) -> str:
    """Return the problem that the status shows of an unusable etcd."""
    async with opened(folder, url, "n1", **options) as (node,), create_task_group() as tg:
        tg.start_soon(node.stand)
        with fail_after(20):
            said = passing = "not connected yet"
            while passing in said or "no answer in time" in said:  # the first request may time out
                await sleep(0.01)
                said = str(node.election.status().get("waiting", passing))
        assert not node.leads()
        tg.cancel_scope.cancel()
    await sleep(0.01)  # asyncio closes a connection whose handshake failed in its next turns
    return said


async def test_nodes_elect_with_certificates(secure: str, keys: Path, tmp_path: Path) -> None:
    async with standing(tmp_path, secure, "n1", "n2", **files(keys)) as nodes:
        nodes["n1"].stop()
        assert await nodes.holder() is nodes["n2"]


async def test_node_refuses_an_etcd_of_another_authority(secure: str, keys: Path, tmp_path: Path) -> None:
    said = await problem(tmp_path, secure, **files(keys, authority="other"))
    assert f"{secure}: its certificate is refused" in said
    assert said.endswith("check caFile")


async def test_etcd_refuses_a_node_of_another_authority(secure: str, keys: Path, tmp_path: Path) -> None:
    assert "does it accept certFile?" in await problem(tmp_path, secure, **files(keys, name="other"))
    assert "does it accept certFile?" in await problem(tmp_path, secure, ca_file=keys / "client" / "ca.crt")


async def test_node_asks_whether_an_etcd_wants_https(secure: str, tmp_path: Path) -> None:
    assert "does it want https?" in await problem(tmp_path, secure.replace("https", "http"))


async def test_node_names_the_file_that_it_cannot_use(secure: str, keys: Path, tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    for key, option in (("caFile", "ca_file"), ("certFile and keyFile", "cert_file")):
        said = await problem(tmp_path, secure, **files(keys) | {option: tmp_path / "empty"})
        assert f"{key}: {tmp_path / 'empty'}" in said
        said = await problem(tmp_path, secure, **files(keys) | {option: tmp_path / "missing"})
        assert f"{key}: {tmp_path / 'missing'}: No such file" in said


def add_users(member: Member) -> None:
    """The user may use /kubevip only."""
    member.ask("auth/user/add", {"name": "root", "password": PASSWORD})
    member.ask("auth/user/grant", {"user": "root", "role": "root"})
    member.ask("auth/user/add", {"name": USER, "password": PASSWORD})
    member.ask("auth/role/add", {"name": USER})
    permission = {"permType": "READWRITE", "key": "L2t1YmV2aXAv", "range_end": "L2t1YmV2aXAw"}  # /kubevip/ to 0
    member.ask("auth/role/grant", {"name": USER, "perm": permission})
    member.ask("auth/user/grant", {"user": USER, "role": USER})


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Generator[Member]:
    """An etcd that wants users, and forgets their tokens after two seconds."""
    with running(tmp_path_factory.mktemp("etcd"), options=["--auth-token-ttl=2"]) as (member,):
        add_users(member)
        member.ask("auth/enable", {})
        yield member


def user(folder: Path, password: str = PASSWORD, prefix: str = "/kubevip") -> dict[str, Any]:
    (folder / "password").write_text(f"{password}\n")
    return {"username": USER, "password_file": folder / "password", "prefix": prefix}


async def test_node_gets_a_new_token_when_its_own_expired(guarded: Member, tmp_path: Path) -> None:
    async with standing(tmp_path, guarded.url, "n1", "n2", **user(tmp_path)) as nodes:
        assert await nodes.watch(4) == {"n1"}
        nodes["n1"].stop()
        assert await nodes.holder() is nodes["n2"]


@pytest.mark.parametrize("change", ["expiry", "new user"])
async def test_node_keeps_its_endpoint_when_a_jwt_ends(keys: Path, tmp_path: Path, caplog, change: str) -> None:
    """Only etcd 3.5.28 and later check the token of a renewal. Every version checks that of a write."""
    key = keys / "server" / "tls.key"
    lifetime = "2s" if change == "expiry" else "5m"
    with running(tmp_path, options=[f"--auth-token=jwt,priv-key={key},sign-method=ES256,ttl={lifetime}"]) as (member,):
        add_users(member)
        member.ask("auth/enable", {})
        async with standing(tmp_path, member.url, "n1", "n2", ttl=10.0, **user(tmp_path)) as nodes:
            await until(lambda: not nodes["n1"].election.status()["groups_without_spare"])
            caplog.clear()
            if change == "new user":
                token = member.ask("auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
                member.ask("auth/user/add", {"name": "other", "password": PASSWORD}, token)
            assert await nodes.watch(4.5) == {"n1"}
            nodes["n1"].fitness.set(0)
            await nodes.holder(but=nodes["n1"])
            assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_user_works_before_and_after_auth_is_enabled(tmp_path: Path) -> None:
    with running(tmp_path) as (member,):
        add_users(member)
        async with standing(tmp_path, member.url, "n1", "n2", **user(tmp_path)) as nodes:
            assert await nodes.holder() is nodes["n1"]
            await until(lambda: not nodes["n1"].election.status()["groups_without_spare"], seconds=20)
            member.ask("auth/enable", {})
            nodes["n1"].stop()
            assert await nodes.holder() is nodes["n2"]
            assert nodes["n2"].election.status()["groups_without_spare"] == ["api"]


@pytest.mark.parametrize("stored", [PASSWORD, "\ufeff" + PASSWORD], ids=["without", "with"])
async def test_user_works_with_a_byte_order_mark(tmp_path: Path, stored: str) -> None:
    with running(tmp_path) as (member,):
        add_users(member)
        member.ask("auth/user/changepw", {"name": USER, "password": stored})
        member.ask("auth/enable", {})
        async with standing(tmp_path, member.url, "n1", **user(tmp_path, "\ufeff" + PASSWORD)) as nodes:
            assert await nodes.holder() is nodes["n1"]


async def test_node_says_why_a_user_is_refused(guarded: Member, tmp_path: Path) -> None:
    said = await problem(tmp_path, guarded.url, **user(tmp_path, password="wrong"))
    assert "authentication failed, invalid user ID or password" in said
    assert "permission denied" in await problem(tmp_path, guarded.url, **user(tmp_path, prefix="/elsewhere"))
