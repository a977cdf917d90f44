from __future__ import annotations

import argparse
from ipaddress import ip_address
from pathlib import Path

import pytest
import yaml

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_cluster._setup.template import write_configuration
from kubevip_lab import plugin
from kubevip_lab._network.lab import plan
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.many import FAULT_DESCRIPTIONS
from kubevip_lab._rounds.round import HOLD_SECONDS
from kubevip_lab._subjects.kubevip import native_file, original_file
from kubevip_lab._subjects.peers import PEERS


@pytest.fixture
def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(exit_on_error=False)
    plugin.configure(parser)
    return parser


def test_every_fault_is_an_option() -> None:
    assert set(plugin.FAULT_NAMES) == set(FAULTS)
    assert set(plugin.MANY_FAULTS) == set(FAULT_DESCRIPTIONS)


def test_every_peer_is_an_option() -> None:
    assert set(plugin.PEER_NAMES) == set(PEERS)
    assert all(peer.cannot <= set(FAULTS) for peer in PEERS.values())


def test_failover_has_defaults(parser: argparse.ArgumentParser) -> None:
    args = parser.parse_args(["failover", "--fault", "kill"])

    assert (args.rounds, args.nodes, args.interval, args.keep_open, args.json) == (10, 3, 0.001, 0, False)
    assert (args.fault, args.against, args.timing) == (["kill"], None, "quick")
    assert args.hold == HOLD_SECONDS


def test_faults_keep_the_order_of_the_command_line(parser: argparse.ArgumentParser) -> None:
    args = parser.parse_args(["failover", "--fault", "move", "--fault", "cut", "--against", "keepalived"])

    assert (args.fault, args.against) == (["move", "cut"], "keepalived")


@pytest.mark.parametrize("command", ["idle", "load"])
def test_idle_and_load_last_a_minute_by_default(parser: argparse.ArgumentParser, command: str) -> None:
    args = parser.parse_args([command])

    assert (args.seconds, args.nodes, args.timing, args.json) == (60, 3, "quick", False)


def test_services_are_refused_without_a_kubernetes_api(parser: argparse.ArgumentParser) -> None:
    args = parser.parse_args(["idle", "--services", "3"])

    with pytest.raises(KubevipError, match="add --election k8s"):
        plugin.run(args, Client(Path("/nonexistent")))


@pytest.mark.parametrize("name", ["quick", "default"])
def test_quick_timing_has_two_names(parser: argparse.ArgumentParser, name: str) -> None:
    assert parser.parse_args(["idle", "--timing", name]).timing == "quick"


@pytest.mark.parametrize(("text", "seconds"), [("10ms", 0.01), ("1ms", 0.001), ("2s", 2.0), ("0.5s", 0.5)])
def test_times_have_units(parser: argparse.ArgumentParser, text: str, seconds: float) -> None:
    assert parser.parse_args(["failover", "--fault", "cut", "--interval", text]).interval == seconds


@pytest.mark.parametrize(
    "arguments",
    [
        ["failover"],
        ["failover", "--fault", "rain"],
        ["failover", "--fault", "kill", "--rounds", "0"],
        ["failover", "--fault", "kill", "--interval", "10"],
        ["failover", "--fault", "kill", "--interval", "0.1ms"],
        ["failover", "--fault", "kill", "--nodes", "10"],
        ["failover", "--fault", "kill", "--timing", "now"],
        ["failover", "--fault", "kill", "--against", "luck"],
        ["demo", "--rounds", "3"],
        ["chaos", "--nodes", "2"],
        ["chaos", "--format", "original"],
        [],
    ],
)
def test_parser_refuses_unusable_arguments(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    with pytest.raises((SystemExit, argparse.ArgumentError)):
        parser.parse_args(arguments)


def test_original_file_names_peers_and_backends() -> None:
    assert yaml.safe_load(original_file(plan(3, 2), "n2")) == {
        "localPeer": {"id": "n2", "address": "10.77.0.12", "port": 10000},
        "remotePeers": [
            {"id": "n1", "address": "10.77.0.11", "port": 10000},
            {"id": "n3", "address": "10.77.0.13", "port": 10000},
        ],
        "vip": "10.77.0.100",
        "gratuitousARP": True,
        "singleNode": False,
        "startAsLeader": False,
        "interface": "e0",
        "timing": "default",
        "loadBalancers": [
            {
                "name": "Lab HTTP service",
                "type": "tcp",
                "port": 80,
                "bindToVip": True,
                "backends": [{"port": 8080, "address": "10.77.0.21"}, {"port": 8080, "address": "10.77.0.22"}],
            }
        ],
    }


def test_file_of_a_node_names_its_keys() -> None:
    assert yaml.safe_load(original_file(plan(3), "n2", Path("/run/keys/n2")))["pki"] == "/run/keys/n2"
    native = yaml.safe_load(native_file(plan(3), pki=Path("/run/keys/n2")))
    assert native["elections"]["raft"]["pki"] == "/run/keys/n2"


def test_original_file_of_a_lone_node_is_single_node() -> None:
    document = yaml.safe_load(original_file(plan(1), "n1"))

    assert (document["singleNode"], document["remotePeers"], document["startAsLeader"]) == (True, [], True)


@pytest.mark.parametrize(("nodes", "election"), [(3, "raft"), (1, "single")])
def test_native_file_has_raft_when_there_are_several_nodes(nodes: int, election: str) -> None:
    document = yaml.safe_load(native_file(plan(nodes)))

    assert document["groups"] == {"web": {"election": election}}
    assert ("elections" in document) == (nodes > 1)


def test_native_file_elects_by_vrrp_when_the_plan_says_so() -> None:
    pair = plan(2)
    pair.uses_vrrp = True
    file = yaml.safe_load(native_file(pair))
    assert [member["name"] for member in file["elections"]["vrrp"]["members"]] == ["n1", "n2"]
    assert file["groups"] == {"web": {"election": "vrrp"}}


@pytest.mark.parametrize("timing", ["steady", "relaxed", "quick"])
def test_vrrp_has_the_timing_that_init_writes(timing: str) -> None:
    pair = plan(2)
    pair.uses_vrrp = True
    own = yaml.safe_load(native_file(pair, timing))["elections"]["vrrp"]
    del own["interface"], own["members"]
    written = write_configuration(ip_address("192.0.2.77"), is_pair=True, timing=timing)
    assert own == yaml.safe_load(written)["elections"]["vrrp"]


def test_native_file_has_the_timing() -> None:
    assert yaml.safe_load(native_file(plan(3), "fast"))["elections"]["raft"]["timing"] == "fast"


def test_plan_gives_each_host_its_own_address() -> None:
    most = plan(9, 9)
    addresses = [
        *most.nodes.values(),
        *most.backends.values(),
        most.vip,
        ip_address("10.77.0.2"),
        ip_address("10.77.0.3"),
    ]

    assert len(set(addresses)) == len(addresses)
