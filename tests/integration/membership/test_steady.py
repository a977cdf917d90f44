"""A cluster with the timing that `kubevip init` chooses, with real daemons, judged by what a client gets."""

import os
import socket
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

import pytest
from tests.support.waiting import wait_until

from kubevip.status import list_unready_reasons
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import BACKEND_PORT, open_lab, plan
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import wait_until_ready
from kubevip_lab._subjects.joined import prepare_joined
from kubevip_lab._watch.measure import longest_silence
from kubevip_lab._watch.watch import open_watch

pytestmark = [pytest.mark.netns, pytest.mark.timed, pytest.mark.long]


@contextmanager
def open_cluster(size):
    with TemporaryDirectory() as directory:
        prepare = partial(prepare_joined, directory=Path(directory), timing="steady")
        with open_lab(plan(size, 1), prepare) as lab, open_watch(lab, 0.01) as watch:
            wait_until_ready(lab, watch, 30)
            watch.pump(7)  # the first member has given itself a longer promise
            yield lab, watch


@contextmanager
def without_outage(watch):
    began = monotonic()
    yield
    watch.pump(3.2)  # a lease that is no longer renewed would end
    assert longest_silence(watch.probers["icmp"].since(0), began, monotonic() - 0.2).seconds < 0.3


def restart_like_systemd(lab, node):
    daemon = lab.subject.daemons[node]
    FAULTS["term"].inject(lab, node)
    assert daemon.wait(15) == 0
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"{directory}/notify")
        manager.settimeout(30)
        daemon.environment = {**os.environ, "NOTIFY_SOCKET": manager.getsockname()}
        daemon.start()
        while b"READY=1" not in manager.recv(1024):
            pass


@pytest.mark.parametrize("size", [2, 3])
def test_rolling_restart_waits_for_each_vote(size):
    def body():
        with open_cluster(size) as (lab, watch), without_outage(watch):
            for node in (*lab.nodes, "n1"):
                restart_like_systemd(lab, node)
                assert not list_unready_reasons(lab.subject.read_status(node))

    sandbox.call(body)


def test_start_ends_without_a_quorum():
    def body():
        with open_cluster(3) as (lab, _):
            for node in ("n2", "n3"):
                FAULTS["poweroff"].inject(lab, node)
            restart_like_systemd(lab, "n1")
            assert lab.subject.read_status("n1").elections[0].waiting

    sandbox.call(body)


def test_voter_of_two_stops_while_its_timing_changes():
    def body():
        with open_cluster(2) as (lab, watch), without_outage(watch):
            file = lab.subject.setup.find_file("n1")
            file.write_text(file.read_text().replace("heartbeat: 200ms", "heartbeat: 250ms"))
            lab.subject.reload()
            watch.pump(1)
            FAULTS["term"].inject(lab, "n1")
            assert lab.subject.daemons["n1"].wait(15) == 0

    sandbox.call(body)


def test_voter_of_two_stops_with_connections_and_a_slow_hook(tmp_path):
    hook = f"{{onStopped: [/bin/sh, -c, 'sleep 3.5; touch {tmp_path}/finished'], timeout: 5s}}"

    def body():
        with open_cluster(2) as (lab, watch), ExitStack() as stack:
            hosts = lab.network.hosts
            for node, daemon in lab.subject.daemons.items():
                daemon.arguments[-1] += ",exec"
                restart_like_systemd(lab, node)
            file = lab.subject.setup.find_file("n1")
            text = file.read_text().replace("\nobservers:\n", f"\nobservers:\n  exec: {hook}\n")
            backend = f"{hosts['b1'].address}:{BACKEND_PORT}"
            text += f"- {{name: all, type: tcp, port: 81, bindTo: all, backends: ['{backend}']}}\n"
            file.write_text(text)
            lab.subject.reload()
            with lab.client.entered():
                connect = partial(socket.create_connection, (str(hosts["n1"].address), 81), 10)
                stack.enter_context(wait_until(connect, ignoring=OSError))
            assert lab.subject.read_status("n1").elections[0].leader == "n1"

            with without_outage(watch):
                FAULTS["term"].inject(lab, "n1")
                assert lab.subject.daemons["n1"].wait(15) == 0
            assert (tmp_path / "finished").exists()

    sandbox.call(body)
