"""The objects of `kubevip manifest` fit one another, and have no more rights than are used."""

from __future__ import annotations

import argparse
import re
from ipaddress import ip_network
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.plugins.control_plane.command_lines import EVERY, K8S, RAFT, SERVICES, words
from tests.support.checkout import ROOT

from kubevip import IMAGE_REGISTRY, Desired, Kind, NodeCheck, Section, structure
from kubevip._plugins.registry import PluginRegistry
from kubevip_control_plane._check import credentials as _credentials
from kubevip_control_plane._config import ApiServerConfig
from kubevip_control_plane._installers import INSTALLERS
from kubevip_control_plane._manifest.command import configure, read_options
from kubevip_control_plane._manifest.pod import CAPABILITIES
from kubevip_control_plane._manifest.rights import SERVICE_RIGHTS, config_map_rights, election_rights
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.resolve import resolve
from kubevip_election_k8s._config import LeaseConfig
from kubevip_election_raft._config import RaftConfig
from kubevip_election_raft._consensus.values.timing import STEADY
from kubevip_keeper._state.place import instance_name
from kubevip_metrics._config import MetricsConfig
from kubevip_source_file._reading import digest_of_text, read_configuration
from kubevip_source_k8s._config import K8sSourceConfig, Mode

WITH_POD = [arguments for arguments in EVERY if arguments[0] != "rbac"]


def manifest(*arguments: str) -> dict[str, Any]:
    """Return the objects by kind; but for the cloud provider's ConfigMap there is at most one of each."""
    parser = argparse.ArgumentParser()
    configure(parser)
    args = parser.parse_args(arguments)
    from kubevip_control_plane._manifest import objects as _objects

    made: list[dict[str, Any]] = getattr(_objects, args.kind)(read_options(args))
    made = [it for it in made if it["metadata"]["name"] != "kubevip-reservations"]
    found = {it["kind"]: it for it in made}
    assert len(found) == len(made)
    return found


def pod_of(objects: dict[str, Any]) -> dict[str, Any]:
    for kind in ("DaemonSet", "Deployment"):
        if kind in objects:
            spec: dict[str, Any] = objects[kind]["spec"]["template"]["spec"]
            return spec
    pod: dict[str, Any] = objects["Pod"]["spec"]
    return pod


@pytest.mark.parametrize("arguments", EVERY, ids=words)
def test_command_prints_the_objects_as_yaml(arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["manifest", *arguments]) == 0
    printed = list(yaml.safe_load_all(capsys.readouterr().out))
    assert {it["kind"]: it for it in printed} == manifest(*arguments)


@pytest.mark.parametrize("arguments", EVERY, ids=words)
def test_objects_are_in_the_namespace_with_their_account(arguments: tuple[str, ...]) -> None:
    objects = manifest(*arguments)
    namespace = "shop" if "shop" in arguments else "kube-system"
    for kind, it in objects.items():
        assert it["metadata"].get("namespace") == (None if kind.startswith("Cluster") else namespace)
        if kind.endswith("Binding"):
            account = objects["ServiceAccount"]["metadata"]["name"]
            assert it["subjects"] == [{"kind": "ServiceAccount", "name": account, "namespace": namespace}]
            role = objects[it["roleRef"]["kind"]]
            assert role["metadata"]["name"] == it["roleRef"]["name"]
    if arguments[0] != "rbac":
        account = objects.get("ServiceAccount", {"metadata": {"name": None}})
        assert pod_of(objects).get("serviceAccountName") == account["metadata"]["name"]


#: The installations that a cluster may run side by side, each with all options that make other objects.
SIDE_BY_SIDE: dict[str, list[tuple[str, ...]]] = {
    "pod": [("pod",)],
    "daemonset": [K8S, RAFT, (*RAFT, "--services")],
    "services": [("daemonset", "--services"), ("daemonset", "--services", "--local-policy")],
    "deployment": [("deployment",)],
    "rbac": [("rbac",), ("rbac", "--local-policy"), ("rbac", "--election", "raft")],
}
NAMESPACES = ("default", "kube-system", "services", "shop")


