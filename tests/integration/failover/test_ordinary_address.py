"""A virtual IP as other programs and clients see it: name servers, a careless administrator, a full disk, an upgrade.

The virtual IPs with a prefix are in subnets in which only the client has an address of its own.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support import lab_hosts
from tests.support.checkout import ROOT
from tests.support.installations import install, use
from tests.support.networks.pair import find_program, open_pair
from tests.support.waiting import wait_until

from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.sandbox import call

pytestmark = [pytest.mark.netns, pytest.mark.slow]

PLAIN, FOUR, SIX = "10.77.0.100", "10.8.0.53", "fd00:8::53"
VRRP = "{vrrp: {id: 51, interval: 300ms, members: [{name: lb1, priority: 150}, {name: lb2}]}}"
CONFIG = f"""apiVersion: kubevip/v1
elections: %s
virtualIPs:
- {{name: plain, group: web, address: {PLAIN}}}
- {{name: four, group: web, address: {FOUR}/24, interface: e0}}
- {{name: six, group: web, address: "{SIX}/64", interface: e0}}
"""


def shell(pair, host: str, command: str) -> str:
    return lab_hosts.output(pair.network.hosts[host], "sh", "-c", command)


def start(pair, config: str, *hosts: str) -> None:
    """Start kubevip on the hosts, and wait until the first one holds the addresses."""
    shell(pair, "client", "ip address add 10.8.0.2/24 dev e0; ip address add fd00:8::2/64 dev e0 nodad")
    pair.watched = [PLAIN, FOUR]
    for host in hosts:
        pair.start(host, "kubevip", config, "--node", host)
        pair.wait_until(lambda host=host: pair.leaders(host).get("web") == hosts[0] and pair.holds(hosts[0]))


def assigned(pair, host: str) -> dict[str, tuple[int, str]]:
    """Return the prefix length and the label of each virtual IP."""
    (listed,) = json.loads(shell(pair, host, "ip -j address show dev e0"))
    found = {it["local"]: (it["prefixlen"], it.get("label", "")) for it in listed["addr_info"]}
    return {address: found[address] for address in (PLAIN, FOUR, SIX) if address in found}


def name_servers(folder: Path) -> dict[int, list[str]]:
    """Return the command of each server by its port. Each is told to serve the interface, or its own subnets."""
    folder.mkdir()
    (folder / "unbound.conf").write_text(
        "server:\n interface: e0\n port: 5303\n access-control: 0.0.0.0/0 allow\n access-control: ::/0 allow\n"
        ' username: ""\n chroot: ""\n pidfile: ""\n use-syslog: no\n local-data: "x.test. A 192.0.2.9"\n'
    )
    (folder / "zone").write_text("$TTL 60\n@ SOA x x 1 60 60 60 60\n@ NS x\nx A 192.0.2.9\n")
    (folder / "named.conf").write_text(
        f'options {{ directory "{folder}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no;\n'
        "listen-on port 5304 { any; }; listen-on-v6 port 5304 { any; }; allow-query { localnets; }; };\n"
        'controls { }; zone "test" { type primary; file "zone"; };\n'
    )
    dnsmasq = [find_program("dnsmasq"), "-d", "-C", "/dev/null", "--no-resolv", "--address=/x.test/192.0.2.9"]
    return {
        5301: [*dnsmasq, "--port=5301", "--interface=e0", "--bind-dynamic"],
        5302: [*dnsmasq, "--port=5302", "--local-service"],
        5303: [find_program("unbound"), "-d", "-c", str(folder / "unbound.conf")],
        5304: [find_program("named"), "-g", "-n", "1", "-c", str(folder / "named.conf")],
    }


def test_name_servers_answer_before_and_after_a_failover(tmp_path: Path) -> None:
    """dnsmasq and BIND run on both nodes all the time. Unbound reads the addresses only when it starts."""
    servers = {host: name_servers(tmp_path / host) for host in ("lb1", "lb2")}
    dig = find_program("dig")

    def serve(pair, host: str, *ports: int) -> None:
        for port in ports:
            Daemon(pair.network.hosts[host], servers[host][port], tmp_path / f"{host}-{port}.log").start()

    def unanswered(pair) -> list[str]:
        questions = [
            f"@{address} -p {port} {transport}"
            for address in (PLAIN, FOUR, SIX)
            for port in servers["lb1"]
            for transport in ("+notcp", "+tcp")
        ]
        return [
            it for it in questions if "192.0.2.9" not in shell(pair, "client", f"{dig} {it} +time=1 +tries=1 x.test")
        ]

    def body() -> None:
        with open_pair(tmp_path) as pair:
            for host in servers:
                serve(pair, host, 5301, 5302, 5304)
            start(pair, CONFIG % VRRP, *servers)
            for holder in servers:
                pair.wait_until(lambda holder=holder: pair.holds(holder) and SIX in assigned(pair, holder))
                serve(pair, holder, 5303)
                wait_until(lambda: unanswered(pair), [], seconds=30)
                pair.network.cut(holder)

    call(body)


def test_pair_starts_on_full_disks(tmp_path: Path) -> None:
    def body() -> None:
        with open_pair(tmp_path) as pair:
            for host in ("lb1", "lb2"):
                disk = tmp_path / f"{host}-kubevip"
                disk.mkdir()
                subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4k,mode=700", "tmpfs", disk], check=True)
                (disk / "syslog").write_bytes(bytes(os.sysconf("SC_PAGESIZE")))
            start(pair, CONFIG % VRRP, "lb1", "lb2")
            pair.stop("lb1", "kubevip")
            pair.wait_until(lambda: pair.holds("lb2"))

    call(body)


EVERYTHING = (
    (CONFIG % "{single: {}}").replace(
        f"address: {PLAIN}}}",
        f"address: {PLAIN}, announce: [address, arp, route, "
        "{virtual-routes: {routes: [{to: 198.51.100.0/24, via: 10.77.0.1}, {to: 'fd00:9::/64', interface: e0}]}}]}",
    )
    + f"""announcers: {{route: {{}}, virtual-routes: {{}}}}
