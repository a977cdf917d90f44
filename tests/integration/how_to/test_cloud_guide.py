"""The guide to clouds, from `kubevip init` to a failover. Only the API's endpoint is added to the guide's files.

The test's own namespace is the cloud's router, which the fake APIs steer, and also the client.
"""

import re
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.integration.backends import serve
from tests.integration.how_to.machines import open_machines
from tests.integration.membership.clusters import list_written, refuse, restore_all, start, wait_for_three_voters
from tests.support.manual import blocks, text_of
from tests.support.networks.isolated import TOKEN, isolated, run, served
from tests.support.servers import aws
from tests.support.servers.hetzner import FakeHetzner
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

GUIDE = "docs/how-to/serve/cloud.md"
NODES = {"n1": 1, "n2": 2, "n3": 3}
ROUTER = "10.77.0.1"
PUBLIC = "203.0.113.5"
ALIAS = "10.0.0.100"
ROUTED = "192.168.100.5"
TOKEN_FILE = "/etc/kubevip/hetzner-token"


class Cloud:
    """Three machines, each with a web server that answers with its name. `text` is the guide's file."""

    def __init__(self, machines, stack):
        self.machines = machines
        self.stack = stack
        self.hosts = {name: machines.network.hosts[name] for name in NODES}
        self.init = blocks(GUIDE, "console")[0].removeprefix("$ ").strip()
        run(f"ip address add {ROUTER}/16 dev switch")
        for setting, value in {"ip_forward": 1, "conf/all/send_redirects": 0, "conf/switch/send_redirects": 0}.items():
            Path("/proc/sys/net/ipv4", setting).write_text(str(value))
        for name, host in self.hosts.items():
            with host.entered():
                serve("0.0.0.0", 8080, lambda *_, name=name: (200, name))

    def open_hetzner(self):
        """Give each machine a public and a private interface, each with a leased /32."""

        def move(address, number):
            if number is None:
                run(f"ip route replace unreachable {address}")
            else:
                own = f"10.0.0.{number + 1}" if address == ALIAS else self.hosts[f"n{number}"].address
                run(f"ip route replace {address} via {own}")

        self.api = FakeHetzner(on_move=move)
        self.api.add_floating_ip(PUBLIC)
        for name, number in NODES.items():
            public = self.hosts[name].address
            private = f"10.0.0.{number + 1}"
            mac = f"86:00:00:00:00:0{number}"
            self.api.add_server(number, public=str(public), mac=mac)
            namespace = self.machines.directory / name / "net"
            run(f"ip link add private-{name} up type veth peer name enp7s0 address {mac} netns {namespace}")
            lines = f"""link set enp7s0 up
                address flush dev e0
                address add {public}/32 dev e0 valid_lft 86400 preferred_lft 86400
                address add {private}/32 dev enp7s0 valid_lft 86400 preferred_lft 86400
                route add default via {ROUTER} dev e0 onlink
                route add 10.0.0.0/16 via 10.0.0.1 dev enp7s0 onlink"""
            with self.hosts[name].entered():
                run("ip -batch -", lines)
            run(f"ip address add 10.0.0.1 peer {private} dev private-{name}")
        self._serve_api("hetzner")
        self.save_token("n1", TOKEN)

    def open_aws(self):
        def move(address, interface, anchor):
            run(f"ip route replace {address} via {interfaces[interface].address}")
            if anchor:
                rules = f"""table ip cloud; delete table ip cloud; table ip cloud {{
                    chain o {{ type filter hook postrouting priority 500; ip daddr {address} ip daddr set {anchor}; }}
                    chain i {{ type filter hook prerouting priority -500; ip saddr {anchor} ip saddr set {address}; }}
                }}"""
                run("nft -f -", rules)

        self.api = aws.Moto(move)
        self.api.connect(self._serve_api("aws"))
        interfaces = {}
        for name, host in self.hosts.items():
            self.machines.check(name, f"ip route add default via {ROUTER}")
            interfaces[self.api.add_interface(str(host.address), host.mac, f"10.77.1.{NODES[name]}")] = host
        self.api.add_table(list(interfaces)[-1], ROUTED)
        self.api.add_elastic_ip(PUBLIC)

    def _serve_api(self, announcer):
        url = self.stack.enter_context(served(self.api.answer, ROUTER))
        section = f"  {announcer}: {{"
        text = next(block for block in blocks(GUIDE, "yaml") if section in block)
        self.text = text.replace(section, f'{section}endpoint: "{url}", ')
        return url

    def save_token(self, name, token):
        self.machines.check(name, f"umask 077; echo {token} > {TOKEN_FILE}")

    def write_file(self):
        (self.machines.directory / "n1/cloud.yaml").write_text(self.text)

    def start_cluster(self, *others):
        """Run `init` on n1, and the command that it prints on the others. Return the address in that command."""
        self.write_file()
        join = start(self.machines, "n1", self.init).splitlines()[-1]
        for name in others:
            start(self.machines, name, join)
        for name in ("n1", *others):
            self.wait_until_well(name)
        return join.split()[2]

    def wait_until_well(self, name):
        def check():
            return self.machines.run(name, "kubevip status --check")

        wait_until(lambda: check().returncode, 0, seconds=60, explain=lambda: check().stdout)

    def wait_for_answer(self, address, but=""):
        """Return the machine that answers a client."""

        def ask():
            command = ["curl", "-s", "-m", "1", f"http://{address}:8080/"]
            name = subprocess.run(command, capture_output=True, text=True, check=False).stdout
            return name != but and name

        return wait_until(ask, seconds=60)

    def fail_over(self, *addresses):
        """Switch the first address's holder off, and return it when others serve all addresses."""
        holder = self.wait_for_answer(addresses[0])
        self.machines.power_off(holder)
        for address in addresses:
            assert self.wait_for_answer(address, but=holder) in NODES
        return holder


