"""Builds the Pod specs for `kubevip manifest`: of the static Pod, the DaemonSets and the Deployments.

Every Pod uses the node's network, and keeps its state in a directory on the node. Several of these Pods can run on one
node, so each has an instance name that separates its state from that of the other Pods. An `Installation` has that name
and the names of the manifest's objects. The installer is the tool that set up the cluster, such as kubeadm or k3s; it
determines where the node's certificates are.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from kubevip_control_plane._installers import CLIENT_DIRECTORY
from kubevip_control_plane._manifest.cloud import CLOUD, CREDENTIALS_DIRECTORY
from kubevip_control_plane._manifest.parts import (
    CLOUD_PROVIDER,
    CONFIG_MAP,
    CONTROL_PLANE,
    SERVICES,
    STARBOARD,
    STATIC_POD,
    Installation,
)
from kubevip_control_plane._manifest.routing import PASSWORD_DIRECTORY, PASSWORD_FILE
from kubevip_control_plane._manifest.wanted import ElectionKind, ManifestOptions

#: The same as in the systemd unit; root without any other capability has only the file permissions of root.
CAPABILITIES = ("NET_ADMIN", "NET_RAW", "NET_BIND_SERVICE")

CONFIG_DIRECTORY = "/etc/kubevip"
STATE_DIRECTORY = "/var/lib/kubevip"

#: The raft certificates that a node creates for itself.
OWN_KEYS = f"{STATE_DIRECTORY}/raft-keys"

#: The annotation that has the configuration of a static Pod, which can refer to no ConfigMap.
CONFIGURATION = "kubevip.io/config.yaml"

#: The annotation that names the configuration of a DaemonSet's Pod, as `kubevip status` does.
DIGEST = "kubevip.io/config-digest"

#: Objects of the Kubernetes API, as they are written in YAML. Any: their shape is the API's.
Json = dict[str, Any]

#: A volume of a Pod, and its mount in a container.
Volume = tuple[Json, Json]

_NODE_NAME: Json = {"name": "NODE_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}


def static_spec(options: ManifestOptions) -> Json:
    """Return the spec of a static Pod on a control-plane node. A static Pod cannot refer to API objects.

    Only init containers see a CA's private key. They open no connection, and write their results to the state
    directory.
    """
    installer = options.installer_paths
    elects_by_lease = options.election is ElectionKind.K8S
    volumes = [_state(), _annotation() if options.vips else _host("config", CONFIG_DIRECTORY, "Directory")]
    environment: dict[str, str] = {}
    if elects_by_lease and installer.client is None:
        volumes += _kubeadm_kubeconfigs()
    elif elects_by_lease:
        environment["KUBECONFIG"] = f"{CLIENT_DIRECTORY}/kubeconfig"
    if options.finds_members:  # so that the Pod can tell its removal from a shutdown of its node
        volumes.append(_host("manifests", installer.static_pods, "DirectoryOrCreate"))
    spec = _spec(options, STATIC_POD, [*volumes, _file(installer.ca_cert)], environment=environment)
    spec["automountServiceAccountToken"] = False
    if options.finds_members:
        key = options.shared_key or installer.ca_key
        arguments = ["raft", "keys", "derive", key, "--name", "$(NODE_NAME)", "--out", OWN_KEYS]
        _add_init_container(spec, "keys", arguments, [_file(key, name="shared-key")])
    client = installer.client
    if client is not None:
        arguments = ["client-certificate", "--installer", options.installer]
        files = [_file(client.ca_cert), _file(client.ca_key)]
        if elects_by_lease:
            arguments += ["--grant", options.namespace]
            files.append(_host("auto-deploy", client.auto_deploy, "DirectoryOrCreate", is_writable=True))
        _add_init_container(spec, "client-certificate", arguments, files)
    return spec


def _kubeadm_kubeconfigs() -> list[Volume]:
    """Return volumes that mount /etc/kubernetes, and hide its private keys behind an empty directory.

    The whole directory is mounted because kubeadm replaces admin.conf, and only the first node has super-admin.conf.
    The empty directory is writable so that the runtime can mount ca.crt inside it.
    """
    empty = {"name": "no-keys", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}
    return [
        _host("kubeconfigs", "/etc/kubernetes", "Directory"),
        (empty, _mount("no-keys", "/etc/kubernetes/pki", is_writable=True)),
    ]


def _add_init_container(spec: Json, name: str, arguments: Sequence[str], volumes: Sequence[Volume]) -> None:
    """Add an init container with kubevip's image, the state directory and the given volumes."""
    (main,) = spec["containers"]
    container = {
        "name": name,
        **_image(main["image"]),
        "args": list(arguments),
        "env": [_NODE_NAME],
        "securityContext": _security(),
        "volumeMounts": [_state()[1], *(mount for _, mount in volumes)],
    }
    spec.setdefault("initContainers", []).append(container)
    spec["volumes"] += [volume for volume, _ in volumes if volume not in spec["volumes"]]


