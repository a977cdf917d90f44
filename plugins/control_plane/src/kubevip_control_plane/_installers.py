"""The paths that each Kubernetes installer, such as kubeadm or k3s, uses on a control-plane node.

kubevip needs them to find the cluster's certificates, and to tell the user where a static Pod's file belongs.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import frozen

#: `kubevip client-certificate` writes here in a static Pod, and the check of the API server looks here.
CLIENT_DIRECTORY = "/var/lib/kubevip/client"


@frozen(kw_only=True)
class ClientFiles:
    """The files for client authentication, on installers whose API server refuses anonymous requests."""

    ca_cert: str
    """The CA that signs the certificates of clients."""
    ca_key: str
    admin_cert: str
    """The administrator's certificate. A service of systemd may use it; no Pod mounts it."""
    admin_key: str
    auto_deploy: str
    """The installer applies every manifest in this directory to the cluster."""


@frozen(kw_only=True)
class Installer:
    """The paths of one installer. Pods mount its files individually, because their directory holds private keys."""

    static_pods: str
    """The kubelet runs the Pods in this directory, without needing an API server."""
    ca_cert: str
    """The CA of the API server's own certificate."""
    ca_key: str
    """The CA's private key, which all nodes of the control plane have, and no other node."""
    client: ClientFiles | None = None
    """None for kubeadm, whose API server answers /readyz to any client."""


def _rancher(name: str) -> Installer:
    home = f"/var/lib/rancher/{name}"
    tls = f"{home}/server/tls"
    client = ClientFiles(
        ca_cert=f"{tls}/client-ca.crt",
        ca_key=f"{tls}/client-ca.key",
        admin_cert=f"{tls}/client-admin.crt",
        admin_key=f"{tls}/client-admin.key",
        auto_deploy=f"{home}/server/manifests",
    )
    return Installer(
        static_pods=f"{home}/agent/pod-manifests",
        ca_cert=f"{tls}/server-ca.crt",
        ca_key=f"{tls}/server-ca.key",
        client=client,
    )


INSTALLERS: Mapping[str, Installer] = {
    "kubeadm": Installer(
        static_pods="/etc/kubernetes/manifests",
        ca_cert="/etc/kubernetes/pki/ca.crt",
        ca_key="/etc/kubernetes/pki/ca.key",
    ),
    "k3s": _rancher("k3s"),
    "rke2": _rancher("rke2"),
    "k0s": Installer(
        static_pods="/etc/k0s/pod-manifests",  # k0s has no default; the user passes this path to the kubelet
        ca_cert="/var/lib/k0s/pki/ca.crt",
        ca_key="/var/lib/k0s/pki/ca.key",
        client=ClientFiles(
            ca_cert="/var/lib/k0s/pki/ca.crt",
            ca_key="/var/lib/k0s/pki/ca.key",
            admin_cert="/var/lib/k0s/pki/admin.crt",
            admin_key="/var/lib/k0s/pki/admin.key",
            auto_deploy="/var/lib/k0s/manifests/kubevip",
        ),
    ),
}

#: On Talos, Pods cannot read these files and users cannot write a file for kubevip, so kubevip runs as a DaemonSet.
TALOS = "talos"
