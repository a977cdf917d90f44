"""The hosts of a lab as the nodes of a Kubernetes cluster, which run the Pods of kubevip's manifests."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import yaml
from tests.support import lab_hosts

from kubevip.control import Client
from kubevip_k8s import CONFIG_MAPS, EVENTS, NAMESPACES, NODES, SECRETS, SERVICES, Resource
from kubevip_k8s.testing import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES, SERVICE_ACCOUNTS
from kubevip_lab._network import kernel
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.host import Host
from kubevip_lab._network.lab import BACKEND_PORT, Lab, open_lab
from kubevip_lab._network.lab import plan as lab_plan
from kubevip_lab._subjects.api_server import ADDRESS, PORT, ApiServer, open_api_server
from kubevip_lab._subjects.kubevip import Kubevip

VIP, OTHER_VIP = "10.77.0.100", "10.77.0.101"
BACKENDS = {"b1": "10.77.0.21", "b2": "10.77.0.22"}
GRANTED = (SERVICE_ACCOUNTS, ROLES, ROLE_BINDINGS, CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS)


class Kubectl:
    """The administrator of the cluster, at the host `client`."""

    def __init__(self, host: Host, server: ApiServer) -> None:
        self._host = host
        self.authority = server.kubeconfig.with_name("ca.crt")
        settings = yaml.safe_load(server.kubeconfig.read_text())
        self._token = settings["users"][0]["user"]["token"]
        self._context = ssl.create_default_context(cafile=str(self.authority))

    def ask(self, method: str, path: str, body: object = None, content: str = "application/json") -> Any:
        with self._host.entered():
            connection = http.client.HTTPSConnection(str(ADDRESS), PORT, timeout=30, context=self._context)
            connection.connect()
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content}
        connection.request(method, path, json.dumps(body) if body is not None else None, headers)
        response = connection.getresponse()
        text = response.read()
        connection.close()
        assert response.status < 400, text
        return json.loads(text)

    def create(self, resource: Resource, namespace: str, value: dict[str, Any]) -> None:
        self.ask("POST", resource.path(namespace), {"kind": resource.kind, "apiVersion": resource.api_version, **value})

    def change(self, resource: Resource, namespace: str, name: str, change: object) -> None:
        self.ask("PATCH", resource.path(namespace, name), change, "application/merge-patch+json")

    def delete(self, resource: Resource, namespace: str, name: str) -> None:
        self.ask("DELETE", resource.path(namespace, name))

    def get(self, resource: Resource, namespace: str, name: str) -> Any:
        return self.ask("GET", resource.path(namespace, name))

    def apply(self, manifests: list[Any]) -> None:
        """Create those that give rights, and those that kubevip reads and writes."""
        resources = {resource.kind: resource for resource in (*GRANTED, CONFIG_MAPS, SECRETS)}
        for each in manifests:
            if (resource := resources.get(each["kind"])) is not None:
                self.create(resource, each["metadata"].get("namespace", ""), each)

    def token(self, namespace: str, service_account: str) -> str:
        answer = self.ask("POST", SERVICE_ACCOUNTS.path(namespace, service_account, "token"), {})
        return str(answer["status"]["token"])

    def ingress(self, name: str) -> Any:
        """Return what the status of a Service of the namespace `shop` says of its addresses."""
        return self.get(SERVICES, "shop", name).get("status", {}).get("loadBalancer", {}).get("ingress")

    def told(self, reason: str, word: str = "") -> list[str]:
        """Return the notes of the Events of this reason that have `word` in them."""
        notes = [it["note"] for it in self.ask("GET", EVENTS.path())["items"] if it["reason"] == reason]
        return [note for note in notes if word in note]


def manifests(*arguments: str) -> list[Any]:
    """Return what `kubevip manifest` prints."""
    command = [sys.executable, "-m", "kubevip", "manifest", *arguments]
    return list(yaml.safe_load_all(subprocess.run(command, capture_output=True, check=True).stdout))


@contextmanager
def cluster_of(
    nodes: int, directory: Path, make: Callable[[Any, Any, Kubectl], Kubevip], *, is_fake: bool = False
) -> Generator[tuple[Lab, Kubevip, Kubectl]]:
    """Run an API server with the namespace `shop`, then what `make` prepares.

    One that `is_fake` starts ten seconds sooner, and does for tests that are about the nodes.
    """
    made: list[tuple[Kubevip, Kubectl]] = []

    with ExitStack() as stack:

        def prepare(network: Any, plan: Any) -> Kubevip:
            server = stack.enter_context(open_api_server(network, directory, is_fake=is_fake))
            kubectl = Kubectl(network.hosts["client"], server)
            kubectl.create(NAMESPACES, "", {"metadata": {"name": "shop"}})
            subject = make(network, plan, kubectl)
            made.append((subject, kubectl))
            return subject

        with open_lab(lab_plan(nodes=nodes, backends=2), prepare) as lab:
            yield lab, *made[0]


def service(name: str, *ports: tuple[str, int], **more: Any) -> dict[str, Any]:
    listed = [{"name": port, "port": number, "protocol": "TCP", "targetPort": "http"} for port, number in ports]
    metadata = {"name": name, **more.pop("metadata", {})}
    return {"metadata": metadata, "spec": {"ports": listed, **more}}


def slice_of(name: str, port: str, *addresses: str) -> dict[str, Any]:
    return {
        "metadata": {"name": f"{name}-x1", "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "ports": [{"name": port, "port": BACKEND_PORT, "protocol": "TCP"}],
        "endpoints": [{"addresses": [address], "conditions": {"ready": True}} for address in addresses],
    }


def get(host: Host, port: int, address: str = VIP) -> str:
    """Ask over a new connection and return the body of the answer."""
    with host.entered(), socket.create_connection((address, port), timeout=2) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: vip\r\nConnection: close\r\n\r\n")
        answer = b""
        while data := connection.recv(4096):
            answer += data
    return answer.partition(b"\r\n\r\n")[2].decode().strip()


def addresses(host: Host) -> list[str]:
    return [address for address in lab_hosts.addresses(host) if address in (VIP, OTHER_VIP)]


def bad(line: str) -> bool:
    """Say whether a line of the log tells of a failure or of a right that is missing."""
    return any(word in line for word in ("Traceback", "failed", "forbidden", "cannot be"))


def stop(daemon: Daemon) -> int:
    assert daemon.pid is not None
    os.kill(daemon.pid, signal.SIGTERM)
    return daemon.wait(10)


def status(subject: Kubevip, node: str = "n1") -> Any:
    return Client(subject.state[node]).request("status")


def run_pods(
    network: Any, plan: Any, directory: Path, kubectl: Kubectl, controller: Any, account: str, **more: str
) -> Kubevip:
    """Prepare a daemon on each node as a DaemonSet or a Deployment describes its Pods, as the account that it names."""
    namespace, spec = controller["metadata"]["namespace"], controller["spec"]["template"]["spec"]
    assert spec["serviceAccountName"] == account
    kernel.mount("tmpfs", str(Path("/var/run").resolve()))  # in the sandbox only
    place = Path("/var/run/secrets/kubernetes.io/serviceaccount")
    place.mkdir(parents=True)
    (place / "token").write_text(kubectl.token(namespace, account))
    (place / "ca.crt").write_bytes(kubectl.authority.read_bytes())
    (place / "namespace").write_text(namespace)

    (container,) = spec["containers"]
    variables = {each["name"]: each.get("value", "") for each in container["env"]}
    subject = Kubevip()
    for node in plan.nodes:
        state = subject.state[node] = directory / node
        variables |= {"NODE_NAME": node, "KUBEVIP_STATE_DIR": str(state), **more}
        variables |= {"KUBERNETES_SERVICE_HOST": str(ADDRESS), "KUBERNETES_SERVICE_PORT": str(PORT)}
        subject.daemons[node] = Daemon(
            host=network.hosts[node],
            arguments=[sys.executable, "-m", "kubevip_keeper", *container["args"]],
            log=directory / f"{node}.log",
            environment={**os.environ, **variables},
        )
    return subject


def run_daemonset(network: Any, plan: Any, directory: Path, kubectl: Kubectl, printed: list[Any]) -> Kubevip:
    """Apply what the manifest printed, and prepare its Pods on nodes that the cluster knows."""
    kubectl.apply(printed)
    for name, address in plan.nodes.items():
        known = [{"type": "InternalIP", "address": str(address)}]
        kubectl.create(NODES, "", {"metadata": {"name": name}})
        path = NODES.path(name=name, subresource="status")
        kubectl.ask("PATCH", path, {"status": {"addresses": known}}, "application/merge-patch+json")
    subject = run_pods(network, plan, directory, kubectl, printed[-1], "kubevip-services")
    for node, daemon in subject.daemons.items():
        daemon.arguments = [*daemon.arguments, "--config", str(directory / f"{node}.yaml")]
        configure(directory, subject, node, printed)
    return subject


def configure(directory: Path, subject: Kubevip, node: str, printed: list[Any]) -> None:
    """Give a node the configuration of the manifest; it names places on this machine."""
    (text,) = (it["data"]["config.yaml"] for it in printed if "config.yaml" in it.get("data", ()))
    (directory / f"{node}.yaml").write_text(text.replace("/var/lib/kubevip", str(subject.state[node])))
