"""`doctor` and `plan` on a machine with a firewall. A real client's connection judges what they say."""

from __future__ import annotations

import ast
import socket
import subprocess
from contextlib import ExitStack, contextmanager
from ipaddress import ip_address
from pathlib import Path

import pytest
from tests.support.checkout import PARTS, find_in_sources
from tests.support.networks.pair import ADDRESSES, find_program, open_pair

from kubevip import Opening
from kubevip.cli import survey
from kubevip_commands._doctor import diagnose
from kubevip_commands._firewall import advice, closed
from kubevip_commands._preview import render_plan
from kubevip_daemon._config.options import Options
from kubevip_lab._network.sandbox import call
from kubevip_netfilter.nftables_reader import Chain

VIPS = ("10.77.0.100", "fd77::100")
PORTS = (79, 80, 85, 90, 91, 443)
CONFIG = f"""\
apiVersion: kubevip/v1
elections: {{single: {{}}}}
virtualIPs:
- {{name: four, address: "{VIPS[0]}", group: web}}
- {{name: six, address: "{VIPS[1]}", group: web}}
loadBalancers:
""" + "".join(
    f"- {{name: p{port}, type: tcp, port: {port}, bindTo: [four, six], backends: [{{address: 10.77.0.2, port: 8}}]}}\n"
    for port in PORTS
)


def by_nft(rules: str, more: str = "", *, policy: str = "drop", hook: str = "input") -> str:
    usual = "iif lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept"
    chain = f"chain c {{ type filter hook {hook} priority 0; policy {policy}; {usual}; {rules}; }}"
    return f"nft -f - <<'END'\ntable inet t {{\n{more}\n{chain}\n}}\nEND"


def by_iptables(*rules: str, policy: str = "DROP") -> str:
    usual = ("-N mine", "-A INPUT -i lo -j ACCEPT", "-A INPUT -p 58 -j ACCEPT", f"-P INPUT {policy}")
    state = "-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
    return "\n".join(f"{program}-nft {it}" for program in ("iptables", "ip6tables") for it in (*usual, state, *rules))


FIREWALLS = {
    "one port": by_nft("tcp dport 80 counter log accept"),
    "other protocol": by_nft("udp dport 80 accept; th dport 443 accept"),
    "range": by_nft("tcp dport 80-90 accept"),
    "all but a range": by_nft("tcp dport != 80-90 accept"),
    "set": by_nft("tcp dport { 80, 443 } accept"),
    "intervals": by_nft("tcp dport @open accept", "set open { type inet_service; flags interval; elements = {80-90} }"),
    "not in a set": by_nft("tcp dport != { 22, 80-85 } reject", policy="accept"),
    "pairs": by_nft(f"ip daddr . tcp dport {{ {VIPS[0]} . 80, 10.1.1.1 . 443 }} accept"),
    "verdicts": by_nft("tcp dport vmap { 80 : accept, 85 : jump a, 90 : drop }", "chain a { accept; }"),
    "goto": by_nft("tcp dport < 86 goto a; accept", "chain a { tcp dport 80 return; tcp dport 79 accept; }"),
    "jump": by_nft("jump a; tcp dport 80 accept", "chain a { tcp dport 80 return; tcp dport 79 accept; drop; }"),
    "devices": by_nft('iifname "e*" tcp dport 80 accept; iifname { "d0", "d1" } accept; iif e0 tcp dport 90 accept'),
    "subnets": by_nft("ip saddr 10.77.0.0/16 tcp dport 80 accept; ip6 daddr fd77::/16 tcp dport 90 accept"),
    "trusted member": by_nft(f"ip saddr {ADDRESSES['lb2']} accept"),
    "one client": by_nft(f"ip saddr {ADDRESSES['client']} tcp dport 80 accept"),
    "states": by_nft("ct state vmap { invalid : drop, new : jump a }", "chain a { tcp dport 80 accept; }"),
    "flags": by_nft("tcp flags & (syn | ack) == ack accept; tcp flags syn tcp dport 80 accept"),
    "limited": by_nft("tcp dport 80 limit rate 100/second accept; fib daddr type local tcp dport 90 accept"),
    "prerouting": by_nft("tcp dport 80 drop", policy="accept", hook="prerouting"),
    "dormant": by_nft("drop", "flags dormant"),
    "two tables": by_nft("tcp dport { 80, 90 } accept") + "\n" + by_iptables("-A INPUT -p tcp --dport 80:85 -j ACCEPT"),
    "iptables": by_iptables("-A INPUT -j mine", "-A mine -p tcp -m tcp --dport 80 -m comment --comment x -j ACCEPT"),
    "multiport": by_iptables("-A INPUT -p tcp -m multiport --dports 79,85:90 -j ACCEPT"),
    "rejecting": by_iptables("-A INPUT -p tcp ! --dport 80:90 --syn -j REJECT", policy="ACCEPT"),
    "state": by_iptables("-A INPUT -m state --state NEW -p tcp --dport 80 -j ACCEPT", "-A INPUT -j LOG"),
}


