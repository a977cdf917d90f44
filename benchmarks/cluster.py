"""A cluster for the benchmarks of Services: kube-apiserver and etcd, and nodes of the lab that run a DaemonSet's Pods.

The API server gets all objects of the manifest. There is no kubelet: this module starts the Pods as processes, with the
ConfigMap and the service account that the DaemonSet names.
"""

from __future__ import annotations

import json
import os
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import yaml

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_k8s import CONFIG_MAPS, ENDPOINT_SLICES, LEASES, NODES, SERVICES, Resource
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.host import DEVICE, Host
from kubevip_lab._network.lab import Lab, open_lab, plan
from kubevip_lab._subjects.api_server import ADDRESS, PORT, ApiServer, open_api_server
from kubevip_lab._subjects.kubevip import Kubevip
from kubevip_lab._watch.pinger import Pinger

FIRST_ADDRESS = IPv4Address("10.78.0.1")
NAMESPACE = "default"

START_SECONDS = 120.0
IDLE_SECONDS = 5.0


def path_of(value: Any) -> str:
    """Return where the API has an object of a manifest."""
    version = value["apiVersion"]
    metadata = value["metadata"]
    within = f"/namespaces/{metadata['namespace']}" if "namespace" in metadata else ""
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{within}/{value['kind'].lower()}s/{metadata['name']}"


def manifest(*options: str, python: str = sys.executable) -> list[Any]:
    """Return the objects that the kubevip of an interpreter prints for Services."""
    command = [python, "-P", "-m", "kubevip", "manifest", "daemonset", "--services", "--interface", DEVICE, *options]
    return list(yaml.safe_load_all(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout))


class Administrator:
    """Somebody with all rights, at the host of the API server."""

    def __init__(self, host: Host, server: ApiServer) -> None:
        from http.client import HTTPSConnection  # after `report` was imported, which see

        context = ssl.create_default_context(cafile=str(server.kubeconfig.with_name("ca.crt")))
        user = yaml.safe_load(server.kubeconfig.read_text())["users"][0]["user"]
        self._headers = {"Authorization": f"Bearer {user['token']}"}
        self._connection = HTTPSConnection(str(ADDRESS), PORT, timeout=30, context=context)
        self._host = host
        self._connect()

    def _connect(self) -> None:
        self._asked_at = -IDLE_SECONDS
        self._connection.close()
        with self._host.entered():
            self._connection.connect()

    def ask(self, method: str, path: str, body: object = None, content_type: str = "application/json") -> str:
        headers = {**self._headers, "Content-Type": content_type}
        if time.monotonic() - self._asked_at > IDLE_SECONDS:  # the server may have ended the connection
            self._connect()
        self._asked_at = -IDLE_SECONDS  # after a failure it connects anew
        self._connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = self._connection.getresponse()
        text = response.read().decode()
        self._asked_at = time.monotonic()
        if response.status >= 400:
            raise KubevipError(f"{method} {path}: {text[:300]}")
        return text

    def create(self, resource: Resource, namespace: str, **value: object) -> None:
        kind = {"apiVersion": resource.api_version, "kind": resource.kind}
        self.ask("POST", resource.path(namespace), {**kind, **value})

    def apply(self, objects: Sequence[Any]) -> None:
        """Make or change objects, as `kubectl apply --server-side` does."""
        for each in objects:
            self.ask("PATCH", f"{path_of(each)}?fieldManager=bench", each, "application/apply-patch+yaml")

    def add_services(self, numbers: Sequence[int], nodes: Sequence[str], policy: str = "Local") -> None:
        """Make Services that every node may hold, because it has an endpoint of each."""
        for number in numbers:
            name = f"web{number}"
            ports = [{"name": "http", "port": 80}]
            spec = {"type": "LoadBalancer", "externalTrafficPolicy": policy, "ports": ports}
            address = str(FIRST_ADDRESS + number)
            self.create(SERVICES, NAMESPACE, metadata={"name": name}, spec={**spec, "loadBalancerIP": address})
            ready = {"conditions": {"ready": True}}
            self.create(
                ENDPOINT_SLICES,
                NAMESPACE,
                metadata={"name": name, "labels": {"kubernetes.io/service-name": name}},
                addressType="IPv4",
                ports=[{"name": "http", "port": 8080}],
                endpoints=[{"addresses": [f"10.1.1.{at}"], "nodeName": it, **ready} for at, it in enumerate(nodes, 1)],
            )

    def lease_writes(self) -> int:
        """Return how many writes to Leases the server has counted."""
        lines = re.findall(r"^apiserver_request_total\{(.*)\} (\d+)$", self.ask("GET", "/metrics"), re.MULTILINE)
        written = [
            int(count)
            for labels, count in lines
            if 'resource="leases"' in labels and re.search(r'verb="(POST|PUT|PATCH|APPLY|DELETE)"', labels)
        ]
        return sum(written)

    def leases(self) -> dict[str, str]:
        """Return the versions of the Leases by which Services may be held."""
        items: Any = json.loads(self.ask("GET", LEASES.path("kube-system")))["items"]
        found = {it["metadata"]["name"]: it["metadata"]["resourceVersion"] for it in items}
        return {name: version for name, version in found.items() if name.startswith("plndr-")}


