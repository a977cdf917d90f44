"""Writes manifests in kube-vip's shape, for installers that call `manifest pod` and edit its output."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from kubevip_manager._translation.configuration import ADMIN_CONF

if TYPE_CHECKING:
    from kubevip_manager._translation.settings import Settings

Json = dict[str, Any]  # Any: YAML

_ACCOUNT = "kube-vip"
_READ = ["list", "get", "watch"]
#: kube-vip's role, so that the same account serves both programs.
_RULES = (
    ("", ["services/status"], ["update"]),
    ("", ["services", "endpoints"], [*_READ, "update"]),
    ("", ["nodes"], [*_READ, "update", "patch"]),
    ("coordination.k8s.io", ["leases"], [*_READ, "update", "create"]),
    ("discovery.k8s.io", ["endpointslices"], [*_READ, "update"]),
    ("", ["pods"], ["list"]),
)


def pod(settings: Settings, image: str, *, is_in_cluster: bool) -> Json:
    """Return a Pod with the given settings as variables; it mounts the kubeconfig unless it `is_in_cluster`."""
    given = {name: text for name, text in settings.given.items() if name != "k8s_config_file"}
    variables: list[Json] = [{"name": name, "value": text} for name, text in given.items()]
    if "vip_nodename" not in given:
        variables.append({"name": "vip_nodename", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}})
    container: Json = {
        "name": "kube-vip",
        "image": image,
        # A runtime would look for the bare name on Docker Hub, where it is not ours.
        "imagePullPolicy": "Never" if re.split("[:@]", image)[0] == "kubevip" else "IfNotPresent",
        "args": ["manager"],
        "env": variables,
        "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"], "drop": ["ALL"]}},
    }
    spec: Json = {"containers": [container], "hostNetwork": True}
    if is_in_cluster:
        spec["serviceAccountName"] = _ACCOUNT
    else:
        container["volumeMounts"] = [{"name": "kubeconfig", "mountPath": ADMIN_CONF}]
        spec["volumes"] = [{"name": "kubeconfig", "hostPath": {"path": settings.text("k8s_config_file")}}]
        spec["hostAliases"] = [{"ip": "127.0.0.1", "hostnames": ["kubernetes"]}]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": _metadata(settings, "kube-vip"), "spec": spec}


def daemonset(settings: Settings, image: str, *, is_in_cluster: bool, is_tainted: bool) -> Json:
    """Return a DaemonSet of that Pod. With `is_tainted` it runs only on control-plane nodes."""
    spec = pod(settings, image, is_in_cluster=is_in_cluster)["spec"]
    labels = {"app.kubernetes.io/name": "kube-vip-ds"}
    if is_tainted:
        roles = [f"node-role.kubernetes.io/{role}" for role in ("master", "control-plane")]
        terms = [{"matchExpressions": [{"key": role, "operator": "Exists"}]} for role in roles]
        spec["affinity"] = {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}
        }
        spec["tolerations"] = [{"effect": effect, "operator": "Exists"} for effect in ("NoSchedule", "NoExecute")]
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {**_metadata(settings, "kube-vip-ds"), "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}},
    }


def rbac(settings: Settings) -> list[Json]:
    """Return the service account, its role and their binding."""
    account = _metadata(settings, _ACCOUNT)
    group = "rbac.authorization.k8s.io"
    role = "system:kube-vip-role"
    rules = [{"apiGroups": [api], "resources": resources, "verbs": verbs} for api, resources, verbs in _RULES]
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account},
        {"apiVersion": f"{group}/v1", "kind": "ClusterRole", "metadata": {"name": role}, "rules": rules},
        {
            "apiVersion": f"{group}/v1",
            "kind": "ClusterRoleBinding",
            "metadata": {"name": "system:kube-vip-binding"},
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "ServiceAccount", **account}],
        },
    ]


def _metadata(settings: Settings, name: str) -> Json:
    return {"name": name, "namespace": settings.text("svc_namespace") or "kube-system"}