def control_plane_spec(options: ManifestOptions) -> Json:
    """Return the Pod spec of the DaemonSet for control-plane nodes."""
    volumes = [_state()]
    if options.has_configuration:
        volumes.append(_configuration(CONTROL_PLANE))
        if options.election is ElectionKind.RAFT:
            volumes.append(_host("keys", f"{CONFIG_DIRECTORY}/pki", "Directory", at="/etc/kubevip-keys"))
    else:
        volumes.append(_host("config", CONFIG_DIRECTORY, "Directory"))
    if not options.checks_with_token:
        volumes.append(_file(options.installer_paths.ca_cert))
    spec = _spec(options, CONTROL_PLANE, volumes)
    has_account = options.needs_account or options.checks_with_token
    spec["automountServiceAccountToken"] = has_account
    spec["affinity"] = {"nodeAffinity": _on_control_plane()}
    if has_account:
        spec["serviceAccountName"] = CONTROL_PLANE.name
    return spec


def services_spec(options: ManifestOptions) -> Json:
    """Return the spec of a Pod, on any node, that holds the addresses of the cluster's Services."""
    spec = _spec(options, SERVICES, [_state(SERVICES.instance), _configuration(SERVICES)])
    spec["serviceAccountName"] = SERVICES.name
    return spec


def config_map_spec(options: ManifestOptions) -> Json:
    """Return the spec of a Pod that holds the addresses of one namespace's services."""
    environment = {"vip_configmap": options.config_map, "vip_arp": "true"}
    if options.interface != "auto":
        environment["vip_interface"] = options.interface
    if options.only_service_ports is False:
        environment["enable_service_security"] = "false"
    arguments = ("--plugins", "k8s,arp,tcp")
    # The instance is named after the namespace, so that Pods of two namespaces on one node do not conflict.
    volumes = [_state(options.namespace)]
    spec = _spec(options, CONFIG_MAP, volumes, arguments=arguments, environment=environment)
    spec["serviceAccountName"] = CONFIG_MAP.name
    return spec | _placement_of_deployment(CONFIG_MAP)


def cloud_provider_spec(options: ManifestOptions) -> Json:
    """Return the spec of a Pod that only allocates addresses."""
    volumes = [_state(CLOUD_PROVIDER.instance), _configuration(CLOUD_PROVIDER)]
    spec = _spec(options, CLOUD_PROVIDER, volumes, capabilities=())
    spec["serviceAccountName"] = CLOUD_PROVIDER.name
    return spec | _placement_of_deployment(CLOUD_PROVIDER)


def starboard_spec(options: ManifestOptions) -> Json:
    """Return the spec of a Pod, on any node, that only writes the rules that bypass kube-proxy."""
    volumes = [_state(STARBOARD.instance), _configuration(STARBOARD)]
    spec = _spec(options, STARBOARD, volumes, capabilities=("NET_ADMIN",))
    spec["serviceAccountName"] = STARBOARD.name
    return spec


