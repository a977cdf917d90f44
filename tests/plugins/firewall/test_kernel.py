"""Both agents in a real kernel: a Pod behind a node, and a server on the node's network."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from ipaddress import IPv4Address, ip_address
from pathlib import Path

import pytest
from tests.support import lab_hosts

from kubevip import Section, structure
from kubevip.errors import ConfigError
from kubevip_firewall import _rules
from kubevip_firewall._agent import TableAgent
from kubevip_firewall._config import EgressConfig, PortFilterConfig
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import DEVICE, open_network
from kubevip_netfilter import conntrack
from kubevip_netfilter.kept_table import remove_table
from kubevip_netfilter.netlink import REQUEST
from kubevip_netfilter.netlink_socket import NetlinkSocket
from kubevip_netfilter.nftables import NETLINK_NETFILTER

FOUR = {"node": "10.77.0.11", "server": "10.77.0.21", "vip": "10.77.0.100", "pod": "10.244.0.5", "gate": "10.244.0.1"}
SIX = {"node": "fd77::11", "server": "fd77::21", "vip": "fd77::100", "pod": "fd44::5", "gate": "fd44::1"}


def run(host, *arguments):
    said = lab_hosts.output(host, *arguments)
    assert not said, (arguments, said)


def wire(network, at):
    node, server, pod = (
        network.add_host(name, IPv4Address(f"10.77.0.{last}")) for name, last in (("n", 11), ("s", 21), ("p", 31))
    )
    is_six = at is SIX
    length, rest = ("/64", ["nodad"]) if is_six else ("/24", [])
    settings = {
        "ipv6/conf/default/accept_dad": "0",
        f"ipv6/conf/{DEVICE}/accept_dad": "0",
        "ipv6/conf/all/disable_ipv6": "0",
    }
    for host in (node, server, pod):
        with host.entered():
            for name, value in (settings | {"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1"}).items():
                Path("/proc/sys/net", name).write_text(value)
    resident = pod.start(["sleep", "60"])  # names the Pod's namespace
    run(node, "ip", "link", "add", "v0", "up", "type", "veth", "peer", "name", "v1", "netns", str(resident.pid))
    resident.kill()
    resident.wait()
    run(pod, "ip", "link", "set", DEVICE, "down")
    run(pod, "ip", "link", "set", "v1", "up")
    placed = [(node, "gate", "v0"), (pod, "pod", "v1"), (node, "vip", DEVICE)]
    for host, name, device in placed + ([(node, "node", DEVICE), (server, "server", DEVICE)] if is_six else []):
        prefix, quiet = ("", ["preferred_lft", "0"]) if name == "vip" else (length, [])
        run(host, "ip", "address", "add", at[name] + prefix, "dev", device, *rest, *quiet)
    run(pod, "ip", "route", "add", at["server"], "via", at["gate"])
    run(server, "ip", "route", "add", at["pod"], "via", at["node"])
    return node, server, pod


def seen_as(client, server, address, port, seconds=10.0):
    """Connect, and return the source that the server sees; None if nothing comes."""
    with server.entered():
        listener = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    with listener, client.entered():
        try:
            with socket.create_connection((address, port), timeout=seconds):
                accepted, (source, *_) = listener.accept()
                accepted.close()
        except TimeoutError:
            return None
    return source.removeprefix("::ffff:")


def install(host, make, kind, **data):
    config = structure(Section(provider="it", data=data), kind)
    agent = TableAgent("kubevip_test", make, config)
    with host.entered():
        agent._replace(config)
    return agent


@pytest.mark.netns
@pytest.mark.parametrize("at", [FOUR, SIX], ids=["ipv4", "ipv6"])
def test_kernel_translates_and_filters_as_configured(at):
    def body():
        seen = {}
        with open_network() as network:
            node, server, pod = wire(network, at)
            near = [at["server"] + ("/128" if at is SIX else "/32")]

            def egress(client=pod, cluster=(), **rule):
                rules = [{"address": at["vip"], "sources": [at["pod"], at["node"]], **rule}]
                install(node, _rules.egress_table, EgressConfig, rules=rules, cluster=list(cluster))
                return seen_as(client, server, at["server"], 443)

            seen["vip"] = [
                egress(),
                egress(ports=["udp/53", "tcp/443"], allowed=near),
                egress(cluster=near, internal=True),
            ]
            seen["pod"] = [
                egress(denied=near),
                egress(ports=["udp/443"]),
                egress(allowed=["192.0.2.0/24"]),
                egress(cluster=near),
            ]
            seen["node"] = [egress(node)]

            many = {str(ip_address(at["vip"]) + 1000 + it): ["tcp/80", "udp/68"] for it in range(1000)}
            agent = install(node, _rules.port_filter_table, PortFilterConfig, open={at["vip"]: ["tcp/80"], **many})
            seen["server"] = [seen_as(server, node, at["vip"], 80), seen_as(server, node, at["node"], 22)]
            with node.entered():
                assert agent._renew()
            assert seen_as(server, node, at["vip"], 22, 0.3) is None
            run(node, "nft", "flush", "set", "inet", "kubevip_test", "alive")  # as when it times out
            seen["server"].append(seen_as(server, node, at["vip"], 22))
            with node.entered():
                assert agent._renew()
            assert seen_as(server, node, at["vip"], 22, 0.3) is None
            with node.entered():
                assert [remove_table("kubevip_test"), remove_table("kubevip_test")] == [True, False]
        return seen

    counts = {"vip": 3, "pod": 4, "node": 1, "server": 3}
    assert sandbox.call(body) == {name: [at[name]] * count for name, count in counts.items()}


def answers_ping(client, address, seconds):
    is_six = ":" in address
    family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if is_six else (socket.AF_INET, socket.IPPROTO_ICMP)
    request = b"\x80\0\0\0\0\0\0\0" if is_six else b"\x08\0\xf7\xff\0\0\0\0"
    with client.entered(), socket.socket(family, socket.SOCK_RAW, protocol) as raw:
        raw.settimeout(seconds)
        raw.sendto(request, (address, 0))
        try:
            while raw.recv(200)[0 if is_six else 20] != (129 if is_six else 0):
                continue
        except TimeoutError:
            return False
    return True


@pytest.mark.netns
@pytest.mark.parametrize("at", [FOUR, SIX], ids=["ipv4", "ipv6"])
def test_filter_lets_pings_pass_if_it_is_told_to(at):
    def body():
        with open_network() as network:
            node, server, _ = wire(network, at)
            keys = {"open": {at["vip"]: ["tcp/80"]}, "beforeNat": [at["vip"]]}
            install(node, _rules.port_filter_table, PortFilterConfig, **keys)
            seen = [answers_ping(server, at["vip"], 0.3)]
            install(node, _rules.port_filter_table, PortFilterConfig, **keys, allowPing=True)
            return [*seen, answers_ping(server, at["vip"], 10), seen_as(server, node, at["vip"], 22, 0.3)]

    assert sandbox.call(body) == [False, True, None]


@pytest.mark.netns
@pytest.mark.parametrize("at", [FOUR, SIX], ids=["ipv4", "ipv6"])
def test_filter_closes_a_node_port_before_it_is_translated(at):
    """The rule is kube-proxy's for a NodePort: it takes every local address."""

    def body():
        with open_network() as network:
            node, server, pod = wire(network, at)
            to_pod = f"fib daddr type local dnat {'ip6' if at is SIX else 'ip'} to {at['pod']}"
            chain = f"chain pre {{ type nat hook prerouting priority -100; meta l4proto tcp {to_pod}; }}"
            run(node, "nft", f"table inet proxy {{ {chain}; }}")
            opened = {at["vip"]: ["tcp/80"]}
            install(node, _rules.port_filter_table, PortFilterConfig, open=opened)
            seen = [seen_as(server, pod, at["vip"], 30080)]
            install(node, _rules.port_filter_table, PortFilterConfig, open=opened, beforeNat=[at["vip"]])
            seen += [seen_as(server, pod, at["vip"], 80), seen_as(server, pod, at["node"], 30080)]
            return [*seen, seen_as(server, pod, at["vip"], 30081, 0.3)]

    assert sandbox.call(body) == [*[at["server"]] * 3, None]


