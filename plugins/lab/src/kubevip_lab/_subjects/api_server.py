"""Runs a Kubernetes API server in the test network of `kubevip lab`, for nodes that elect their leader by a Lease.

The server has its own host (a network namespace) on the lab's switch, so a node whose link is cut cannot reach it.
"""

from __future__ import annotations

import json
import select
import subprocess
import sys
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError, how_to_install
from kubevip_lab._network.network import SUBNET

if TYPE_CHECKING:
    from collections.abc import Generator

    from kubevip_lab._network.network import Network

HOST = "api"
ADDRESS = SUBNET[5]
PORT = 6443
#: The server gives its Services this address and the following ones.
FIRST_SERVICE = IPv4Address("10.78.0.1")

#: Ten seconds for kube-apiserver, on a busy machine several times as long.
_START_SECONDS = 120.0
_STOP_SECONDS = 30.0


@frozen(kw_only=True)
class ApiServer:
    """A running API server: its `kubeconfig`, and a description for people."""

    kubeconfig: Path
    description: str


@contextmanager
def open_api_server(
    network: Network, directory: Path, *, services: int = 0, is_fake: bool = False
) -> Generator[ApiServer]:
    """Run an API server on a new host during the block. Its files and its log are below `directory`.

    The server starts with `services` Services of type LoadBalancer. It is kube-apiserver with etcd if
    `kubevip_k8s.testing` finds them. Otherwise, or with `is_fake`, it is the fake server, which starts at once.

    :raises KubevipError: the server does not start.
    """
    host = network.add_host(HOST, ADDRESS)
    arguments = [sys.executable, "-P", "-m", "kubevip_k8s.testing", "--server", "fake" if is_fake else "auto"]
    arguments += ["--listen", f"{ADDRESS}:{PORT}", "--directory", str(directory / HOST), "--services", str(services)]
    log = directory / f"{HOST}.log"
    with log.open("ab") as errors:
        process = host.start(arguments, output=subprocess.PIPE, errors=errors)
    try:
        kubeconfig, version = _read_kubeconfig_and_version(process, log)
        kind = "the fake Kubernetes API server" if version == "fake" else f"kube-apiserver {version}"
        yield ApiServer(kubeconfig=kubeconfig, description=f"{kind} runs on {HOST} {ADDRESS}:{PORT}")
    finally:
        process.terminate()  # it ends its own children
        try:
            process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        if process.stdout is not None:
            process.stdout.close()


def _read_kubeconfig_and_version(process: subprocess.Popen[bytes], log: Path) -> tuple[Path, str]:
    """Wait for the line in which the server says where its kubeconfig is, and its version."""
    assert process.stdout is not None
    ready, _, _ = select.select([process.stdout], [], [], _START_SECONDS)
    line = process.stdout.readline() if ready else b""
    try:
        info = json.loads(line)
        return Path(str(info["kubeconfig"])), str(info["version"])
    except ValueError, KeyError, TypeError:
        last_lines = log.read_text(errors="replace").strip().splitlines()[-1:] or ["it gave no reason"]
        hint = f"; {how_to_install('lab', 'k8s')}" if "No module named" in last_lines[0] else ""
        raise KubevipError(f"the API server did not start: {last_lines[0]}{hint}") from None
