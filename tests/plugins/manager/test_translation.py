"""kube-vip's variables and flags become a configuration that `kubevip check` accepts, or one clear error."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
import yaml
from tests.plugins.manager.variables import BGP, CONTROL_PLANE, IN_CLUSTER, SERVICES, STATIC, written

from kubevip_daemon._cli.main import main
from kubevip_manager._translation.configuration import ADMIN_CONF, instance_of
from kubevip_manager._translation.settings import Settings


@pytest.fixture
def manager(monkeypatch, capsys):
    def run(*flags, **variables):
        monkeypatch.setattr(os, "environ", {"HOME": "/nonexistent", **variables})
        status = main(["manager", *flags])
        return status, *capsys.readouterr()

    return run


@pytest.mark.parametrize(
    "variables",
    [
        CONTROL_PLANE | {"lb_enable": "true", "enable_node_labeling": "true", "health_check_port": "2113"},
        CONTROL_PLANE | SERVICES | {"svc_election": "true", "svc_namespace": "shop", "enable_service_security": "1"},
        CONTROL_PLANE | {"address": "192.0.2.100,2001:db8::100", "vip_subnet": "24,64", "vip_arpRate": "500"},
        CONTROL_PLANE | {"address": "api.example.com", "dns_mode": "dual"},
        CONTROL_PLANE | {"address": "api.example.com", "vip_ddns": "true"},
        CONTROL_PLANE | SERVICES | BGP | {"control_plane_health_check_address": "https://localhost:6443/livez"},
        SERVICES | BGP | {"bgp_peers": "[2001:db8::1]:65001:pw:true:1790:mpbgp_nexthop=auto_sourceip:true;;200;"},
        SERVICES | BGP | {"bgp_peers": "", "annotation": "bgp.example.com"},
        SERVICES | BGP | {"bgp_peers": "unnumbered:lo", "bgp_peeraddress": "192.0.2.2", "bgp_sourceip": "192.0.2.9"},
        CONTROL_PLANE | SERVICES | {"vip_arp": "false", "vip_routingtable": "true", "vip_leaderelection": "true"},
    ],
)
def test_check_accepts_the_printed_configuration(manager, tmp_path, capsys, variables):
    status, printed, warnings = manager("--print", vip_interface="lan7", **variables)
    assert (status, bool(warnings)) == (0, "svc_enable" in variables)
    (tmp_path / "config.yaml").write_text(printed)
    os.environ.clear()
    assert main(["check", str(tmp_path / "config.yaml")]) == 0, capsys.readouterr()


@pytest.mark.parametrize(("value", "is_on"), [("", True), ("true", True), ("false", False)])
def test_service_security_is_on_unless_it_is_false(value, is_on):
    assert written(**SERVICES, enable_service_security=value)["sources"]["k8s"]["onlyServicePorts"] is is_on


def test_static_pod_elects_by_kube_vips_lease_at_its_own_server():
    election = {"type": "k8s", "lease": "kube-system/plndr-cp-lock", "mayPatch": False, "kubeconfig": ADMIN_CONF}
    election |= {"leaseDuration": "5s", "renewDeadline": "3s", "retryPeriod": "1s"}
    election |= {"server": "https://127.0.0.1:8443", "tlsServerName": "kubernetes"}
    found = written(**CONTROL_PLANE, port="8443")
    assert (found["elections"], found["groups"]) == ({"api": election}, {"api": {"election": "api"}})


@pytest.mark.parametrize(
    ("given", "timing"),
    [
        ({}, "5s 3s 1s"),
        ({"vip_retryperiod": "2"}, "5s 3s 2s"),
        ({"vip_leaseduration": "6"}, "6s 3s 1s"),
        ({"vip_leaseduration": "30"}, "30s 10s 2s"),
        ({"vip_renewdeadline": "8"}, "15s 8s 2s"),
        ({"vip_retryperiod": "4"}, "15s 10s 4s"),
    ],
)
def test_unset_timing_is_that_of_a_kube_vip_that_starts(given, timing):
    for election in written(**CONTROL_PLANE | SERVICES | given)["elections"].values():
        assert "{leaseDuration} {renewDeadline} {retryPeriod}".format(**election) == timing


@pytest.mark.parametrize(
    ("given", "lengths"),
    [({"vip_cidr": "24"}, {"ipv4": 24}), ({"vip_subnet": "auto,64"}, {"ipv6": 64}), ({"vip_subnet": "32,128"}, None)],
)
def test_services_get_the_prefix(given, lengths):
    assert written(**SERVICES | given)["sources"]["k8s"].get("prefixLengths") == lengths


def test_services_share_all_but_the_ports_of_the_api():
    sources = written(**CONTROL_PLANE | SERVICES, port="8443", lb_enable="true", lb_port="443")["sources"]
    assert (list(sources), sources["k8s"]["share"]) == (
        ["manager", "k8s"],
        {"group": "api", "reservedPorts": [443, 8443]},
    )


def test_flags_and_variables_of_old_versions_count(manager):
    flags = ("--print", "--promethuesHTTPServer", "127.0.0.1:9000", "--provider-config", "x")
    found = yaml.safe_load(manager(*flags, **SERVICES | BGP, bgp_source_ip="192.0.2.9")[1])
    assert found["observers"]["metrics"]["listen"] == "127.0.0.1:9000"
    assert found["announcers"]["bgp"]["peers"][0]["source"] == "192.0.2.9"


@pytest.mark.parametrize(
    ("variables", "words", "others"),
    [
        (SERVICES, "policy Local, also while", "kube_vip_service_election"),
        (SERVICES | {"svc_election": "true"}, "kube_vip_service_election", "policy Local, also while"),
        (SERVICES | BGP, "active-endpoint", "svc_election"),
    ],
)
def test_print_warns_of_the_differences_that_concern_a_pod(manager, variables, words, others):
    warnings = manager("--print", **variables)[2]
    assert (words in warnings, others in warnings) == (True, False)


@pytest.mark.parametrize("address", ["_ADDRESS_", "${VIP}", "{{ vip }}", "<vip>"])
def test_manifest_keeps_the_placeholder_of_an_installer(manager, address):
    status, printed, warnings = manager("--manifest", "pod", "--arp", "--controlplane", "--address", address)
    assert {"name": "address", "value": address} in yaml.safe_load(printed)["spec"]["containers"][0]["env"]
    assert (status, "placeholders of address" in warnings) == (0, True)
    assert manager("--manifest", "pod", "--arp", "--controlplane", "--address", "192.0.2.300")[0] == 78


def test_control_plane_takes_the_leases_of_old_and_new_versions():
    elections = written(IN_CLUSTER, **CONTROL_PLANE | SERVICES, cp_namespace="other")["elections"]
    assert elections["api"]["leases"] == ["lb/plndr-cp-lock", "other/plndr-cp-lock"]
    assert elections["services"]["lease"] == "lb/plndr-svcs-lock"


def test_static_pod_takes_its_route_out_of_the_table_without_an_api_server():
    table = {"vip_arp": "false", "vip_routingtable": "true", "vip_interface": "eth0"}
    found = written(**CONTROL_PLANE | table, kubernetes_addr="192.0.2.11:8443")
    assert found["elections"]["api"] == {"type": "anycast", "whenUnfit": "withdraw"}
    assert found["groups"]["api"]["healthCheck"] == {"type": "tcp", "address": "192.0.2.11", "port": 8443}
    assert found["sources"]["manager"]["leftovers"].items() >= {"ofServices": False, "onLoopback": True}.items()


@pytest.mark.parametrize(("elects", "device"), [("false", "lo"), ("true", "eth0")])
def test_addresses_of_all_nodes_are_on_lo(elects, device):
    more = {"vip_interface": "eth0", "bgp_attach_ip_to_interface": "true"}
    found = written(**CONTROL_PLANE | SERVICES | BGP | more, vip_leaderelection=elects, svc_election=elects)
    assert (found["virtualIPs"][0]["interface"], found["sources"]["k8s"]["interface"]) == (device, device)


def test_equal_lease_names_make_one_election():
    found = written(**CONTROL_PLANE | SERVICES, svc_leasename="plndr-cp-lock")
    assert (list(found["elections"]), found["sources"]["k8s"]["election"]) == (["api"], "api")


def test_variable_outranks_flag_and_old_names_count(manager):
    flags = ("--print", "--controlplane", "--arp", "--services=false", "--vip", "192.0.2.1", "--cidr", "24")
    found = yaml.safe_load(manager(*flags, vip_address="192.0.2.2", vip_interface="")[1])
    assert [(it["address"], it["interface"]) for it in found["virtualIPs"]] == [("192.0.2.2/24", "auto")]
    assert "k8s" not in found["sources"]


def test_manifests_on_one_node_get_different_instances():
    manifests = (CONTROL_PLANE, SERVICES, CONTROL_PLANE | SERVICES, SERVICES | {"lb_class_name": "inner"})
    names = {instance_of(Settings({}, it), pod) for it in manifests for pod in (STATIC, IN_CLUSTER)}
    assert (len(names), max(map(len, names))) == (8, 12)


def test_peer_keeps_all_its_fields():
    peers = "192.0.2.1:65001:pw:true:1790:mpbgp_nexthop=fixed;mpbgp_ipv4=192.0.2.9:true;100;200;5"
    peer = {"address": "192.0.2.1", "asn": 65001, "password": "pw", "multihop": 50, "port": 1790, "holdTime": "30s"}
    peer |= {"bfd": {"receiveInterval": "100ms", "interval": "200ms", "multiplier": 5}}
    peer |= {"families": ["ipv4", "ipv6"], "nextHops": ["192.0.2.9"]}
    assert written(**SERVICES | BGP | {"bgp_peers": peers})["announcers"] == {"bgp": {"asn": 65000, "peers": [peer]}}


@pytest.mark.parametrize("peers", ["192.0.2.1:65001:s3cret", "192.0.2.1:x:s3cret"])
def test_manager_never_prints_a_password(manager, peers):
    assert "s3cret" not in repr(manager("--print", **SERVICES | BGP | {"bgp_peers": peers}))


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"vip_wireguard": "true"}, "vip_wireguard: kubevip has no WireGuard"),
        ({"enableUPNP": "true"}, "enableUPNP: kubevip has no UPnP"),
        ({"mirror_dest_interface": "eth1"}, "mirror_dest_interface: kubevip has no traffic mirroring"),
        ({"vip_arp": "yes"}, "vip_arp: expected true or false"),
        ({"vip_leaseduration": "5s"}, "vip_leaseduration: expected a whole number"),
        ({"vip_leaseduration": "3"}, "got 3, 3 and 1"),
        ({"bgp_enable": "true"}, "exactly one of"),
        ({"cp_enable": "false"}, "cp_enable, svc_enable or both"),
        ({"address": "0.0.0.0", "dhcp_mode": "dual"}, "dhcp_mode: kubevip has no DHCPv6"),
        ({"address": ""}, "address: name the address"),
        ({"address": "192.0.2.300"}, "address: expected an IPv4 or IPv6 address"),
        ({"port": "0", "lb_enable": "true"}, "port: expected a port"),
        ({"vip_subnet": "255.0.0.0"}, "vip_subnet: expected the length"),
        ({"vip_leasename": "Lock"}, "vip_leasename: "),
        ({"lb_enable": "true", "lb_fwdmethod": "tunnel"}, "lb_fwdmethod: kubevip has no tunnel"),
        (BGP | {"bgp_peers": ""}, "bgp_peers: name a router"),
    ],
)
def test_manager_ends_with_one_line_that_names_the_setting(manager, variables, words):
    status, printed, errors = manager("--print", **CONTROL_PLANE | variables)
    assert (status, printed, len(errors.splitlines())) == (78, "", 1)
    assert words in errors


def test_unknown_variable_only_warns(manager):
    status, _, errors = manager("--print", **CONTROL_PLANE, vip_leaseDuration="5s", no_proxy="x", enable_upnp="false")
    warning = "the variable vip_leaseDuration is ignored, as kube-vip ignores it; did you mean vip_leaseduration?"
    assert (status, errors) == (0, f"kubevip: warning: {warning}\n")


@pytest.mark.parametrize("text", [None, "vip: 192.0.2.1\nsingleNode: true\n", "apiVersion: kubevip/v1\n"])
def test_other_commands_point_to_manager(monkeypatch, tmp_path, capsys, text):
    if text is not None:
        (tmp_path / "config.yaml").write_text(text)
    monkeypatch.setenv("cp_enable", "true")
    main(["check", str(tmp_path / "config.yaml")])
    assert "kubevip manager" in "".join(capsys.readouterr())


@pytest.mark.process
def test_installer_gets_a_pod_that_runs_manager():
    flags = ["--interface", "eth0", "--address", "192.0.2.100", "--controlplane", "--arp", "--leaderElection"]
    command = [sys.executable, "-m", "kubevip", "manifest", "pod", *flags, "--k8sConfigPath", "/etc/super.conf"]
    pod = yaml.safe_load(subprocess.run(command, capture_output=True, check=True, env={}).stdout)
    (container,) = pod["spec"]["containers"]
    variables = {it["name"]: it["value"] for it in container["env"] if "value" in it}
    assert variables == CONTROL_PLANE | {"vip_interface": "eth0", "vip_leaderelection": "true"}
    assert (container["args"], container["volumeMounts"][0]["mountPath"]) == (["manager"], ADMIN_CONF)
    assert container["imagePullPolicy"] == "Never"  # no node pulls a stranger's kubevip
    assert pod["spec"]["volumes"] == [{"name": "kubeconfig", "hostPath": {"path": "/etc/super.conf"}}]


def test_daemonset_runs_as_the_account_of_the_printed_role(manager):
    flags = ("--services", "--arp", "--inCluster", "--taint", "--image", "registry.example:5000/kubevip")
    spec = yaml.safe_load(manager("--manifest", "daemonset", *flags)[1])["spec"]["template"]["spec"]
    account, *_ = yaml.safe_load_all(manager("--manifest", "rbac")[1])
    assert (spec["serviceAccountName"], len(spec["tolerations"])) == (account["metadata"]["name"], 2)
    assert spec["containers"][0]["image"].startswith("registry.example:5000/kubevip:")
    assert spec["containers"][0]["imagePullPolicy"] == "IfNotPresent"
