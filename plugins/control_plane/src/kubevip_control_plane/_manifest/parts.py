"""Names the kubevip installations that `kubevip manifest` can print, which can all run side by side in one cluster.

Two installations can have Pods on the same node. Each Pod therefore has an instance name, which keeps its state apart
from that of other kubevip daemons on the node.
"""

from __future__ import annotations

from attrs import frozen


@frozen(kw_only=True)
class Installation:
    """The names that one manifest uses.

    `name` is the name of its objects, and the label value that selects its Pods. `instance` is the kubevip instance
    name of its Pods; if it is "", they use the name of their namespace.
    """

    name: str
    instance: str = ""

    @property
    def labels(self) -> dict[str, str]:
        """The labels of the installation's Pods."""
        return {"app.kubernetes.io/name": "kubevip", "app.kubernetes.io/instance": self.name}

    def cluster_wide(self, namespace: str) -> str:
        """Return the name of the installation's cluster-wide objects. No other name that is used here has a colon."""
        return f"{self.name}:{namespace}"


# The prefix kube- is reserved for Kubernetes' own namespaces, so that no namespace is called like these instances.
STATIC_POD = Installation(name="kubevip", instance="kube-api")
CONTROL_PLANE = Installation(name="kubevip-control-plane", instance="kube-api")
SERVICES = Installation(name="kubevip-services", instance="kube-svc")
CONFIG_MAP = Installation(name="kubevip-configmap")
CLOUD_PROVIDER = Installation(name="kubevip-cloud-provider", instance="kube-pool")
STARBOARD = Installation(name="kubevip-starboard", instance="kube-star")
ACCOUNT = Installation(name="kubevip")
#: The user in the client certificate of a static Pod, and the name of its roles.
STATIC_POD_USER = Installation(name="kubevip-static-pod")

#: The Lease of the Pods of CONFIG_MAP in their namespace.
NAMESPACE_LEASE = "plunder-lock"

#: Names that a namespace must not have when its Deployment shares nodes with the others.
INSTANCES = frozenset(it.instance for it in (STATIC_POD, CONTROL_PLANE, SERVICES, CLOUD_PROVIDER, STARBOARD))
