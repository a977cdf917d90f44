"""A control plane from its first node: the Pods of `kubevip manifest pod --vip`, on nodes that have nothing.

Each node's disk is a directory, its Pod a process that sees of the disk what the Pod mounts. The cluster's CA is made
as kubeadm makes it, and is on a node from when that becomes one of the control plane.
"""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from tests.integration.control_plane.static_pods import Rig, make_authority
from tests.support import lab_hosts
from tests.support.lab_hosts import eventually

from kubevip.control import Client
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import open_lab
from kubevip_lab._network.lab import plan as lab_plan

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(300)]  # of it, a minute is needed


@pytest.mark.long
def test_group_survives_a_new_ca_but_not_a_new_cluster(tmp_path: Path) -> None:
    """No node is the first while the CA is replaced, so the group has to carry its state over."""
    rig, nodes = Rig(tmp_path), ["n1", "n2", "n3"]

    def restart(node: str, *options: str) -> None:
        rig.switch_off(node)
        rig.join(node, *options)

    def previous_keys() -> list[Path]:
        return list(tmp_path.glob("disks/*/var/lib/kubevip/raft-keys/previous"))

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with open_lab(lab_plan(nodes=4, backends=1), rig.make):
            for node in nodes:
                rig.join(node, *(["--first"] if node == "n1" else []))
            eventually(lambda: all(rig.voters(node) == nodes for node in nodes), "three that vote")
            make_authority(tmp_path)
            for node, lacking in (("n3", "n1, n2"), ("n2", "n1")):
                restart(node)
                eventually(partial(rig.warns, node, f"until {lacking} has it"), f"the warning of {node}")
                eventually(lambda: rig.voters("n1") == nodes and rig.holders(), "three that vote with the old keys")
            restart("n1")
            eventually(lambda: rig.voters("n1") == nodes and not previous_keys(), "three that vote with the new keys")
            rig.join("n4")
            eventually(lambda: "n4" in str(rig.status("n1")["elections"][0]["members"]), "a node with the new key only")
            seen["one holder"] = len(eventually(rig.holders, "a holder"))

            for node in ("n2", "n3", "n4"):
                rig.switch_off(node)
            make_authority(tmp_path)  # kubeadm reset, kubeadm init
            restart("n1", "--first")
            eventually(lambda: len(rig.status("n1")["elections"][0]["members"]) == 1, "a new group")
            seen["a new cluster"] = eventually(rig.holders, "a holder")
        return seen

    assert sandbox.call(body) == {"one holder": 1, "a new cluster": ["n1"]}


def test_control_plane_grows_from_its_first_node(tmp_path: Path) -> None:
    rig = Rig(tmp_path)

    def body() -> dict[str, Any]:
        seen: dict[str, Any] = {}
        with open_lab(lab_plan(nodes=3, backends=1), rig.make):
            rig.join("n1", "--first")
            seen["the first node alone"] = eventually(rig.holders, "a holder")
            rig.switch_off("n1")
            rig.join("n2")
            seen["waits"] = eventually(lambda: rig.status("n2")["elections"][0].get("problem"), "a reason to wait")
            seen["founds nothing"] = rig.holders()
            rig.subject.daemons["n1"].start()
            seen["the first node, rebooted"] = eventually(rig.holders, "a holder")
            rig.join("n3")
            eventually(lambda: rig.voters("n3") == ["n1", "n2", "n3"], "three that vote")
            rig.switch_off("n1")
            seen["the first node is lost"] = bool(eventually(rig.holders, "another holder"))
            shutil.rmtree(rig.subject.state["n1"])
            rig.join("n1", "--first")
            eventually(lambda: rig.voters("n1") == ["n1", "n2", "n3"], "three that vote, one with a new disk")
            seen["one holder"] = len(rig.holders())
        return seen

    seen = sandbox.call(body)
    assert "no member of the cluster answers at 10.77.0.100:10000" in seen.pop("waits")
    assert seen == {
        "the first node alone": ["n1"],
        "founds nothing": [],
        "the first node, rebooted": ["n1"],
        "the first node is lost": True,
        "one holder": 1,
    }


@pytest.mark.long
def test_control_plane_finds_itself_when_all_addresses_change(tmp_path: Path) -> None:
    rig, nodes = Rig(tmp_path), ["n1", "n2", "n3"]

    def body() -> tuple[str, str]:
        with open_lab(lab_plan(nodes=3, backends=1), rig.make):
            for node in nodes:
                rig.join(node, *["--first"] * (node == "n1"))
            for node in nodes:
                eventually(lambda node=node: rig.voters(node) == nodes, "three that vote")
            for node in nodes:
                rig.switch_off(node)
            for node in nodes:
                for words in ("-4 address flush dev e0", f"address add 10.77.0.20{node[1]}/24 dev e0"):
                    lab_hosts.output(rig.hosts[node], "ip", *words.split())
                rig.subject.daemons[node].start()
            for node in nodes:
                warnings = eventually(lambda node=node: rig.status(node)["elections"][0]["warnings"], "a remedy")
            asked = {"address": "10.77.0.202"}
            answer = Client(rig.subject.state["n3"]).request("locate", asked, ("election", "raft"))
            eventually(lambda: rig.voters("n1") == nodes and len(rig.holders()) == 1, "the third member")
        return str(warnings), str(answer)

    warnings, answer = sandbox.call(body)
    assert "to 10.77.0.203. If all members have moved, run here: kubevip raft locate ADDRESS" in warnings
    assert answer.startswith("n2 is at 10.77.0.202")
