"""A kubeconfig is read as kubectl reads it; an unsupported key is refused by its name."""

from __future__ import annotations

import json
import os
import re
import subprocess
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.support.k8s import api_servers

from kubevip_k8s._login.loader import read_login

COMMAND = """\
#!/bin/sh
printf '{"apiVersion": "v1", "kind": "ExecCredential", "status": {"token": "%s %s"}}' "$1" "$A"
echo "$KUBERNETES_EXEC_INFO" >"$0.info"
"""


def written(**changes: Any) -> dict[str, Any]:
    """Return a kubeconfig of one context, with `cluster` and `user` as given."""
    return {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
        "clusters": [{"name": "k", "cluster": {"server": "https://192.0.2.1:6443", **changes.get("cluster", {})}}],
        "users": [{"name": "u", "user": changes.get("user", {"token": "t"})}],
    }


@pytest.fixture
def login(tmp_path: Path) -> Any:
    """Read a kubeconfig in this process."""

    def read(*before: object, context: str | None = None, **changes: Any) -> dict[str, Any]:
        files = [tmp_path / f"{number}.conf" for number in range(len(before))] + [tmp_path / "last" / "a.conf"]
        files[-1].parent.mkdir(exist_ok=True)
        for file, document in zip(files, (*before, written(**changes)), strict=True):
            file.write_text(yaml.safe_dump(document))
        return read_login(list(map(str, files)), context, {}, is_due=False)

    return read


def test_first_kubeconfig_that_has_a_name_counts(login, tmp_path: Path) -> None:
    """An empty file is skipped, and each path begins at the file that names it."""
    user = {"token": "first", "client-certificate": "pki/me.crt", "client-key": "/srv/me.key"}
    first = {"users": [{"name": "u", "user": user}], "clusters": None}
    found = login(None, first, user={"token": "second"}, cluster={"certificate-authority": "ca.crt"})
    assert found["authorization"] == "Bearer first"
    assert found["authority"] == {"file": f"{tmp_path}/last/ca.crt"}
    assert (found["certificate"], found["key"]) == ({"file": f"{tmp_path}/pki/me.crt"}, {"file": "/srv/me.key"})


def test_token_file_counts_more_than_a_token(login, tmp_path: Path) -> None:
    found = login(user={"token": "stale", "tokenFile": "token"})
    assert (found["token_file"], found.get("authorization")) == (f"{tmp_path}/last/token", None)


def test_user_logs_in_with_a_password(login) -> None:
    assert login(user={"username": "a", "password": "b"})["authorization"] == "Basic YTpi"


def test_certificate_data_counts_more_than_a_file(login) -> None:
    cluster = {"certificate-authority-data": b64encode(b"PEM").decode(), "certificate-authority": "x"}
    assert login(cluster=cluster)["authority"] == {"text": "PEM"}


def test_requests_are_made_in_the_name_of_as(login) -> None:
    asked = {"token": "t", "as": "jane", "as-uid": "7", "as-groups": ["a", "b"], "as-user-extra": {"x/y": ["1"]}}
    assert login(user=asked)["headers"] == [
        ("Impersonate-User", "jane"),
        ("Impersonate-Uid", "7"),
        ("Impersonate-Group", "a"),
        ("Impersonate-Group", "b"),
        ("Impersonate-Extra-x%2Fy", "1"),
    ]


@pytest.mark.process
def test_command_learns_of_the_cluster_when_it_asks(login, tmp_path: Path) -> None:
    (tmp_path / "login").write_text(COMMAND)
    (tmp_path / "login").chmod(0o755)
    (tmp_path / "ca.crt").write_text("PEM")
    command = {"command": "../login", "args": [7], "apiVersion": "v1", "env": [{"name": "A", "value": "b"}]}
    extension = {"name": "client.authentication.k8s.io/exec", "extension": {"audience": "x"}}
    cluster = {"tls-server-name": "api", "certificate-authority": "../ca.crt", "extensions": [extension]}
    assert login(user={"exec": command}, cluster=cluster)["authorization"] == "Bearer 7 b"
    assert json.loads((tmp_path / "login.info").read_text())["spec"] == {"interactive": False}
    login(user={"exec": {**command, "provideClusterInfo": True}}, cluster=cluster)
    assert (
        json.loads((tmp_path / "login.info").read_text())["spec"]["cluster"].items()
        >= {
            "server": "https://192.0.2.1:6443",
            "tls-server-name": "api",
            "certificate-authority-data": b64encode(b"PEM").decode(),
            "config": {"audience": "x"},
        }.items()
    )


def printing(status: dict[str, str], version: str = "v1") -> str:
    return f"echo '{json.dumps({'apiVersion': version, 'kind': 'ExecCredential', 'status': status})}'"