loadBalancers:
- {{name: web, bindTo: [plain], type: tcp, port: 80, proxy: nft, backends: [{{address: 10.77.0.1, port: 80}}]}}
agents:
  port-filter: {{open: {{{FOUR}: [tcp/443]}}}}
  egress: {{group: web, rules: [{{address: {PLAIN}, sources: [10.244.0.9]}}]}}
"""
)


def list_kernel_state(pair) -> set[str]:
    """Return each address, route, routing rule, nftables table and setting of lb1, as the command that removes it."""
    state = {
        f"ip address del {it['local']}/{it['prefixlen']} dev {device['ifname']}"
        for device in json.loads(shell(pair, "lb1", "ip -j address"))
        for it in device["addr_info"]
        if it["scope"] == "global"
    }
    for family in ("-4", "-6"):
        state |= {
            f"ip {family} route del {it['dst']} table {it.get('table', 'main')} proto {it['protocol']}"
            for it in json.loads(shell(pair, "lb1", f"ip -j {family} route show table all"))
            if it.get("protocol", "kernel") != "kernel"
        }
        rules = json.loads(shell(pair, "lb1", f"ip -j {family} rule"))
        state |= {f"ip {family} rule del priority {it['priority']}" for it in rules}
    for item in json.loads(shell(pair, "lb1", "nft -j list ruleset"))["nftables"]:
        if table := item.get("table"):
            state.add(f"nft delete table {table['family']} {table['name']}")
        if rule := item.get("rule"):
            state.add(f"nft flush table {rule['family']} {rule['table']}")
    settings = re.findall(r"(\S+) = 1$", shell(pair, "lb1", "sysctl net.ipv4 net.ipv6"), re.MULTILINE)
    return state | {f"sysctl -w {name}=0" for name in settings}


def test_all_that_kubevip_puts_into_the_kernel_comes_back(tmp_path: Path) -> None:
    def body() -> list[str]:
        with open_pair(tmp_path) as pair:
            pair.network.forward("lb1")
            shell(
                pair, "lb1", "sysctl -w net.ipv4.conf.all.promote_secondaries=0 net.ipv4.conf.e0.promote_secondaries=0"
            )
            before = list_kernel_state(pair)
            start(pair, EVERYTHING, "lb1")
            wait_until(
                lambda: len(list_kernel_state(pair) - before), 19, explain=lambda: list_kernel_state(pair) - before
            )
            whole = list_kernel_state(pair)
            removals = sorted(whole - before)
            for removal in [*removals, "printf 'link set e0 down\\nlink set e0 up\\n' | ip -batch -"]:
                assert pair.run("lb1", "sh", "-c", removal)[0] == 0, removal
                wait_until(lambda: whole - list_kernel_state(pair), set(), seconds=15, explain=lambda it=removal: it)
                pair.wait_until(lambda: pair.holds("lb1"))
            return removals

    kinds = {re.sub(r" -[46w]", "", it).split()[1].partition(".")[0] for it in call(body)}
    assert kinds == {"address", "route", "delete", "flush", "net"}


@pytest.mark.timed
@pytest.mark.long
def test_upgrade_from_3bed9b88_and_back_loses_no_ping(tmp_path: Path) -> None:
    """That release assigns host addresses with a label, and refuses a virtual IP that has a prefix."""
    archive = subprocess.run(["git", "-C", ROOT, "archive", "3bed9b88", "core", "libs", "plugins"], capture_output=True)
    if archive.returncode:
        pytest.skip("this checkout lacks the commit 3bed9b88")
    subprocess.run(["tar", "-xC", tmp_path], input=archive.stdout, check=True)
    for source in (tmp_path / "core" / "src", *tmp_path.glob("*/*/src")):
        shutil.copytree(source, tmp_path / "old", dirs_exist_ok=True)
    install(tmp_path / "next", "1.1.0")
    ping = find_program("ping")
    released = {PLAIN: (32, "e0:kv"), FOUR: (32, "e0:kv"), SIX: (128, "")}
    current = {PLAIN: (32, "e0"), FOUR: (24, "e0"), SIX: (64, "")}
    rolled_back = {PLAIN: (32, "e0"), FOUR: (32, "e0"), SIX: (128, "")}

    def body() -> dict[str, list[int]]:
        use(tmp_path / "current", tmp_path / "old")
        os.environ["PYTHONPATH"] = str(tmp_path / "current")
        with open_pair(tmp_path) as pair:
            start(pair, CONFIG % VRRP, "lb1", "lb2")
            wait_until(lambda: assigned(pair, "lb1"), released)
            pings = {}
            for address in (PLAIN, FOUR, SIX):
                wait_until(lambda it=address: pair.run("client", ping, "-c1", "-W1", it)[0] == 0)
                pings[address] = Daemon(pair.network.hosts["client"], [ping, "-ni0.002", address], tmp_path / address)
                pings[address].start()
            for version, expected in (("next", current), ("old", rolled_back), ("next", current)):
                use(tmp_path / "current", tmp_path / version)
                upgrade = ("-P", "-m", "kubevip", "reload", "--upgrade", "--state-dir", str(tmp_path / "lb1-kubevip"))
                status, output = pair.run("lb1", sys.executable, *upgrade)
                assert status == 0, output
                wait_until(lambda: assigned(pair, "lb1"), expected, seconds=10)
            assert "missing" not in pair.log("lb1", "kubevip")
            return {address: stop_and_list_lost(daemon) for address, daemon in pings.items()}

    assert call(body) == {PLAIN: [], FOUR: [], SIX: []}


def stop_and_list_lost(ping: Daemon) -> list[int]:
    """Return the numbers of the pings that got no answer. The very last one may still be on its way."""
    os.kill(ping.pid, signal.SIGINT)
    ping.wait(10)
    log = ping.log.read_text()
    answered = {int(number) for number in re.findall(r"bytes from .*icmp_seq=(\d+)", log)}
    sent = int(re.search(r"(\d+) packets transmitted", log)[1])
    return sorted(set(range(1, sent)) - answered)
