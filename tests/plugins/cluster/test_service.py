"""The calls of systemd by `init`, `join` and `leave`. tests/machines tries the real one."""

from pathlib import Path

import pytest

from kubevip.cli import Options
from kubevip.control import Client
from kubevip_cluster._setup import service
from kubevip_cluster._setup.installation import Installation
from kubevip_netfilter.unit import SAMPLE, Unit


@pytest.fixture
def commands(tmp_path, monkeypatch):
    """Return the calls of systemctl on a machine whose unit uses the paths of `service._DEFAULTS`."""
    calls = []
    (tmp_path / service.UNIT).write_text("")
    monkeypatch.setattr(service, "DIRECTORIES", (tmp_path,))
    monkeypatch.setattr(service, "DROP_IN", tmp_path / "kubevip.service.d/cluster.conf")
    monkeypatch.setattr(service, "_RUNS_SYSTEMD", tmp_path)
    monkeypatch.setattr(service, "find_unit", lambda *_: Unit(SAMPLE))
    monkeypatch.setattr(service, "_systemctl", lambda *words: calls.append(words[0]))
    return calls


def test_unit_is_started_with_a_writable_directory(commands, tmp_path):
    installation = Installation(service._DEFAULTS._replace(node="n1"))
    assert service.start(installation, Client(tmp_path), is_wanted=True)
    assert commands == ["daemon-reload", "enable", "restart"]
    assert Unit(SAMPLE).refuses_writing(Path("/etc/kubevip/files/new.pem"))
    assert not Unit([*SAMPLE, *service.DROP_IN.read_text().splitlines()]).refuses_writing(
        Path("/etc/kubevip/files/new.pem")
    )

    service.stop(installation, Client(tmp_path))
    assert commands[3:] == ["disable", "daemon-reload"]
    assert not service.DROP_IN.exists()


class Daemon:
    """A daemon that the package has started. It answers a few more requests after systemd was told to restart it."""

    def __init__(self, commands):
        self.commands = commands
        self.late_answers = 2

    def request(self, verb):
        self.late_answers -= "restart" in self.commands
        return {"incarnation": 1 if self.late_answers >= 0 else 2}


def test_running_daemon_is_restarted_for_a_new_drop_in(commands, monkeypatch):
    monkeypatch.setattr(service, "POLL_SECONDS", 0)
    installation = Installation(service._DEFAULTS._replace(node="n1"))
    daemon = Daemon(commands)
    assert service.start(installation, daemon, is_wanted=True)
    assert daemon.request("process") == {"incarnation": 2}
    assert service.start(installation, daemon, is_wanted=True)
    assert commands.count("restart") == 1


def test_no_start_asks_for_the_restart(commands, capsys):
    assert service.start(Installation(service._DEFAULTS._replace(node="n1")), Daemon(commands), is_wanted=False)
    assert commands == ["daemon-reload"]
    assert "systemctl restart kubevip" in capsys.readouterr().out


def test_unit_is_left_alone_for_other_paths(commands, tmp_path, capsys):
    installation = Installation(Options(config=Path("/srv/my config.yaml"), state_dir=tmp_path))
    assert not service.start(installation, Client(tmp_path), is_wanted=True)
    assert commands == []
    assert f"kubevip run --config '/srv/my config.yaml' --state-dir {tmp_path}\n" in capsys.readouterr().out
