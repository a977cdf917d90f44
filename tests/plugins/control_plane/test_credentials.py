"""The installers' certificates and keys are awaited when they are late, and read again when renewed."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest
from tests.support.certificates import Authority

from kubevip_control_plane._check.credentials import Credentials, CredentialsError, TlsFiles, candidates
from kubevip_control_plane._config import ApiServerConfig


def test_files_of_kubeadm_come_first() -> None:
    kubeadm, k3s, *_, account = candidates(ApiServerConfig())
    assert kubeadm == TlsFiles(ca=Path("/etc/kubernetes/pki/ca.crt"))
    assert k3s.cert == Path("/var/lib/rancher/k3s/server/tls/client-admin.crt")
    assert account.token == Path("/var/run/secrets/kubernetes.io/serviceaccount/token")


def test_candidate_without_its_certificate_is_passed_over(tmp_path: Path) -> None:
    """A Pod sees the CA of k3s, but not the administrator's certificate."""
    authority = Authority(tmp_path)
    hidden = TlsFiles(ca=authority.file, cert=tmp_path / "admin.crt", key=tmp_path / "admin.key")
    (tmp_path / "token").write_text("first\n")
    credentials = Credentials([hidden, TlsFiles(ca=authority.file, token=tmp_path / "token")])
    assert credentials.read().token == "first"
    (tmp_path / "token").write_text("second")
    assert credentials.read().token == "second"
    (tmp_path / "token").write_text("a\r\nHost: b")
    with pytest.raises(CredentialsError, match="token: expected one line"):
        credentials.read()


def test_configured_files_are_the_only_ones(tmp_path: Path) -> None:
    config = ApiServerConfig(ca_file=tmp_path / "a", cert_file=tmp_path / "b", key_file=tmp_path / "c")
    assert candidates(config) == (TlsFiles(ca=tmp_path / "a", cert=tmp_path / "b", key=tmp_path / "c"),)


def test_first_file_that_appears_is_used(tmp_path: Path) -> None:
    first = tmp_path / "1" / "ca.crt"
    second = tmp_path / "2" / "ca.crt"
    credentials = Credentials([TlsFiles(ca=first), TlsFiles(ca=second)])
    with pytest.raises(CredentialsError, match=f"{first}, {second}: does not exist yet"):
        credentials.read()
    Authority(second.parent)
    late = credentials.read().context
    Authority(first.parent)
    assert credentials.read().context is not late


def test_renewed_files_are_read_again(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    cert, key = authority.issue_files("client", "admin")
    credentials = Credentials([TlsFiles(ca=authority.file, cert=cert, key=key)])
    before = credentials.read().context
    assert credentials.read().context is before
    authority.issue_files("client", "admin")
    os.utime(key, ns=(0, 1))
    assert credentials.read().context is not before


def test_half_renewed_files_are_told_until_they_are_whole(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    cert, key = authority.issue_files("client", "admin")
    kept = shutil.copy(key, tmp_path / "kept.key")
    credentials = Credentials([TlsFiles(ca=authority.file, cert=cert, key=key)])
    key.unlink()
    with pytest.raises(CredentialsError, match=r"client\.key: No such file"):
        credentials.read()
    key.write_bytes(authority.issue_files("other", "other")[1].read_bytes())
    with pytest.raises(CredentialsError, match=r"client\.key: .*mismatch"):
        credentials.read()
    shutil.copy(kept, key)
    credentials.read()


@pytest.mark.parametrize(
    "content", [b"", b"rubbish", b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"]
)
def test_broken_ca_is_named(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "ca.crt").write_bytes(content)
    with pytest.raises(CredentialsError, match=r"ca\.crt: "):
        Credentials([TlsFiles(ca=tmp_path / "ca.crt")]).read()
