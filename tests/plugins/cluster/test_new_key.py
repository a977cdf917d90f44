"""Replacing the cluster's key on three members."""

import argparse
import itertools
import os
import sys
from pathlib import Path

import anyio
import pytest
from tests.plugins.cluster.loopback import SITE, Machine, shake_hands
from tests.stages import long_except
from tests.support.certificates import make_keys

from kubevip import save_file
from kubevip.cli import survey
from kubevip.control import Client
from kubevip_cluster._channel import client, server
from kubevip_cluster._channel.client import RefusedError
from kubevip_cluster._channel.connection import ChannelError
from kubevip_cluster._channel.tls import make_joining_context
from kubevip_cluster._commands import new_key
from kubevip_cluster._commands.sessions import IncompleteError, UnchangedError
from kubevip_cluster._commands.token import make_token
from kubevip_cluster._member import rotation
from kubevip_cluster._setup.installation import Installation, SetupError
from kubevip_election_raft._tls.keyring import Keyring
from kubevip_election_raft.plugin import COMMAND


@pytest.fixture(autouse=True)
def make_keys_in_this_process(monkeypatch):
    def run_command(self, *words):
        make_keys(Path(words[-1]), words[3].removeprefix("--members=").split(","))

    monkeypatch.setattr(Installation, "run_command", run_command)


def read_all(machines, name):
    return {(machine.etc / name).read_text() for machine in machines}


def test_new_key_ends_old_certificates_and_tokens(machines):
    n1, n2, _ = machines
    lost = Machine(n1.cluster, "n3", "127.0.0.33")
    token = make_token(survey(n1.options))
    old_keys = read_all(machines, "pki/tls.key")
    n1.apply(SITE)
    with lost.connect(n2) as ask:
        ask("fetch")
        n1.run("token", "--new-key")
        with pytest.raises(RefusedError):
            ask("fetch")
    n1.run("apply", "--previous")

    assert old_keys.isdisjoint(read_all(machines, "pki/tls.key"))
    (lost.pki / "ca.crt").write_bytes((n1.pki / "ca.crt").read_bytes())
    for machine in machines:
        with pytest.raises(ChannelError):
            lost.ask(machine, "fetch")
        with pytest.raises(RefusedError):
            n1.ask(machine, "join", {"name": "n4", "token": token.write()})
    assert n1.ask(n2, "join", {"name": "n4", "token": make_token(survey(n1.options)).write()})


# Each member has one write for `trust`, four for `switch` and two for `drop`.
@pytest.mark.parametrize("writes", long_except(range(1, 21), 1, 4, 5, 6, 20))
def test_rotation_survives_an_interruption_at_any_write(machines, monkeypatch, writes):
    count = itertools.count()

    def fail_once(path, content):
        if next(count) == writes:
            raise OSError("power cut")
        save_file(path, content)

    monkeypatch.setattr(rotation, "save_file", fail_once)
    old = read_all(machines, "cluster.key")
    with pytest.raises(IncompleteError):
        machines[0].run("token", "--new-key")
    for first, second in itertools.combinations([Keyring.load(it.pki, it.name) for it in machines], 2):
        shake_hands(first, second)
    assert ["cluster-key-rotation"] in [machine.problems for machine in machines]

    machines[1].run("token", "--new-key")
    (key,) = read_all(machines, "cluster.key")
    assert key not in old
    assert [machine.problems for machine in machines] == [[], [], []]


def test_raft_keys_renew_prefers_a_directory_of_keys(machines, monkeypatch):
    n1 = machines[0]
    parser = argparse.ArgumentParser()
    COMMAND.configure(parser)
    parsed = parser.parse_args(["keys", "renew", "--ca"])
    monkeypatch.setattr(os, "execv", lambda program, words: sys.exit(words))
    monkeypatch.chdir(n1.cluster.keys.parent)
    COMMAND.run(parsed, Client(n1.home))
    assert (n1.cluster.keys / "_ca/next.key").exists()
    monkeypatch.chdir(n1.home)
    with pytest.raises(SystemExit) as replaced:
        COMMAND.run(parsed, Client(n1.home))
    assert replaced.value.code[-4:] == ["token", "--new-key", "--state-dir", str(n1.home)]


def test_joining_machine_talks_to_no_member_of_another_key(machines, tmp_path):
    context = make_joining_context((make_keys(tmp_path / "new", ["n1"]) / "n1/ca.crt").read_text())
    anybody = client.Endpoint(address=machines[0].address, port=machines[0].cluster.port)
    with pytest.raises(ChannelError):
        anyio.run(client.ask, anybody, context, "ca")


def test_member_that_may_not_write_prevents_a_new_key(machines, monkeypatch):
    monkeypatch.setattr(os, "access", lambda path, mode: path != machines[2].pki)
    with pytest.raises(UnchangedError):
        machines[0].run("token", "--new-key")


def test_absent_member_prevents_a_new_key(machines):
    machines[2].stop()
    with pytest.raises(UnchangedError, match="kubevip leave --lost"):
        machines[0].run("token", "--new-key")


def test_member_that_only_another_knows_prevents_a_new_key(machines):
    machines[2].shown = {1: {"elections": [{"members": [{"name": "n4", "address": "127.0.0.14:1"}]}]}}
    with pytest.raises(UnchangedError):
        machines[0].run("token", "--new-key")


@pytest.mark.parametrize("late", ["election", "channel"])
def test_rotation_waits_until_a_member_uses_its_files(machines, monkeypatch, late):
    n1, n2, _ = machines
    token = make_token(survey(n1.options))
    monkeypatch.setattr(new_key, "CONFIRM_SECONDS", 0)
    if late == "election":
        n1.loads_keys = False
    else:
        n1.shown = {1: {"elections": []}}
        monkeypatch.setattr(server, "RELOAD_SECONDS", 1000)
    with pytest.raises(IncompleteError):
        n2.run("token", "--new-key")
    assert [machine.problems for machine in machines] == [["cluster-key-rotation"], [], []]
    with pytest.raises(RefusedError):
        n2.ask(n1, "join", {"name": "n4", "token": token.write()})
    with pytest.raises(SetupError):
        n1.run("token")


def test_member_takes_steps_only_in_order_and_locked(machines):
    with machines[0].connect(machines[1]) as ask:
        with pytest.raises(RefusedError):
            ask("rotate", step="trust")
        ask("lock")
        for step in "switch", "drop", "":
            with pytest.raises(RefusedError):
                ask("rotate", step=step)