@contextmanager
def machine(folder: Path, config: str = CONFIG):
    """Yield the pair, and the survey of lb1. This thread is in lb1's network meanwhile."""
    (folder / "config.yaml").write_text(config)
    with open_pair(folder) as pair:
        for host in ("lb1", "client"):
            pair.network.add_ipv6(host)
        with pair.network.hosts["lb1"].entered():
            yield pair, survey(Options(config=folder / "config.yaml", state_dir=folder, node="lb1"))


def run(script: str) -> None:
    named = script.replace("\niptables ", "\niptables-nft ").replace("\nip6tables ", "\nip6tables-nft ")
    subprocess.run(["bash", "-ec", f"PATH=$PATH:/usr/sbin\n{named}"], check=True, timeout=30)


def refused(pair) -> set[tuple[str, int]]:
    """Return the ports that the client cannot connect to."""
    with ExitStack() as stack:
        with pair.network.hosts["client"].entered():
            clients = {
                (vip, port): stack.enter_context(socket.socket(socket.AF_INET6 if ":" in vip else socket.AF_INET))
                for vip in VIPS
                for port in PORTS
            }
        for place, client in clients.items():
            client.setblocking(False)
            client.connect_ex(place)
        pair.run("client", "true")  # a moment for the handshakes; a caller that waits for one asks again
        return {
            place for place, it in clients.items() if it.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) != b"\1"
        }


@pytest.mark.netns
def test_doctor_names_just_the_ports_that_refuse_a_client(tmp_path: Path) -> None:
    """After the commands of `plan` no port is closed."""
    for program in ("nft", "iptables-nft"):
        find_program(program)

    def body() -> None:
        with machine(tmp_path) as (pair, surveyed), ExitStack() as stack:
            run(f"ip address add {VIPS[0]}/32 dev e0; ip address add {VIPS[1]}/128 dev e0 nodad")
            for port in PORTS:
                stack.enter_context(socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True))
            pair.wait_until(lambda: not refused(pair))
            for name, firewall in FIREWALLS.items():
                run(f"nft flush ruleset\n{firewall}")
                found = {(str(it.destination), it.opening.port) for it in closed.try_openings(surveyed).closed}
                assert found or name == "dormant", name
                assert refused(pair) >= found, name
                pair.wait_until(lambda: refused(pair) == found, 10)  # noqa: B023
                run("\n".join(advice.plan_commands(surveyed)))
                assert advice.plan_commands(surveyed) == [], name
                pair.wait_until(lambda: not refused(pair), 10)

    call(body)


MEMBERS = f"""\
apiVersion: kubevip/v1
elections:
  raft:
    insecure: true
    members: [{{name: lb1, address: 10.77.0.70}}, {{name: lb2, address: 10.77.0.71}}, {{name: w, address: 10.77.0.72}}]
  vrrp: {{id: 51, interface: e0}}
groups: {{a: {{election: raft}}, b: {{election: vrrp}}}}
observers: {{metrics: {{listen: "0.0.0.0:2112"}}}}
virtualIPs:
- {{name: a, address: 10.77.0.100, group: a}}
- {{name: b, address: 10.77.0.101, group: b}}
loadBalancers:
- {{name: web, type: tcp, port: 80, bindTo: [a], backends: [{{address: 10.77.0.2, port: 8}}]}}
- {{name: dns, type: udp, proxy: nft, port: 53, bindTo: [a], backends: [{{address: {ADDRESSES["lb1"]}, port: 5353}}]}}
"""


