"""A command that changes something without a daemon leaves a record, which the next daemon logs."""

import json
from types import SimpleNamespace

import pytest

from kubevip._plugins.registry import PluginRegistry
from kubevip.control import OFFLINE_COMMANDS_NAME
from kubevip_daemon._cli.main import main


def read_commands(state_dir):
    path = state_dir / OFFLINE_COMMANDS_NAME
    records = map(json.loads, path.read_text().splitlines()) if path.exists() else ()
    return [record["message"].removeprefix(f"{record['user']} ran ") for record in records]


@pytest.mark.parametrize(("leftovers", "expected"), [(["an address"], ["`kubevip cleanup`"]), ([], [])])
def test_cleanup_is_recorded_if_it_removes_something(leftovers, expected, tmp_path, monkeypatch):
    provider = SimpleNamespace(cleanup=lambda instance, state_dir: leftovers)
    monkeypatch.setattr(PluginRegistry, "providers", lambda self, kind: {"only": provider})
    assert main(["cleanup", "--plugins", "raft", "--state-dir", str(tmp_path)]) == 0
    assert read_commands(tmp_path) == expected


def test_each_change_of_certificates_is_recorded(tmp_path):
    commands = ["init --members n1,n2", "add n3", "renew n1", "renew --ca"]
    for command in commands:
        arguments = ["raft", "keys", *command.split(), "--out", str(tmp_path / "keys"), "--state-dir", str(tmp_path)]
        assert main(arguments) == 0
    assert read_commands(tmp_path) == [f"`kubevip raft keys {command}`" for command in commands]
