"""`kubevip apply` and the ports of other programs. The three members share this machine's sockets."""

import os
import socket
from ipaddress import ip_address

import pytest
from tests.plugins.cluster.loopback import VIP

from kubevip.errors import ConfigError
from kubevip.status import ListenerRow, Status
from kubevip.testing import free_port
from kubevip_cluster._commands.sessions import IncompleteError, UnchangedError
from kubevip_cluster._versions.effects import TakenPort, find_blocked
from kubevip_daemon._config.loading import load
from kubevip_dataplane import ports
from kubevip_dataplane._control.port_owner import Process

NGINX = Process(pid="42", name="nginx")


def write_file(*balancers):
    lines = (f"- {{backends: ['b:80'], type: tcp, {it}}}\n" for it in balancers)
    return f"apiVersion: kubevip/v1\nloadBalancers:\n{''.join(lines)}"


def site(port, more="bindTo: [web]", name="site"):
    return f"name: {name}, port: {port}, {more}"


def start(machines, *balancers):
    """Apply version 2, whose load balancer "site" works."""
    machines[0].apply(write_file(*balancers))
    machines[0].shown[2] = {"listeners": [{"name": "site", "on": f"{VIP}:1", "is_listening": True}]}
    for machine in machines:
        machine.running = load(machine.options, machine.cluster.registry).file


