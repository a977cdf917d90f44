"""The cleanup actions that the keeper stores through an upgrade keep their import paths, orders and payloads.

The keeper of the new version imports the function that the old version has named, and calls it with the old version's
payload. A rollback does the same in the other direction. So fix the code if a test here fails, and leave `STORED` as it
is. A new action gets an entry in `STORED`, a test of its effect, and a row in CONTRIBUTING.md.
"""

import ast
import base64
import json
import os
import pkgutil
import re
import shutil
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import pytest
from tests.support.checkout import PARTS, ROOT, list_sources

from kubevip.abc import SupportsHandover
from kubevip_announce_arp._address.assigning import will as address_action
from kubevip_announce_arp._routes import kernel as virtual_route_action
from kubevip_announce_bgp._control import route as route_announcer
from kubevip_announce_bgp._worker.leftovers import Owner
from kubevip_election_raft._wire import goodbye as raft_action
from kubevip_election_vrrp import _candidate as vrrp_candidate
from kubevip_election_vrrp._network import raw as vrrp_action
from kubevip_proxy_nft._kernel import will as nft_action

ADDRESSES = "kubevip_announce_arp._upkeep.will:withdraw"
VIRTUAL_ROUTES = "kubevip_announce_arp._routes.kernel:withdraw"
ROUTES = "kubevip_announce_bgp._worker.leftovers:delete_recorded"
NFT = "kubevip_proxy_nft._kernel.will:withdraw"
RAFT = "kubevip_election_raft._wire.goodbye:say"
VRRP = "kubevip_election_vrrp._network.raw:say_goodbye"

#: The order and a payload of each action, as the releases store them. The keeper identifies an action by its order and
#: its function, so a version with another order would add a second action instead of replacing the first.
STORED = {
    ADDRESSES: (10, b'{"table": "kubevip_fence_default", "addresses": {"192.0.2.7": 1}}'),
    VIRTUAL_ROUTES: (20, b'[["198.51.100.0/24", "192.0.2.2", "lo", "192.0.2.1", 100, 5, "unicast"]]'),
    ROUTES: (20, b"records"),  # a directory, with files such as ROUTE_RECORD
    NFT: (90, b"kubevip_balance_default"),
    RAFT: (110, b'{"own": "127.0.0.2", "secret": "c0ffee", "peers": [["n2", "127.0.0.3", 10000]]}'),
    VRRP: (1000, b'[["lo", "7f000002", "7f000003", "31330000"]]'),  # each group adds its own number to this order
}
ROUTE_RECORD = "198-248-7"  # the table, the protocol and the metric

#: These actions never reach another version, because a node with their election has to restart for an upgrade.
NOT_STORED = {
    "kubevip_election_etcd._will.goodbye:say": "kubevip_election_etcd._driver.election:EtcdElection",
    "kubevip_election_k8s._election.goodbye:say": "kubevip_election_k8s._election.election:LeaseElection",
}

#: Does what a keeper does when the control process dies after an upgrade.
KEEPER = """
import json, logging, sys
from kubevip_keeper._wills import Wills
Wills.described(json.loads(sys.argv[1])).carry_out(logging.getLogger(), 10)
"""


@cache
def find_actions():
    """Return the strings "package.module:function" in the source, and the packages that use `Host.will`."""
    functions = set()
    packages = set()
    for source in (source for part in PARTS for source in list_sources(part)):
        for file in source.rglob("*.py"):
            text = file.read_text()
            functions.update(re.findall(r'"(kubevip\w*(?:\.\w+)+:\w+|\{__name__\}:\w+)"', text))
            if ".will" in text and any(getattr(node, "attr", "") == "will" for node in ast.walk(ast.parse(text))):
                packages.add(file.relative_to(source).parts[0])
    return functions, packages - {"kubevip_daemon", "kubevip_testing"}  # these two provide it


def test_source_has_only_the_listed_actions():
    functions, packages = find_actions()
    assert functions == {*STORED, *NOT_STORED}
    assert packages == {function.partition(".")[0] for function in functions}


@pytest.mark.parametrize("function", [*STORED, *NOT_STORED])
def test_action_is_found_by_its_import_path(function):
    assert callable(pkgutil.resolve_name(function))


