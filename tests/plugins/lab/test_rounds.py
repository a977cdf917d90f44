"""The rounds that a seed gives, and the actions that the options choose."""

from __future__ import annotations

import argparse
import sys
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubevip.errors import KubevipError
from kubevip_lab import plugin
from kubevip_lab._chaos.actions import ACTIONS
from kubevip_lab._chaos.joined_actions import JOINED_ACTIONS
from kubevip_lab._chaos.rounds import Round, plan_rounds
from kubevip_lab._commands import run
from kubevip_lab.plugin import ACTION_NAMES

SEEDS = st.integers(0, 2**32 - 1)


def rounds(seed, actions=ACTION_NAMES, *, count=60, size=3, election="raft"):
    members = [f"n{number + 1}" for number in range(size)]
    return list(islice(plan_rounds(seed, actions, members, f"n{size + 1}", addresses=3, election=election), count))


def test_same_seed_gives_the_same_rounds():
    assert rounds(7) == rounds(7, ACTION_NAMES[::-1])
    assert rounds(7) != rounds(8)


def test_every_action_of_the_option_is_implemented():
    assert {"faults", *ACTIONS, *JOINED_ACTIONS} == set(ACTION_NAMES)


@pytest.mark.parametrize("seed", range(5))
def test_rounds_begin_with_faults_and_bring_every_action(seed):
    count = 2 * len(ACTION_NAMES)  # an action that is impossible at its turn waits for the next pass
    planned = rounds(seed, count=count)

    assert planned[0].action == "faults"
    assert {it.action for it in planned} == set(ACTION_NAMES)
    assert [it.number for it in planned] == list(range(1, count + 1))


@given(SEEDS, st.integers(3, 9))
def test_rounds_follow_the_members_and_their_versions(seed, size):
    members = {f"n{number + 1}" for number in range(size)}
    upgraded = set()
    for it in rounds(seed, size=size):
        nodes = set(it.nodes)
        assert len(nodes) == len(it.nodes) > 0
        assert nodes.isdisjoint(members) if it.action == "add" else nodes <= members
        assert {node for step in it.steps for node in (step.node, *step.others)} <= members
        match it.action:
            case "add" | "remove":
                members ^= nodes
            case "upgrade":
                assert nodes.isdisjoint(upgraded)
                upgraded |= nodes
            case "rollback":
                assert nodes <= upgraded
                upgraded -= nodes
            case "recover" | "reinstall-quorum":
                assert len(members - nodes) == len(members) // 2
            case "failover" | "reboot":
                assert nodes == members
        assert 3 <= len(members) <= size + 1


def test_rounds_end_when_no_action_is_possible():
    assert [(it.action, it.nodes) for it in rounds(1, ["add"])] == [("add", ("n4",))]


def test_vrrp_gets_no_partition_and_no_move():
    faults = {step.fault for it in rounds(1, ["faults"], election="vrrp") for step in it.steps}

    assert faults == {"term", "kill", "killall", "freeze", "cut", "poweroff"}


def test_round_names_its_number_action_and_nodes():
    planned = Round(number=4, action="replace", nodes=("n2",), address=1, is_holder=True, is_abrupt=True)

    assert str(planned) == "round 4 (replace n2, the holder of address 2, after a power failure)"


@pytest.fixture
def choose(monkeypatch):
    """Return the actions that `kubevip lab chaos` would play with some options."""
    monkeypatch.setattr(run, "run_command", lambda args: set(args.action))
    parser = argparse.ArgumentParser()
    plugin.configure(parser)
    return lambda *options: plugin.run(parser.parse_args(["chaos", "--json", *options]), None)


@pytest.mark.parametrize(
    ("options", "left_out"),
    [
        ((), {"upgrade", "rollback", "apply", "interrupt"}),
        (("--upgrade-from", sys.executable), {"apply", "interrupt"}),
        (("--election", "etcd"), {"upgrade", "rollback", "recover", "clone", "apply", "interrupt"}),
        (("--init",), {"upgrade", "rollback", *plugin._FOR_LISTED_MEMBERS}),
    ],
)
def test_chaos_plays_all_actions_that_apply(choose, options, left_out):
    assert choose(*options) == set(ACTION_NAMES) - left_out


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--action", "upgrade"), "--action upgrade needs --upgrade-from"),
        (("--action", "rollback", "--upgrade-from", sys.executable), "--action rollback needs --action upgrade"),
        (("--action", "recover", "--election", "vrrp"), "--action recover needs --election raft"),
        (("--action", "remove", "--nodes", "3"), "--action remove needs --action add"),
    ],
)
def test_chaos_refuses_an_action_that_cannot_happen(choose, options, message):
    with pytest.raises(KubevipError, match=message):
        choose(*options)


def test_chaos_refuses_an_installation_that_is_missing(choose, capsys):
    with pytest.raises(SystemExit):
        choose("--upgrade-from", "/nowhere/kubevip")

    assert "expected a program" in capsys.readouterr().err