def _placement_of_deployment(installation: Installation) -> Json:
    """Return the keys that put each Pod of a Deployment on a different node."""
    same_node = {"labelSelector": {"matchLabels": installation.labels}, "topologyKey": "kubernetes.io/hostname"}
    return {
        "tolerations": _tolerations_of_deployment(),
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [same_node]}},
    }


def _spec(
    options: ManifestOptions,
    installation: Installation,
    volumes: Sequence[Volume],
    *,
    arguments: Sequence[str] = (),
    environment: dict[str, str] | None = None,
    capabilities: Sequence[str] = CAPABILITIES,
) -> Json:
    """Return the part of the Pod spec that all kinds of manifest share."""
    volumes = [*volumes, *_bgp_password(options), *_cloud_credentials(options)]
    container: Json = {
        "name": "kubevip",
        **_image(options.image),
        "args": ["run", *arguments],
        "env": [
            _NODE_NAME,
            {"name": "KUBEVIP_STATE_DIR", "value": STATE_DIRECTORY},
            *([{"name": "KUBEVIP_INSTANCE", "value": installation.instance}] if installation.instance else []),
            *(_namespaces(options) if options.has_configuration and not options.is_static else []),
            *({"name": name, "value": value} for name, value in (environment or {}).items()),
        ],
        "securityContext": _security(*capabilities),
        # Both probes run the same command, which costs 0.1 s of CPU time, so it runs often only until the Pod is ready.
        # A rollout waits for the probes; traffic does not. The startup probe never gives up, because a Pod may wait
        # days for other nodes. There is no liveness probe, because kubevip itself restarts a process that hangs.
        "startupProbe": _probe(period_seconds=2, failures=1_000_000),
        "readinessProbe": _probe(period_seconds=10, failures=3),
        "resources": {"requests": _requests(options)},
        "volumeMounts": [mount for _, mount in volumes],
    }
    return {
        # A static Pod is on its node already.
        **({} if options.is_static else {"nodeSelector": {"kubernetes.io/os": "linux"}}),
        "hostNetwork": True,
        "dnsPolicy": "Default",  # cluster DNS may depend on the virtual IP that this Pod provides
        "enableServiceLinks": False,
        "priorityClassName": "system-node-critical",
        "tolerations": [{"operator": "Exists"}],
        "terminationGracePeriodSeconds": 20,
        "containers": [container],
        "volumes": [volume for volume, _ in volumes],
    }


def _namespaces(options: ManifestOptions) -> list[Json]:
    """Return the variables with which a Pod finds its objects after a tool has moved them to another namespace."""
    return [
        {"name": "KUBEVIP_MANIFEST_NAMESPACE", "value": options.namespace},
        {"name": "POD_NAMESPACE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}},
    ]


def _image(reference: str) -> Json:
    """Return the image keys. The bare name `kubevip` is never pulled, because on Docker Hub it is not our image."""
    is_bare = re.split("[:@]", reference)[0] == "kubevip"
    return {"image": reference, **({"imagePullPolicy": "Never"} if is_bare else {})}


def _probe(*, period_seconds: int, failures: int) -> Json:
    return {
        "exec": {"command": ["kubevip", "status", "--ready"]},
        "periodSeconds": period_seconds,
        "timeoutSeconds": 10,
        "failureThreshold": failures,
    }


def _requests(options: ManifestOptions) -> Json:
    """Return a Pod's resource requests.

    Raft uses far less CPU than it requests. But the request also sets the Pod's share of a busy CPU, and a late
    heartbeat causes a failover. So raft requests as much as kubeadm's API server. A Lease tolerates seconds of delay.
    """
    if options.routing is not None or options.metallb is not None:
        return {"cpu": "250m", "memory": "192Mi"}  # BFD must be on time, too, and ExaBGP needs its memory
    return {"cpu": "250m" if options.election is ElectionKind.RAFT else "50m", "memory": "128Mi"}


def _security(*capabilities: str) -> Json:
    return {
        "runAsUser": 0,
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]} | ({"add": list(capabilities)} if capabilities else {}),
        "seccompProfile": {"type": "RuntimeDefault"},
        # SELinux denies ordinary containers access to files with the node's labels.
        "seLinuxOptions": {"type": "spc_t"},
    }