@pytest.fixture
def own():
    """A port on which this process listens, as the daemon does for its metrics."""
    with socket.create_server(("0.0.0.0", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def taken(own, monkeypatch):
    """A port on which another program seems to listen."""
    monkeypatch.setattr(ports, "find_processes", lambda inodes: dict.fromkeys(inodes, NGINX))
    return own


@pytest.mark.parametrize("bind_to", ["bindTo: [web]", "bindTo: [127.0.0.1]", "bindTo: all"])
def test_only_force_moves_a_listener_to_a_taken_port(machines, taken, bind_to):
    start(machines, site(free_port(), bind_to))
    with pytest.raises(UnchangedError):
        machines[0].apply(write_file(site(taken, bind_to)))
    machines[0].apply(write_file(site(taken, bind_to)), "--force")
    assert machines[2].version == 3


def test_refusal_names_the_program_or_a_command(machines, taken, monkeypatch, transcript):
    start(machines, site(free_port()))
    monkeypatch.setattr(ports, "find_processes", lambda _: {})  # as under the systemd unit
    with pytest.raises(UnchangedError) as raised:
        machines[0].apply(write_file(site(taken)))
    transcript(str(raised.value).replace(str(taken), "80"))


def test_change_of_proxy_needs_the_port_too(machines, taken):
    start(machines, site(taken, "bindTo: [web], proxy: nft"))
    with pytest.raises(UnchangedError):
        machines[0].apply(write_file(site(taken)))


def test_kernel_proxy_needs_no_port(machines, taken, capsys):
    start(machines, site(free_port()))
    machines[0].apply(write_file(site(taken, "bindTo: [web], proxy: nft")))
    assert str(taken) not in capsys.readouterr().out


def test_load_balancers_may_swap_their_ports(machines, capsys):
    first, second = free_port(), free_port()
    start(machines, site(first, "bindTo: all"), site(second, "bindTo: all", "other"))
    with socket.create_server(("0.0.0.0", first)), socket.create_server(("0.0.0.0", second)):
        machines[0].apply(write_file(site(second), site(first, "bindTo: all", "other")))
    assert "taken" not in capsys.readouterr().out


@pytest.mark.parametrize("listen", ["0.0.0.0", "127.0.0.1"])
def test_load_balancer_may_get_the_port_of_the_metrics(machines, own, capsys, listen):
    start(machines, site(free_port(), "bindTo: all"))
    moved = write_file(site(own, "bindTo: all")) + "observers: {metrics: {listen: '%s:%d'}}\n"
    with pytest.raises(ConfigError, match="metrics"):
        machines[0].apply(moved % (listen, own))
    machines[0].apply(moved % (listen, free_port()))
    assert "taken" not in capsys.readouterr().out


def test_own_socket_hides_no_other_on_its_port(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as first:
        port = first.getsockname()[1]
        with socket.create_server(("127.0.0.2", port)) as second:
            inodes = [os.fstat(it.fileno()).st_ino for it in (first, second)]
            for ordered in (inodes, inodes[::-1]):
                owners = dict(zip(ordered, (Process(pid="self", name="python"), NGINX), strict=True))
                monkeypatch.setattr(ports, "find_processes", lambda _, owners=owners: owners)
                assert list(ports.find_programs([ports.Endpoint(None, port)], []).values()) == ["nginx"]


def test_port_that_another_balancer_waits_for_is_taken(machines, taken):
    start(machines, site(free_port()), site(taken, "bindTo: all", "next"))
    for machine in machines:
        shown = machine.shown.setdefault(2, {"listeners": []})
        shown["listeners"].append({"name": "next", "on": f"*:{taken}", "problem": "its port is in use"})
    with pytest.raises(UnchangedError):
        machines[0].apply(write_file(site(taken)))


def test_own_socket_is_free_although_another_address_waits(machines, taken, capsys):
    start(machines, site(taken, "bindTo: all"))
    rows = [{"on": f"*:{taken}", "is_listening": True}, {"on": f"{VIP}:{taken}", "problem": "its port is in use"}]
    for machine in machines:
        machine.shown[2] = {"listeners": [{"name": "site", **row} for row in rows]}
    capsys.readouterr()
    machines[0].apply(write_file(site(taken, "bindTo: all, drain: 5s")))
    assert str(taken) not in capsys.readouterr().out


def test_new_load_balancer_gets_one_warning(machines, taken, capsys):
    start(machines, site(free_port()))
    failed = {"name": "new", "on": f"{VIP}:{taken}", "problem": f"port {taken} is in use"}
    for machine in machines:
        machine.shown[3] = {"listeners": [failed], "groups": [{"name": "web", "problem": failed["problem"]}]}
    with pytest.raises(IncompleteError):
        machines[0].apply(write_file(site(taken, name="new")))
    assert [line.split()[:3] for line in capsys.readouterr().out.splitlines() if str(taken) in line] == [
        ["n1,", "n2,", "n3:"]
    ]


TAKEN = TakenPort("site", VIP, 80)


@pytest.mark.parametrize(
    ("other", "is_blocked"),
    [
        ({"taken_ports": [TAKEN._replace(program="nginx")._asdict()]}, True),
        ({"taken_ports": [], "cannot_hold": [VIP]}, True),  # a witness
        ({"taken_ports": []}, False),
        ({"taken_ports": [TAKEN._replace(is_added=True)._asdict()]}, False),
        ({"cannot_hold": []}, False),  # an earlier release
    ],
)
def test_port_has_to_be_taken_on_every_member(other, is_blocked):
    working = {"n1": Status(listeners=(ListenerRow(name="site", is_listening=True),))}
    validations = {"n1": {"taken_ports": [TAKEN._asdict()]}, "n2": other}
    assert find_blocked(working, validations) == ["site"] * is_blocked
    assert find_blocked({"n1": Status(listeners=(ListenerRow(name="site"),))}, validations) == []


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="no IPv6 here")
@pytest.mark.parametrize("has_ipv4", [False, True])
@pytest.mark.usefixtures("taken")
def test_ipv6_socket_takes_the_port_only_with_dual_stack(has_ipv4):
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=has_ipv4) as server:
        endpoint = ports.Endpoint(ip_address(VIP), server.getsockname()[1])
        assert list(ports.find_programs([endpoint], [])) == [endpoint] * has_ipv4


def test_thousand_addresses_read_the_tables_once(taken, monkeypatch):
    reads = []
    read = ports.read_listening_sockets
    monkeypatch.setattr(ports, "read_listening_sockets", lambda: reads.append(1) or read())
    found = ports.find_programs([ports.Endpoint(ip_address("10.0.0.0") + it, taken) for it in range(1000)], [])
    assert (len(found), set(found.values()), reads) == (1000, {"nginx"}, [1])
