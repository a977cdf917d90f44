"""The digest differs between files that would serve clients differently, and only between those."""

from functools import cache

import pytest

from kubevip import DrainedBackends
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config.backends.drained import DrainedWeights
from kubevip_daemon._config.backends.edits import BackendEdits
from kubevip_daemon._config.resolve import resolve
from kubevip_source_file._reading import read_configuration

FILE = """\
apiVersion: kubevip/v1
elections:
  vrrp: {id: 51, priority: 100}
  etcd: {endpoints: 'http://10.0.0.1:2379'}
  k8s: {lease: ns/one}
groups:
  web:
    election: vrrp
    healthCheck: [{type: tcp, port: 80}, {type: exec, command: [/bin/true]}]
virtualIPs: [{name: web, address: 10.0.0.10, interface: eth0}]
loadBalancers:
- name: db
  type: tcp
  port: 5432
  bindTo: [web]
  backends: ['10.0.0.1:1', '10.0.0.2:1']
  healthCheck: {type: tcp, send: one}
  tcp: {singleBackend: true}
- name: ssh
  type: tcp
  port: 22
  bindTo: [web]
  backends: ['10.0.0.1:22']
- name: site
  type: http
  port: 443
  bindTo: [web]
  backends: [{address: 10.0.0.3, port: 80}, {address: 10.0.0.4, port: 80}]
  http:
    sourceRanges: [10.0.0.0/8, 192.168.0.0/16]
    responseTimeout: 90s
    requestHeaders: {set: {X-Key: secret}}
    tls: {certificates: [{certFile: /a.pem}]}
    routes: [{path: /admin, answer: {status: 403}}]
"""


@cache
def load_registry():
    return PluginRegistry.load(None)


def read(text):
    return read_configuration(text.encode(), "c.yaml", {})[0]


def digest(desired):
    resolved = resolve([desired], load_registry())
    assert resolved.errors == ()
    return resolved.digest


def digest_after(old, new):
    assert old in FILE
    return digest(read(FILE.replace(old, new)))


def test_first_digits_are_those_of_every_release():
    assert digest(read(FILE))[:8] == "1f8d379e"


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("10.0.0.0/8", "10.0.0.0/9"),
        ("22']", "22']\n  tcp: {sourceRanges: [10.0.0.0/8]}"),
        ("22']", "22']\n  proxy: nft"),
        ("22']", "22']\n  healthCheck: {type: tcp}"),
        ("/admin", "/staff"),
        ("status: 403", "status: 200"),
        ("/a.pem}]", "/a.pem}], clientCaFile: /ca.pem"),
        ("X-Key", "X-Other"),
        ("10.0.0.4, port: 80", "10.0.0.4, port: 80, backup: true"),
        ("'10.0.0.1:1', '10.0.0.2:1'", "'10.0.0.2:1', '10.0.0.1:1'"),
        ("send: one", "send: one, fall: 9"),
        ("election: vrrp", "election: vrrp\n    whenUnfit: withdraw"),
        ("{type: tcp, port: 80}, ", ""),
        ("{type: tcp, port: 80}", "{type: tcp, port: 81}"),
        ("interface: eth0", "interface: eth0, announce: [address]"),
        ("groups:", "sources: {k8s: {group: web, onlyServicePorts: false}}\ngroups:"),
        ("id: 51", "id: 52"),
        ("2379'", "2379', prefix: /other"),
        ("lease: ns/one", "lease: ns/two"),
    ],
)
def test_digest_differs_if_clients_would_notice(old, new):
    before = digest(read(FILE))
    after = digest_after(old, new)
    assert (after[:8] == before[:8], after[8:] == before[8:]) == (True, False)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("10.0.0.0/8, 192.168.0.0/16", "192.168.0.0/16, 10.0.0.0/8"),
        ("90s", "90000ms"),
        ("22']", "22']\n  tcp: {balance: roundRobin}"),
        ("22']", "22']\n  tcp: {sourceAddress: 10.0.0.99}"),
        ("/a.pem", "/b.pem"),
        ("    routes:", "    accessLog: {file: /log, format: json}\n    routes:"),
        ("X-Key: secret", "x-key: other"),
        ("send: one", "send: two"),
        ("3, port: 80}, {address: 10.0.0.4", "4, port: 80}, {address: 10.0.0.3"),
        ("/bin/true", "/bin/sh, -c, exit"),
        ("{type: tcp, port: 80}", "{type: tcp, port: 80, address: 10.0.0.99}"),
        ("{type: tcp, port: 80}", "{type: tcp, port: 80}, {type: tcp, port: 81, weight: -20}"),
        ("priority: 100", "priority: 150, interval: 100ms, interface: eth1"),
        ("groups:", "sources: {k8s: {group: web, interface: eth1}}\ngroups:"),
        ("id: 51", "routers: [{id: 51}]"),
        ("interface: eth0", "interface: eth1, announce: [address, arp]"),
        ("10.0.0.1:2379", "10.0.0.2:2379"),
    ],
)
def test_digest_ignores_spelling_secrets_and_the_machine(old, new):
    assert digest_after(old, new) == digest(read(FILE))


def test_drained_backend_is_no_difference():
    drained = DrainedBackends()
    drained.change(["10.0.0.1:1"], is_drained=True)
    assert digest(BackendEdits([DrainedWeights(drained)]).edit(read(FILE))) == digest(read(FILE))


@pytest.mark.parametrize(
    ("key", "is_equal"),
    [("balance: kube-proxy", True), ("balance: kubevip", False), ("share: {addresses: [10.0.0.9]}", False)],
)
def test_digest_has_the_effect_of_the_keys_of_k8s(key, is_equal):
    plain = digest_after("groups:", "sources: {k8s: {group: web}}\ngroups:")
    assert (digest_after("groups:", f"sources: {{k8s: {{group: web, {key}}}}}\ngroups:") == plain) is is_equal
