"""Hundreds of addresses, each a group of its own, on three real nodes."""

from __future__ import annotations

from functools import partial

import pytest
from tests.support.lab_hosts import eventually

from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._subjects.kubevip import prepare_kubevip
from kubevip_lab._watch.pinger import open_pinger

pytestmark = [
    pytest.mark.netns,
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.long,
]


def test_each_of_300_groups_moves_when_the_nodes_stop_in_turn(tmp_path) -> None:
    def body():
        what, moved, doubles = plan(backends=0, vips=300), set(), 0
        with (
            open_lab(what, partial(prepare_kubevip, directory=tmp_path, form="native")) as lab,
            open_pinger(lab.client, (what.vip, *what.more_vips)) as pinger,
        ):
            assert pinger.pump(60, lambda: not pinger.outages.due)
            for node in lab.nodes * 3:  # a stall may move groups to a node that has had its turn
                eventually(lambda: pinger.pump(0.5) or not lab.subject.trouble(), "all nodes to take part")
                doubles += len(pinger.doubles)
                pinger.watch_over(next((mac for mac in pinger.holders if lab.node_of(mac.hex()) == node), b""))
                FAULTS["term"].inject(lab, node)
                assert pinger.pump(60, lambda: not pinger.outages.due)
                moved.update(pinger.outages.places)
                FAULTS["term"].repair(lab, node)
                if len(moved) == 300:
                    break
            return [len(moved), doubles + len(pinger.doubles)]

    assert sandbox.call(body) == [300, 0]
