"""A manifest that a tool has moved to another namespace means the same as one that was printed for it."""

import pytest
from tests.plugins.control_plane.manifests import manifest

from kubevip import Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config.resolve import resolve
from kubevip_source_file._reading import read_configuration

POOL = "--services --pool global=192.168.0.200/29"
BGP = "--bgp-as 65001 --bgp-peer 192.168.0.1=65000"


def settings(line, namespace, monkeypatch, *, runs_in):
    """Return the settings of every plugin in a Pod of the manifest."""
    objects = manifest(f"daemonset {line} --namespace {namespace}")
    fields = {"metadata.namespace": runs_in, "spec.nodeName": "n1"}
    for it in objects[-1]["spec"]["template"]["spec"]["containers"][0]["env"]:
        monkeypatch.setenv(it["name"], it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]])
    (text,) = (it["data"]["config.yaml"] for it in objects if "config.yaml" in it.get("data", ()))
    desired, _ = read_configuration(text.encode(), "config.yaml", {})
    found = resolve((desired,), PluginRegistry.load(None))
    assert found.problems == ()
    return [it.config for kind in (Kind.SOURCE, Kind.AGENT, Kind.ELECTION) for it in found.of_kind(kind)]


@pytest.mark.parametrize("printed_for", ["kube-system", "shop"])
@pytest.mark.parametrize(
    "line",
    [
        f"{POOL} --balance kubevip --dhcp --local-policy --namespace-lists",
        f"{POOL} --election k8s",
        f"{POOL} {BGP}",
        "--services --metallb",
        f"--vip 192.168.0.75 --election k8s {POOL}",
    ],
)
def test_pod_finds_its_objects_in_its_own_namespace(line, printed_for, monkeypatch):
    moved = settings(line, printed_for, monkeypatch, runs_in="lb")
    assert moved == settings(line, "lb", monkeypatch, runs_in="lb")
    assert printed_for not in repr(moved)


def test_metallb_closes_ports_and_leaves_kube_vips_class(monkeypatch):
    def served(line):
        found = settings(line, "lb", monkeypatch, runs_in="lb")
        (name,) = {it.load_balancer_class for it in found if hasattr(it, "load_balancer_class")}
        return name, found[0].only_service_ports

    assert served("--services --metallb --dhcp") == ("kubevip.io/kubevip", True)
    assert served("--services --metallb --load-balancer-class example.com/lan") == ("example.com/lan", True)
    assert served(f"{POOL} --only-service-ports") == ("kube-vip.io/kube-vip-class", True)
    assert served(POOL) == ("kube-vip.io/kube-vip-class", True)
    assert served(f"{POOL} --no-only-service-ports") == ("kube-vip.io/kube-vip-class", False)
    assert served("--services --metallb --no-only-service-ports") == ("kubevip.io/kubevip", False)
