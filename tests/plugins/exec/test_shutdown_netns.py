"""Hooks share the time of a real shutdown with a listener that drains."""

import socket

import pytest
from tests.support.networks.routed import Node, open_network

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long]


def test_hooks_finish_or_are_logged_after_a_drain(tmp_path):
    hook = {
        "onStopped": ["/bin/sleep", "99"],
        "command": ["/bin/sh", "-c", f"touch {tmp_path}/$KUBEVIP_EVENT"],
        "arguments": "keepalived",
        "timeout": "4s",
        "whenLate": "continue",
        "privileged": True,
    }
    backends = [{"address": "127.0.0.1", "port": 81, "check": False}]
    with open_network(["n1"]) as hosts, hosts["n1"].entered(), socket.create_server(("127.0.0.1", 81)) as backend:
        node = Node(hosts["n1"], tmp_path, plugins="bgp,arp,tcp,exec")
        try:
            node.configure(
                elections={"anycast": {"lease": "60s"}},
                virtualIPs=[{"name": "a", "address": "192.0.2.1", "interface": "lo", "announce": ["address"]}],
                loadBalancers=[{"name": "a", "type": "tcp", "port": 80, "bindTo": "all", "backends": backends}],
                observers={"exec": hook},
            )
            node.wait_for((tmp_path / "gained").exists)
            backend.settimeout(10)
            with socket.create_connection(("127.0.0.1", 80)), backend.accept()[0]:
                node.stop()
        finally:
            node.stop()
    log = node.daemon.last_lines(25)
    assert (tmp_path / "stopped").exists(), "\n".join(log)
    assert any("warning" in it.lower() and "program=/bin/sleep" in it for it in log)
