"""Runs `kubevip run` and its commands on the hosts of a lab."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support import lab_hosts
from tests.support.lab_hosts import eventually

from kubevip.control import Client
from kubevip_lab._network.lab import Lab, open_lab
from kubevip_lab._network.lab import plan as lab_plan
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip

VIP = "10.77.0.100"
RAFT = """\
apiVersion: kubevip/v1
elections:
  raft:
    timing: relaxed
    members: [{name: n1, address: 10.77.0.11}, {name: n2, address: 10.77.0.12}, {name: n3, address: 10.77.0.13}]
"""


def holders(lab: Lab) -> list[str]:
    return [name for name in lab.nodes if VIP in lab_hosts.addresses(lab.network.hosts[name])]


def single(directory: Path, text: str) -> Callable[[Any, Any], Kubevip]:
    """One node with `text` as its file, which can be rewritten while it runs."""

    def make(network: Any, plan: Any) -> Kubevip:
        (directory / "config.yaml").write_text(text)
        return prepare_kubevip(network, plan, directory, config=directory / "config.yaml")

    return make


@contextmanager
def lab_of(nodes: int, directory: Path, text: str = "") -> Generator[tuple[Lab, Kubevip]]:
    subject: list[Kubevip] = []

    def make(network: Any, plan: Any) -> Kubevip:
        made = single(directory, text)(network, plan) if text else prepare_kubevip(network, plan, directory)
        subject.append(made)
        return made

    with open_lab(lab_plan(nodes=nodes, backends=2), make) as lab:
        yield lab, subject[0]


def status(subject: Kubevip, node: str = "n1") -> Any:
    return Client(subject.state[node]).request("status")


SINGLE = f"apiVersion: kubevip/v1\nelections: {{single: {{}}}}\nvirtualIPs: [{{name: web, address: {VIP}}}]\n"


def kubevip(subject, node, *arguments, **environment):
    command = [sys.executable, "-P", "-m", "kubevip", *arguments, "--state-dir", str(subject.state[node])]
    return subprocess.run(command, capture_output=True, text=True, timeout=100, env=os.environ | environment)


@contextmanager
def holding(nodes, directory, text):
    """Yield the lab, its subject, and the holder, when all nodes know it."""
    with lab_of(nodes, directory, text) as (lab, subject):
        eventually(lambda: not subject.trouble(), "a holder")
        yield lab, subject, holders(lab)[0]


def install_plugin(directory, name, source):
    """Make `source` the plugin `name` of each daemon that has `directory` in its PYTHONPATH."""
    (directory / f"{name}.py").write_text(source)
    record = directory / f"{name}-1.dist-info"
    record.mkdir()
    (record / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
    (record / "entry_points.txt").write_text(f"[kubevip]\n{name} = {name}\n")
