"""The election vrrp in real networks: beside keepalived, behind firewalls, and as the manual says to change over."""

from __future__ import annotations

import json
import os
import re
import signal
from contextlib import ExitStack
from ipaddress import ip_address
from pathlib import Path

import pytest
from tests.support.checkout import ROOT
from tests.support.networks.pair import ADDRESSES, KUBEVIP, find_program, open_pair
from tests.support.proxies.traffic import backend

from kubevip._plugins.machine import read_machine
from kubevip_import._command import convert
from kubevip_import._files import File
from kubevip_import._writing import write_draft
from kubevip_lab._network.sandbox import call

pytestmark = [pytest.mark.netns, pytest.mark.slow]

VIP = "10.77.0.100"
UNICAST = "unicast_src_ip {own}\nunicast_peer {{\n{peer}\n}}"
PASSWORD = "authentication {{\nauth_type PASS\nauth_pass %s\n}}"
#: keepalived's lines; the lines from which kubevip's file is imported, where they differ; the field that then differs.
CASES = {
    "plain": ("",),
    "password": (PASSWORD % "1111",),
    "long-password": (PASSWORD % "twelve-chars", PASSWORD % "twelve-cXXXX"),
    "sloppy-password": (PASSWORD % "ab#cd",),
    "sloppy-type": ((PASSWORD % "1111").replace("PASS", "PASS;"),),
    "unicast": (UNICAST,),
    "virtual-mac": ("use_vmac",),
    "nopreempt": ("nopreempt",),
    "order": ("virtual_ipaddress {{\n10.77.2.9\n10.77.2.1\n}}",),
    "v3": ("version 3",),
    "v3-unicast": (f"version 3\n{UNICAST}",),
    "v3-interval": ("version 3\nadvert_int 1.2", "version 3\nadvert_int 0.9"),
    "ipv6": ("virtual_ipaddress {{\nfe80::75\nfd77::75\n}}",),
    "ipv6-unicast": (
        "virtual_ipaddress {{\nfd77::76\n}}\n" + UNICAST.replace("{own}", "{own6}").replace("{peer}", "{peer6}"),
    ),
    "other-checksum": ("version 3", "version 3\nv3_checksum_as_v2", "checksum"),
    "other-password": (PASSWORD % "1111", PASSWORD % "2222", "password"),
    "other-interval": ("", "advert_int 2", "interval"),
    "other-addresses": ("", "virtual_ipaddress {{\n10.77.2.2\n}}", "addresses"),
    "other-transport": (UNICAST, "", "unicast"),
    "other-version": ("", "version 3", "version"),
    "other-id": ("", "virtual_router_id 99", "id"),
}
VIPS = {name: f"10.77.1.{number}" for number, name in enumerate(CASES, 1) if "ipv6" not in name}
MISMATCHES = {name: case[2] for name, case in CASES.items() if len(case) > 2}


def write_cases(pair, host: str, peer: str, more: str) -> str:
    """Return a keepalived.conf with an instance for each case: keepalived's on lb1, or the one to import on lb2."""
    own, other = (pair.network.hosts[it] for it in (host, peer))
    values = {"own": own.address, "peer": other.address, "own6": own.ipv6_address, "peer6": other.ipv6_address}
    return "".join(
        f"vrrp_instance {name} {{\ninterface e0\nvirtual_router_id {number}\n"
        + (f"virtual_ipaddress {{\n{VIPS[name]}\n}}\n" if name in VIPS else "")
        + f"{case[: 1 + (host == 'lb2')][-1].format(**values)}\n{more}\n}}\n"
        for number, (name, case) in enumerate(CASES.items(), 1)
    )


def imported(text: str) -> str:
    return write_draft(convert([File(name="keepalived.conf", text=text)]))