def _state(instance: str = "") -> Volume:
    """Return the volume of an instance's state directory."""
    path = f"{STATE_DIRECTORY}-{instance}" if instance else STATE_DIRECTORY
    return _host("state", path, "DirectoryOrCreate", at=STATE_DIRECTORY, is_writable=True)


def _configuration(installation: Installation) -> Volume:
    """Return the volume of the ConfigMap. The kubelet never updates a subPath, so only a roll-out changes a Pod."""
    mount = _mount("config", f"{CONFIG_DIRECTORY}/config.yaml") | {"subPath": "config.yaml"}
    return {"name": "config", "configMap": {"name": installation.name}}, mount


def _bgp_password(options: ManifestOptions) -> list[Volume]:
    """Return the volume with the BGP password, if there is one. The kubelet keeps a Secret's volume up to date."""
    if options.routing is not None and options.routing.secret is not None:
        secret = {"secretName": options.routing.secret, "items": [{"key": "password", "path": "password"}]}
        return [({"name": "bgp", "secret": secret}, _mount("bgp", PASSWORD_DIRECTORY))]
    if options.routing is not None and options.routing.password_file is not None:
        return [_host("bgp", options.routing.password_file, "File", at=PASSWORD_FILE)]
    return []


def _cloud_credentials(options: ManifestOptions) -> list[Volume]:
    """Return the volume with the credentials for the cloud's API, if there are any."""
    cloud = options.cloud
    if cloud is not None and cloud.secret is not None:
        return [({"name": CLOUD, "secret": {"secretName": cloud.secret}}, _mount(CLOUD, CREDENTIALS_DIRECTORY))]
    if cloud is not None and cloud.file is not None:
        return [_host(CLOUD, cloud.file, "File", at=cloud.mounted_file)]
    return []


def _annotation() -> Volume:
    """Return the volume that exposes the configuration in the Pod's own annotation."""
    item = {"path": "config.yaml", "fieldRef": {"fieldPath": f"metadata.annotations['{CONFIGURATION}']"}}
    return {"name": "config", "downwardAPI": {"items": [item]}}, _mount("config", CONFIG_DIRECTORY)


def _file(path: str, *, name: str = "") -> Volume:
    """Return a volume for a single file, without the rest of its directory. The kubelet waits until the file exists."""
    return _host(name or path.rpartition("/")[2].replace(".", "-"), path, "File")


def _host(name: str, path: str, kind: str, *, at: str | None = None, is_writable: bool = False) -> Volume:
    """Return a volume of the node's own disk and how it is mounted."""
    volume = {"name": name, "hostPath": {"path": path, "type": kind}}
    return volume, _mount(name, at or path, is_writable=is_writable)


def _mount(name: str, path: str, *, is_writable: bool = False) -> Json:
    return {"name": name, "mountPath": path} | ({} if is_writable else {"readOnly": True})


def _tolerations_of_deployment() -> list[Json]:
    """Let a Pod run on the control plane, but evict it from a node that is drained or has been down for 30 s."""
    tolerated = ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", "CriticalAddonsOnly")
    dead = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")
    return [
        *({"key": key, "operator": "Exists"} for key in tolerated),
        *({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30} for key in dead),
    ]


def _on_control_plane() -> Json:
    """Return the node affinity for control-plane nodes. It ignores the label's value, which only k3s sets."""
    term = {"matchExpressions": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]}
    return {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
