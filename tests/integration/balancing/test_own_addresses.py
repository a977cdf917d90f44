"""Load balancers on one of the node's own addresses, and on all of one family."""

import json
import socket
from contextlib import closing

import pytest
from tests.integration.loopback_daemon import request, running, upgrade
from tests.support.proxies.traffic import Connection, backend
from tests.support.waiting import wait_until

from kubevip.testing import free_port
from kubevip_daemon._cli.main import main

HOSTS = ("127.0.0.1", "127.0.0.2", "::1")


def reached(port):
    """Return the hosts at which a port accepts a connection."""
    found = []
    for host in HOSTS:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as sock:
            found += [host] if sock.connect_ex((host, port)) == 0 else []
    return found


@pytest.mark.long
@pytest.mark.slow
def test_listener_takes_clients_at_its_address_alone_through_an_edit_and_an_upgrade(tmp_path):
    wanted = {"127.0.0.2": ["127.0.0.2"], "0.0.0.0": ["127.0.0.1", "127.0.0.2"], "::": ["::1"], "all": [*HOSTS]}
    ports = {place: free_port() for place in wanted}
    with backend(0, host="127.0.0.1") as served:
        common = {"type": "tcp", "backends": [{"address": "127.0.0.1", "port": served}]}
        with running(tmp_path, *({"port": port, "bindTo": place, **common} for place, port in ports.items())):
            assert {place: reached(port) for place, port in ports.items()} == wanted
            with closing(Connection(("127.0.0.2", ports["127.0.0.2"]))) as connection:
                upgrade(tmp_path)
                assert connection.ask()[0] == 200
            assert {place: reached(port) for place, port in ports.items()} == wanted
            (tmp_path / "file").write_text((tmp_path / "file").read_text().replace('"0.0.0.0"', '"127.0.0.1"'))
            wait_until(lambda: reached(ports["0.0.0.0"]) == ["127.0.0.1"])
            assert f"127.0.0.1:{ports['0.0.0.0']}" in [it["on"] for it in request(tmp_path, "status")["listeners"]]


@pytest.mark.parametrize(
    ("places", "proxy", "status", "message"),
    [
        (["127.0.0.1", "127.0.0.2", "::"], "tcp", 0, ""),
        (["0.0.0.0", "::"], "tcp", 0, ""),
        (["0.0.0.0", "127.0.0.1"], "tcp", 78, "listens on 127.0.0.1:80 already"),
        (["::1", "::"], "tcp", 78, "listens on [::]:80 already"),
        (["all", "0.0.0.0"], "tcp", 78, "listens on 0.0.0.0:80 already"),
        (["203.0.113.9"], "tcp", 0, "neither a virtual IP nor an address of this machine"),
        ([["127.0.0.1", "::1"]], "tcp", 78, "an address of the node must be the only entry"),
        (["127.0.0.1"], "nft", 78, "the kernel balances on virtual IPs or on all"),
    ],
)
def test_check_judges_own_addresses(tmp_path, capsys, places, proxy, status, message):
    common = {"type": "tcp", "proxy": proxy, "port": 80, "backends": [{"address": "192.0.2.81", "port": 80}]}
    balancers = [{"name": f"lb{number}", "bindTo": place, **common} for number, place in enumerate(places)]
    (tmp_path / "file").write_text(json.dumps({"apiVersion": "kubevip/v1", "loadBalancers": balancers}))
    assert main(["check", str(tmp_path / "file")]) == status
    assert message in " ".join(capsys.readouterr().out.split())
