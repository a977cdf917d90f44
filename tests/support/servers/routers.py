"""BIRD and FRR as the router of the tests, behind one interface."""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.support.networks.routed import kernel_routes, run
from tests.support.waiting import wait_until

from kubevip_lab._network.daemon import Daemon, send

ROUTER_AS, NODE_AS = 65000, 4200000001
SYSTEM_PATH = f"{os.environ['PATH']}:/usr/sbin"

#: FRR's daemons are never looked for on PATH, where `bgpd` is OpenBGPD's.
FRR_PATH = "/usr/lib/frr:/usr/libexec/frr"


class Neighbor(NamedTuple):
    """A node as the router knows it. `address` "u0" is the unnumbered link; `source` makes it multihop."""

    address: str
    asn: int = NODE_AS
    password: str = ""
    bfd: bool = False
    source: str = ""
    connects: bool = False
    ttl_security: bool = False


class Attributes(NamedTuple):
    med: int | None
    communities: set[str]
    local_preference: int


class Router:
    path = SYSTEM_PATH

    def __init__(self, host, folder, neighbors):
        self.host, self.folder, self.neighbors, self.daemons = host, folder, neighbors, []

    def run_daemon(self, program, *arguments):
        arguments = [shutil.which(program, path=self.path), *map(str, arguments)]
        self.daemons.append(Daemon(host=self.host, arguments=arguments, log=self.folder / "log"))
        self.daemons[-1].start()

    def stop(self):
        for daemon in reversed(self.daemons):
            send(daemon.tree(), signal.SIGTERM)
            daemon.wait(10)
        self.daemons = []

    def routes(self):
        return kernel_routes(self.host)

    def next_hops(self, destination):
        return self.routes().get(destination, set())

    def connections(self):
        """Return the far end of each BGP connection: a peering that was reset has another port."""
        lines = run(self.host, "ss", "-Htn", "state", "established", "( sport = :179 or dport = :179 )").splitlines()
        return {" ".join(line.split()[2:4]) for line in lines}


class Bird(Router):
    @staticmethod
    def why_missing():
        return "" if shutil.which("bird", path=SYSTEM_PATH) else "there is no bird (Debian: bird2)"

    def start(self, static_routes=()):
        text = f"""router id 10.255.0.1; log stderr all;
            protocol device {{}}
            protocol static {{ ipv4; route 10.254.0.1/32 via 10.0.1.2; }}
            protocol direct {{ ipv4; ipv6; }}
            protocol static table4 {{ ipv4; {"".join(f"route {it} blackhole;" for it in static_routes)} }}
            protocol bfd {{ interface "*" {{ interval 100 ms; }}; multihop {{ interval 100 ms; }}; }}
        """
        for family in ("ipv4", "ipv6"):
            text += f"protocol kernel {{ merge paths; {family} {{ export where source = RTS_BGP; }}; }}\n"
        for number, it in enumerate(self.neighbors):
            is_unnumbered = it.address == "u0"
            channel = f'import all; export where proto = "table4"; {"" if it.source else "gateway direct;"}'
            text += f"""protocol bgp p{number} {{
                local {it.source} as {ROUTER_AS}; {"multihop 3;" if it.source else "direct;"}
                neighbor {"range fe80::/64" if is_unnumbered else it.address} as {it.asn};
                {'interface "u0";' * is_unnumbered} {f'password "{it.password}";' * bool(it.password)}
                passive {"off" if it.connects else "on"}; bfd {"on" if it.bfd else "off"};
                ttl security {"on" if it.ttl_security else "off"};
                connect delay time 1; connect retry time 2; error wait time 1, 1;
                ipv4 {{ {channel} {"extended next hop;" * is_unnumbered} }}; ipv6 {{ {channel} }};
            }}\n"""
        self.start_with(text)

    def start_with(self, text):
        (self.folder / "bird.conf").write_text(text)
        self.run_daemon("bird", "-f", "-c", self.folder / "bird.conf", "-s", self.folder / "bird.ctl")
        wait_until((self.folder / "bird.ctl").exists, explain=(self.folder / "log").read_text)

    def ask(self, query):
        command = [shutil.which("birdc", path=SYSTEM_PATH), "-s", self.folder / "bird.ctl", query]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def paths(self, prefix):
        """Return the attributes of each path to a prefix, by next hop."""
        found = {}
        for text in self.ask(f"show route {prefix} all").split("Type: BGP")[1:]:
            said = dict(re.findall(r"BGP\.(\w+): (.*)", text))
            listed = re.findall(r"\((.*?)\)", said.get("community", "") + said.get("large_community", ""))
            communities = {re.sub(", ?", ":", it) for it in listed}
            med = int(said["med"]) if "med" in said else None
            found[said["next_hop"].split()[-1]] = Attributes(med, communities, int(said["local_pref"]))
        return found

    def ask_for_routes(self):
        self.ask("reload in all")

    def count_updates(self):
        return sum(map(int, re.findall(r"Import updates: +(\d+)", self.ask('show protocols all "p*"'))))

    def describe_neighbors(self):
        return self.ask("show protocols all")

    def count_bfd_up(self):
        return len(re.findall(r"\sUp\s", self.ask("show bfd sessions")))