def test_kubevip_elects_together_with_keepalived(tmp_path: Path) -> None:
    """Each holds and each follows; kubevip stays out where adverts differ, and is silent when it is frozen."""
    find_program("keepalived")
    alike = [name for name in CASES if name not in MISMATCHES]
    moving = [VIPS[name] for name in alike if name in VIPS]

    def body() -> None:
        with open_pair(tmp_path) as pair:

            def count_ipv6(host: str) -> int:
                with pair.network.hosts[host].entered():
                    machine = read_machine()
                return sum(bool(machine.device_of(ip_address(it))) for it in ("fd77::75", "fd77::76"))

            def mismatches() -> dict[str, str]:
                found = (it.objects for it in pair.problems("lb2") if it.kind == "vrrp-mismatch")
                return {[*CASES][int(number) - 1] if number != "99" else "other-id": key for number, key in found}

            pair.watched = [*VIPS.values()]
            for host in ("lb1", "lb2"):
                pair.network.add_ipv6(host)
            pair.start("lb1", "keepalived", write_cases(pair, "lb1", "lb2", "state MASTER\npriority 100"))
            pair.wait_until(lambda: len(pair.answers) == len(VIPS) and count_ipv6("lb1") == 2)
            pair.doubles.clear()  # keepalived may answer twice while it sets up its virtual MAC

            pair.start("lb2", "kubevip", imported(write_cases(pair, "lb2", "lb1", "priority 150\nnopreempt")))
            pair.wait_until(
                lambda: {name for name, it in pair.leaders("lb2").items() if it not in (None, "lb2")} >= {*alike}
            )
            pair.wait_until(lambda: mismatches() == MISMATCHES)
            pair.wait_until(
                lambda: any(
                    it.kind == "vip-unheld" and "other-password" in it.objects and "another machine" in it.message
                    for it in pair.problems("lb2")
                )
            )
            assert not any("lb2" in hosts for hosts in pair.answers.values())

            pair.configure("lb2", "kubevip", imported(write_cases(pair, "lb2", "lb1", "priority 150\npreempt")))
            pair.wait_until(lambda: pair.holds("lb2", *moving) and (count_ipv6("lb1"), count_ipv6("lb2")) == (0, 2))
            pair.wait_until(lambda: "Invalid VRRPv3 checksum" in pair.log("lb1", "keepalived"))
            assert pair.holds("lb1", *(VIPS[name] for name in MISMATCHES))

            pair.signal("lb2", "kubevip", signal.SIGSTOP)
            pair.wait_until(lambda: all(pair.answers.get(it, {"lb2"}) != {"lb2"} for it in moving))
            assert pair.doubles == set()

    call(body)