class Cluster:
    """The API server and the nodes; `objects` were applied last."""

    def __init__(self, lab: Lab, pods: Kubevip, server: ApiServer, directory: Path) -> None:
        self.lab = lab
        self.pods = pods
        self.api = Administrator(lab.client, server)
        self.objects: Sequence[Any] = ()
        self._server = server
        self._directory = directory
        self._kubeconfig = server.kubeconfig.with_name("pods.conf")
        self._mounted: dict[str, str] = {}  # by node, the ConfigMap of its Pod
        self._by_sub_path: set[str] = set()
        for name in lab.nodes:
            known = [{"type": "InternalIP", "address": str(lab.network.hosts[name].address)}]
            self.api.create(NODES, "", metadata={"name": name}, status={"addresses": known})

    def apply(self, objects: Sequence[Any]) -> None:
        """Apply a manifest. Pods that run see a change of their ConfigMap, unless they mount it by subPath."""
        self.objects = objects
        self.api.apply(objects)
        if not self._kubeconfig.exists():
            granted = self.api.ask("POST", f"{path_of(objects[0])}/token", {"spec": {"expirationSeconds": 86400}})
            settings = yaml.safe_load(self._server.kubeconfig.read_text())
            settings["users"][0]["user"]["token"] = json.loads(granted)["status"]["token"]
            self._kubeconfig.write_text(json.dumps(settings))
        for node in self._mounted.keys() - self._by_sub_path:
            self._write_configuration(node)

    def start_pod(self, node: str, python: str = sys.executable) -> None:
        """Start the DaemonSet's Pod on a node; the interpreter stands for its image."""
        spec = self.objects[-1]["spec"]["template"]["spec"]
        (self._mounted[node],) = (it["configMap"]["name"] for it in spec["volumes"] if "configMap" in it)
        self._by_sub_path.discard(node)
        if any("subPath" in it for it in spec["containers"][0]["volumeMounts"]):
            self._by_sub_path.add(node)
        state = self.pods.state[node] = self._directory / node
        state.mkdir(mode=0o700, exist_ok=True)
        arguments = ["run", "--config", str(self._write_configuration(node)), "--node", node, "--state-dir", str(state)]
        self.pods.daemons[node] = Daemon(
            host=self.lab.network.hosts[node],
            arguments=[python, "-P", "-m", "kubevip_keeper", *arguments],
            log=self._directory / f"{node}.log",
            environment={**os.environ, "PYTHONUNBUFFERED": "1"},
        )
        self.pods.daemons[node].start()

    def status(self, node: str) -> Any:
        """Return what `kubevip status --json` says on a node."""
        return Client(self.pods.state[node]).request("status")

    def _write_configuration(self, node: str) -> Path:
        found = json.loads(self.api.ask("GET", CONFIG_MAPS.path("kube-system", self._mounted[node])))
        config = yaml.safe_load(found["data"]["config.yaml"].replace("/var/lib/kubevip", str(self.pods.state[node])))
        for asks in (config["sources"]["k8s"], *config.get("agents", {}).values()):
            asks["kubeconfig"] = str(self._kubeconfig)
        file = self._directory / f"{node}.yaml"
        file.write_text(yaml.safe_dump(config))
        return file


@contextmanager
def open_cluster(directory: Path, nodes: int) -> Generator[Cluster]:
    """Run the API server beside nodes without Pods; only in a sandbox."""
    from kubevip_k8s.testing.real import missing_programs  # it imports `http`, too

    if missing := missing_programs():
        raise KubevipError(f"{missing[0]} is missing: run `make apiserver`")
    pods = Kubevip()
    with (
        open_lab(plan(nodes=nodes, backends=1), lambda network, what: pods) as lab,
        open_api_server(lab.network, directory) as server,
    ):
        try:
            yield Cluster(lab, pods, server, directory)
        finally:
            for daemon in pods.daemons.values():  # the server would wait for their watches
                daemon.kill()


def wait_for(pinger: Pinger, what: str, is_so: Callable[[], object]) -> None:
    """Go on asking the addresses until `is_so`, which may fail meanwhile.

    :raises KubevipError: when it takes too long.
    """
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end:
        pinger.pump(0.5)
        with suppress(KubevipError, OSError):
            if is_so():
                return
    raise KubevipError(f"waited {START_SECONDS:.0f} s for {what}")
