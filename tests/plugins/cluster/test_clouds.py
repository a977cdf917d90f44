"""`init FILE`, `join` and `apply` with a cloud's announcer. The test supplies the cloud's findings and the route."""

import socket
from ipaddress import ip_address

import pytest
import yaml
from attrs import evolve
from tests.plugins.cluster.loopback import SITE, VIP
from tests.plugins.cluster.new_machine import MEMBER, make_status

from kubevip import Finding
from kubevip_announce_cloud import _examination
from kubevip_cluster._commands import join, token
from kubevip_cluster._setup import checks, network
from kubevip_cluster._versions.store import Store
from kubevip_netfilter.devices import Route

OWN = "198.51.100.1"
PLAIN = f"apiVersion: kubevip/v1\nvirtualIPs:\n- {{name: web, address: {VIP}}}\n"
BGP = "announcers: {bgp: {asn: 65001, routerId: 192.0.2.70, peers: [{name: rack, address: 127.0.0.9, asn: 65000}]}}\n"


def with_announcer(token_file):
    section = f"announcers:\n  cloud: {{type: hetzner, tokenFile: {token_file}, endpoint: 'http://127.0.0.1:1'}}\n"
    return PLAIN.replace("}", ", announce: [address, cloud]}") + section


@pytest.fixture
def lan(site, monkeypatch):
    for module in (checks, token):
        monkeypatch.setattr(module, "find_outward_route", lambda _: Route(ip_address(OWN).packed, False, True))
    return site


@pytest.fixture
def cloud(lan, tmp_path, monkeypatch):
    """Machines with a /32, in a network that answers every ARP request."""

    async def examine(*_):
        return lan.findings

    monkeypatch.setattr(_examination, "examine_driver", examine)
    lan.findings = []
    lan.subnets = {"eth0": f"{OWN}/32"}
    lan.owner = "12:34:56:78:9a:bc"
    lan.address = tmp_path / "cloud.yaml"
    lan.address.write_text(with_announcer(tmp_path / "token"))
    lan.write("token", "dummy")
    return lan


@pytest.mark.parametrize("path", ["token", "n1/etc/token"])
def test_machine_joins_at_a_member_and_gets_the_token(cloud, tmp_path, path):
    cloud.write(path, "dummy")
    cloud.address.write_text(with_announcer(tmp_path / path))
    cloud.start_n1()
    assert f"kubevip join {OWN} " in cloud.output
    assert cloud.join() == 0
    settings = yaml.safe_load(cloud.read("n2")["etc/config.yaml"])
    copy = tmp_path / settings["announcers"]["cloud"]["tokenFile"]
    assert copy.is_relative_to(tmp_path / "n2/etc")
    assert (copy.read_text(), copy.stat().st_mode & 0o777) == ("dummy", 0o600)
    assert settings["elections"]["raft"]["join"] == VIP
    restored = Store(tmp_path / "n2/etc/config.yaml", tmp_path / "empty")
    assert list(restored.load_current().files.values()) == [b"dummy"]


@pytest.mark.parametrize(
    "edit",
    [
        lambda text: "",
        lambda text: "apiVersion: kubevip/v1",
        lambda text: "apiVersion: kubevip/v1\nvirtualIPs: []",
        lambda text: text.partition("\n")[2],
        lambda text: text + "[",
        lambda text: text + "elections: {single: {}}",
        lambda text: text + "observers: {cluster: {}}",
        lambda text: text.replace("tokenFile", "tokenFil"),
        lambda text: text.replace("/token", "/missing"),
        lambda text: text.replace(VIP, OWN),
        lambda text: text.replace("announce:", "interface: enp7s0, announce:"),
        lambda text: PLAIN,
    ],
)
def test_init_writes_nothing_for_a_bad_file(cloud, edit):
    cloud.address.write_text(edit(cloud.address.read_text()))
    assert cloud.init() != 0
    assert cloud.read("n1") == {}
    assert "config.yaml" not in cloud.output


def test_init_writes_nothing_without_a_route(cloud, monkeypatch):
    monkeypatch.setattr(checks, "find_outward_route", lambda _: None)
    assert (cloud.init(), cloud.read("n1")) == (1, {})


def test_repeated_init_needs_no_original_token(cloud, tmp_path):
    assert cloud.init() == 0
    before = cloud.read("n1")
    (tmp_path / "token").unlink()
    assert (cloud.init(), cloud.read("n1")) == (0, before)


def test_clouds_refusal_stops_init_but_not_join(cloud):
    cloud.findings = [Finding(fact="unauthorized", consequence="no failover")]
    assert (cloud.init(), cloud.read("n1")) == (1, {})
    cloud.start_n1("--no-start")
    assert (cloud.join(), "unauthorized" in cloud.output) == (0, True)


def test_pair_in_a_cloud_needs_peers(cloud):
    assert cloud.init("--pair") == 1
    cloud.address.write_text(cloud.address.read_text() + f"elections: {{vrrp: {{id: 1, peers: [{OWN}, 10.0.0.2]}}}}")
    assert cloud.init("--pair") == 0, cloud.output


@pytest.mark.process
def test_init_runs_a_script_beside_the_configuration(lan, tmp_path):
    script = tmp_path / "n1/etc/is-here"
    lan.write(script, "#!/bin/sh\nexit 10\n")
    script.chmod(0o700)
    section = f"announcers: {{hoster: {{isHere: [{script}], moveHere: [{script}]}}}}"
    lan.write("cloud.yaml", PLAIN.replace("}", ", announce: [address, hoster]}") + section)
    assert lan.init(address=tmp_path / "cloud.yaml") == 0, lan.output