def names(kind: str) -> set[tuple[str, str, str]]:
    """Return kind, namespace and name of all objects that a manifest makes in any of the namespaces."""
    made = [
        it
        for arguments in SIDE_BY_SIDE[kind]
        for namespace in NAMESPACES
        for it in manifest(*arguments, "--namespace", namespace).values()
    ]
    return {(it["kind"], it["metadata"].get("namespace", ""), it["metadata"]["name"]) for it in made}


@pytest.mark.computing
def test_manifests_share_no_name() -> None:
    for one, other in combinations(SIDE_BY_SIDE, 2):
        assert names(one) & names(other) == set()


def test_cluster_roles_differ_between_namespaces() -> None:
    named = {manifest("rbac", "--namespace", it)["ClusterRoleBinding"]["metadata"]["name"] for it in NAMESPACES}
    assert len(named) == len(NAMESPACES)


def selector(objects: dict[str, Any]) -> dict[str, str]:
    (it,) = (it for kind, it in objects.items() if kind in ("DaemonSet", "Deployment"))
    selected: dict[str, str] = it["spec"]["selector"]["matchLabels"]
    assert selected == it["spec"]["template"]["metadata"]["labels"]
    return selected


def test_manifests_select_their_own_pods_only() -> None:
    of_namespace = selector(manifest("deployment"))
    static = manifest("pod")["Pod"]["metadata"]["labels"]
    selected = (selector(manifest(*K8S)), selector(manifest("daemonset", "--services")), of_namespace, static)
    assert len({labels["app.kubernetes.io/instance"] for labels in selected}) == 4
    (apart,) = pod_of(manifest("deployment"))["affinity"]["podAntiAffinity"].values()
    assert apart[0]["labelSelector"]["matchLabels"] == of_namespace


def instance(arguments: tuple[str, ...], namespace: str) -> str:
    """Return the instance name of the Pod in a namespace."""
    (container,) = pod_of(manifest(*arguments, "--namespace", namespace))["containers"]
    environment = {it["name"]: it["value"] for it in container["env"] if "value" in it}
    return namespace if "vip_configmap" in environment else instance_name(None, environment)


@pytest.mark.parametrize("namespace", ["default", "kube-system", "shop"])
def test_no_namespace_may_be_called_like_an_instance(namespace: str) -> None:
    """On one node two instances of one name, and with two state directories, would refuse one another."""
    assert instance(("deployment",), namespace) == namespace
    assert instance(("pod",), namespace) == instance(K8S, namespace) == "kube-api"
    assert instance(("daemonset", "--services"), namespace) == "kube-svc"
    for taken in ("kube-api", "kube-svc"):
        assert main(["manifest", "deployment", "--namespace", taken]) == 2


@pytest.mark.parametrize("arguments", WITH_POD, ids=words)
def test_roll_out_waits_for_a_pod_that_is_not_ready(arguments: tuple[str, ...]) -> None:
    objects = manifest(*arguments)
    (container,) = pod_of(objects)["containers"]
    assert container["readinessProbe"]["exec"]["command"] == ["kubevip", "status", "--ready"]
    assert container["startupProbe"]["exec"] == container["readinessProbe"]["exec"]
    assert container["startupProbe"]["periodSeconds"] <= 2
    assert container["readinessProbe"]["periodSeconds"] <= 10  # a new kubelet may wait so long before its first probe
    assert "livenessProbe" not in container
    for kind, strategy in (("DaemonSet", "updateStrategy"), ("Deployment", "strategy")):
        if kind in objects:
            assert objects[kind]["spec"][strategy]["rollingUpdate"]["maxUnavailable"] == 1


@pytest.mark.parametrize("arguments", WITH_POD, ids=words)
def test_pod_may_change_the_network_only(arguments: tuple[str, ...]) -> None:
    spec = pod_of(manifest(*arguments))
    (container,) = spec["containers"]
    security = container["securityContext"]
    assert security["capabilities"] == {"drop": ["ALL"], "add": list(CAPABILITIES)}
    assert (security["readOnlyRootFilesystem"], security["allowPrivilegeEscalation"]) == (True, False)
    assert "privileged" not in security
    assert spec["hostNetwork"] is True
    assert not {"hostPID", "hostIPC"} & spec.keys()
    assert {it["name"] for it in container["volumeMounts"] if not it.get("readOnly")} - {"no-keys"} == {"state"}


