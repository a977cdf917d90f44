"""`kubevip check` finds the errors of `sources.k8s` before the cluster is read, and names their place."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kubevip import Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.resolve import resolve
from kubevip_source_file._reading import read_configuration
from kubevip_source_k8s._config import K8sSourceConfig
from kubevip_source_k8s._description import make_sample_state

HEAD = "apiVersion: kubevip/v1\n"
RAFT = "elections: {raft: {members: [{name: n1, address: 127.0.0.1}]}}\n"


def check(folder: Path, capsys: pytest.CaptureFixture[str], text: str) -> tuple[int, str]:
    file = folder / "config.yaml"
    file.write_text(HEAD + text)
    status = main(["check", str(file), "--node", "n1"])
    return status, capsys.readouterr().out.replace(f"{folder}/", "")


@pytest.mark.parametrize(
    "source",
    [
        "sources: {k8s: {mode: services}}\n",
        "sources: {k8s: {mode: services, balance: kubevip}}\n",
        "sources: {k8s: {mode: configmap, namespaces: [shop], configMap: a.b}}\n",
        "elections: {k8s: {}}\nsources: {k8s: {mode: services}}\n",  # a Lease for each of them
        f"{RAFT}sources: {{k8s: {{election: raft}}}}\n",
        f"{RAFT}groups: {{apps: {{election: raft}}}}\nsources: {{k8s: {{group: apps}}}}\n",
    ],
)
def test_check_accepts_a_correct_section(source: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    status, said = check(tmp_path, capsys, source)
    assert (status, "refused" in said) == (0, False), said


#: The section of the source, and the key that is wrong.
MISTAKES = {
    "{group: nosuch}": "group",
    "{election: raft}": "election",
    "{election: nosuch}": "election",
    "{lease: foo}": "lease",
    "{namespaces: [Bad_Name]}": "namespaces",
    '{configMap: "x y"}': "configMap",
    '{interface: "a/b"}': "interface",
    "{announce: [address, nosuch]}": "announce[1]",
    "{balance: kubevip, proxy: nosuch}": "proxy",
    '{server: "http://192.168.0.70:6443"}': "server",
}


def test_check_finds_a_wrong_setting_of_the_source(transcript, tmp_path, capsys):
    outputs = {}
    for source, key in MISTAKES.items():
        status, output = check(tmp_path, capsys, f"sources: {{k8s: {source}}}\n")
        outputs[source] = re.sub(r"[\w-]+(, [\w-]+)+\)", "INSTALLED)", output)
        assert status == 78
        assert f"config.yaml:2: sources.k8s.{key}: " in outputs[source]
    transcript(outputs)


def test_check_warns_when_nobody_writes_the_status(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    status, said = check(tmp_path, capsys, "sources: {k8s: {writeStatus: false}}\n")
    assert "config.yaml:2: sources.k8s.writeStatus: warning: " in said
    assert status == 0
    _, said = check(tmp_path, capsys, "sources: {k8s: {writeStatus: false, balance: kubevip}}\n")
    assert "writeStatus" not in said


SOURCE = "sources: {k8s: {mode: services}}\n"


def test_source_uses_the_election_that_has_its_lease(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    elections = "elections: {k8s: {lease: kube-system/plndr-svcs-lock}}\n"
    status, said = check(tmp_path, capsys, elections + SOURCE)
    assert (status, "Lease" in said) == (0, False), said
    desired = read_configuration((HEAD + elections + SOURCE).encode(), "config.yaml", {})[0]
    resolved = resolve((desired, make_sample_state(K8sSourceConfig())), PluginRegistry.load(None))
    assert [(it.name, it.election) for it in resolved.groups] == [("services", "k8s")]
    assert [it.name for it in resolved.of_kind(Kind.ELECTION)] == ["k8s"]


def test_address_gets_the_only_election_beside_a_source(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = "elections: {k8s: {}}\nvirtualIPs: [{name: api, address: 192.168.0.75}]\n"
    status, said = check(tmp_path, capsys, text + SOURCE)
    assert (status, "election" in said) == (0, False), said


def test_check_refuses_two_elections_on_one_lease(
    transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The two elections would compete: a node that leads one could never lead the other."""
    lease = "kube-system/plndr-svcs-lock"
    status, said = check(
        tmp_path, capsys, f"elections:\n  k8s: {{lease: {lease}}}\n  b: {{type: k8s, lease: {lease}}}\n"
    )
    assert status == 78
    transcript(said)
