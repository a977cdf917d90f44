from __future__ import annotations

from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from kubevip import Kind, Severity, structure
from kubevip.errors import ConfigError
from kubevip_election_k8s._config import LeaseConfig
from kubevip_source_k8s._config import K8sSourceConfig, Mode
from kubevip_source_k8s._description import describe
from kubevip_source_k8s._environment import from_environment
from kubevip_source_k8s._objects.settings import make_settings
from kubevip_source_k8s.plugin import K8S


def test_pod_variables_are_a_configuration() -> None:
    section = from_environment({"vip_interface": "eth1", "vip_arp": "true", "vip_configmap": "mine"})
    assert section is not None
    config = structure(section, K8S.config)
    assert (config.mode, config.config_map, config.interface) == (Mode.CONFIG_MAP, "mine", "eth1")
    assert config.announce == ("address", "arp")


@pytest.mark.parametrize("selector", ["vip_configmap", "KUBECONFIG"])
@pytest.mark.parametrize(("value", "is_filtered"), [("", True), ("true", True), ("false", False)])
def test_variable_turns_the_port_filter_off(selector: str, value: str, is_filtered: bool) -> None:
    section = from_environment({selector: "x", "enable_service_security": value})
    assert section is not None
    assert structure(section, K8S.config).only_service_ports is is_filtered


def test_pod_variables_have_the_defaults_of_kube_vip() -> None:
    section = from_environment({"vip_interface": "eth1"})
    assert section is not None
    config = structure(section, K8S.config)
    assert (config.config_map, config.announce) == ("plndr", ("address",))
    assert from_environment({}) is None


@pytest.mark.parametrize(("plugins", "balance"), [("k8s,arp", "kube-proxy"), ("k8s,arp,tcp", "kubevip")])
def test_kubeconfig_stands_for_the_services_of_its_cluster(plugins: str, balance: str) -> None:
    section = from_environment({"KUBECONFIG": "/etc/x", "KUBEVIP_PLUGINS": plugins})
    assert section is not None
    assert section.data == {"mode": "services", "balance": balance}


@pytest.mark.parametrize(
    ("variables", "problem"),
    [
        ({"vip_address": "10.0.0.9"}, "environment: vip_address: belongs to a configuration file, and there is none"),
        ({"vip_singlenode": "true"}, "environment: vip_singlenode: belongs to a configuration file"),
        ({"vip_arp": "maybe"}, 'environment: vip_arp: expected true or false, got "maybe"'),
        ({"enable_service_security": "no"}, 'environment: enable_service_security: expected true or false, got "no"'),
        ({"vip_configmap": "a b"}, "environment: vip_configmap: expected the name of a ConfigMap"),
        ({"vip_interface": "a/b"}, "environment: vip_interface: expected the name of a network interface"),
    ],
)
def test_control_plane_variables_are_refused(variables: dict[str, str], problem: str) -> None:
    with pytest.raises(ConfigError) as refused:
        section = from_environment({"vip_interface": "eth0", **variables})
        assert section is not None
        structure(section, K8S.config)
    assert any(str(it).startswith(problem) for it in refused.value.problems)


def test_control_plane_variables_may_say_no() -> None:
    assert from_environment({"vip_interface": "eth0", "vip_singlenode": "false", "lb_enable": ""}) is not None


@pytest.mark.parametrize("mode", list(Mode))
def test_elections_of_the_source_are_valid(mode: Mode) -> None:
    terms = make_settings(K8sSourceConfig(mode=mode, namespaces=("shop",), server="https://127.0.0.1:6443"), "n1")
    for instance in (*terms.instances, *terms.local_instances):
        assert (instance.kind, instance.section.provider) == (Kind.ELECTION, "k8s")
        config = structure(instance.section, LeaseConfig)
        lease = "shop/plunder-lock" if mode is Mode.CONFIG_MAP else "kube-system/plndr-svcs-lock"
        assert (config.lease, config.server) == (lease, "https://127.0.0.1:6443")


def test_source_uses_the_group_or_election_of_the_file() -> None:
    of_group = make_settings(K8sSourceConfig(group="apps"), "n1")
    assert (of_group.group, of_group.groups, of_group.instances) == ("apps", (), ())
    of_election = make_settings(K8sSourceConfig(election="raft"), "n1")
    assert ([group.election for group in of_election.groups], of_election.local_election) == (["raft"], "raft")


@pytest.mark.parametrize(
    "wrong",
    [
        {"mode": Mode.CONFIG_MAP, "namespaces": ("a", "b")},
        {"lease": "a/b", "group": "apps"},
        {"announce": ()},
    ],
)
def test_contradicting_settings_are_refused(wrong: dict[str, Any]) -> None:
    with pytest.raises((ValueError, ConfigError)):
        K8sSourceConfig(**wrong)


@pytest.mark.parametrize(
    ("config", "lines"),
    [
        (
            {},
            [
                "Services of type LoadBalancer in all namespaces; addresses: any; `addresses` limits them",
                "held by Lease kube-system/plndr-svcs-lock; announced by address and arp; balanced by kube-proxy",
            ],
        ),
        (
            {"namespaces": ("a", "b"), "addresses": (ip_network("192.168.0.64/27"),), "group": "apps"},
            [
                "Services of type LoadBalancer in namespace a, b; addresses: 192.168.0.64/27",
                "held by group apps; announced by address and arp; balanced by kube-proxy",
            ],
        ),
        (
            {"mode": Mode.CONFIG_MAP, "namespaces": ("shop",), "election": "raft"},
            [
                "the entries of ConfigMap shop/plndr",
                "held by election raft; announced by address and arp; balanced by kubevip's listeners",
            ],
        ),
    ],
)
def test_plan_says_what_is_read_and_who_holds_it(config: dict[str, Any], lines: list[str]) -> None:
    assert list(describe(K8sSourceConfig(**config)).lines) == lines


def test_missing_kubeconfig_is_told_at_its_place(tmp_path: Path) -> None:
    (problem,) = describe(K8sSourceConfig(kubeconfig=tmp_path / "none")).problems
    assert (problem.place.path, problem.severity) == (("kubeconfig",), Severity.WARNING)
