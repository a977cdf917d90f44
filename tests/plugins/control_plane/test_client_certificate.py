"""`kubevip client-certificate`: the login of a static Pod where the API server refuses anonymous requests."""

import pytest
import yaml
from attrs import evolve
from cryptography import x509
from tests.plugins.control_plane.api_servers import ApiServer
from tests.support.certificates import Authority

from kubevip import Port, Target
from kubevip_control_plane._check.apiserver import ApiServerCheck
from kubevip_control_plane._config import ApiServerConfig
from kubevip_control_plane._installers import INSTALLERS
from kubevip_daemon._cli.main import main


@pytest.fixture
def authority(tmp_path, monkeypatch):
    """The CA of a k3s whose files are in the test's directory."""
    made = Authority(tmp_path / "tls")
    k3s = INSTALLERS["k3s"]
    client = evolve(
        k3s.client, ca_cert=str(made.file), ca_key=str(made.key_file), auto_deploy=str(tmp_path / "manifests")
    )
    monkeypatch.setitem(INSTALLERS, "k3s", evolve(k3s, ca_cert=str(made.file), client=client))
    return made


def run(tmp_path, *options):
    return main(["client-certificate", "--installer", "k3s", "--out", str(tmp_path / "out"), *options])


@pytest.mark.anyio
async def test_check_logs_in_as_a_user_without_groups(authority, tmp_path):
    assert run(tmp_path) == 0
    cert = tmp_path / "out" / "tls.crt"
    key = tmp_path / "out" / "tls.key"
    server = ApiServer(authority)
    async with server.running():
        config = ApiServerConfig(port=Port(server.port), ca_file=authority.file, cert_file=cert, key_file=key)
        assert (await ApiServerCheck(config).probe(Target(address="127.0.0.1", port=0))).is_good
    assert server.clients == ["kubevip-static-pod"]
    assert x509.load_pem_x509_certificate(cert.read_bytes()).subject.rfc4514_string() == "CN=kubevip-static-pod"
    assert key.stat().st_mode & 0o777 == 0o600
    assert not (tmp_path / "manifests").exists()


def test_installer_is_asked_to_grant_the_lease(authority, tmp_path):
    assert run(tmp_path, "--grant", "lb") == 0
    objects = {
        it["kind"]: it for it in yaml.safe_load_all((tmp_path / "manifests/kubevip-static-pod.yaml").read_text())
    }
    (subject,) = objects["RoleBinding"]["subjects"]
    assert (subject["kind"], subject["name"]) == ("User", "kubevip-static-pod")
    assert objects["Role"]["metadata"]["namespace"] == "lb"
    assert any("plndr-cp-lock" in rule.get("resourceNames", ()) for rule in objects["Role"]["rules"])


def test_command_names_what_is_wrong_with_the_ca(authority, tmp_path, capsys):
    assert run(tmp_path, "--grant", "No Such") != 0
    assert "--grant: expected the name of a namespace" in capsys.readouterr().err
    authority.key_file.write_bytes(Authority(tmp_path / "other").key_file.read_bytes())
    assert run(tmp_path) != 0
    assert "ca.key: the key belongs to none of the certificates" in capsys.readouterr().err
    authority.key_file.unlink()
    assert run(tmp_path) != 0
    assert "ca.key: No such file" in capsys.readouterr().err
    assert not (tmp_path / "out").exists()