def test_plain_init_names_the_guide_without_a_subnet(cloud):
    assert (cloud.init(address=VIP), network.GUIDE in cloud.output) == (1, True)


@pytest.mark.parametrize(("vendor", "warns"), [("Amazon EC2", True), ("QEMU", False)])
def test_plain_init_warns_only_on_a_clouds_machine(lan, vendor, warns):
    lan.write("sys_vendor", f"{vendor}\n")
    assert (lan.init(), network.GUIDE in lan.output) == (0, warns)


def test_plain_join_warns_if_arp_finds_no_holder(lan):
    lan.start_n1()
    assert (lan.join("--dry-run"), network.GUIDE in lan.output) == (0, True)
    lan.owner = "02:00:00:00:00:01"
    assert (lan.join(), network.GUIDE in lan.output) == (0, False)


def test_file_on_a_lan_is_joined_at_its_virtual_ip(lan, tmp_path):
    lan.write("site.yaml", PLAIN)
    assert lan.init(address=tmp_path / "missing.yaml") == 2
    assert (lan.init(address=tmp_path / "site.yaml"), f"kubevip join {VIP} " in lan.output) == (0, True)


def test_init_names_the_file_that_wants_a_taken_port(lan, tmp_path):
    with socket.create_server((MEMBER, 0)) as taken:
        balancer = f"{{name: site, type: tcp, port: {taken.getsockname()[1]}, bindTo: all, backends: ['b:80']}}"
        lan.write("site.yaml", f"{PLAIN}loadBalancers: [{balancer}]")
        assert (lan.init(address=tmp_path / "site.yaml"), "site.yaml" in lan.output) == (1, True)


def test_apply_warns_when_it_drops_the_announcer(machines, tmp_path, capsys):
    (tmp_path / "token").write_text("dummy")
    machines[0].apply(with_announcer(tmp_path / "token"))
    machines[1].apply(SITE)
    assert list(machines[2].store.load_current().files.values()) == [b"dummy"]
    assert "(announce)" not in capsys.readouterr().out
    machines[0].apply(PLAIN)
    assert "(announce)" in capsys.readouterr().out
    assert machines[2].store.load_current().files == {}


def test_apply_leaves_members_their_own_credentials(machines, tmp_path):
    (tmp_path / "token").write_text("dummy")
    for machine in machines:
        current = machine.store.load_current()
        text = current.text.partition("virtualIPs")[0] + with_announcer(tmp_path / "token").partition("\n")[2]
        machine.store.install(evolve(current, text=text))
    machines[0].apply(SITE)
    assert (machines[1].version, machines[1].store.load_current().files) == (2, {})


def test_apply_moves_an_address_from_bgp_to_arp(machines):
    machines[0].apply(PLAIN.replace("}", ", announce: [address, bgp]}") + BGP)
    machines[0].apply(PLAIN)
    assert machines[1].version == 3


def test_repeated_init_permits_no_second_bootstrap(cloud):
    assert (cloud.init(), cloud.read("n1")["etc/role"]) == (0, b"new\n")
    cloud.write("n1/etc/role", "member\n")
    assert (cloud.init(), cloud.read("n1")["etc/role"]) == (0, b"member\n")


def test_repeated_join_tells_the_daemon_where_to_ask(cloud):
    cloud.start_n1()
    assert cloud.join() == 0
    cloud.write("n2/etc/pki/addresses", "127.0.0.7\n")
    assert cloud.join() == 0
    assert cloud.read("n2")["etc/pki/addresses"].decode().split() == [MEMBER, "127.0.0.7"]


@pytest.mark.parametrize(("reason", "code"), [("", 0), ("no credentials", 1)])
def test_init_waits_for_the_daemons_own_move(cloud, reason, code):
    def read_status(seconds):
        status = make_status()
        if seconds > 5:
            status["vips"][0] |= {"is_held": True, "health": {"reason": reason}}
        return status

    assert cloud.init() == 0
    cloud.status = read_status
    assert (cloud.init(), reason in cloud.output) == (code, True)


def test_join_needs_the_subnet_beside_bgp_too(lan, tmp_path):
    lan.address = tmp_path / "site.yaml"
    lan.write("site.yaml", PLAIN + "- {name: far, address: 203.0.113.5, announce: [address, bgp]}\n" + BGP)
    lan.start_n1()
    lan.subnets = {"eth0": f"{OWN}/24"}
    assert (lan.join(), lan.read("n2")) == (1, {})


def test_unanswered_join_names_the_subnets(lan, monkeypatch):
    monkeypatch.setattr(join, "RETRY_SECONDS", 0)
    lan.start_n1()
    lan.stack.close()
    lan.subnets = {"eth0": f"{OWN}/24"}
    assert (lan.join(), "198.51.100.0/24" in lan.output) == (1, True)


def test_commands_print_the_warnings_about_addresses(cloud):
    unassigned = "- {name: db, address: 10.0.0.100, announce: [cloud]}\n- {interface: enp7s0, "
    cloud.address.write_text(cloud.address.read_text().replace("- {", unassigned))
    cloud.subnets["enp7s0"] = "10.0.0.2/32"
    cloud.start_n1()
    assert "virtualIPs[0].announce" in cloud.output
    del cloud.subnets["enp7s0"]
    assert (cloud.join(), "enp7s0" in cloud.output) == (0, True)
