"""A broken kubeconfig gets one line of error, which names the file once and no part of a library."""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
from base64 import b64encode
from datetime import timedelta
from typing import TYPE_CHECKING

import pytest
from anyio import create_task_group, sleep
from tests.support.certificates import make_keys

from kubevip_k8s import Access, NoAccess, own_server
from kubevip_k8s._http.session import Sessions
from kubevip_k8s._login import kubeconfig
from kubevip_k8s._login.credentials import read_credentials
from kubevip_k8s.testing.http import write_kubeconfig

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]  # aiohttp runs on nothing else


async def refusal(file: Path) -> str:
    with pytest.raises(NoAccess) as refused:
        await read_credentials(Access(kubeconfig=file))
    return str(refused.value).replace(str(file), "FILE")


async def test_missing_kubeconfig_is_named_once_with_the_remedy(tmp_path: Path) -> None:
    said = "FILE: no such file yet; make one, or name another with `kubeconfig` or --kubeconfig"
    assert await refusal(tmp_path / "kc.conf") == said


async def test_client_asks_for_a_kubeconfig_outside_a_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(NoAccess) as refused:
        await read_credentials(Access())
    assert str(refused.value) == (
        "the Pod's service account: this is no Pod (KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set): "
        "name a file of kubectl's format with `kubeconfig` or --kubeconfig, or run it in a Pod"
    )


@pytest.mark.process
async def test_kubeconfig_variable_comes_before_the_service_account(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    write_kubeconfig(tmp_path / "mine", "https://192.0.2.1:6443", "t")
    write_kubeconfig(tmp_path / "named", "https://192.0.2.2:6443", "t")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "named"))
    assert (await read_credentials(Access()))[0].server == "https://192.0.2.2:6443"
    assert (await read_credentials(Access(kubeconfig=tmp_path / "mine")))[0].server == "https://192.0.2.1:6443"
    (at_own_server,) = own_server()
    assert (await read_credentials(at_own_server))[0].server == "https://127.0.0.1:6443"


async def test_client_says_what_mounts_a_missing_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    with pytest.raises(NoAccess) as refused:
        await read_credentials(Access())
    assert str(refused.value) == (
        "the Pod's service account: /var/run/secrets/kubernetes.io/serviceaccount/token: No such file or directory; "
        "does the Pod mount it (automountServiceAccountToken)? Or name a file with `kubeconfig` or --kubeconfig"
    )


async def test_kubeconfig_that_is_not_yaml_is_told_in_one_line(tmp_path: Path) -> None:
    file = tmp_path / "kc.conf"
    file.write_text("a: [\nb: }")
    said = await refusal(file)
    assert said.startswith("FILE: ")
    assert "\n" not in said