def test_pod_has_the_capabilities_of_the_systemd_unit() -> None:
    (unit,) = ROOT.glob("examples/**/*.service")
    bounded = re.search(r"^CapabilityBoundingSet=(.*)$", unit.read_text(), re.MULTILINE)
    assert bounded is not None
    assert {f"CAP_{name}" for name in CAPABILITIES} <= set(bounded[1].split())


@pytest.mark.parametrize("arguments", WITH_POD, ids=words)
def test_pod_keeps_its_state_on_the_node(arguments: tuple[str, ...]) -> None:
    spec = pod_of(manifest(*arguments))
    (container,) = spec["containers"]
    environment = {it["name"]: it.get("value") or it["valueFrom"]["fieldRef"]["fieldPath"] for it in container["env"]}
    assert environment["NODE_NAME"] == "spec.nodeName"
    volumes = {it["name"]: it for it in spec["volumes"]}
    mounts = {it["name"]: it["mountPath"] for it in container["volumeMounts"]}
    of_others = {it["name"] for other in spec.get("initContainers", ()) for it in other["volumeMounts"]}
    assert volumes.keys() == mounts.keys() | of_others
    assert mounts["state"] == environment["KUBEVIP_STATE_DIR"]
    assert volumes["state"]["hostPath"]["type"] == "DirectoryOrCreate"
    assert spec["enableServiceLinks"] is False
    assert spec["terminationGracePeriodSeconds"] >= 20  # the keeper's time for a stop, and a margin


def test_static_pod_refers_to_no_object_of_the_api() -> None:
    for arguments in (it for it in EVERY if it[0] == "pod"):
        objects = manifest(*arguments)
        assert list(objects) == ["Pod"]
        spec = pod_of(objects)
        assert "serviceAccountName" not in spec
        assert spec["automountServiceAccountToken"] is False
        assert all(volume.keys() & {"hostPath", "downwardAPI", "emptyDir"} for volume in spec["volumes"])


@pytest.mark.parametrize("installer", list(INSTALLERS))
def test_static_pod_brings_its_configuration_along(installer: str) -> None:
    """The first node founds the group and the others join it, with the key that all of them have."""
    for options in ((), ("--first",)):
        pod = manifest("pod", "--vip", "192.168.0.75", "--installer", installer, *options)["Pod"]
        (text,) = pod["metadata"]["annotations"].values()
        desired, warnings = read_configuration(text.encode(), "config.yaml", {})
        (instance,) = (it for it in desired.instances if it.kind is Kind.ELECTION)
        raft = structure(instance.section, RaftConfig)
        assert (warnings, str(raft.join), raft.first) == ((), "192.168.0.75", bool(options))
        (container,) = pod["spec"]["containers"]
        (maker, *_) = pod["spec"]["initContainers"]
        key = maker["args"][3]
        folder = maker["args"][-1]
        assert (str(raft.pki), key) == (folder, INSTALLERS[installer].ca_key)
        assert key in {it["mountPath"] for it in maker["volumeMounts"]}
        assert key not in {it["mountPath"] for it in container["volumeMounts"]}  # it speaks to the network


def test_manifest_switches_metrics_on() -> None:
    for arguments in (("pod", "--vip", "192.168.0.75"), ("daemonset", *SERVICES)):
        objects = manifest(*arguments, "--metrics", "[::]:2114")
        pod = objects.get("Pod") or objects["DaemonSet"]["spec"]["template"]
        told = dict(pod["metadata"]["annotations"])
        text = told.pop("kubevip.io/config.yaml", None) or objects["ConfigMap"]["data"]["config.yaml"]
        desired, warnings = read_configuration(text.encode(), "config.yaml", {})
        (observer,) = (it for it in desired.instances if it.kind is Kind.OBSERVER)
        assert (warnings, structure(observer.section, MetricsConfig).port) == ((), 2114)
        told.pop("kubevip.io/config-digest", None)
        assert told == {"prometheus.io/scrape": "true", "prometheus.io/port": "2114"}


