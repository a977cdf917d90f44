"""kube-proxy on the nodes of a lab, as it runs in a cluster; `tools/apiserver` builds it."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kubevip_k8s import NODES
from kubevip_k8s.testing.real import find_program
from kubevip_lab._network.daemon import Daemon

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from kubevip_lab._network.host import Host

HOW = "`make apiserver` builds it, or KUBEBUILDER_ASSETS names a directory with it"


def missing() -> str:
    """Return why kube-proxy cannot run, "" if it can."""
    if find_program("kube-proxy") is None:
        return f"no kube-proxy: {HOW}"
    tools = [tool for tool in ("nft", "iptables") if shutil.which(tool) is None]
    return f"kube-proxy needs {' and '.join(tools)}" if tools else ""


def register(hosts: Sequence[Host], kubectl: Any) -> None:
    """Do the kubelets' part: the nodes are objects of the cluster, and forward packets."""
    known = {it["metadata"]["name"] for it in kubectl.ask("GET", NODES.path())["items"]}
    for host in hosts:
        with host.entered():
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        if host.name not in known:
            kubectl.create(NODES, "", {"metadata": {"name": host.name}})
            addresses = [{"type": "InternalIP", "address": str(host.address)}]
            kubectl.change(NODES, "", f"{host.name}/status", {"status": {"addresses": addresses}})


@contextmanager
def kube_proxies(hosts: Sequence[Host], mode: str, kubeconfig: Path, kubectl: Any, directory: Path) -> Generator[None]:
    """Run kube-proxy on each of these nodes, in the mode "iptables" or "nftables"."""
    program = find_program("kube-proxy")
    assert program is not None
    register(hosts, kubectl)
    with ExitStack() as stack:
        for host in hosts:
            daemon = Daemon(
                host=host,
                arguments=[
                    *(str(program), f"--kubeconfig={kubeconfig}", f"--proxy-mode={mode}", "--v=2"),
                    *(f"--hostname-override={host.name}", "--cluster-cidr=10.244.0.0/16"),
                    # the machine's own table of connections is not the business of a test
                    *("--conntrack-max-per-core=0", "--conntrack-min=0"),
                    *("--iptables-min-sync-period=10ms", "--nodeport-addresses=127.0.0.0/8"),
                ],
                log=directory / f"kube-proxy-{host.name}.log",
            )
            stack.callback(daemon.kill)
            daemon.start()
        yield
