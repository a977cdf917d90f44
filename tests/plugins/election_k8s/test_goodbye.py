"""The parent process releases this tenure and no other, over HTTP and TLS, bounded in time."""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
import sys
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from tests.support.certificates import Authority, make_keys

from kubevip_election_k8s._election import goodbye
from kubevip_k8s import LEASES, Credentials
from kubevip_k8s._login.tls import tls_context
from kubevip_k8s.testing import FakeCluster, Request
from kubevip_keeper._wills import FIRST_NOTICE

PATH = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/lock"


@contextmanager
def answering(*answers: bytes, keys: Path | None = None) -> Generator[tuple[int, Future[bytes]]]:
    """Serve one connection on loopback: an answer for each request; the requests are the future's result."""
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        server.settimeout(20)

        def serve() -> bytes:
            connection, _ = server.accept()
            connection.settimeout(20)
            if keys is not None:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(keys / "tls.crt", keys / "tls.key")
                context.load_verify_locations(keys / "ca.crt")
                context.verify_mode = ssl.CERT_REQUIRED
                connection = context.wrap_socket(connection, server_side=True)
            asked = b""
            with connection:
                for answer in answers:
                    asked += connection.recv(65536)
                    connection.sendall(answer)
            return asked

        yield server.getsockname()[1], pool.submit(serve)


def answer(status: int, body: bytes = b"{}") -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(body)) + body


def will(port: int, leases: int = 1, **access: object) -> bytes:
    patches = [(PATH, goodbye.patch("n1_1", 3))] * leases
    return goodbye.make({"host": "127.0.0.1", "port": port, **access}, patches)


def test_goodbye_tests_holder_and_transitions() -> None:
    with answering(answer(200), answer(422)) as (port, served):
        list(goodbye.say(will(port, 2, prefix="/k8s", authorization="Bearer secret")))
        asked = served.result()
    head, _, rest = asked.partition(b"\r\n\r\n")
    assert head.startswith(b"PATCH /k8s" + PATH.encode() + b" HTTP/1.1\r\n")
    assert b"Content-Type: application/json-patch+json" in head
    assert b"Authorization: Bearer secret" in head
    steps = json.JSONDecoder().raw_decode(rest.decode())[0]
    assert [step["op"] for step in steps] == ["test", "test", "replace", "replace"]


def test_goodbye_waits_until_the_addresses_are_removed() -> None:
    with answering(answer(200)) as (port, served):
        steps = goodbye.say(will(port))
        next(steps)
        assert not served.done()
        list(steps)
        assert served.result().startswith(b"PATCH")


@pytest.mark.parametrize(
    "text", [answer(403), answer(500), b"SSH-2.0-x\r\n\r\n", b"", b"HTTP/1.1 200 X\r\nContent-Length: x\r\n\r\n"]
)
def test_goodbye_raises_when_a_lease_is_not_released(text: bytes) -> None:
    with answering(text) as (port, _), pytest.raises(OSError, match=r"released|HTTP|closed"):
        list(goodbye.say(will(port)))


def test_goodbye_reads_an_answer_in_chunks() -> None:
    """Without permission to patch, the goodbye sends back the Lease that it has read."""
    lease = b'{"metadata": {"resourceVersion": "7"}, "spec": {"holderIdentity": "n1_1", "leaseTransitions": 3}}'
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in (lease[:20], lease[20:], b""))
    chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks
    with answering(chunked, answer(200)) as (port, served):
        access = {"host": "127.0.0.1", "port": port}
        list(goodbye.say(goodbye.make(access, [(PATH, goodbye.patch("n1_1", 3))], may_patch=False)))
        asked = served.result()
    assert json.loads(asked.rpartition(b"\r\n\r\n")[2]) == {
        "metadata": {"resourceVersion": "7"},
        "spec": {"holderIdentity": "", "leaseTransitions": 3, "leaseDurationSeconds": 1},
    }