def text_of(*arguments: str) -> str:
    """Return the configuration that a manifest brings along."""
    objects = manifest(*arguments)
    if "Pod" in objects:
        return objects["Pod"]["metadata"]["annotations"]["kubevip.io/config.yaml"]
    return objects["ConfigMap"]["data"]["config.yaml"]


def test_two_pods_of_a_node_serve_metrics_on_two_ports() -> None:
    texts = text_of("pod", "--vip", "192.168.0.75", "--metrics"), text_of("daemonset", "--services", "--metrics")
    assert [yaml.safe_load(it)["observers"]["metrics"]["listen"] for it in texts] == ["0.0.0.0:2112", "0.0.0.0:2114"]


def sees(spec: dict[str, Any], path: str) -> bool:
    """Return whether the container that speaks to the network sees a file of the node."""
    mounts = [it for it in spec["containers"][0]["volumeMounts"] if Path(path).is_relative_to(it["mountPath"])]
    innermost = max(mounts, key=lambda it: len(it["mountPath"]), default={"name": ""})
    return any(it["name"] == innermost["name"] and "hostPath" in it for it in spec["volumes"])


@pytest.mark.parametrize("installer", list(INSTALLERS))
def test_pod_mounts_each_file_of_the_health_check(installer: str) -> None:
    spec = pod_of(manifest("pod", "--installer", installer))
    (files,) = (it for it in _credentials.candidates(ApiServerConfig()) if all(sees(spec, str(p)) for p in it.paths))
    paths = {it["hostPath"]["path"]: it["hostPath"]["type"] for it in spec["volumes"]}
    assert paths[str(files.ca)] == "File"  # a directory made in its place would break kubeadm


@pytest.mark.parametrize("installer", list(INSTALLERS))
@pytest.mark.parametrize(
    "arguments", [("pod",), ("pod", "--election", "k8s"), ("pod", "--vip", "192.168.0.75"), K8S, RAFT], ids=words
)
def test_network_container_sees_no_key_of_the_cluster(installer: str, arguments: tuple[str, ...]) -> None:
    spec = pod_of(manifest(*arguments, "--installer", installer))
    way = INSTALLERS[installer]
    secrets = [way.ca_key, "/etc/kubernetes/pki/sa.key", f"/etc/rancher/{installer}/{installer}.yaml"]
    if way.client is not None:
        secrets += [way.client.ca_key, way.client.admin_key, way.client.auto_deploy]
    assert [path for path in secrets if sees(spec, path)] == []


def test_static_pod_sees_every_kubeconfig_that_may_come() -> None:
    spec = pod_of(manifest("pod", "--election", "k8s"))
    assert all(sees(spec, f"/etc/kubernetes/{name}") for name in ("admin.conf", "super-admin.conf", "pki/ca.crt"))


@pytest.mark.parametrize("installer", ["k3s", "talos"])
def test_daemonset_checks_with_its_token(installer: str) -> None:
    spec = pod_of(manifest(*K8S, "--installer", installer))
    assert spec["automountServiceAccountToken"] is True
    assert [it["name"] for it in spec["volumes"]] == ["state", "config"]


def test_keys_come_from_the_shared_key_without_ca_key() -> None:
    spec = pod_of(manifest("pod", "--vip", "192.168.0.75", "--shared-key", "/etc/kubernetes/pki/sa.key"))
    assert "/etc/kubernetes/pki/sa.key" in spec["initContainers"][0]["args"]
    assert "ca.key" not in str(spec)


@pytest.mark.parametrize("arguments", [("pod", "--vip", "192.168.0.75"), RAFT, ("daemonset", "--services")], ids=words)
def test_timing_reaches_the_election(arguments: tuple[str, ...]) -> None:
    assert yaml.safe_load(text_of(*arguments))["elections"]["raft"]["timing"] == "default"
    assert text_of(*arguments) == text_of(*arguments, "--timing", "quick") == text_of(*arguments, "--timing", "default")
    assert yaml.safe_load(text_of(*arguments, "--timing", "relaxed"))["elections"]["raft"]["timing"] == "relaxed"
    steady = text_of(*arguments, "--timing", "steady")
    assert (
        structure(Section(provider="raft", data=yaml.safe_load(steady)["elections"]["raft"]), RaftConfig).timing.timing
        is STEADY
    )
    assert steady.startswith("#")
    assert pod_of(manifest(*arguments))["containers"][0]["resources"]["requests"]["cpu"] == "250m"