@pytest.mark.netns
@pytest.mark.parametrize("at", [FOUR, SIX], ids=["ipv4", "ipv6"])
def test_client_of_a_dead_pod_gets_a_reset(at, tmp_path):
    """The node forgets its connections, which a new holder never knew. A server on the node itself keeps its client."""

    def connect(stack, client, server, port):
        with server.entered():
            listener = stack.enter_context(
                socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
            )
        with client.entered():
            near = stack.enter_context(socket.create_connection((at["vip"], port), timeout=10))
        return near, stack.enter_context(listener.accept()[0])

    def body():
        with open_network() as network, ExitStack() as stack:
            node, client, pod = wire(network, at)
            to_pod = f"tcp dport 80 dnat {'ip6' if at is SIX else 'ip'} to {at['pod']}"
            run(
                node,
                "nft",
                f"table inet proxy {{ chain pre {{ type nat hook prerouting priority -100; {to_pod}; }}; }}",
            )
            many = [str(ip_address(at["vip"]) + it) for it in range(1000)]
            install(node, _rules.port_filter_table, PortFilterConfig, resetUnknown=many)
            run(node, "sh", "-c", f"nft list ruleset >{tmp_path}/saved; nft flush ruleset; nft -f {tmp_path}/saved")
            translated, of_pod = connect(stack, client, pod, 80)
            local, of_node = connect(stack, client, node, 81)
            translated.sendall(b"known")
            seen = [of_pod.recv(5).decode()]
            run(pod, "nft", "table inet dead { chain in { type filter hook input priority 0; policy drop; }; }")
            with node.entered(), NetlinkSocket(NETLINK_NETFILTER) as netlink:
                assert netlink.apply([conntrack.encode(conntrack.DELETE, REQUEST, 0, b"")]) == [0]
            for each in (translated, local):
                each.sendall(b"again")
            with pytest.raises(ConnectionResetError):
                translated.recv(5)
            return [*seen, of_node.recv(5).decode()]

    assert sandbox.call(body) == ["known", "again"]


