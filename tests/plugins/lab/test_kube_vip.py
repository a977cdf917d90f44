"""The lab against kube-vip, whose failings are known."""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest
from attrs import asdict

from kubevip.errors import KubevipError, NotPermittedError
from kubevip_lab._network.lab import open_lab, plan
from kubevip_lab._network.sandbox import call
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import Round, run_round, wait_until_ready
from kubevip_lab._subjects.api_server import open_api_server
from kubevip_lab._subjects.kube_vip import KubeVip, find_kube_vip, kube_vip_environment, prepare_kube_vip
from kubevip_lab._watch.watch import open_watch

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network

TIMEOUT_SECONDS = 60.0


@pytest.mark.netns
@pytest.mark.skipif(shutil.which("kube-vip") is None, reason="kube-vip is not on PATH")
def test_kube_vip_is_started_again_after_its_slow_stop(tmp_path: Path) -> None:
    def body() -> dict[str, Any]:
        def make(network: Network, what: Plan) -> KubeVip:
            server = stack.enter_context(open_api_server(network, tmp_path))
            return prepare_kube_vip(network, what, tmp_path, server.kubeconfig)

        with ExitStack() as stack, open_lab(plan(serves_on_nodes=True), make) as lab, open_watch(lab, 0.01) as watch:
            holder = wait_until_ready(lab, watch, TIMEOUT_SECONDS)
            return asdict(run_round(lab, watch, FAULTS["term"], holder, TIMEOUT_SECONDS))

    stopped = Round(**call(body))
    assert stopped.holder_after is not None
    assert stopped.outage_ms > 500  # its first announcement waits


def test_error_says_that_kube_vip_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")

    with pytest.raises(NotPermittedError, match="put it on PATH"):
        find_kube_vip()


def test_kube_vip_node_has_its_own_default_timings() -> None:
    environment = kube_vip_environment(plan(), "n2")

    assert environment["address"] == "10.77.0.100"
    assert environment["vip_nodename"] == "n2"
    assert {name for name, value in environment.items() if value == "true"} == {
        "vip_arp",
        "cp_enable",
        "vip_leaderelection",
    }
    assert not [name for name in environment if "duration" in name or "deadline" in name]


def test_kube_vip_is_started_again_when_it_ended() -> None:
    daemon = FakeDaemon()

    KubeVip(daemons={"n1": daemon}).revive()  # all that is asked of a daemon here

    assert daemon.starts == 1


class FakeDaemon:
    starts = 0

    def start(self) -> None:
        self.starts += 1


def test_kube_vip_refuses_to_move() -> None:
    with pytest.raises(KubevipError, match="cannot be told"):
        KubeVip().move("n1", "n2")