def test_goodbye_uses_mutual_tls(tmp_path: Path) -> None:
    keys = make_keys(tmp_path / "keys")
    mine: dict[str, Any] = {"ca": (keys / "n1/ca.crt").read_text(), "certificate": (keys / "n1/tls.crt").read_text(),
            "key": (keys / "n1/tls.key").read_text()}  # fmt: skip
    with answering(answer(200), keys=keys / "n2") as (port, served):
        list(goodbye.say(will(port, name="n2", **mine)))
        assert served.result()
    with answering(answer(200), keys=keys / "n2") as (port, _), pytest.raises(ssl.SSLError):
        list(goodbye.say(will(port, name="n3", **mine)))


def test_goodbye_and_client_trust_an_intermediate_ca(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki", root=Authority(tmp_path / "root"))
    authority.issue_files("tls", "kubernetes")
    ca = authority.file.read_text()
    client = Authority(tmp_path / "clients")
    authority.file.write_bytes(client.file.read_bytes())  # the test's server checks its clients by this file
    certificate, key = (it.read_text() for it in client.issue_files("tls", "admin"))
    with answering(answer(200), keys=authority.directory) as (port, served):
        list(goodbye.say(will(port, name="kubernetes", ca=ca, certificate=certificate, key=key)))
        assert served.result()
    context = tls_context(Credentials(server="https://kubernetes", authority=ca, certificate=certificate, key=key))
    with answering(keys=authority.directory) as (port, served), socket.create_connection(("127.0.0.1", port)) as plain:
        with context.wrap_socket(plain, server_hostname="kubernetes"):
            assert served.result() == b""


@pytest.mark.parametrize(
    ("holder", "transitions", "is_released"),
    [("n1_1", 3, True), ("n1_1", 4, False), ("n2_1", 3, False), ("n1_2", 3, False)],
)
def test_goodbye_releases_its_own_tenure_only(holder: str, transitions: int, is_released: bool) -> None:
    cluster = FakeCluster()
    spec = {"holderIdentity": holder, "leaseDurationSeconds": 5, "leaseTransitions": transitions}
    cluster.put(LEASES, {"metadata": {"namespace": "kube-system", "name": "lock"}, "spec": spec})
    request = Request(
        method="PATCH",
        path=PATH,
        body=json.loads(goodbye.patch("n1_1", 3)),
        content_type="application/json-patch+json",
        token=cluster.admin_token,
    )
    cluster.answer(request)
    after = cluster.get(LEASES, "kube-system", "lock")
    assert after is not None
    expected = {**spec, "holderIdentity": "", "leaseDurationSeconds": 1} if is_released else spec
    assert after["spec"] == expected


@pytest.mark.process
def test_goodbye_needs_the_standard_library_only() -> None:
    assert goodbye.ORDER >= FIRST_NOTICE
    script = f"import sys; import {goodbye.__name__}; print(*sys.modules)"
    found = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=60)
    assert not {"anyio", "attr", "kubevip", "kubernetes"} & set(found.stdout.split())


def test_goodbye_updates_where_it_may_not_patch() -> None:
    """The first Lease comes in chunks, and is ours; the second has another holder by now."""
    ours = {"metadata": {"resourceVersion": "7"}, "spec": {"holderIdentity": "n1_1", "leaseTransitions": 3}}
    text = json.dumps(ours).encode()
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(it), it) for it in (text[:20], text[20:], b""))
    chunked = b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks
    with answering(chunked, answer(200), answer(200, text.replace(b"n1_1", b"n2_1"))) as (port, served):
        patches = [(PATH, goodbye.patch("n1_1", 3))] * 2
        list(goodbye.say(goodbye.make({"host": "127.0.0.1", "port": port}, patches, may_patch=False)))
        first, update, last = served.result().split(PATH.encode())[1:]
    assert (first[-4:], update[-4:], last[-4:]) == (b"PUT ", b"GET ", b"\r\n\r\n")
    released = {"holderIdentity": "", "leaseTransitions": 3, "leaseDurationSeconds": 1}
    assert json.loads(update.partition(b"\r\n\r\n")[2][:-4]) == {**ours, "spec": released}
