"""Creates MetalLB's resources and objects in the real API server."""

from tests.support.k8s.metallb import NAMESPACE, RESOURCES
from tests.support.lab_hosts import eventually


def define(kubectl, resource):
    """Install a definition that takes any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": resource.group,
        "scope": "Namespaced",
        "names": {"plural": resource.plural, "kind": resource.kind},
        "versions": [{"name": resource.version, "served": True, "storage": True, "schema": schema}],
    }
    path, name = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{resource.plural}.{resource.group}"
    kubectl.ask("POST", path, {"metadata": {"name": name}, "spec": spec})
    eventually(lambda: "'Established', 'status': 'True'" in str(kubectl.ask("GET", f"{path}/{name}")), "a definition")


def create(kubectl, *objects):
    for it in objects:
        kubectl.create(RESOURCES[it["kind"]], NAMESPACE, it)
