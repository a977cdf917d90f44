"""Backends on a real kernel, beside rules that lead a virtual IP elsewhere, as kube-proxy's do."""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import subprocess
import threading  # noqa: TID251 -- a server beside a client that blocks
from contextlib import ExitStack, contextmanager
from ipaddress import ip_network
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.support.networks.ipv6 import wait_for_local_routes

from kubevip.errors import AgentError
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import IPV6_SUBNET, Host
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_starboard._backends import iptables
from kubevip_starboard._backends.choice import IPVS_DEVICE, make_backend
from kubevip_starboard._config import BackendKind

if TYPE_CHECKING:
    from collections.abc import Generator

    from kubevip_starboard._backends.backend import Backend

pytestmark = pytest.mark.netns
with_iptables = pytest.mark.skipif(shutil.which("iptables-legacy") is None, reason="no iptables with both variants")

NODE, VIP, PORT = str(SUBNET[11]), "10.77.0.100", 80
RANGES = {
    "cidr-shop": (ip_network("10.77.0.96/29"), ip_network("10.77.0.200/32")),
    "cidr-v6": (ip_network("fd01::/64"),),
}
NFT = """
table ip kube-proxy {{
  chain {hook} {{ type nat hook {hook} priority dstnat; ip daddr {vip} tcp dport 80 dnat to {node}:8080; }}
}}
"""