@contextmanager
def open_cloud():
    with open_machines() as machines, ExitStack() as stack:
        yield Cloud(machines, stack)


@isolated
def test_hetzner_section_leads_to_a_failover():
    with open_cloud() as cloud:
        cloud.open_hetzner()
        assert cloud.start_cluster("n2", "n3") == "10.0.0.2"
        assert cloud.machines.check("n1", "cat /etc/kubevip/role") == "member\n"
        cloud.fail_over(PUBLIC, ALIAS)


@pytest.mark.long
@pytest.mark.parametrize("address", [ROUTED, PUBLIC], ids=["route", "elastic"])
@isolated
def test_aws_section_leads_to_a_failover(address, monkeypatch):
    monkeypatch.setattr(aws, "REGION", "eu-central-1")
    with open_cloud() as cloud:
        cloud.open_aws()
        cloud.text = cloud.text.replace(ROUTED, address)
        assert cloud.start_cluster("n2", "n3") == str(cloud.hosts["n1"].address)
        cloud.fail_over(address)


@pytest.mark.long
@isolated
def test_pair_with_peers_fails_over():
    with open_cloud() as cloud:
        cloud.open_hetzner()
        cloud.text = cloud.text.replace("announce:", "group: main, announce:")
        cloud.text += re.search(r"`(elections: .*?)`", text_of(GUIDE))[1]
        cloud.init += " --pair"
        cloud.start_cluster("n2")
        assert len(cloud.machines.list_holders(PUBLIC)) == 1
        cloud.fail_over(PUBLIC, ALIAS)


@pytest.mark.long
@isolated
def test_cluster_outlives_its_token_and_its_first_machine():
    with open_cloud() as cloud:
        machines = cloud.machines
        cloud.open_hetzner()
        cloud.text = re.sub(r".*name: db.*\n", "", cloud.text)
        cloud.write_file()
        cloud.save_token("n1", "wrong")
        before = list_written(machines, "n1")
        refuse(machines, "n1", cloud.init)
        assert list_written(machines, "n1") == before
        cloud.save_token("n1", TOKEN)
        assert cloud.start_cluster("n2", "n3") == str(cloud.hosts["n1"].address)

        cloud.api.tokens["rotated"] = "write"
        cloud.save_token("n2", "rotated")
        machines.check("n2", "kubevip apply")
        del cloud.api.tokens[TOKEN]
        assert cloud.fail_over(PUBLIC) == "n1"

        machines.reinstall("n1")
        own = cloud.hosts["n1"].address
        machines.check("n1", f"ip address flush dev e0; ip address add {own}/32 dev e0")
        machines.check("n1", f"ip route replace default via {ROUTER} dev e0 onlink")
        token = machines.check("n2", "kubevip token").strip()
        start(machines, "n1", f"kubevip join {cloud.hosts['n2'].address} --token {token}")
        cloud.wait_until_well("n1")
        machines.check("n1", "kubevip move web n1")
        wait_until(lambda: cloud.wait_for_answer(PUBLIC), "n1")

        machines.check("n1", f"kubevip leave; test ! -e {TOKEN_FILE}")
        cloud.wait_for_answer(PUBLIC, but="n1")


@pytest.mark.long
@isolated
def test_backups_restore_machines_that_cannot_reach_the_virtual_ip():
    with open_cloud() as cloud:
        machines = cloud.machines
        cloud.text = "apiVersion: kubevip/v1\nannouncers: {probe: {port: 8081}}\nvirtualIPs:\n"
        cloud.text += "- {name: web, address: 10.77.0.200, announce: [probe]}\n"
        cloud.start_cluster("n2", "n3")
        wait_until((machines.directory / "n1/etc/kubevip/pki/addresses").exists)
        restore_all(machines, ["n1"])
        wait_for_three_voters(machines)

        restore_all(machines, NODES)
        wait_until(lambda: "`kubevip init --restore`" in machines.run("n1", "kubevip status").stdout)
        join = machines.check("n2", "kubevip init --restore").splitlines()[-1]
        for name in "n1", "n3":
            machines.check(name, join)
        wait_for_three_voters(machines)