def test_client_never_hears_two_while_the_manual_is_followed(tmp_path: Path) -> None:
    """The files and the import are those of from-keepalived.md; so is the order of the steps, there and back."""
    for program in ("keepalived", "haproxy", "killall"):
        find_program(program)
    page = (ROOT / "docs/how-to/migrate/from-keepalived.md").read_text()
    page = page.replace("192.168.0.75/24", f"{VIP}/16").replace("192.168.0.", "10.77.0.").replace("eth0", "e0")
    keepalived, haproxy, command, shown = re.findall(r"^```\w*\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)[:4]
    files = {"lb1": keepalived, "lb2": keepalived.replace("priority 101", "priority 100").replace("MASTER", "BACKUP")}
    for name, text in (("lb1.conf", files["lb1"]), ("lb2.conf", files["lb2"]), ("haproxy.cfg", haproxy)):
        (tmp_path / name).write_text(text)

    def body() -> None:
        with open_pair(tmp_path) as pair, pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
            with pair.network.add_host("web1", ip_address("10.77.0.81")).entered():  # without any, nobody preempts
                stack.enter_context(backend(8080))

            def start_both(host: str) -> None:
                pair.start(host, "haproxy", haproxy)
                pair.start(host, "keepalived", files[host])

            def replace(host: str) -> None:
                pair.stop(host, "keepalived")
                pair.stop(host, "haproxy")
                pair.start(host, "kubevip", config)

            pair.watched = [VIP]
            start_both("lb1")
            patch.chdir(tmp_path)
            arguments = re.search(r"kubevip (import .*) > config.yaml", command)[1]
            assert pair.run("lb2", "sh", "-c", f'"$@" {arguments} > config.yaml', "sh", *KUBEVIP)[0] == 0
            config = (tmp_path / "config.yaml").read_text()
            assert re.sub(r"(?m)^#.*\n", "", config) == shown
            pair.wait_until(lambda: pair.holds("lb1"))
            start_both("lb2")
            pair.wait_until(lambda: "BACKUP STATE" in pair.log("lb2", "keepalived"))
            assert "the advertisements of 10.77.0.70" in pair.run("lb2", *KUBEVIP, "doctor", "config.yaml")[1]

            replace("lb2")
            pair.wait_until(lambda: pair.leaders("lb2") == {"web": "lb1"})
            replace("lb1")
            pair.wait_until(lambda: pair.holds("lb2"))
            pair.wait_until(lambda: pair.holds("lb1") and pair.leaders("lb2") == {"web": "lb1"})

            pair.stop("lb2", "kubevip")
            start_both("lb2")
            pair.wait_until(lambda: pair.log("lb2", "keepalived").count("BACKUP STATE") == 2)
            pair.stop("lb1", "kubevip")
            pair.wait_until(lambda: pair.holds("lb2"))
            assert pair.doubles == set()

    call(body)


TWO_KUBEVIP = f"""
apiVersion: kubevip/v1
elections:
  vrrp:
    id: 51
    interval: 200ms
    gateway: {ADDRESSES["router"]}
    members: [{{name: lb1, priority: 150}}, {{name: lb2}}]
virtualIPs: [{{name: web, address: {VIP}}}]
"""
FIREWALL = "table ip f {{ chain f {{ type filter hook {} priority 0; ip protocol 112 drop; }}; }}"


@pytest.mark.long
def test_two_kubevip_have_two_holders_only_when_arp_is_cut(tmp_path: Path) -> None:
    """A firewall makes no second holder. Nor does a crash. Isolated ports do, and `listen` shows it."""

    def body() -> None:
        with open_pair(tmp_path) as pair:

            def is_told(host: str, text: str) -> bool:
                return any(text in it.message for it in pair.problems(host))

            pair.watched = [VIP]
            pair.start("lb1", "kubevip", TWO_KUBEVIP)
            pair.wait_until(lambda: pair.holds("lb1"))
            for hook in ("input", "output"):  # one way, then both ways
                assert pair.run("lb2", "nft", FIREWALL.format(hook).replace("chain f", f"chain {hook}_"))[0] == 0
                if hook == "input":
                    pair.start("lb2", "kubevip", TWO_KUBEVIP)
                pair.wait_until(lambda: is_told("lb2", "a firewall" if hook == "input" else "firewall drops"))  # noqa: B023
            assert "firewall" in pair.log("lb2", "kubevip")
            pair.run("lb2", "nft", "delete table ip f")
            pair.wait_until(lambda: len({*pair.leaders("lb1").values(), *pair.leaders("lb2").values()}) == 1)
            assert pair.doubles == set()

            pair.network.partition("lb2", ["lb1"])
            pair.wait_until(lambda: pair.doubles)
            status, output = pair.run("client", *KUBEVIP, "listen", VIP, "--seconds", "1.2", "--json")
            heard = json.loads(output[output.index("{") :])
            assert (status, {it["subject"] for it in heard["conflicts"]}) == (1, {VIP, "VRRP router 51"})
            pair.wait_until(lambda: pair.announcers.count("lb2") >= 3)  # all of its takeover
            pair.announcers.clear()
            pair.network.heal()
            pair.wait_until(lambda: pair.holds("lb1") and pair.announcers[-1:] == ["lb1"])

            pair.network.partition("lb1", ["router"])
            pair.wait_until(lambda: pair.holds("lb2") and is_told("lb1", "its gateway 10.77.0.1 on e0 does not answer"))

            pair.doubles.clear()
            os.kill(pair.daemons["lb2", "kubevip"].children()[0], signal.SIGKILL)
            pair.wait_until(
                lambda: pair.holds("lb1") and "done function=kubevip_election_vrrp" in pair.log("lb2", "kubevip")
            )
            assert pair.doubles == set()

    call(body)
