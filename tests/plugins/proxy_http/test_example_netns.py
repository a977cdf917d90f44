"""The example of kube-vip's first documentation, on three machines of the lab: started, killed, taken over."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.plugins.proxy_http.samples import ORIGINAL
from tests.support.certificates import Authority
from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_lab._network.sandbox import call

if TYPE_CHECKING:
    from kubevip_lab._network.host import Host

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(120)]

NODES = ("server1", "server2", "server3")


def _ask(client: Host) -> str:
    """Ask at the virtual IP until there is an answer, and return what it says of the backend's TLS."""

    def ask_once() -> str:
        with client.entered():
            connection = HTTPConnection("10.77.0.75", 6443, timeout=2)
            connection.request("GET", "/")
            answer = connection.getresponse()
            said = f"{answer.status} {answer.read().decode()}"
        if answer.status != 200:
            raise HTTPException(said)
        return said

    return wait_until(ask_once, ignoring=(OSError, HTTPException))


def _holders(states: dict[str, Path]) -> list[str]:
    held: list[str] = []
    for node, state in states.items():
        with suppress(KubevipError):
            if any(vip["is_held"] for vip in Client(state).request("status")["vips"]):  # type: ignore[index]
                held.append(node)
    return held


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl is not installed")
def test_first_example_is_served_and_taken_over(tmp_path: Path) -> None:
    """The backend shows a certificate that these machines trust, and nothing is added to the example."""
    authority = Authority(tmp_path)
    certificate = authority.issue("10.77.0.70")
    states = {node: tmp_path / node for node in NODES}
    text = ORIGINAL.replace("192.168.0.", "10.77.0.").replace("interface: lo", "interface: e0")
    config = tmp_path / "config.yaml"
    config.write_text(text)

    def body() -> tuple[list[str], list[str]]:
        with open_network() as network:
            hosts = {node: network.add_host(node, SUBNET[70 + index]) for index, node in enumerate(NODES)}
            client = network.add_host("client", SUBNET[2])
            server = ["openssl", "s_server", "-accept", "10.77.0.70:6444", "-cert", str(certificate), "-www"]
            backend = hosts["server1"].start(server)
            daemons: dict[str, Daemon] = {}
            for node, state in states.items():
                state.mkdir(mode=0o700)
                command = [sys.executable, "-m", "kubevip_keeper", "run", "--config", str(config), "--insecure"]
                command += ["--plugins", "raft,arp,http", "--node", node, "--state-dir", str(state)]
                trusting = {**os.environ, "SSL_CERT_FILE": str(authority.file)}
                log = tmp_path / f"{node}.log"
                daemons[node] = Daemon(host=hosts[node], arguments=command, log=log, environment=trusting)
                daemons[node].start()
            try:
                _ask(client)
                first = _holders(states)
                daemons[first[0]].kill()
                _ask(client)
                return first, _holders(states)
            finally:
                backend.kill()
                backend.wait()
                for daemon in daemons.values():
                    daemon.kill()

    (first,), (second,) = call(body)
    assert first != second
