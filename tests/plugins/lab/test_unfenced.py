"""Nodes without a fence: whoever is not hung falls silent in time all the same."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from attrs import asdict

from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import Round, run_round, wait_until_ready
from kubevip_lab._subjects.kubevip import Kubevip, make_keys, native_file, prepare_kubevip
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network

pytestmark = [pytest.mark.netns, pytest.mark.slow]

TIMEOUT_SECONDS = 20.0
NO_FENCE = "announcers: {address: {fence: 'off'}}\n"


def test_one_node_holds_without_a_fence_while_processes_can_act(tmp_path: Path) -> None:
    """A node that is cut off withdraws by itself, a dead one's keeper does it for it, and others wait for both."""

    def make(network: Network, what: Plan) -> Kubevip:
        keys = make_keys(what, tmp_path / "keys")
        subject = prepare_kubevip(network, what, tmp_path, "native")
        for node in what.nodes:
            (tmp_path / f"{node}.yaml").write_text(native_file(what, "default", keys / node) + NO_FENCE)
        return subject

    def body() -> dict[str, dict[str, Any]]:
        done: dict[str, dict[str, Any]] = {}
        with open_lab(plan(), make) as lab, open_watch(lab, 0.01) as watch:
            for fault in ("kill", "cut", "move"):
                holder = wait_until_ready(lab, watch, TIMEOUT_SECONDS)
                before = lab.subject.counters()
                done[fault] = asdict(run_round(lab, watch, FAULTS[fault], holder, TIMEOUT_SECONDS))
                assert lab.subject.counters().lapses_since(before), fault
        return done

    rounds = {fault: Round(**fields) for fault, fields in call(body).items()}
    assert {fault: each.two_holders_ms for fault, each in rounds.items()} == dict.fromkeys(rounds, 0.0)
    assert [each.holder_after for each in rounds.values()].count(None) == 0
    # The last request before the cut, at most a heartbeat old, bound the voters for four seconds.
    assert rounds["cut"].outage_ms > 3900
