"""Root's commands judge the owner of a file as the daemon will, which may run as the user of its unit."""

import os
import shutil

import pytest
from tests.support.users import needs_other_users

from kubevip_daemon._cli.main import main
from kubevip_election_raft._tls.keys import KeysError, load_keys
from kubevip_netfilter import unit
from kubevip_observing.commands.programs import UnsafeProgramError, find_program

pytestmark = needs_other_users

DAEMON, STRANGER = 65534, 12345
CONFIG = """\
apiVersion: kubevip/v1
elections:
  raft:
    pki: {directory}/keys/n1
    members: [{{name: n1, address: 127.0.0.1}}, {{name: n2, address: 127.0.0.2}}, {{name: n3, address: 127.0.0.3}}]
groups:
  web: {{healthCheck: {{type: exec, command: [{directory}/probe]}}}}
virtualIPs: [{{name: web, address: 192.0.2.75, interface: lo, announce: [address], group: web}}]
"""


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(unit, "DIRECTORIES", (tmp_path,))
    (tmp_path / "kubevip.service").write_text(f"[Service]\nUser={DAEMON}\n")
    (tmp_path / "config.yaml").write_text(CONFIG.format(directory=tmp_path))
    shutil.copy("/bin/true", tmp_path / "probe")
    assert main(["raft", "keys", "init", "--members", "n1,n2,n3", "--out", str(tmp_path / "keys")]) == 0


@pytest.mark.parametrize("file", ["keys/n1/ca.crt", "keys/n1/tls.crt", "keys/n1/tls.key", "probe"])
@pytest.mark.parametrize("owner", [DAEMON, STRANGER])
def test_check_accepts_only_files_of_the_units_user(file, owner, tmp_path, capsys):
    os.chown(tmp_path / file, owner, -1)
    status = main(["check", str(tmp_path / "config.yaml"), "--node", "n1", "--state-dir", str(tmp_path / "state")])
    said = "".join(capsys.readouterr())
    assert (status != 0, f"user {owner} owns" in said) == (owner == STRANGER,) * 2, said


@pytest.mark.parametrize(("owner", "advice"), [(DAEMON, "trusts the CA"), (STRANGER, f"chown {DAEMON} ")])
def test_keys_show_advises_the_units_user(owner, advice, tmp_path, capsys):
    os.chown(tmp_path / "keys/n1/tls.key", owner, -1)
    main(["raft", "keys", "show", str(tmp_path / "keys/n1")])
    assert advice in capsys.readouterr().out


def test_daemon_that_runs_as_root_does_not_trust_the_units_user(tmp_path):
    for file in ("keys/n1/tls.key", "probe"):
        os.chown(tmp_path / file, DAEMON, -1)
    with pytest.raises(KeysError, match="owns it"):
        load_keys(tmp_path / "keys/n1", "n1")
    with pytest.raises(UnsafeProgramError):
        find_program([str(tmp_path / "probe")], {})