def test_contributing_lists_the_stored_actions():
    listed = re.findall(r"^\| `(kubevip[\w.]+:\w+)` \|", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    assert sorted(listed) == sorted(STORED)


@pytest.mark.parametrize("election", NOT_STORED.values())
def test_election_without_a_stored_action_needs_a_restart(election):
    assert not issubclass(pkgutil.resolve_name(election), SupportsHandover)


def test_plugins_keep_the_released_orders():
    assert {function: order for function, (order, _) in STORED.items()} == {
        ADDRESSES: address_action.ORDER,
        VIRTUAL_ROUTES: virtual_route_action.WILL_ORDER,
        ROUTES: route_announcer._CLEANUP_ORDER,
        NFT: nft_action.ORDER,
        RAFT: raft_action.ORDER,
        VRRP: vrrp_candidate._FIRST_CLEANUP_ORDER,
    }


def test_plugins_write_payloads_that_a_release_reads():
    route = virtual_route_action.Route(
        to="198.51.100.0/24", via="192.0.2.2", interface="lo", source="192.0.2.1", table=100, metric=5, type="unicast"
    )
    advertisement = ("lo", socket.inet_aton("127.0.0.2"), socket.inet_aton("127.0.0.3"), b"\x31\x33\0\0")
    assert address_action.make("kubevip_fence_default", {"192.0.2.7": 1}) == STORED[ADDRESSES][1]
    assert virtual_route_action.make_will([route]) == STORED[VIRTUAL_ROUTES][1]
    assert Owner(table=198, protocol=248, metric=7).file_name == ROUTE_RECORD
    assert raft_action.make("127.0.0.2", b"\xc0\xff\xee", [("n2", "127.0.0.3", 10000)]) == STORED[RAFT][1]
    assert vrrp_action.make_will([advertisement]) == STORED[VRRP][1]


class Namespace:
    """A new network namespace. Its one thread starts all programs and makes all sockets."""

    def __init__(self, thread, directory):
        self._thread = thread
        self._directory = directory

    def call(self, function, *arguments, **options):
        return self._thread.submit(function, *arguments, **options).result()

    def run(self, *command):
        return self.call(subprocess.check_output, command, cwd=self._directory, text=True, timeout=30)

    def ip(self, arguments):
        return self.run("ip", *arguments.split())

    def carry_out(self, function):
        order, payload = STORED[function]
        state = {"left": [[order, function, base64.b64encode(payload).decode()]], "is_complete": True}
        self.run(sys.executable, "-c", KEEPER, json.dumps(state))


def enter_new_namespace():
    os.unshare(os.CLONE_NEWNET)


@pytest.fixture
def namespace(tmp_path):
    with ThreadPoolExecutor(1, initializer=enter_new_namespace) as thread:
        made = Namespace(thread, tmp_path)
        made.ip("link set lo up")
        yield made


@pytest.mark.netns
def test_stored_action_removes_the_address(namespace):
    namespace.ip("address add 192.0.2.7/32 dev lo")
    namespace.carry_out(ADDRESSES)
    assert "192.0.2.7" not in namespace.ip("address show")


@pytest.mark.netns
def test_stored_action_removes_the_virtual_route(namespace):
    namespace.ip("address add 192.0.2.1/24 dev lo")
    namespace.ip("route add 198.51.100.0/24 via 192.0.2.2 dev lo src 192.0.2.1 table 100 metric 5 proto 108")
    namespace.carry_out(VIRTUAL_ROUTES)
    assert "198.51.100.0" not in namespace.ip("route show table all")


@pytest.mark.netns
def test_stored_action_removes_the_recorded_route(namespace, tmp_path):
    (tmp_path / "records").mkdir()
    (tmp_path / "records" / ROUTE_RECORD).touch()
    namespace.ip("route add 192.0.2.7/32 dev lo table 198 proto 248 metric 7")
    namespace.carry_out(ROUTES)
    assert "192.0.2.7" not in namespace.ip("route show table all")


@pytest.mark.netns
def test_stored_action_removes_the_table_of_the_proxy(namespace):
    if shutil.which("nft") is None:
        pytest.skip("nft is missing; the Debian package nftables has it")
    namespace.run("nft", "add table inet kubevip_balance_default")
    namespace.carry_out(NFT)
    assert "kubevip" not in namespace.run("nft", "list tables")


@pytest.mark.netns
def test_stored_action_sends_the_goodbye_of_raft(namespace):
    with namespace.call(socket.create_server, ("127.0.0.3", 10000)) as peer:
        peer.settimeout(5)
        namespace.carry_out(RAFT)
        connection, (source, _) = peer.accept()
        with connection:
            assert (source, connection.recv(100)) == ("127.0.0.2", b"\xffbye\xc0\xff\xee")


@pytest.mark.netns
def test_stored_action_sends_the_goodbye_of_vrrp(namespace):
    with namespace.call(socket.socket, socket.AF_INET, socket.SOCK_RAW, 112) as peer:
        peer.settimeout(5)
        namespace.carry_out(VRRP)
        assert peer.recv(100)[12:].hex(" ", 4) == "7f000002 7f000003 31330000"  # the IP header ends with the addresses