@pytest.mark.process
def test_command_gives_a_client_certificate(login) -> None:
    script = printing({"clientCertificateData": "C", "clientKeyData": "K"})
    found = login(user={"exec": {"command": "sh", "args": ["-c", script], "apiVersion": "v1"}})
    assert (found["certificate"], found["key"], found["authorization"]) == ({"text": "C"}, {"text": "K"}, "")


@pytest.mark.process
@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("echo log in first >&2; exit 1", "exec: sh: process returned 1. log in first"),
        ("echo hello", "exec: sh: failed to decode process output"),
        (printing({"token": "t"}, "v2"), "exec: sh: plugin api version v2 does not match v1"),
        (printing({"clientKeyData": "K"}), "exec: sh gave neither a token nor a client certificate with its key"),
    ],
)
def test_command_that_fails_is_named(login, script: str, message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        login(user={"exec": {"command": "sh", "args": ["-c", script], "apiVersion": "v1"}})


@pytest.mark.parametrize(("name", "counts"), [("oidc", "e30.e30."), ("gcp", "a"), ("azure", "t"), ("x", "t")])
def test_token_counts_less_than_oidc_and_gcp(login, name: str, counts: str) -> None:
    provider = {"name": name, "config": {"access-token": "a", "id-token": "e30.e30."}}
    assert login(user={"token": "t", "auth-provider": provider})["authorization"] == f"Bearer {counts}"


@pytest.mark.parametrize(
    "document",
    [[], {"clusters": 5}, {"users": [1], "contexts": [2], "current-context": "a"}, {"users": [{"token": "secret"}]}],
)
def test_broken_kubeconfig_gets_one_line_without_secrets(login, document: object) -> None:
    with pytest.raises(ValueError, match=r"^expected a mapping with the lists [a-z, ]+$"):
        login(document)


@pytest.mark.process
@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (
            {"user": {"auth-provider": {"name": "x"}}},
            "user u: auth-provider x is not supported, only oidc, gcp and azure",
        ),
        ({"user": {"auth-provider": {"name": "oidc", "config": {"client-id": 5}}}}, "client-id: expected text; put it"),
        ({"user": {"exec": {"command": "x", "apiVersion": "v1", "interactiveMode": "Always"}}}, "interactiveMode"),
        ({"user": {"exec": {"command": "x"}}}, "user u: exec: command and apiVersion are needed"),
        ({"user": {"exec": {"command": "/none", "apiVersion": "v1", "installHint": "get it"}}}, "directory; get it"),
        ({"user": {"as-groups": ["a"], "token": "t"}}, "need `as`, the name of a user"),
        ({"user": {"as": "a\r\nX: y", "token": "t"}}, "user u: Impersonate-User: expected one line"),
        ({"user": {"token": 5}}, "user u: token: expected text; put it in quotes"),
        ({"user": {"client-certificate": "a"}}, "client-certificate and client-key belong together"),
        ({"cluster": {"proxy-url": "socks5://p"}}, "cluster k: proxy-url: only http:// and https:// are supported"),
        ({"cluster": {"certificate-authority-data": "x"}}, "cluster k: certificate-authority-data: expected base64"),
        ({"cluster": {"insecure-skip-tls-verify": "yes"}}, "insecure-skip-tls-verify: expected true or false"),
        ({"cluster": {"server": None}}, "cluster k: server is missing"),
    ],
)
def test_unsupported_key_is_refused_by_name(login, changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        login(**changes)


def test_missing_context_is_named(login) -> None:
    with pytest.raises(ValueError, match="it has no context 'x'; `kubectl config get-contexts` lists those"):
        login(context="x")


@pytest.mark.kubectl
def test_kubectl_reads_the_same(tmp_path: Path) -> None:
    first = {"users": [{"name": "u", "user": {"token": "first"}}], "current-context": "d"}
    second = written(user={"token": "second"})
    second["contexts"].append({"name": "d", "context": {"cluster": "l", "user": "u"}})
    second["clusters"].append({"name": "l", "cluster": {"server": "https://192.0.2.2"}})
    files = []
    for name, document in (("a.conf", first), ("b.conf", second)):
        (tmp_path / name).write_text(yaml.safe_dump(document))
        files.append(str(tmp_path / name))
    command = [api_servers.find_kubectl(), "config", "view", "--raw", "--minify", "-o", "json"]
    environment = {**os.environ, "KUBECONFIG": ":".join([str(tmp_path / "missing"), *files])}
    seen = json.loads(subprocess.run(command, env=environment, check=True, capture_output=True).stdout)
    found = read_login(files, None, {}, is_due=False)
    (cluster,), (user,) = seen["clusters"], seen["users"]
    assert found["server"] == cluster["cluster"]["server"]
    assert found["authorization"] == f"Bearer {user['user']['token']}"
