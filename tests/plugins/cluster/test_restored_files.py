"""The version of a member that was restored without its state directory."""

import pytest
from attrs import evolve

from kubevip_cluster._versions.store import Store
from kubevip_cluster._versions.version import HOME, Version

SHARED = {"files/srv/errors.html": b"page", "site.pem": b"site", "certs/a.pem": b"a"}
OWN = {"pki/tls.key": b"own", "check.sh": b"script"}


@pytest.mark.parametrize(("ca_key", "expected"), [(f"caKey: {HOME}/cluster.key", SHARED), ("", {})])
def test_restored_member_knows_the_applied_files(tmp_path, ca_key, expected):
    paths = ", ".join(f"{HOME}/{it}" for it in ("files/srv/errors.html", "site.pem", "certs", "missing.pem", *OWN))
    text = f"observers: {{cluster: {{pki: {HOME}/pki, {ca_key}}}}}\nloadBalancers: [{paths}]\n"
    version = Version(number=7, text=text, files=SHARED | OWN)
    Store(tmp_path / "etc/config.yaml", tmp_path / "lost").install(version)

    restored = Store(tmp_path / "etc/config.yaml", tmp_path / "state")
    assert restored.load_current().files == expected
    renewed = evolve(version, files=dict.fromkeys(SHARED, b"renewed"))
    assert len(restored.find_edits(renewed)) == len(SHARED) - len(expected)


def test_restored_member_knows_the_status_pages_token(tmp_path):
    cluster = f"cluster: {{pki: {HOME}/pki, caKey: {HOME}/cluster.key}}"
    others = f"web: {{tokenFile: {HOME}/web-token}}, webhook: {{caFile: {HOME}/pki/ca.crt}}"
    files = {"web-token": b"old", "pki/ca.crt": b"own", "cluster.key": b"own"}
    version = Version(number=7, text=f"observers: {{{cluster}, {others}}}\n", files=files)
    Store(tmp_path / "etc/config.yaml", tmp_path / "lost").install(version)

    restored = Store(tmp_path / "etc/config.yaml", tmp_path / "state")
    assert restored.load_current().files == {"web-token": b"old"}
    assert restored.find_edits(evolve(version, files={"web-token": b"new"})) == []


def test_restored_member_knows_pages_and_nested_credentials(tmp_path):
    text = (
        f"observers: {{cluster: {{pki: {HOME}/pki, caKey: {HOME}/cluster.key}}}}\n"
        f"announcers: {{bgp: {{peers: [{{passwordFile: {HOME}/bgp.pass}}]}}}}\n"
        f"groups: {{web: {{checks: [{{http: {{caFile: {HOME}/ca}}}}, {{process: {{pidFile: {HOME}/pid}}}}]}}}}\n"
        f"loadBalancers: [{HOME}/503.html]\n"
    )
    shared = dict.fromkeys(("bgp.pass", "ca", "503.html"), b"shared")
    version = Version(number=7, text=text, files=shared | {"pid": b"own"})
    Store(tmp_path / "etc/config.yaml", tmp_path / "lost").install(version)
    assert Store(tmp_path / "etc/config.yaml", tmp_path / "state").load_current().files == shared
