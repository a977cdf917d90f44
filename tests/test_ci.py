"""CI runs every plugin in a real process, the workflows run every stage, and a release waits for them."""

import re
import shutil
import subprocess
import sys

import pytest
import yaml
from tests.stages import WORKERS
from tests.support.checkout import PLUGINS, ROOT

WORKFLOWS = ROOT / ".github/workflows"

#: This test installs one extra, and lets a daemon or a command do the job of that extra.
ALONE = "packaging/test_extras.py::test_extra_does_its_job_when_installed_alone"

#: For each plugin, one test in which a real daemon uses it. A plugin that has only a command runs beside real peers.
WITH_REAL_DAEMONS = {
    "acme": "integration/how_to/test_how_to.py::test_reader_makes_a_cluster_and_serves_https",
    "address_dhcp": "integration/failover/test_dhcp.py::test_address_of_a_file_outlives_holder_and_server",
    "announce_arp": "integration/failover/test_daemon.py::test_minority_gives_the_address_up_when_it_is_cut_off",
    "announce_bgp": "plugins/announce_bgp/test_takeovers_netns.py::test_route_follows_a_move[bird]",
    "announce_cloud": "plugins/announce_cloud/test_failovers.py::test_client_is_served_through_each_fault[floating]",
    "checks": f"{ALONE}[checks]",
    "cloud_provider": "integration/services/test_pools.py::test_service_has_an_address_that_answers",
    "cluster": "integration/membership/test_init_and_join.py::test_machines_join_serve_https_and_fail_over",
    "commands": "integration/failover/test_history.py::test_log_and_history_name_the_cause_of_each_fault",
    "control_plane": "integration/control_plane/test_control_plane.py::test_address_stays_with_a_healthy_api_server",
    "election_etcd": (
        "integration/failover/test_fitness.py::test_group_moves_for_a_fault_of_one_node_not_of_all[fail_check]"
    ),
    "election_k8s": (
        "integration/services/test_api_faults.py::test_silent_api_costs_the_address_but_no_two_nodes_hold_it"
    ),
    "election_raft": "integration/how_to/test_how_to.py::test_reader_makes_a_cluster_and_serves_https",
    "election_vrrp": "integration/failover/test_pair.py::test_kubevip_elects_together_with_keepalived",
    "exec": f"{ALONE}[exec]",
    "firewall": f"{ALONE}[firewall]",
    "import": "judges/test_judges.py::test_clients_servers_and_scripts_see_the_same_as_with_the_peer",
    "lab": "plugins/lab/test_kubevip.py::test_two_nodes_never_hold_an_address_under_random_faults",
    "listen": f"{ALONE}[listen]",
    "manager": "integration/kube_vip/test_manager.py::test_manager_takes_over_from_a_killed_kube_vip",
    "metrics": f"{ALONE}[metrics]",
    "proxy_envoy": f"{ALONE}[envoy]",
    "proxy_http": "plugins/proxy_http/test_example_netns.py::test_first_example_is_served_and_taken_over",
    "proxy_nft": f"{ALONE}[nft]",
    "proxy_tcp": "integration/changes/test_upgrade.py::test_no_client_notices_an_upgrade_of_the_holder",
    "source_file": "integration/failover/test_daemon.py::test_daemon_keeps_connections_when_its_file_changes",
    "source_k8s": "integration/services/test_kubernetes.py::test_service_keeps_its_address_when_its_holder_stops",
    "starboard": "integration/services/test_kube_proxy.py::test_starboard_leads_past_kube_proxy",
    "web": f"{ALONE}[web]",
    "webhook": f"{ALONE}[webhook]",
}


def read_jobs(workflow):
    return yaml.safe_load((WORKFLOWS / workflow).read_text())["jobs"]


def list_commands(job):
    return [step["run"] for step in job["steps"] if "run" in step]


def test_table_names_a_test_for_every_plugin():
    assert WITH_REAL_DAEMONS.keys() == {plugin.name for plugin in PLUGINS}


@pytest.mark.process
def test_ci_runs_every_plugin_with_real_daemons():
    tests = [f"tests/{test}" for test in WITH_REAL_DAEMONS.values()]
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "-m", "not long", *tests]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert [test for test in tests if test not in done.stdout] == []


def test_workflow_has_a_job_for_lint_and_for_each_stage():
    job = read_jobs("test.yml")["test"]
    stages = ["test" if stage == "quick" else f"test-{stage}" for stage in WORKERS]

    assert job["strategy"]["matrix"]["target"] == ["lint", *stages]
    assert list_commands(job) == [".ci/run ${{ matrix.target }}"]


def test_release_waits_for_the_tests():
    jobs = read_jobs("release.yml")

    assert jobs[jobs["release"]["needs"]] == {"uses": "./.github/workflows/test.yml"}
    assert [command.split()[:2] for command in list_commands(jobs["release"])] == [
        ["make", "release"],
        ["gh", "release"],
    ]


def test_workflow_passes_every_setting_of_publishing():
    job = read_jobs("release.yml")["publish"]
    step = job["steps"][-1]
    names = re.findall(r"\$\{((?:IMAGE|CHART|INDEX)_\w+)", (ROOT / "tools/release").read_text())
    sources = {name: "secrets" if name.endswith("PASSWORD") else "vars" for name in names}

    assert (job["needs"], step["run"]) == ("release", "tools/release --publish dist/release")
    assert step["env"] == {name: f"${{{{ {source}.{name} }}}}" for name, source in sources.items()}


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("actionlint"), reason="actionlint is not installed")
def test_actionlint_accepts_the_workflows():
    done = subprocess.run(["actionlint", *WORKFLOWS.iterdir()], cwd=ROOT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