def test_api_port_reaches_check_lease_and_services() -> None:
    text = text_of(*K8S, "--services", "--existing-pools", "--api-port", "7443")
    desired, warnings = read_configuration(text.encode(), "config.yaml", {})
    assert (warnings, resolve((desired,), PluginRegistry.load(None)).problems) == ((), ())
    written = yaml.safe_load(text)
    assert written["groups"]["api"]["healthCheck"]["port"] == 7443
    servers = {it["server"] for part in ("elections", "sources", "agents") for it in written[part].values()}
    assert servers == {"https://127.0.0.1:7443"}


def test_address_keeps_its_prefix_but_join_has_none() -> None:
    written = yaml.safe_load(text_of("pod", "--vip", "10.84.0.50/24", "--vip", "fd84::50", "--interface", "eth1"))
    assert [it["address"] for it in written["virtualIPs"]] == ["10.84.0.50/24", "fd84::50"]
    assert written["elections"]["raft"]["join"] == "10.84.0.50"


@pytest.mark.parametrize("name", ["n", "1e234567", "08", "0o7"])
def test_text_that_kubernetes_would_misread_is_quoted(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["manifest", "rbac", "--namespace", name]) == 0
    assert f"namespace: '{name}'" in capsys.readouterr().out


def test_another_setting_begins_a_roll_out() -> None:
    digests = set()
    for more in ((), ("--timing", "relaxed"), ("--last-resort",), ("--balance", "kubevip")):
        template = manifest("daemonset", "--services", *more)["DaemonSet"]["spec"]["template"]
        digests.add(digest := template["metadata"]["annotations"]["kubevip.io/config-digest"])
        assert digest == digest_of_text(text_of("daemonset", "--services", *more).encode())
    assert len(digests) == 4
    (mount,) = (it for it in template["spec"]["containers"][0]["volumeMounts"] if it["name"] == "config")
    assert mount["subPath"] == "config.yaml"  # or the old Pods would change, too, each at its own time


@pytest.mark.parametrize(
    ("options", "policy"),
    [((), None), (("--image", "kubevip"), "Never"), (("--image", "registry.example/kubevip:1"), None)],
)
def test_node_pulls_only_an_image_that_the_user_named(options: tuple[str, ...], policy: str | None) -> None:
    spec = pod_of(manifest("pod", "--vip", "192.168.0.75", "--installer", "k3s", *options))
    assert [it.get("imagePullPolicy") for it in (*spec["containers"], *spec["initContainers"])] == [policy] * 3
    assert options or spec["containers"][0]["image"].startswith(f"{IMAGE_REGISTRY or 'kubevip.invalid'}/")


def test_pods_select_linux_and_a_deployment_leaves_dead_nodes() -> None:
    for arguments in (K8S, ("daemonset", "--services"), ("deployment",)):
        assert pod_of(manifest(*arguments))["nodeSelector"] == {"kubernetes.io/os": "linux"}
    seconds = {it["key"]: it.get("tolerationSeconds") for it in pod_of(manifest("deployment"))["tolerations"]}
    assert (seconds["node.kubernetes.io/unreachable"], seconds["node.kubernetes.io/not-ready"]) == (30, 30)


def configuration(*arguments: str) -> Desired:
    text = manifest(*arguments)["ConfigMap"]["data"]["config.yaml"]
    desired, warnings = read_configuration(text.encode(), "config.yaml", {})
    assert warnings == ()
    return desired


def test_pod_reaches_the_lease_at_its_own_node() -> None:
    desired = configuration(*K8S)
    (election,) = (it for it in desired.instances if it.kind is Kind.ELECTION)
    assert election.section.provider == "k8s"
    assert election.section.data == {"lease": "kube-system/plndr-cp-lock", "controlPlane": True}
    assert structure(election.section, LeaseConfig).control_plane
    assert [(str(it.address), it.interface, it.group) for it in desired.vips] == [
        ("192.168.0.75", "eth0", "api"),
        ("2001:db8::75", "eth0", "api"),
    ]


