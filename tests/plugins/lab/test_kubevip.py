"""kubevip itself in the lab, started as a user starts it."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import time
from typing import TYPE_CHECKING

import pytest
from tests.support.lab_command import KUBEVIP, lab

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.timeout(240)]


@pytest.mark.long
def test_kubevip_survives_every_fault_of_the_demo(tmp_path: Path) -> None:
    done = lab("demo", "--json", directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert report["backends"] == ["b1", "b2", "b3"]
    assert [each["fault"] for each in report["rounds"]] == ["term", "kill", "freeze", "cut"]
    assert all(each["holder_after"] and each["two_holders_ms"] == 0 for each in report["rounds"])
    assert list(tmp_path.iterdir()) == []


def test_two_nodes_never_hold_an_address_under_random_faults(tmp_path: Path) -> None:
    picture = tmp_path / "held.svg"
    # This seed's partitions outlast a lease.
    arguments = ("--nodes", "3", "--seconds", "8", "--seed", "22571")
    done = lab("chaos", *arguments, "--json", "--picture", str(picture), directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert (report["seed"], report["two_holders"], report["ended"]) == (22571, [], [])
    assert len(report["faults"]) > 3
    assert [each["address"] for each in report["addresses"]] == ["10.77.0.100", "10.77.0.101", "10.77.0.102"]
    assert list(tmp_path.iterdir()) == [picture]


@pytest.mark.long
def test_address_fails_over_when_its_holder_loses_power(tmp_path: Path) -> None:
    arguments = ("--fault", "poweroff", "--rounds", "1", "--timing", "relaxed", "--interval", "20ms")
    done = lab("failover", *arguments, "--json", directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    (failover,) = json.loads(done.stdout)["rounds"]
    assert failover["holder_after"] not in (failover["holder_before"], None)
    assert failover["two_holders_ms"] == 0


@pytest.mark.long
def test_kubevip_moves_the_address_when_told_to(tmp_path: Path) -> None:
    done = lab("failover", "--fault", "move", "--rounds", "2", "--interval", "5ms", "--json", directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    rounds = json.loads(done.stdout)["rounds"]
    assert [each["holder_before"] == each["holder_after"] for each in rounds] == [False, False]
    assert [each["two_holders_ms"] for each in rounds] == [0, 0]


@pytest.mark.long
@pytest.mark.skipif(shutil.which("nginx") is None, reason="needs nginx")
def test_address_leaves_a_node_whose_nginx_is_killed(tmp_path: Path) -> None:
    done = lab("failover", "--fault", "nginx", "--rounds", "1", "--interval", "5ms", "--json", directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    (killed,) = json.loads(done.stdout)["rounds"]
    assert killed["holder_after"] not in (killed["holder_before"], None)
    assert killed["two_holders_ms"] == 0


@pytest.mark.long
def test_300_groups_are_held_and_move_when_a_node_crashes_or_stops(tmp_path: Path) -> None:
    arguments = ("--addresses", "300", "--groups", "own", "--rest", "0", "--timeout", "90s")
    done = lab("many", *arguments, "--fault", "crash", "--fault", "term", "--json", directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    (case,) = json.loads(done.stdout)["cases"]
    assert case["held"] == 300
    assert [move["fault"] for move in case["moves"]] == ["crash", "term"]
    for move in case["moves"]:
        assert move["moved"] >= 100  # it held most, of three nodes
        assert (move["missing"], move["two_holders_ms"]) == (0, 0)


@pytest.mark.long
def test_idle_lists_every_process_and_no_disk_writes(tmp_path: Path) -> None:
    """The timing is relaxed: a stall of the machine would cause an election, and that is written to the disk."""
    done = lab("idle", "--seconds", "2", "--timing", "relaxed", "--json", directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    processes = json.loads(done.stdout)["processes"]
    assert sorted((each["node"], each["process"]) for each in processes) == [
        (node, process) for node in ("n1", "n2", "n3") for process in ("control", "keeper", "worker")
    ]
    assert {each["node"] for each in processes if each["role"] == "holder"} < {"n1", "n2", "n3"}
    for each in processes:  # the kernel may have taken the pages of one that sleeps
        assert each["resident_mb"] >= each["proportional_mb"] >= each["private_mb"] > 0, each
    assert all(each["cpu_percent"] > 0 for each in processes if each["process"] == "control")


@pytest.mark.long
def test_idle_serves_services_of_a_cluster(tmp_path: Path) -> None:
    logs = tmp_path / "logs"
    arguments = ("idle", "--election", "k8s", "--services", "3", "--nodes", "2", "--seconds", "2", "--timeout", "60s")
    done = lab(*arguments, "--logs", str(logs), "--json", directory=tmp_path)

    processes = json.loads(done.stdout)["processes"]
    (holder,) = {each["node"] for each in processes if each["role"] == "holder"}
    said = (logs / f"{holder}.log").read_text()
    assert [f"announced vip=10.78.0.{last} " in said for last in (1, 2, 3)] == [True, True, True]


@pytest.mark.long
@pytest.mark.timed
def test_load_counts_requests_and_losses(tmp_path: Path) -> None:
    done = lab("load", "--seconds", "3", "--json", directory=tmp_path)

    assert done.returncode in (0, 1), done.stdout + done.stderr  # a machine that does other things may be too slow
    report = json.loads(done.stdout)
    losses = report["elections"] + report["lapses"] + report["breaks"]
    assert (losses == 0) is (done.returncode == 0) is report["is_good"]
    assert report["requests_per_second"] > 100
    assert report["processors"] == len(os.sched_getaffinity(0))


@pytest.mark.long
def test_ctrl_c_ends_the_demo_and_leaves_no_files(tmp_path: Path) -> None:
    with subprocess.Popen(
        [*KUBEVIP, "lab", "demo"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
        start_new_session=True,
    ) as demo:
        assert demo.stdout is not None
        while "waiting until a node holds" not in demo.stdout.readline():
            assert demo.poll() is None
        time.sleep(1.0)  # noqa: TID251 - the nodes are about to be up
        os.killpg(demo.pid, signal.SIGINT)  # a terminal sends it to all of them
        output, _ = demo.communicate(timeout=30)

    assert demo.returncode == 130, output
    assert "Traceback" not in output
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("election", "will"),
    [
        ("k8s", "kubevip_election_k8s._election.goodbye:say"),
        pytest.param("etcd", "kubevip_election_etcd._will.goodbye:say", marks=pytest.mark.etcd),
    ],
)
def test_keeper_releases_what_a_killed_holder_held(election: str, will: str, tmp_path: Path) -> None:
    logs = tmp_path / "logs"
    # The killed node needs more than the default time to import its API client again while other tests run.
    faults = ("--fault", "kill", "--rounds", "1", "--interval", "10ms", "--nodes", "2", "--timeout", "60s")
    done = lab("failover", *faults, "--election", election, "--json", "--logs", str(logs), directory=tmp_path)

    assert done.returncode == 0, done.stdout + done.stderr
    (measured,) = json.loads(done.stdout)["rounds"]
    assert measured["two_holders_ms"] == 0
    assert max(measured["outage_ms"], measured["tcp_outage_ms"]) < 15_000
    said = "".join(file.read_text() for file in logs.glob("n?.log"))
    assert f"the process is dead: done function={will}" in said


@pytest.mark.long
def test_stress_reads_the_status_and_causes_no_fault(tmp_path: Path) -> None:
    arguments = ("--addresses", "5", "--stress", "1", "--rest", "0")
    done = lab("many", *arguments, "--json", directory=tmp_path)

    (case,) = json.loads(done.stdout)["cases"]
    assert (case["held"], case["moves"]) == (5, [])
    assert [case["stress"][key] for key in ("statuses", "failed_statuses", "doubles")] == [1, 0, 0]