@pytest.mark.parametrize(("name", "warned"), [(None, False), ("none.conf", True)])
async def test_client_warns_of_a_missing_kubeconfig_only_if_named(
    name: str | None, warned: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """kubeadm's, k3s' and rke2's are looked for, and no node has all of them."""
    *_, last = own_server(tmp_path / name if name is not None else None)
    sessions = Sessions(last)
    caplog.set_level(logging.DEBUG, "kubevip.k8s")
    async with create_task_group() as tg:
        tg.start_soon(sessions.follow)
        with pytest.raises(NoAccess):
            await sessions.current()
        tg.cancel_scope.cancel()
    (record,) = (it for it in caplog.records if "no access" in it.getMessage())
    assert (record.levelno == logging.WARNING) is warned


@pytest.mark.process
async def test_kubeconfig_names_several_files_as_for_kubectl(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    missing, one, other = (tmp_path / name for name in ("missing", "one", "other"))
    one.write_text("users: [{name: test, user: {token: first}}]")
    write_kubeconfig(other, "https://192.0.2.2:6443", "second")
    monkeypatch.setenv("KUBECONFIG", f"{missing}:{one}:{other}")
    credentials, _ = await read_credentials(Access())
    assert (credentials.server, credentials.authorization) == ("https://192.0.2.2:6443", "Bearer first")
    assert credentials.files == (missing, one, other)


#: A command of a kubeconfig: prints a new token, and the fields that its argument has.
COMMAND = """\
import json, os, sys
asked = json.loads(os.environ["KUBERNETES_EXEC_INFO"])
status = {"token": os.urandom(8).hex(), **json.loads(sys.argv[1])}
print(json.dumps({"apiVersion": asked["apiVersion"], "kind": "ExecCredential", "status": status}))
"""


def with_command(tmp_path: Path, *arguments: str) -> Path:
    """Write a kubeconfig whose token a command gives."""
    version = "client.authentication.k8s.io/v1"
    command = {"command": sys.executable, "args": list(arguments), "apiVersion": version, "provideClusterInfo": True}
    write_kubeconfig(file := tmp_path / "kc.conf", "https://192.0.2.1:6443", "t")
    written = json.loads(file.read_text())
    written["users"][0]["user"] = {"exec": command}
    file.write_text(json.dumps(written))
    return file


@pytest.mark.process
@pytest.mark.usefixtures("children")
async def test_token_of_a_command_is_renewed_when_it_expires(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests go on with the old token while the child runs."""
    for name in ("RETRY_SECONDS", "POLL_SECONDS"):
        monkeypatch.setattr(f"kubevip_k8s._http.session.{name}", 0.01)
    monkeypatch.setattr(kubeconfig, "MIN_USE", timedelta(0))
    file = with_command(tmp_path, "-c", COMMAND, '{"expirationTimestamp": "2020-01-01T00:00:00Z"}')
    sessions = Sessions(Access(kubeconfig=file))
    async with create_task_group() as tg:
        tg.start_soon(sessions.follow)
        first, uses = await sessions.current(), 0
        while await sessions.current() is first:
            uses += 1
            await sleep(0.01)
        assert uses > 2
        assert sessions.credentials.authorization not in (None, first.credentials.authorization)
        tg.cancel_scope.cancel()


@pytest.mark.process
async def test_token_of_a_command_is_kept_until_it_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, children: list[object]
) -> None:
    monkeypatch.setattr(kubeconfig, "MIN_USE", timedelta(0))
    file = with_command(tmp_path, "-c", COMMAND, '{"expirationTimestamp": "2999-01-01T00:00:00Z"}')
    first, _ = await read_credentials(access := Access(kubeconfig=file))
    assert ((await read_credentials(access, "Bearer older"))[0], len(children)) == (first, 1)
    assert (await read_credentials(access, first.authorization))[0].authorization != first.authorization


@pytest.mark.process
async def test_clients_share_one_child_for_unchanged_kubeconfigs(tmp_path: Path, children: list[object]) -> None:
    """Neither a new token in `tokenFile` nor a refusal starts another one."""
    write_kubeconfig(file := tmp_path / "kc.conf", "https://192.0.2.1:6443", "t")
    file.write_text(file.read_text().replace('"token"', '"tokenFile"'))
    (tmp_path / "t").write_text("first\n")
    async with create_task_group() as tg:
        for _ in range(3):
            tg.start_soon(read_credentials, Access(kubeconfig=file))
    (tmp_path / "t").write_text("second\n")
    assert (await read_credentials(Access(kubeconfig=file), "Bearer first"))[0].authorization == "Bearer second"
    assert len(children) == 1


@pytest.mark.process
async def test_service_account_and_missing_file_start_no_child(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, children: list[object]
) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    monkeypatch.setattr("kubevip_k8s._login.credentials.SERVICE_ACCOUNT", tmp_path)
    (tmp_path / "token").write_text("t")
    (tmp_path / "ca.crt").touch()
    assert (await read_credentials(Access()))[0].authorization == "Bearer t"
    await refusal(tmp_path / "none.conf")
    assert children == []


@pytest.mark.process
async def test_no_token_goes_over_plain_http_to_another_machine(tmp_path: Path) -> None:
    write_kubeconfig(file := tmp_path / "kc.conf", "http://192.0.2.1:8001", "t")
    for server, sent in ((None, None), ("http://127.0.0.1:8001", "Bearer t"), ("https://192.0.2.1", "Bearer t")):
        assert (await read_credentials(Access(kubeconfig=file, server=server)))[0].authorization == sent


@pytest.mark.process
@pytest.mark.usefixtures("children")
async def test_command_that_hangs_is_given_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubeconfig, "LOADER_SECONDS", 0.1)
    file = with_command(tmp_path, "-c", "import time; time.sleep(600)")
    assert await refusal(file) == "FILE: its command (exec) or issuer gave no token within 0.1 s"


#: As `sitecustomize` this ends each Python that opens a file for writing.
READ_ONLY = """\
import os, sys

def watch(event, arguments):
    if event == "open" and isinstance(arguments[0], str) and arguments[2] & (os.O_WRONLY | os.O_RDWR | os.O_CREAT):
        if arguments[0] != os.devnull:
            os._exit(9)

sys.dont_write_bytecode = True
sys.addaudithook(watch)
"""
READER = """\
import sys
import anyio
from pathlib import Path
from kubevip_k8s import Access
from kubevip_k8s._login.credentials import read_credentials

credentials, context = anyio.run(read_credentials, Access(kubeconfig=Path(sys.argv[1])))
assert context.cert_store_stats()["x509_ca"] == 1
assert credentials.certificate
assert "kubernetes" not in sys.modules
assert sys.dont_write_bytecode
"""


@pytest.mark.process
def test_credentials_are_read_without_writing_a_file(tmp_path: Path) -> None:
    """A Pod's root file system is read-only, and nothing else may be writable. The daemon loads no `kubernetes`."""
    keys = make_keys(tmp_path / "keys") / "n1"
    encoded = {name: b64encode((keys / name).read_bytes()).decode() for name in ("ca.crt", "tls.crt", "tls.key")}
    write_kubeconfig(file := tmp_path / "kc.conf", "https://192.0.2.1:6443", "t")
    written = json.loads(file.read_text())
    written["clusters"][0]["cluster"]["certificate-authority-data"] = encoded["ca.crt"]
    written["users"][0]["user"] = {"client-certificate-data": encoded["tls.crt"], "client-key-data": encoded["tls.key"]}
    file.write_text(json.dumps(written))
    (tmp_path / "sitecustomize.py").write_text(READ_ONLY)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run([sys.executable, "-c", READER, file], env=environment, capture_output=True, timeout=100)
    assert (done.returncode, done.stderr) == (0, b"")
