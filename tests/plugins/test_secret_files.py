"""Every plugin reads its password or token from a file as editors save it."""

import base64
import json
import subprocess
import sys
from argparse import Namespace

import pytest

from kubevip import Severity
from kubevip_announce_bgp._control import peers
from kubevip_announce_bgp._describe import _check_peer
from kubevip_announce_cloud._drivers import token
from kubevip_cluster._commands import join
from kubevip_control_plane._check import credentials
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_vrrp._config import VrrpConfig
from kubevip_k8s._login.credentials import _bearer
from kubevip_web import _access, _observer
from kubevip_webhook import _posting

SECRET = "0123456789abcdef" * 2
READERS = {
    "bgp": lambda file: base64.b64decode(peers.read_password(Namespace(password="", password_file=file))).decode(),
    "etcd": lambda file: Credentials(password_file=file).password(),
    "vrrp": lambda file: VrrpConfig(id=1, version=2, password_file=file).read_password().text.decode(),
    "join": lambda file: join._read_token(Namespace(token=None, token_file=file)),
    "k8s": lambda file: _bearer(file).removeprefix("Bearer "),
    "apiserver": credentials._read_token,
    "hetzner": token.read_token,
    "web": _observer.read_token,
    "webhook": _posting.read_token,
}


@pytest.mark.parametrize("name", [it for it in READERS if it != "bgp"])
def test_secret_is_read_however_it_was_saved(tmp_path, name):
    file = tmp_path / "secret"
    for mark, encoding in (("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be")):
        for end in ("", "\n", "\r", "\r\n\r\n"):
            file.write_bytes((mark + SECRET + end).encode(encoding))
            assert READERS[name](file) == SECRET, (encoding, end)


@pytest.mark.parametrize("name", READERS)
def test_only_bgp_and_etcd_keep_outer_spaces(tmp_path, name):
    file = tmp_path / "secret"
    file.write_text(f" {SECRET} \n")
    assert READERS[name](file) == (f" {SECRET} " if name in ("bgp", "etcd") else SECRET)


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf", b"\xff\xfe"])
def test_bgp_keeps_a_byte_order_mark_and_warns(tmp_path, mark):
    (file := tmp_path / "secret").write_bytes(mark + b"secret\r\n")
    peer = Namespace(password="", password_file=file, bfd=None)
    assert base64.b64decode(peers.read_password(peer)) == mark + b"secret"
    assert [it.severity for it in _check_peer(peer, 0)] == [Severity.WARNING] * bool(mark)


def test_status_page_accepts_a_token_with_its_mark():
    assert _access.is_token("\ufeff" + SECRET, SECRET)


@pytest.mark.process
def test_aws_credentials_may_have_a_byte_order_mark(tmp_path):
    file = tmp_path / "credentials"
    file.write_text("[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b\r\n", encoding="utf-8-sig")
    env = {"AWS_SHARED_CREDENTIALS_FILE": str(file), "AWS_EC2_METADATA_DISABLED": "true", "HOME": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-m", "kubevip_announce_cloud._drivers.aws_login"], env=env)
    assert json.loads(printed)["keys"] == ["a", "b", None]
