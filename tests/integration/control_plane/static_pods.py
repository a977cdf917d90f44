"""The nodes of a control plane, which run the Pods of `kubevip manifest pod --vip`."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.serialization import PrivateFormat
from tests.support import lab_hosts
from tests.support.certificates import make_certificate, make_rsa_key

from kubevip.control import Client
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._subjects.kubevip import Kubevip

VIP = "10.77.0.100"
POD = Path(__file__).with_name("pod.py")


def make_authority(folder: Path) -> None:
    """Write ca.crt and ca.key as `kubeadm init` does: RSA, PKCS #1 (cmd/kubeadm/app/util/pkiutil)."""
    pair = make_certificate("kubernetes", key=make_rsa_key(), is_ca=True)
    pair.write(folder / "ca.crt", folder / "ca.key", PrivateFormat.TraditionalOpenSSL)


class Rig:
    """Nodes that become part of a control plane one after the other."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.subject = folder, Kubevip()
        make_authority(folder)

    def make(self, network: Any, plan: Any) -> Kubevip:
        self.network, self.hosts = network, network.hosts
        return self.subject

    def switch_off(self, node: str) -> None:
        self.subject.daemons[node].kill()
        self.network.forget_addresses(node)

    def join(self, node: str, *options: str) -> None:
        """Do what the documentation says for a node, and what kubeadm does then."""
        disk = self.folder / "disks" / node
        pki = disk / "etc/kubernetes/pki"
        pki.mkdir(parents=True, exist_ok=True)
        for file in ("ca.crt", "ca.key"):
            shutil.copy(self.folder / file, pki)
        command = [sys.executable, "-m", "kubevip", "manifest", "pod", "--vip", VIP, *options]
        pod = self.folder / f"{node}.yaml"
        pod.write_bytes(subprocess.run(command, capture_output=True, check=True).stdout)
        self.subject.state[node] = disk / "var/lib/kubevip"
        self.subject.daemons[node] = Daemon(
            host=self.hosts[node],
            arguments=[sys.executable, str(POD), str(pod), str(disk), node],
            log=self.folder / f"{node}.log",
        )
        self.subject.daemons[node].start()

    def status(self, node: str) -> Any:
        return Client(self.subject.state[node]).request("status")

    def voters(self, node: str) -> list[str]:
        """Return those that vote and answer, as a node knows them."""
        rows = self.status(node)["elections"][0].get("members", ())
        return sorted(row["name"] for row in rows if row["state"] not in ("unreachable", "guest"))

    def warns(self, node: str, text: str) -> bool:
        return any(text in it for it in self.status(node)["elections"][0].get("warnings", ()))

    def holders(self) -> list[str]:
        """Return who has the address."""
        return [node for node in self.subject.daemons if VIP in lab_hosts.addresses(self.hosts[node])]