@pytest.mark.parametrize("arguments", [("daemonset",), ("daemonset", "--election", "k8s"), K8S, RAFT], ids=words)
def test_services_are_held_as_the_command_says(arguments: tuple[str, ...]) -> None:
    """The nodes elect among themselves, and take over from Pods that elect by the Lease, unless they do so, too."""
    desired = configuration(*arguments, *SERVICES, "--namespace", "kube-system")
    resolved = resolve((desired,), PluginRegistry.load(None))
    assert resolved.problems == ()
    (source,) = resolved.of_kind(Kind.SOURCE)
    assert isinstance(source.config, K8sSourceConfig)
    assert source.config.mode is Mode.SERVICES
    assert source.config.addresses == (ip_network("192.168.0.96/27"), ip_network("2001:db8:1::/64"))
    lease = "kube-system/plndr-svcs-lock"
    by_lease = "k8s" in arguments
    assert (source.config.lease, source.config.former_lease) == ((lease, None) if by_lease else (None, lease))
    assert source.config.election == (None if by_lease else "raft")
    # on the control plane by way of the node's own API server: the cluster IP may come after the virtual IP
    own_server = {"server": "https://127.0.0.1:6443", "tlsServerName": "kubernetes"}
    assert source.config.access_keys == (own_server if "--vip" in arguments else {})
    assert len(resolved.vips) == arguments.count("--vip")


def test_services_alone_run_on_every_node() -> None:
    spec = pod_of(manifest("daemonset", "--services"))
    assert "affinity" not in spec
    paths = {it["name"]: it.get("hostPath", {}).get("path") for it in spec["volumes"]}
    assert paths == {"state": "/var/lib/kubevip-kube-svc", "config": None}


def test_members_are_those_that_were_given() -> None:
    desired = configuration(*RAFT)
    assert [(it.name, str(it.address)) for it in desired.members] == [
        ("n1", "192.168.0.70"),
        ("n2", "192.168.0.71"),
        ("n3", "192.168.0.72"),
    ]
    (group,) = desired.groups
    assert group.health_check == NodeCheck(check="api", timeout_seconds=2.0)
    assert desired.load_balancers == ()


def test_daemonset_finds_nodes_by_the_key_of_their_label() -> None:
    affinity = pod_of(manifest("daemonset"))["affinity"]["nodeAffinity"]
    (term,) = affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
    assert term["matchExpressions"] == [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]


@pytest.mark.parametrize("kind", ["pod", "daemonset", "deployment", "rbac"])
def test_every_manifest_takes_the_same_options(kind: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["manifest", kind, "--election", "k8s", "--namespace", "shop", "--image", "kubevip:7"]) == 0
    printed = capsys.readouterr().out
    assert "namespace: shop" in printed
    assert ("image: kubevip:7" in printed) is (kind != "rbac")


def test_rights_beside_raft_include_no_lease() -> None:
    objects = manifest("rbac", "--election", "raft")
    assert set(objects) == {"ServiceAccount", "ClusterRole", "ClusterRoleBinding"}
    assert "leases" not in {name for rule in objects["ClusterRole"]["rules"] for name in rule["resources"]}


def test_raft_needs_no_rights() -> None:
    assert set(manifest(*RAFT)) == {"ConfigMap", "DaemonSet"}
    assert pod_of(manifest(*RAFT))["automountServiceAccountToken"] is False


def test_rights_name_the_lease_and_the_config_map() -> None:
    rules = manifest("deployment", "--namespace", "shop")["Role"]["rules"]
    granted = {(rule["resources"][0], verb): rule.get("resourceNames") for rule in rules for verb in rule["verbs"]}
    assert granted["leases", "update"] == ["plunder-lock"]
    assert granted["configmaps", "watch"] == ["plndr"]
    assert granted["leases", "create"] is None
    resources = {"leases", "configmaps", "services", "services/status", "endpoints", "endpointslices", "events"}
    assert {resource for resource, _ in granted} == resources


def test_each_right_is_narrow_and_says_why() -> None:
    for right in (*election_rights("x"), *config_map_rights("x"), *SERVICE_RIGHTS):
        assert "*" not in (right.group, right.resource, *right.verbs)
        assert right.resource not in ("secrets", "pods")
        assert right.why


