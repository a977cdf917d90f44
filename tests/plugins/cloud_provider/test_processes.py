"""Two processes of `kubevip run` and a real API server."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest
from tests.support.waiting import wait_until

from kubevip_cloud_provider._allocation.claim import Rules, read_claim
from kubevip_k8s import CONFIG_MAPS, EVENTS, NAMESPACES, SERVICES

pytestmark = pytest.mark.apiserver

NAMESPACES_HERE = ("left", "right")
SERVICES_EACH = 15


@contextmanager
def kubevip(server, directory, name):
    """Run a cloud provider that knows of no other one: without a group it runs everywhere."""
    folder = directory / name
    folder.mkdir()
    config = folder / "config.yaml"
    config.write_text(
        f"apiVersion: kubevip/v1\nagents:\n  cloud-provider: {{kubeconfig: {server.kubeconfig}, configMaps: [pools]}}\n"
    )
    command = [sys.executable, "-m", "kubevip", "run", f"--config={config}", f"--state-dir={folder}", "--node", name]
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen([*command, f"--instance={name}"], stdout=log, stderr=log, stdin=subprocess.DEVNULL)
    try:
        yield folder / "log"
    finally:
        process.terminate()
        process.wait(30)


def services(server):
    return [found for namespace in NAMESPACES_HERE for found in server.ask("GET", SERVICES.path(namespace))["items"]]


def test_two_processes_give_each_service_its_own_address(api_server, tmp_path):
    server = api_server
    data = {"cidr-left": "192.168.0.0/27", "cidr-right": "192.168.0.0/26"}
    server.ask("POST", CONFIG_MAPS.path("kube-system"), {"metadata": {"name": "pools"}, "data": data})
    for namespace in NAMESPACES_HERE:
        server.ask("POST", NAMESPACES.path(), {"metadata": {"name": namespace}})
    names = [(namespace, f"s{at}") for at in range(SERVICES_EACH) for namespace in NAMESPACES_HERE]
    with kubevip(server, tmp_path, "one") as log, kubevip(server, tmp_path, "two"):
        for namespace, name in names:
            spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
            server.ask("POST", SERVICES.path(namespace), {"metadata": {"name": name}, "spec": spec})

        def read_complete_claims():
            claims = [read_claim(found, Rules()) for found in services(server)]
            return all(claim.given and claim.annotation for claim in claims) and claims

        claims = wait_until(read_complete_claims, explain=log.read_text)
        given = {claim.given[0] for claim in claims}
        assert len(given) == len(names)
        assert {claim.annotation for claim in claims} == set(map(str, given))
        shown = subprocess.run(
            [sys.executable, "-m", "kubevip", "pools", "--json", "--configmap=pools"],
            env={**os.environ, "KUBECONFIG": str(server.kubeconfig)},
            capture_output=True,
            check=True,
        )
        pools = {pool["key"]: pool for pool in json.loads(shown.stdout)["pools"]}
        assert len(pools["cidr-left"]["services"]) == SERVICES_EACH
        assert pools["cidr-right"]["used"] == len(names)
        for namespace, name in names:  # the first provider to see it releases it
            server.ask("DELETE", SERVICES.path(namespace, name))
        wait_until(lambda: not services(server), explain=log.read_text)
    notes = [event["note"] for event in server.ask("GET", EVENTS.path("left"))["items"]]
    assert any(note.startswith("has the address 192.168.0.") for note in notes)
