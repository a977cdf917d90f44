"""Makes clusters with `kubevip init` and `kubevip join`, and looks at their machines."""

import json
from contextlib import contextmanager

from tests.integration.backends import serve
from tests.integration.how_to.guide import Reader
from tests.integration.how_to.machines import open_machines
from tests.integration.how_to.steps import VIP
from tests.support.waiting import wait_until

BACKEND = "10.77.0.50"
CONFIG = "/etc/kubevip/config.yaml"
RELAXED = "--timing relaxed"
NODES = ("n1", "n2", "n3")

LIST = "docs/how-to/install/list-of-members.md"


def start(machines, name, command):
    """Run `init` or `join`, start the daemon, and return what the command says when it is run again."""
    assert "Start kubevip with" in machines.check(name, command)
    machines.check(name, "systemctl start kubevip")
    return machines.check(name, command)


def join(machines, name, options="", via="n1"):
    token = machines.check(via, "kubevip token").strip()
    return start(machines, name, f"echo {token} | kubevip join {VIP} --token - {options}")


@contextmanager
def open_cluster(init_options=RELAXED, **members):
    """Yield machines of which n1 has run `init`, and `members` have joined with their options. admin is a backend."""
    with open_machines() as machines:
        with machines.network.hosts["admin"].entered():
            serve(BACKEND, 8080, lambda *_: (200, "hello"))
        machines.said = {"n1": start(machines, "n1", f"kubevip init {VIP} {init_options}")}
        for name, options in members.items():
            machines.said[name] = join(machines, name, options)
        yield machines


def refuse(machines, name, command):
    result = machines.run(name, command)
    assert result.returncode, result.stdout
    return result.stdout


def read_config(machines, name):
    return (machines.directory / name / "etc/kubevip/config.yaml").read_text()


def list_written(machines, name):
    return [path for top in ("etc/kubevip", "state") for path in (machines.directory / name / top).rglob("*")]


def read_status(machines, name):
    return json.loads(machines.check(name, "kubevip status --json"))


def wait_for_three_voters(machines):
    for name in NODES:
        wait_until(lambda: [it.get("quorum") for it in read_status(machines, name)["elections"]], ["3/3"])  # noqa: B023


def restore_all(machines, names):
    """Leave the machines nothing but /etc/kubevip, give them other addresses, and start them."""
    for name in names:
        machines.power_off(name)
    for name in names:
        machines.check(name, "rm -r state")
        machines.power_on(name)
        machines.network.change_address(name, machines.network.hosts[name].address + 30)
        machines.check(name, "systemctl start kubevip")


@contextmanager
def open_listed_cluster():
    """Yield three running nodes with a list of members, of which n1 holds the address."""
    with open_machines() as machines:
        steps = ["1. Write the configuration", "2. Create the certificates", "3. Start kubevip", "4. Check the cluster"]
        Reader(machines).follow(LIST, *steps)
        yield machines
