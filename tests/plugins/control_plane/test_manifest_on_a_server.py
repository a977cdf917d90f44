"""A real API server accepts the output of `kubevip manifest`, applied with kubectl."""

from __future__ import annotations

import json
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.error import HTTPError

import pytest
import yaml
from tests.plugins.control_plane.command_lines import EVERY, K8S, SERVICES, words
from tests.support.k8s.api_servers import find_kubectl

from kubevip_daemon._cli.main import main

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.k8s.api_servers import ApiServer

pytestmark = [pytest.mark.apiserver, pytest.mark.kubectl]


def prepare(server: ApiServer, namespace: str) -> None:
    """Make the objects that a cluster's controllers would: a namespace, and its default service account."""
    for path, body in (
        ("/api/v1/namespaces", {"metadata": {"name": namespace}}),
        (f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}}),
    ):
        with suppress(HTTPError):  # it is there
            server.ask("POST", path, body)


def kubectl(server: ApiServer, cache: Path, text: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    program = find_kubectl()
    assert program is not None  # the mark says so
    options = ["--kubeconfig", str(server.kubeconfig), "--cache-dir", str(cache)]
    done = subprocess.run(
        [program, *options, *arguments], input=text, capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.parametrize("arguments", [*EVERY, ("per-namespace", "--pool", "shop=192.168.0.200/29")], ids=words)
def test_server_accepts_every_manifest(
    arguments: tuple[str, ...], api_server: ApiServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    prepare(api_server, "shop")
    prepare(api_server, "kube-system")
    assert main(["manifest", *arguments]) == 0
    printed = capsys.readouterr().out

    applied = kubectl(api_server, tmp_path, printed, "apply", "--dry-run=server", "--validate=strict", "-f", "-")

    assert applied.stdout.count("(server dry run)") == printed.count("\nkind: ") + printed.startswith("kind: ")
    assert "unknown field" not in applied.stderr


def test_manifests_can_be_applied_in_any_order(
    api_server: ApiServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """All manifests forwards and backwards: each comes once before and once after every other."""
    printed: list[str] = []
    for arguments in (K8S, ("daemonset", *SERVICES), ("rbac",), ("deployment",)):
        for namespace in ("kube-system", "shop"):
            prepare(api_server, namespace)
            assert main(["manifest", *arguments, "--namespace", namespace]) == 0
            printed.append(capsys.readouterr().out)
    everything = "---\n".join(printed)
    try:
        for text in (everything, "---\n".join(reversed(printed))):
            kubectl(api_server, tmp_path, text, "apply", "-f", "-")
        answer = kubectl(api_server, tmp_path, everything, "get", "-o", "json", "-f", "-").stdout
        found = {
            (it["kind"], it["metadata"].get("namespace"), it["metadata"]["name"]): it
            for it in json.loads(answer)["items"]
        }
        wanted = list(yaml.safe_load_all(everything))
        assert len(found) == len(wanted)
        for it in wanted:
            now = found[it["kind"], it["metadata"].get("namespace"), it["metadata"]["name"]]
            for part in ("rules", "roleRef", "data"):
                assert now.get(part) == it.get(part)
            told = [(each["kind"], each["namespace"], each["name"]) for each in now.get("subjects", ())]
            assert told == [(each["kind"], each["namespace"], each["name"]) for each in it.get("subjects", ())]
    finally:
        kubectl(api_server, tmp_path, everything, "delete", "--wait=false", "--ignore-not-found", "-f", "-")