@pytest.mark.netns
def test_ports_are_filtered_on_a_kernel_without_reject(monkeypatch):
    monkeypatch.setattr(_rules.to, "reject", lambda is_tcp: _rules.nft.expression("missing"))

    def body():
        with open_network() as network:
            node, server, _ = wire(network, FOUR)
            vip = FOUR["vip"]
            install(node, _rules.port_filter_table, PortFilterConfig, open={vip: ["tcp/80"]}, resetUnknown=[vip])
            return [seen_as(server, node, vip, 80), seen_as(server, node, vip, 22, 0.3)]

    assert sandbox.call(body) == [FOUR["server"], None]


@pytest.mark.parametrize(
    ("kind", "data", "words"),
    [
        (PortFilterConfig, {"open": {"192.0.2.1": ["80"]}}, "such as tcp/443"),
        (PortFilterConfig, {"open": {"web": ["tcp/80"]}}, "address"),
        (EgressConfig, {"rules": [{"address": "192.0.2.1", "sources": ["fd00::1"]}]}, "another family"),
    ],
)
def test_agents_refuse_a_bad_section(kind, data, words):
    with pytest.raises(ConfigError, match=words):
        structure(Section(provider="it", data=data), kind)


@pytest.mark.netns
def test_kernel_answers_arp_only_on_the_listed_devices(tmp_path):
    def body():
        with open_network() as network:
            node, server, _ = wire(network, FOUR)
            many = {str(ip_address(FOUR["vip"]) + 1000 + it): ["v0"] for it in range(1000)}

            def is_answered(devices):
                agent = install(node, _rules.port_filter_table, PortFilterConfig, **opened, devices=devices)
                with node.entered():
                    assert agent._renew()
                run(server, "ip", "neighbour", "flush", "all")
                return seen_as(server, node, FOUR["vip"], 80, 10.0 if devices.get(FOUR["vip"]) != ["v0"] else 0.3)

            opened = {"open": {FOUR["vip"]: ["tcp/80"]}}
            seen = [is_answered({FOUR["vip"]: it, **many}) for it in (["v0", DEVICE], ["v0"])]
            run(node, "sh", "-c", f"nft list ruleset >{tmp_path}/saved; nft flush ruleset; nft -f {tmp_path}/saved")
            run(server, "ip", "neighbour", "flush", "all")
            seen += [seen_as(server, node, FOUR["vip"], 80), is_answered({})]
            return [*map(bool, seen), lab_hosts.output(node, "nft", "list", "tables", "arp")]

    assert sandbox.call(body) == [True, False, True, True, ""]
