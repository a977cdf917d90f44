"""`kubevip check` warns of each setting that has no effect."""

import pytest
from tests.support.check_command import check, list_keys
from tests.support.users import outside_user_namespace

from kubevip._structuring.roles import roles_in

BASE = """\
apiVersion: kubevip/v1
virtualIPs: [{name: web, address: 192.0.2.9, interface: lo, announce: [address]}]
elections:
  vrrp: {id: 51, members: [{name: n1}, {name: n2}]}
"""
BGP = "announcers: {bgp: {asn: 65001, peers: [{address: 192.0.2.1, asn: 65000, nodes: [n1]}]}}"
EGRESS = "agents: {egress: {rules: [{address: 192.0.2.8, sources: [10.0.0.1]}]}}"


def find_warnings(text, directory):
    status, output = check(text, directory)
    assert status == 0, output
    return [line.split(": ", 1)[1] for line in output.splitlines() if "no effect" in line or "no address" in line]


@pytest.mark.parametrize(
    ("more", "start"),
    [
        ("groups: {nginx: {healthCheck: {type: tcp, port: 80}}}", "groups.nginx: warning: no virtual IP is in this"),
        ("groups: {web: {prefer: [n1, n22]}}", "groups.web.prefer[1]: warning: there is no member 'n22'"),
        pytest.param(
            "observers: {exec: {command: [sh], groups: [wbe]}}",
            "observers.exec.groups[0]: warning: ",
            marks=outside_user_namespace,
        ),
        ("observers: {webhook: {url: 'http://h/', groups: [x]}}", "observers.webhook.groups[0]: warning: there is no"),
        (EGRESS, "agents.egress.rules[0].address: warning: there is no virtual IP '192.0.2.8'"),
        (BGP, "announcers.bgp: warning: no virtual IP uses this announcer"),
        ("proxies: {tcp: {}}", "proxies.tcp: warning: no load balancer uses this proxy"),
        ("  single: {}\ngroups: {web: {election: vrrp}}", "elections.single: warning: no group with a virtual IP"),
    ],
)
def test_check_warns_of_a_setting_without_effect(more, start, tmp_path):
    (warning,) = find_warnings(BASE + more, tmp_path)
    assert warning.startswith(start)


@pytest.mark.parametrize(
    "more",
    [
        "groups: {web: {prefer: [n2], healthCheck: {type: tcp, port: 80}}}",
        pytest.param("observers: {exec: {command: [sh], groups: [web]}}", marks=outside_user_namespace),
        "sources: {k8s: {group: services}}\ngroups: {services: {prefer: [n1]}}\nproxies: {tcp: {}}",
    ],
)
def test_check_accepts_settings_that_may_have_an_effect(more, tmp_path):
    assert find_warnings(BASE + more, tmp_path) == []


def test_keys_that_name_something_have_a_role():
    """A key `group` of a source makes its group, so it cannot be wrong."""
    endings = (".groups", ".nodes", ".prefer", "caFile", "CaFile", "certFile", "certificateDirectory")
    assert [name for name, field in list_keys().items() if name.endswith(endings) and not roles_in(field.type)] == []


def test_check_warns_of_a_peer_for_an_unknown_node(tmp_path):
    text = BASE.replace("interface: lo, announce: [address]", "announce: [address, bgp]") + BGP.replace(
        "[n1]", "[n1, n7]"
    )
    (warning,) = find_warnings(text, tmp_path)
    assert warning.startswith("announcers.bgp.peers[0].nodes[1]: warning: there is no member 'n7'")