@pytest.mark.parametrize("kind", ["deployment --namespace shop", "per-namespace --pool shop=192.168.0.96/27"])
@pytest.mark.parametrize(("option", "value"), [("", None), ("--no-only-service-ports", "false")])
def test_deployment_can_opt_out_of_the_port_filter(kind: str, option: str, value: str | None) -> None:
    from kubevip_control_plane._manifest import objects as _objects

    parser = argparse.ArgumentParser()
    configure(parser)
    args = parser.parse_args(f"{kind} {option}".split())
    *_, deployment = getattr(_objects, args.kind.replace("-", "_"))(read_options(args))
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    environment = {it["name"]: it.get("value") for it in container["env"]}
    assert "vip_configmap" in environment
    assert environment.get("enable_service_security") == value


def test_deployment_has_one_pod_a_node() -> None:
    objects = manifest("deployment", "--namespace", "shop", "--configmap", "lb", "--replicas", "5")
    spec = pod_of(objects)
    (container,) = spec["containers"]
    assert container["args"] == ["run", "--plugins", "k8s,arp,tcp"]
    environment = {it["name"]: it.get("value") for it in container["env"]}
    assert (environment["vip_configmap"], environment["vip_arp"]) == ("lb", "true")
    assert "vip_interface" not in environment
    assert objects["Deployment"]["spec"]["replicas"] == 5
    (apart,) = spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert apart["topologyKey"] == "kubernetes.io/hostname"
    paths = {it["name"]: it["hostPath"]["path"] for it in spec["volumes"]}
    assert paths == {"state": "/var/lib/kubevip-shop"}  # beside that of a control plane on the same node


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("daemonset", "--vip", "192.168.0.75"), "--vip: with raft also name the members"),
        (("daemonset", "--vip", "vip.example", "--election", "k8s"), "--vip: expected an IPv4 or IPv6 address"),
        (
            ("daemonset", "--vip", "10.0.0.9", "--vip", "10.0.0.9", "--election", "k8s"),
            "--vip: 10.0.0.9 is given twice",
        ),
        (
            ("daemonset", "--vip", "10.0.0.9", "--members", "a=10.0.0.1,b=10.0.0.2"),
            "--members: raft needs one member, or three",
        ),
        (("daemonset", "--vip", "10.0.0.9", "--members", "a=10.0.0.1,a=10.0.0.2,b=10.0.0.3"), "--members: a is given"),
        (
            ("daemonset", "--vip", "10.0.0.9", "--members", "a=10.0.0.1,b=10.0.0.1,c=10.0.0.3"),
            "10.0.0.1 is given twice",
        ),
        (("daemonset", "--vip", "10.0.0.1", "--members", "a=10.0.0.1"), "--vip: 10.0.0.1 is the address of a member"),
        (("daemonset", "--vip", "10.0.0.9", "--members", "a=10.0.0.1,b=fd00::2,c=fd00::3"), "or all IPv6 addresses"),
        (("daemonset", "--services", "--addresses", "192.168.0.80/27"), "--addresses: expected NETWORK,..."),
        (("daemonset", "--addresses", "192.168.0.64/27"), "--addresses: use it together with --services"),
        (("daemonset", "--share", "10.0.0.9"), "--share: use it together with --services"),
        (("daemonset", "--services", "--share", "api"), "--share: expected an IPv4 or IPv6 address"),
        (("daemonset", "--local-policy"), "--local-policy: use it together with --services"),
        (("rbac", "--election", "raft", "--local-policy"), "--local-policy: leave it out; it grants permissions"),
        (("deployment", "--election", "raft"), "plunder-lock"),
        (("daemonset", "--members", "n1=10.0.0.1"), "--members: belongs to --election raft together with --vip"),
        (("daemonset", "--vip", "10.0.0.9", "--members", "n1"), "--members: expected NAME=ADDRESS,..., got 'n1'"),
        (("pod", "--namespace", "Kube System"), "--namespace: expected up to 63"),
        (("pod", "--image", "a b"), "--image: expected a reference"),
        (("pod", "--first"), "--first: use it together with --vip"),
        (("pod", "--vip", "10.0.0.9", "--first", "--election", "k8s"), "--first: use it together with --vip"),
        (("pod", "--interface", "eth0"), "--interface: use it together with --vip"),
        (("deployment", "--configmap", "../x"), "--configmap: expected up to 63"),
        (("deployment", "--replicas", "0"), "--replicas: expected 1-100"),
        (("deployment", "--interface", "a/b"), "--interface: expected auto or the name of a network interface"),
        (("daemonset", "--services", "--interface", "eth0;rm"), "--interface: expected auto or the name"),
        (("deployment", "--interface", ""), "--interface: got an empty value, perhaps of an unset shell variable"),
        (("daemonset", "--services", "--addresses", ""), "--addresses: got an empty value"),
        (("daemonset", "--services", "--addresses", " , "), "--addresses: got an empty value"),
        (("daemonset", "--metrics"), "--metrics: use it together with --vip or --services"),
        (("pod", "--vip", "10.0.0.9", "--metrics", "2112"), "--metrics: expected ADDRESS:PORT"),
        (("daemonset", "--members", ""), "--members: got an empty value"),
        (("pod", "--timing", "relaxed"), "--timing: use it together with --vip or --services"),
        ((*K8S, "--timing", "relaxed"), "and with --election raft"),
        (("pod", "--vip", "10.0.0.9/33"), "--vip: expected an IPv4 or IPv6 address, with or without a prefix"),
        (("pod", "--vip", "10.0.0.9/24", "--vip", "10.0.0.9"), "--vip: 10.0.0.9 is given twice"),
        (("pod", "--vip", "10.0.0.9", "--api-port", "0"), "--api-port: expected 1-65535"),
        (("pod", "--api-port", "443"), "--api-port: use it together with --vip"),
        (("pod", "--shared-key", "/k"), "--shared-key: use it together with --vip"),
        (("pod", "--vip", "10.0.0.9", "--shared-key", "sa.key"), "--shared-key: expected an absolute path"),
        (("pod", "--vip", "10.0.0.9", "--shared-key", "/a/../k"), "--shared-key: expected an absolute path"),
        (("pod", "--vip", "10.0.0.9", "--installer", "talos"), "use `kubevip manifest daemonset --installer talos"),
        ((*RAFT, "--installer", "talos"), "--installer talos: Pods cannot read keys"),
        (("pod", "--image", ""), "--image: got an empty value"),
        (("daemonset", "--vip", "10.0.0.9", "--members", "a;b=10.0.0.1"), "--members: expected names of nodes"),
    ],
)
def test_command_refuses_wrong_options_by_name(
    arguments: tuple[str, ...], problem: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["manifest", *arguments]) == 2
    said = capsys.readouterr()
    assert said.out == ""
    assert problem in said.err


