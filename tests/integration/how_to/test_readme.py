"""The README's plugin works, and its table of hooks is true. test_how_to.py adds its load balancer."""

import json
import re
from importlib import import_module
from importlib.metadata import entry_points

import pytest
from tests.integration.how_to.guide import read_block
from tests.integration.how_to.machines import open_machines
from tests.integration.how_to.steps import VIP
from tests.support.checkout import ROOT
from tests.support.waiting import wait_until

from kubevip.testing import check_plugin
from kubevip_lab._network import sandbox

README = (ROOT / "README.md").read_text()


def test_table_of_hooks_lists_the_installed_plugins():
    rows = re.findall(r"^\| `(kubevip_\w+)` \|.*\|(.*)\|$", README, re.MULTILINE)
    listed = {hook: set(re.findall(r"`(.+?)`", names)) for hook, names in rows}
    plugins = entry_points(group="kubevip")

    assert len(listed) == 4
    assert listed == {hook: {plugin.name for plugin in plugins if hasattr(plugin.load(), hook)} for hook in listed}


@pytest.mark.process
def test_plugin_passes_the_test_of_the_guide(tmp_path, monkeypatch):
    install_plugin(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)  # for the process that imports it too
    check_plugin(import_module("kubevip_load"))


def install_plugin(directory):
    (directory / "kubevip_load.py").write_text(read_block("README.md", "Every feature is a plugin", "python"))
    metadata = directory / "kubevip_load-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: kubevip-load\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[kubevip]\nload = kubevip_load\n")


def write_limit(machines, limit):
    check = re.search(r"`(healthCheck: \{type: load, limit:) \d+\}`", README)[1]
    (machines.directory / "n1/etc/kubevip/config.yaml").write_text(
        "apiVersion: kubevip/v1\n"
        "elections: {single: {}}\n"
        f"groups: {{web: {{whenUnfit: withdraw, {check} {limit}}}}}}}\n"
        f"virtualIPs: [{{name: web, address: {VIP}}}]\n"
    )


@pytest.mark.netns
@pytest.mark.slow
def test_plugin_makes_an_overloaded_node_unfit(tmp_path):
    install_plugin(tmp_path)

    def body():
        with open_machines() as machines:

            def answers():
                return machines.run("admin", f"ping -c 1 -W 1 {VIP}").returncode == 0

            def list_kinds():
                return [
                    json.loads(line)["kind"] for line in machines.check("n1", "kubevip history --json").splitlines()
                ]

            machines.environment["PYTHONPATH"] = str(tmp_path)
            write_limit(machines, 100_000)
            machines.check("n1", "systemctl start kubevip")
            wait_until(answers)

            write_limit(machines, 0)
            wait_until(lambda: "health" in list_kinds())
            wait_until(answers, False)

    sandbox.call(body)