@pytest.mark.netns
def test_doctor_and_plan_name_each_kind_of_port(tmp_path: Path) -> None:
    find_program("nft")

    def body() -> None:
        with machine(tmp_path, MEMBERS) as (_, surveyed):
            run(by_nft("tcp dport 22 accept"))
            said, status = diagnose(surveyed)
            assert status == 1, said
            start = "!!  firewall: the chain inet t c blocks "
            assert {line.removeprefix(start) for line in said.splitlines() if line.startswith(start)} == {
                "port 10000/tcp from 10.77.0.71, 10.77.0.72 to 10.77.0.70",
                "VRRP to 224.0.0.18",
                "port 80/tcp to 10.77.0.100",
                "port 5353/udp to 10.77.0.70",
                "port 2112/tcp",
            }
            commands = advice.plan_commands(surveyed)
            assert f"\nto open it  {commands[0]}\n" in render_plan(surveyed, commands)
            run("\n".join(commands))
            assert "ok  firewall: no rule blocks port 10000/tcp" in diagnose(surveyed)[0]

    call(body)


@pytest.mark.netns
@pytest.mark.timed
def test_doctor_sums_up_a_thousand_closed_addresses(tmp_path: Path) -> None:
    find_program("nft")
    vips = "".join(f"- {{name: v{it}, address: {ip_address('10.77.4.0') + it}, group: g}}\n" for it in range(1000))
    names = ", ".join(f"v{it}" for it in range(1000))
    balancer = f"- {{name: web, type: tcp, port: 80, bindTo: [{names}], backends: [{{address: 10.77.0.2, port: 8}}]}}"
    config = f"apiVersion: kubevip/v1\nelections: {{single: {{}}}}\nvirtualIPs:\n{vips}loadBalancers:\n{balancer}\n"

    def body() -> list[str]:
        with machine(tmp_path, config) as (_, surveyed):
            run(by_nft("tcp dport 22 accept"))
            return [it.fact for it, _ in advice.examine(surveyed)]

    assert call(body) == ["the chain inet t c blocks port 80/tcp to 10.77.4.0, 10.77.4.1, 10.77.4.2 and 997 more"]


def test_plan_speaks_the_language_of_firewalld_and_ufw() -> None:
    """tests/machines runs such commands with the real programs."""

    peer, own = ip_address("192.0.2.2"), ip_address("192.0.2.1")
    parts = ((Opening(purpose="", port=10000), peer, own), (Opening(purpose="", port=80), None, None))

    def commands(manager: str) -> list[str]:
        return advice.write_commands(closed.Closed(*it, 4, Chain(1, "t", "c"), manager, "dmz") for it in parts)

    assert commands("firewalld") == [
        "firewall-cmd --permanent --zone=dmz --add-rich-rule 'rule family=ipv4 source address=192.0.2.2 "
        "destination address=192.0.2.1 port port=10000 protocol=tcp accept'",
        "firewall-cmd --permanent --zone=dmz --add-port=80/tcp",
        "firewall-cmd --reload",
    ]
    assert commands("ufw") == [
        "ufw prepend allow proto tcp from 192.0.2.2 to 192.0.2.1 port 10000",
        "ufw prepend allow proto tcp from any to any port 80",
    ]


@pytest.mark.process
@pytest.mark.parametrize(
    ("version", "is_old"),
    [("0.36", True), ("0.36.1", True), ("0.36.2", False), ("0.36.10", False), ("1.0", False), (None, False)],
)
def test_plan_names_vrrp_only_to_a_ufw_that_knows_it(version, is_old, tmp_path, monkeypatch) -> None:
    if version:
        (tmp_path / "ufw").write_text(f"#!/bin/sh\necho ufw {version}\necho Copyright 2008-2021 Canonical Ltd.\n")
        (tmp_path / "ufw").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    ends = (ip_address("fe80::2%e0"), ip_address("fe80::1%e0"))
    openings = (Opening(purpose="", protocol="vrrp"), Opening(purpose="", port=179))

    blocked = [closed.Closed(it, *ends, 6, Chain(10, "t", "c"), "ufw", "") for it in openings]
    vrrp, tcp, *notes = advice.write_commands(blocked)

    assert vrrp == f"ufw prepend allow {'' if is_old else 'proto vrrp '}from fe80::2 to fe80::1"
    assert tcp == "ufw prepend allow proto tcp from fe80::2 to fe80::1 port 179"
    assert [note[0] for note in notes] == ["#"] * is_old


def test_provider_that_names_a_port_gives_it_as_data_too() -> None:
    """Or `doctor` would not see that the firewall closes it. etcd's election and acme only connect outwards."""
    without = {
        part.name
        for part in PARTS
        for file in find_in_sources(part, "**/*.py")
        if "firewall=" in (text := file.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and {it.arg for it in node.keywords} & {"firewall", "openings"} == {"firewall"}
    }
    assert without == {"election_etcd", "acme"}
