"""The folders and files of kubeadm, k3s and rke2 on a node of the control plane."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import frozen


@frozen(kw_only=True)
class Installer:
    """One way to set up a control plane.

    `check_files` are mounted one by one: the folder they are in holds the keys of the whole cluster.
    """

    static_pods: str
    """The folder whose Pods the kubelet runs without being told by any API."""
    check_files: tuple[str, ...]
    """The files that the check of the API server reads."""
    kubeconfigs: str
    """The folder of the administrator's, which are replaced there, and one of which only the first node has."""
    ca_key: str
    """The private key of the cluster's CA, which all nodes of the control plane have, and no other node."""


INSTALLERS: Mapping[str, Installer] = {
    "kubeadm": Installer(
        static_pods="/etc/kubernetes/manifests",
        check_files=("/etc/kubernetes/pki/ca.crt",),
        kubeconfigs="/etc/kubernetes",
        ca_key="/etc/kubernetes/pki/ca.key",
    ),
    **{
        name: Installer(
            static_pods=f"/var/lib/rancher/{name}/agent/pod-manifests",
            check_files=tuple(
                f"/var/lib/rancher/{name}/server/tls/{file}"
                for file in ("server-ca.crt", "client-admin.crt", "client-admin.key")
            ),
            kubeconfigs=f"/etc/rancher/{name}",
            ca_key=f"/var/lib/rancher/{name}/server/tls/server-ca.key",
        )
        for name in ("k3s", "rke2")
    },
}