class Frr(Router):
    path = FRR_PATH

    @staticmethod
    def why_missing():
        if not all(shutil.which(it, path=FRR_PATH) for it in ("zebra", "bfdd", "bgpd")) or not shutil.which("vtysh"):
            return "there is no FRR (Debian: frr)"
        is_root = Path("/proc/self/uid_map").read_text().split()[2] == "4294967295"
        return "" if is_root else "FRR needs the machine's root, to become its own user"

    def start(self, static_routes=()):
        lines = [f"router bgp {ROUTER_AS}", "bgp router-id 10.255.0.1", "no bgp ebgp-requires-policy"]
        lines += ["no bgp network import-check", "coalesce-time 0"]
        for it in self.neighbors:
            settings = [f"{'interface ' * (it.address == 'u0')}remote-as {it.asn}", "timers connect 1"]
            settings += [f"password {it.password}"] * bool(it.password) + ["bfd profile fast"] * it.bfd
            settings += ["ebgp-multihop 3", f"update-source {it.source}"] * bool(it.source)
            settings += ["passive"] * (not it.connects) + ["ttl-security hops 1"] * it.ttl_security
            lines += [f"neighbor {it.address} {setting}" for setting in settings]
        lines += ["address-family ipv4 unicast", *(f"network {it}" for it in static_routes), "exit-address-family"]
        lines += ["address-family ipv6 unicast", *(f"neighbor {it.address} activate" for it in self.neighbors)]
        self.start_with("\n".join(lines) + "\n")

    def start_with(self, bgpd, zebra=""):
        files = {"zebra": zebra, "bfdd": "bfd\nprofile fast\nreceive-interval 100\ntransmit-interval 100\n"}
        for name, text in {**files, "bgpd": bgpd}.items():
            (self.folder / f"{name}.conf").write_text(text)
            (self.folder / f"{name}.vty").unlink(missing_ok=True)
            places = ["-f", self.folder / f"{name}.conf", "-i", self.folder / f"{name}.pid", "-z", self.folder / "api"]
            places += ["--bfdctl", self.folder / "bfd"] * (name == "bfdd")
            self.run_daemon(name, *places, "--vty_socket", self.folder, "-P", 0, "--log", "stdout")
            wait_until((self.folder / f"{name}.vty").exists, explain=(self.folder / "log").read_text)

    def ask(self, query):
        return json.loads(run(self.host, "vtysh", "--vty_socket", str(self.folder), "-c", f"{query} json"))

    def paths(self, prefix):
        found = {}
        for it in self.ask(f"show bgp {'ipv6' if ':' in prefix else 'ipv4'} unicast {prefix}").get("paths", ()):
            words = " ".join(it.get(key, {}).get("string", "") for key in ("community", "largeCommunity"))
            communities = set(words.replace("graceful-shutdown", "65535:0").replace("no-export", "65535:65281").split())
            found[it["nexthops"][0]["ip"]] = Attributes(it.get("metric"), communities, it.get("locPrf", 100))
        return found

    def ask_for_routes(self):
        run(self.host, "vtysh", "--vty_socket", str(self.folder), "-c", "clear bgp ipv4 unicast 10.0.1.2 soft in")

    def count_updates(self):
        return sum(it["messageStats"]["updatesRecv"] for it in self.ask("show bgp neighbors").values())

    def describe_neighbors(self):
        return str(self.ask("show bgp neighbors"))

    def count_bfd_up(self):
        return sum(it["status"] == "up" for it in self.ask("show bfd peers"))


@contextmanager
def open_router(kind, host, neighbors=(), texts=()):
    """Run a router for these neighbors, or with the files `texts`."""
    if reason := kind.why_missing():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory() as folder:
        if kind is Frr:
            shutil.chown(folder, "frr", "frr")
        router = kind(host, Path(folder), neighbors)
        try:
            router.start_with(*texts) if texts else router.start()
            yield router
        finally:
            router.stop()
