"""Real daemons keep the clients on one of two real MariaDB servers, which allow only the virtual IP."""

import json
import re
import signal
import subprocess
from contextlib import ExitStack

import pytest
import yaml
from tests.support.checkout import ROOT
from tests.support.networks.pair import ADDRESSES, find_program, open_pair

from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(300)]

GUIDE = ROOT / "docs/how-to/serve/databases.md"
VIP = "10.77.0.100"
NODES = ("lb1", "lb2", "router")


def write_config():
    config = yaml.safe_load(re.search(r"(loadBalancers:\n- name: galera\n.*?)```", GUIDE.read_text(), re.DOTALL)[1])
    members = [{"name": name, "address": ADDRESSES[name]} for name in NODES]
    config["apiVersion"] = "kubevip/v1"
    config["elections"] = {"raft": {"members": members, "insecure": True, "timing": "relaxed"}}
    config["virtualIPs"] = [{"name": "web", "address": VIP}]
    (balancer,) = config["loadBalancers"]
    balancer["backends"] = [f"{ADDRESSES['client']}:{port}" for port in (3307, 3308)]
    balancer["healthCheck"] |= {"interval": "300ms", "timeout": "2s", "fall": 2}
    balancer["tcp"]["sourceAddress"] = VIP
    return json.dumps(config)


def start_database(host, folder, port, stack):
    options = ["--no-defaults", f"--datadir={folder}/{port}", "--innodb-log-file-size=8M"]
    subprocess.run(["mariadb-install-db", *options, "--skip-test-db"], check=True, capture_output=True)
    (folder / "init.sql").write_text(f"CREATE USER kubevip@'{VIP}';\n")
    options += ["--user=root", f"--port={port}", f"--socket={folder}/{port}/socket", "--skip-name-resolve"]
    server = host.start(
        [find_program("mariadbd"), *options, f"--init-file={folder}/init.sql"], output=subprocess.DEVNULL
    )
    stack.enter_context(server)
    stack.callback(server.kill)
    return server


def test_clients_stay_on_one_server_through_a_failover(tmp_path):
    find_program("mariadbd")
    client = [find_program("mariadb"), "--no-defaults", "--connect-timeout=2", "-h", VIP, "-u", "kubevip", "-Ne"]

    def body():
        with open_pair(tmp_path) as pair, ExitStack() as stack:
            host = pair.network.hosts["client"]
            first, _ = (start_database(host, tmp_path, port, stack) for port in (3307, 3308))

            def ask():
                return pair.run("client", *client, "SELECT @@port")[1].strip()

            def backends(node):
                return [row for it in pair.status(node).get("listeners", ()) for row in it["backends"]]

            with host.entered():
                pair.wait_until(lambda: all((tmp_path / f"{port}/socket").exists() for port in (3307, 3308)))
            for node in NODES:
                pair.start(node, "kubevip", write_config(), "--node", node, "--insecure")
            pair.wait_until(lambda: ask() == "3307")
            holder = pair.leaders("lb1")["web"]
            session = stack.enter_context(host.start([*client, "SELECT SLEEP(600)"], output=subprocess.DEVNULL))
            stack.callback(session.kill)
            pair.wait_until(lambda: "SLEEP(600)" in pair.run("client", *client, "SHOW PROCESSLIST")[1])

            first.send_signal(signal.SIGSTOP)
            pair.wait_until(lambda: ask() == "3308")
            pair.wait_until(lambda: session.poll() is not None)
            first.send_signal(signal.SIGCONT)
            pair.wait_until(lambda: [row["is_up"] for row in backends(holder)] == [True, True])
            assert [ask() for _ in range(4)] == ["3308"] * 4

            pair.daemons[holder, "kubevip"].kill()
            pair.wait_until(lambda: ask().isdigit())
            assert [ask() for _ in range(4)] == ["3308"] * 4

    sandbox.call(body)