@pytest.mark.parametrize(("more", "expected"), [((), False), (("--last-resort",), None), (RAFT[1:], None)])
def test_manifest_keeps_services_off_drained_nodes(more, expected):
    text = manifest("daemonset", "--services", *more)["ConfigMap"]["data"]["config.yaml"]
    assert yaml.safe_load(text)["sources"]["k8s"].get("lastResort") is expected


@pytest.mark.parametrize("kind", ["pod", "daemonset"])
def test_help_points_to_the_flags_of_kube_vip(kind, capsys):
    parser = argparse.ArgumentParser()
    configure(parser)
    with pytest.raises(SystemExit):
        parser.parse_args([kind, "--help"])
    assert "kube-vip's flags instead of these options: see `kubevip manager --help`" in " ".join(
        capsys.readouterr().out.split()
    )


@pytest.mark.parametrize(
    ("options", "spreads"),
    [
        ("", False),
        ("--spread", True),
        ("--metallb", True),
        ("--metallb --no-spread", False),
        ("--metallb --election k8s", False),
    ],
)
def test_addresses_are_spread_by_default_with_metallb(
    options: str, spreads: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["manifest", "daemonset", "--services", *options.split()]) == 0
    assert ("spread: true" in capsys.readouterr().out) == spreads


@pytest.mark.parametrize("options", ["", "--services --election k8s"])
def test_spreading_needs_services_and_raft(options: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["manifest", "daemonset", "--spread", *options.split()]) == 2
    assert "--spread: use it together with --services and raft" in capsys.readouterr().err
