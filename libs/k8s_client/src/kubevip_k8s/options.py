"""The configuration keys that several Kubernetes plugins share: how to reach the API server, and where the pools are.

The plugins' configuration classes inherit from these classes, whose docstrings appear in the reference manual. This
module imports nothing heavy, because `kubevip check` loads it.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import CertificateSource
    from kubevip_k8s._access import Access

#: The names that the API server accepts (RFC 1123): a label for a namespace, and a subdomain for other objects.
LABEL = r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
SUBDOMAIN = rf"(?=.{{1,253}}$){LABEL}(\.{LABEL})*"
#: The name of a network interface: the kernel takes 15 bytes without "/" and white space.
INTERFACE_NAME = r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}"
#: The parts of a Lease's name may be longer than a label.
LEASE_NAME = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*"
LONGEST_NAME = 253

#: The ConfigMap of `kubevip manifest --pool`. `plndr` and `kubevip` belong to the administrator.
MANIFEST_POOLS = "kubevip-pools"

#: The annotation in which kubevip's cloud provider notes the interface of a Service's pool. Users who want another
#: interface set `kube-vip.io/serviceInterface`.
POOL_INTERFACE = "kubevip.io/pool-interface"


def moved_with_pod(place: str) -> str:
    """Adjust "NAMESPACE" or "NAMESPACE/NAME" if a tool has moved the manifest to another namespace.

    A tool such as kustomize moves the objects, but does not edit the text of the configuration. So a manifest tells its
    Pods both the namespace that it was generated for and the namespace that they run in.
    """
    namespace, slash, name = place.partition("/")
    if namespace != os.environ.get("KUBEVIP_MANIFEST_NAMESPACE"):
        return place
    return f"{os.environ.get('POD_NAMESPACE') or namespace}{slash}{name}"


@frozen
class LeaseName:
    """Namespace and name of a Lease."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


def parse_lease_name(text: str) -> LeaseName:
    """Read "NAMESPACE/NAME".

    :raises ValueError: naming the wrong part.
    """
    namespace, slash, name = text.partition("/")
    if not slash:
        raise ValueError(f'lease: expected "NAMESPACE/NAME", such as kube-system/plndr-svcs-lock, got "{text[:80]}"')
    if not re.fullmatch(LABEL, namespace):
        raise ValueError(
            f'lease: "{namespace[:80]}" is not a valid name of a namespace: a-z, 0-9 and dashes, at most 63'
        )
    if len(name) > LONGEST_NAME or not re.fullmatch(LEASE_NAME, name):
        raise ValueError(f'lease: "{name[:80]}" is not a valid name of a Lease: a-z, 0-9, dashes and dots, at most 253')
    return LeaseName(namespace, name)


def _check_server(_: object, __: object, url: str | None) -> None:
    if url is not None and not url.startswith("https://"):  # plain HTTP would expose the token
        raise ValueError(f"expected a URL such as https://127.0.0.1:6443, got {url[:80]!r}")


def _check_namespace(_: object, __: object, name: str | None) -> None:
    if name is not None and not re.fullmatch(LABEL, name):
        raise ValueError(f'expected the name of a namespace (1-63 of a-z, 0-9, "-"), got "{name[:80]}"')


def _check_config_maps(_: object, __: object, names: tuple[str, ...]) -> None:
    if not names:
        raise ValueError("is empty: without a ConfigMap there are no pools")
    for name in names:
        if not re.fullmatch(SUBDOMAIN, name):
            raise ValueError(f'expected names of ConfigMaps (a-z, 0-9, "-", "."), got "{name[:80]}"')


@frozen(kw_only=True)
class ApiOptions:
    """These keys say how kubevip connects to the Kubernetes API server."""

    kubeconfig: Path | None = None
    """The kubeconfig file with the address of the API server and the credentials. The default is the file that the
    option `--kubeconfig` or the variable `KUBECONFIG` names. Without any file, kubevip logs in as the service account
    of its Pod.
    """
    context: str | None = None
    """The context to use from the kubeconfig. The default is the file's current context."""
    server: str | None = field(default=None, validator=_check_server)
    """The `https://` URL of the API server, instead of the one in the kubeconfig. On a control-plane node, use
    `https://127.0.0.1:6443`. For an election, never use a virtual IP that the same election manages: no node could
    reach the API server to win the address while the address is down.
    """
    tls_server_name: str | None = None
    """The name that the API server's certificate must contain, if it is not the host in the server's URL. With
    `server: https://127.0.0.1:6443`, use `kubernetes`. By default the kubeconfig decides.
    """

    @property
    def access(self) -> Access:
        """How to reach the API server, for `open_api`."""
        from kubevip_k8s._access import Access

        return Access(
            kubeconfig=self.kubeconfig,
            context=self.context,
            server=self.server,
            tls_server_name=self.tls_server_name,
        )

    def find_certificates(self) -> list[CertificateSource]:
        """Return the certificates of the kubeconfig or of the service account. Blocks."""
        from kubevip_k8s._login.certificates import find_certificates

        return find_certificates(self.access)

    @property
    def access_keys(self) -> dict[str, object]:
        """The keys that are set, as in the section of another Kubernetes plugin."""
        given = {
            "kubeconfig": str(self.kubeconfig) if self.kubeconfig is not None else None,
            "context": self.context,
            "server": self.server,
            "tlsServerName": self.tls_server_name,
        }
        return {key: value for key, value in given.items() if value is not None}


@frozen(kw_only=True, slots=False)
class PoolPlaces:
    """These keys say where in the cluster the address pools are defined."""

    namespace: str = field(default="kube-system", converter=moved_with_pod, validator=_check_namespace)
    """The namespace of the ConfigMaps that define the address pools."""
    config_maps: tuple[str, ...] = field(default=(MANIFEST_POOLS, "plndr", "kubevip"), validator=_check_config_maps)
    """The names of the ConfigMaps that define the address pools. kubevip reads all that exist. If several have the same
    key, the ConfigMap that is listed first wins.
    """
    metallb: str | None = field(default=None, validator=_check_namespace)
    """The namespace that contains MetalLB's custom resources, such as `metallb-system`. If you set this key, kubevip
    also uses the address pools, advertisements and BGP peers that these resources define. By default kubevip ignores
    MetalLB's resources.
    """


@frozen(kw_only=True)
class PoolOptions(PoolPlaces, ApiOptions):
    """The location of the address pools, and how to reach the API server."""

    @property
    def pool_keys(self) -> dict[str, object]:
        """These settings and how to reach the API server, as in the section of another plugin that reads the pools."""
        metallb = {} if self.metallb is None else {"metallb": self.metallb}
        return {"namespace": self.namespace, "configMaps": list(self.config_maps), **metallb, **self.access_keys}

    @property
    def pool_names(self) -> str:
        """The ConfigMaps, as people read them: "kube-system/plndr or kube-system/kubevip"."""
        return " or ".join(f"{self.namespace}/{name}" for name in self.config_maps)


def pools_from_environment(environment: Mapping[str, str]) -> dict[str, object] | None:
    """Return the keys of `PoolOptions` that stand for KUBECONFIG where there is no configuration file; None without it.

    KUBEVIP_NAMESPACE and KUBEVIP_CONFIG_MAP name the pools, as for kube-vip's cloud provider.
    """
    if not environment.get("KUBECONFIG"):
        return None
    keys: dict[str, object] = {}
    namespace = environment.get("KUBEVIP_NAMESPACE")
    if namespace:
        keys["namespace"] = namespace
    config_map = environment.get("KUBEVIP_CONFIG_MAP")
    if config_map:
        keys["configMaps"] = [config_map]
    return keys
