"""Runs kube-vip as the program under test (the subject) of `kubevip lab`, to compare its failover with kubevip's.

kube-vip runs in control-plane mode with ARP, a Lease election and its default timing. It does no load balancing here. A
small web server on every node (`Plan.serves_on_nodes`) serves the port.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from attrs import define

from kubevip_lab._network.daemon import Daemon, find_program
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.subject import Subject

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network


@define
class KubeVip(Subject):
    """Runs `kube-vip manager` on each node. Its log is `NODE.log`."""

    name: str = "kube-vip"

    def revive(self) -> None:
        """Restart the daemons that exited, as the kubelet does. kube-vip exits when it loses the leadership."""
        for daemon in self.daemons.values():
            daemon.start()


def find_kube_vip() -> str:
    """Return the program's path, or raise `NotPermittedError`."""
    return find_program("kube-vip", "build it from its source with `go build`, and put it on PATH")


def prepare_kube_vip(network: Network, plan: Plan, directory: Path, kubeconfig: Path | None) -> KubeVip:
    """Return the subject, not started. The nodes reach the API as the `kubeconfig` says.

    :raises NotPermittedError: it is not installed.
    """
    program = find_kube_vip()
    subject = KubeVip()
    for node in plan.nodes:
        environment = {**os.environ, **kube_vip_environment(plan, node), "k8s_config_file": str(kubeconfig)}
        subject.daemons[node] = Daemon(
            host=network.hosts[node],
            arguments=[program, "manager"],
            log=directory / f"{node}.log",
            environment=environment,
        )
    return subject


def kube_vip_environment(plan: Plan, node: str) -> dict[str, str]:
    """Return the settings of a node, as its documentation has them for a control plane; all others are its defaults."""
    return {
        "vip_arp": "true",
        "vip_interface": DEVICE,
        "address": str(plan.vip),
        "vip_subnet": "32",
        "port": "6443",
        "cp_enable": "true",
        "cp_namespace": "kube-system",
        "vip_leaderelection": "true",
        "vip_leasename": "plndr-cp-lock",
        "vip_nodename": node,
    }