@pytest.fixture(autouse=True)
def lock(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Let iptables lock a file of the test, and not the machine's."""
    monkeypatch.setenv("XTABLES_LOCKFILE", str(tmp_path / "xtables.lock"))


def run(*command: str, given: str = "") -> str:
    done = subprocess.run(command, input=given, capture_output=True, text=True, check=False, timeout=20)
    assert done.returncode == 0, (command, done.stderr)
    return done.stdout


def lead_elsewhere(tool: str) -> None:
    """Let the node lead the virtual IP to another port, as kube-proxy leads it to a Pod."""
    for hook in ("prerouting", "output"):
        if tool == "nft":
            run("nft", "-f", "-", given=NFT.format(hook=hook, vip=VIP, node=NODE).replace("dstnat", "-100"))
            continue
        run(tool, "-t", "nat", "-N", f"KUBE-SERVICES{'-OUT' * (hook == 'output')}")
        rule = ["-d", VIP, "-p", "tcp", "--dport", "80", "-j", "DNAT", "--to", f"{NODE}:8080"]
        run(tool, "-t", "nat", "-A", hook.upper(), *rule)


@contextmanager
def answering(address: str, port: int, word: str) -> Generator[None]:
    """Send a word to every client that connects."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.create_server((address, port), family=family) as server:

        def serve() -> None:
            while True:
                try:
                    client, _ = server.accept()
                except OSError:
                    return
                client.sendall(word.encode())
                client.close()

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield
        server.shutdown(socket.SHUT_RDWR)
        thread.join(5)


def hear(host: Host, vip: str = VIP) -> str:
    with host.entered(), socket.create_connection((vip, PORT), timeout=5) as connection:
        return connection.recv(99).decode()


@contextmanager
def node_and_client(tool: str) -> Generator[tuple[Host, Host]]:
    """A node with the virtual IP, at which "kubevip" listens and from which others lead elsewhere; and a client."""
    with open_network() as network, ExitStack() as stack:
        node, client = network.add_host("n1", SUBNET[11]), network.add_host("client", SUBNET[2])
        stack.enter_context(node.entered())
        run("ip", "address", "add", f"{VIP}/32", "dev", "e0")
        lead_elsewhere(tool)
        stack.enter_context(answering(VIP, PORT, "kubevip"))
        stack.enter_context(answering(NODE, 8080, "a Pod"))
        yield node, client


def rules_of_others(tool: str) -> list[str]:
    listed = run("nft", "list", "table", "ip", "kube-proxy") if tool == "nft" else run(f"{tool}-save", "-t", "nat")
    rules = [line for line in listed.splitlines() if " dnat " in line or line.startswith("-A ")]
    return [rule for rule in rules if "KUBEVIP" not in rule and "10.77.0.99/" not in rule]


def disturb(backend: Backend, kind: BackendKind) -> list[str]:
    """Damage the rules in each possible way; return the kinds of damage that were not mended."""
    damage = {
        "nftables": {
            "deleted": ["nft", "delete", "table", "inet", "kubevip_pools_test"],
            "a chain emptied": ["nft", "flush", "chain", "inet", "kubevip_pools_test", "output"],
            "a range gone": ["nft", "delete", "element", "inet", "kubevip_pools_test", "pools4", "{10.77.0.96/29}"],
            "a range more": ["nft", "add", "element", "inet", "kubevip_pools_test", "pools4", "{10.77.1.0/29}"],
        },
        "iptables": {
            "flushed": ["iptables", "-t", "nat", "-F", "KUBEVIP-POOLS-TEST"],
            "a rule in front": ["iptables", "-t", "nat", "-I", "PREROUTING", "1", "-d", "10.77.0.99", "-j", "RETURN"],
            "a jump gone": ["iptables", "-t", "nat", "-D", "OUTPUT", "-j", "KUBEVIP-POOLS-TEST"],
        },
    }[kind.value]
    failed: list[str] = []
    for what, command in damage.items():
        run(*command)
        if not backend.keep(RANGES) or backend.keep(RANGES):
            failed.append(what)
    return failed


@with_iptables
@pytest.mark.parametrize(
    ("kind", "tool"),
    [
        (BackendKind.NFTABLES, "nft"),
        (BackendKind.NFTABLES, "iptables-nft"),
        (BackendKind.NFTABLES, "iptables-legacy"),
        (BackendKind.IPTABLES, "iptables-nft"),
        (BackendKind.IPTABLES, "iptables-legacy"),
    ],
)
def test_backend_keeps_traffic_on_the_virtual_ip(kind: BackendKind, tool: str) -> None:
    """From the network and from the node itself; whatever happens to the rules, and until they are removed."""

    def body() -> dict[str, object]:
        with node_and_client(tool) as hosts:
            seen: dict[str, object] = {"without": [hear(host) for host in hosts]}
            backend = make_backend(kind, "test")
            before = rules_of_others(tool)
            seen["changed"] = [backend.keep(RANGES), backend.keep(RANGES)]
            seen["kept"] = [hear(host) for host in hosts]
            if tool != "iptables-legacy":
                seen["not mended"] = disturb(backend, kind)
            crashed, backend = backend, make_backend(kind, "test")
            crashed.close()
            seen["after a crash"] = [backend.keep(RANGES), backend.keep({"cidr-shop": RANGES["cidr-shop"]})]
            seen["still kept"] = [hear(host) for host in hosts]
            seen["removed"] = [backend.remove(), backend.remove()]
            seen["after that"] = [hear(host) for host in hosts]
            left = run("nft", "list", "ruleset") + run("iptables-save") + run("ip6tables-save")
            seen["left"] = [line for line in left.splitlines() if "kubevip" in line.lower()]
            seen["of others"] = rules_of_others(tool) == before != []
            backend.close()
            return seen

    seen = sandbox.call(body)
    assert seen.pop("not mended", []) == []
    assert seen == {
        "without": ["a Pod", "a Pod"],
        "changed": [True, False],
        "kept": ["kubevip", "kubevip"],
        "after a crash": [kind is BackendKind.NFTABLES, True],
        "still kept": ["kubevip", "kubevip"],
        "removed": [True, False],
        "after that": ["a Pod", "a Pod"],
        "left": [],
        "of others": True,
    }


@with_iptables
@pytest.mark.parametrize("kind", [BackendKind.NFTABLES, BackendKind.IPTABLES])
def test_backend_keeps_traffic_of_ipv6(kind: BackendKind) -> None:
    def body() -> list[list[str]]:
        with open_network() as network, ExitStack() as stack:
            hosts = [network.add_host("n1", SUBNET[11]), network.add_host("client", SUBNET[2])]
            for host in hosts:
                network.add_ipv6(host.name)
            vip, own = str(IPV6_SUBNET[100]), str(hosts[0].ipv6_address)
            stack.enter_context(hosts[0].entered())
            run("ip", "address", "add", f"{vip}/128", "dev", "e0", "nodad")
            wait_for_local_routes()
            for chain in ("PREROUTING", "OUTPUT"):
                rule = ["-d", vip, "-p", "tcp", "--dport", "80", "-j", "DNAT", "--to", f"[{own}]:8080"]
                run("ip6tables-nft", "-t", "nat", "-A", chain, *rule)
            stack.enter_context(answering(vip, PORT, "kubevip"))
            stack.enter_context(answering(own, 8080, "a Pod"))
            heard = [[hear(host, vip) for host in hosts]]
            make_backend(kind, "test").keep({"cidr-v6": (IPV6_SUBNET,)})
            return [*heard, [hear(host, vip) for host in hosts]]

    assert sandbox.call(body) == [["a Pod"] * 2, ["kubevip"] * 2]


def test_right_backend_leaves_ipvs_alone() -> None:
    """The backend removes its rules when kube-proxy's device appears, and restores them when that is gone."""

    def body() -> list[object]:
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            backend = make_backend(BackendKind.AUTO, "test")
            seen: list[object] = [backend.keep(RANGES), backend.name]
            run("ip", "link", "add", IPVS_DEVICE, "type", "bridge")
            seen += [backend.keep(RANGES), backend.name, "pools" in run("nft", "list", "ruleset")]
            run("ip", "link", "delete", IPVS_DEVICE)
            return [*seen, backend.keep(RANGES), backend.name]

    kept = [True, "nftables"]
    assert sandbox.call(body) == [*kept, True, "none: kube-proxy balances by IPVS", False, *kept]


@with_iptables
def test_busy_lock_is_told(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(iptables, "_LOCK_SECONDS", 1)

    def body() -> str:
        with node_and_client("iptables-legacy"), Path(os.environ["XTABLES_LOCKFILE"]).open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            backend = make_backend(BackendKind.IPTABLES, "test")
            try:
                backend.keep(RANGES)
            except AgentError as error:
                said = str(error)
            fcntl.flock(lock, fcntl.LOCK_UN)
            assert backend.keep(RANGES)
            return said

    assert sandbox.call(body) == "another program has held the lock of iptables for 1 s"


def test_missing_tool_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(AgentError, match="install iptables"):
        make_backend(BackendKind.IPTABLES, "test").keep(RANGES)
