"""`kubevip reload --upgrade` on hosts of the lab, under load: other files are there, and no client notices."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from tests.support import lab_hosts
from tests.support.checkout import ROOT
from tests.support.installations import install, use
from tests.support.lab_hosts import eventually
from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_commands._history.file import FILE_NAME, read_records
from kubevip_keeper._protocol import HANDOVER_VARIABLE
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import Lab, open_lab
from kubevip_lab._network.lab import plan as lab_plan
from kubevip_lab._programs.record import CLOSED, REFUSED
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._rounds.round import wait_until_ready
from kubevip_lab._subjects.kubevip import Kubevip, prepare_kubevip
from kubevip_lab._watch.measure import longest_silence
from kubevip_lab._watch.watch import open_watch

pytestmark = [pytest.mark.netns, pytest.mark.slow]

READY_SECONDS = 60.0
KEPT = 10
#: Old and new workers share the sockets, so it is milliseconds; but other tests may keep all processors busy.
LONGEST_SILENCE_SECONDS = 5.0
#: The pause of an upgrade outlasts a lease of the relaxed timing, which no stall of a busy machine does.
SLOW_START_SECONDS = 1.5
#: 9db9d400 needs two functions that some builds of Python lack. 434 is the system call's number on every CPU of ours.
MISSING_FUNCTIONS = """import ctypes, os
libc = ctypes.CDLL(None)
vars(os).setdefault("pidfd_open", lambda pid, flags=0: libc.syscall(434, pid, flags))
vars(os).setdefault("memfd_create", lambda name, flags=1: libc.memfd_create(name.encode(), flags))
"""


def reload(lab: Lab, subject: Kubevip, node: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-P", "-m", "kubevip", "reload", "--upgrade", "--state-dir", str(subject.state[node])]
    with lab.network.hosts[node].entered():
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def status(subject: Kubevip, node: str) -> Any:
    return Client(subject.state[node]).request("status")


@contextmanager
def lab_of(nodes: int, directory: Path, vips: int = 1, proxy: str = "tcp") -> Generator[tuple[Lab, Kubevip]]:
    """Run nodes with the version that `directory / "current"` leads to: "old" at first."""
    use(directory / "current", directory / "old")
    os.environ["PYTHONPATH"] = str(directory / "current")
    subject: list[Kubevip] = []

    def make(network: Any, plan: Any) -> Kubevip:
        subject.append(prepare_kubevip(network, plan, directory, "native", timing="relaxed"))
        for file in directory.glob("n?.yaml"):
            file.write_text(file.read_text() + "  drain: 10m\n" + ("  proxy: nft\n" if proxy == "nft" else ""))
        for name, daemon in subject[0].daemons.items() if proxy == "nft" else ():
            daemon.arguments = [it.replace(",tcp", ",nft") for it in daemon.arguments]
            with network.hosts[name].entered():
                Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        return subject[0]

    with open_lab(lab_plan(nodes=nodes, backends=2, vips=vips), make) as lab:
        yield lab, subject[0]


@pytest.mark.timed
def test_no_client_notices_an_upgrade_of_the_holder(tmp_path: Path) -> None:
    """There and back, while clients ask a hundred times a second.

    Then a member refuses whose vote is needed, and the keeper cleans up after the new version as after the old one.
    """
    install(tmp_path / "old", "1.0.0")
    install(tmp_path / "new", "1.1.0", SLOW_START_SECONDS)

    def body() -> dict[str, Any]:
        with lab_of(3, tmp_path) as (lab, subject), open_watch(lab, 0.01) as watch:
            holder = wait_until_ready(lab, watch, READY_SECONDS)
            process, keeper = subject.control_process(holder), subject.daemons[holder].pid
            versions = [status(subject, holder)["version"]]
            use(tmp_path / "current", tmp_path / "new")
            with watch.held(KEPT) as held:
                began = time.monotonic()
                done = reload(lab, subject, holder)
                now = status(subject, holder)
                versions.append(now["version"])
                use(tmp_path / "current", tmp_path / "old")
                back = reload(lab, subject, holder)
                watch.pump(0.5)
                ended = time.monotonic()
                watch.pump(0.2)
                versions.append(status(subject, holder)["version"])
                seen = {
                    "exit": [done.returncode, done.stderr, back.returncode, back.stderr],
                    "status": [now["vips"][0]["why"], "fence" in str(now["elections"][0]["warnings"])],
                    "versions": versions,
                    "processes": (subject.control_process(holder), subject.daemons[holder].pid) == (process, keeper),
                    "refused": len(watch.probers["http"].since(began, REFUSED)),
                    "ended": len(held.since(began, CLOSED)),
                    "holders": {lab.node_of(answer.by) for answer in watch.probers["arp"].since(began)} == {holder},
                }
                silences = [
                    longest_silence(watch.probers[it].since(0), began, ended).seconds for it in ("icmp", "http")
                ]
            history = [record.message for record in read_records(subject.state[holder] / FILE_NAME)]
            seen["upgrades in the history"] = sum("ran `kubevip reload --upgrade`" in line for line in history)
            needed, lost = (node for node in lab.nodes if node != holder)
            subject.daemons[lost].kill()
            eventually(lambda: status(subject, needed)["elections"][0]["quorum"] == "2/3", "a silent member")
            use(tmp_path / "current", tmp_path / "new")
            seen["is needed"] = f"no quorum without {needed}" in reload(lab, subject, needed).stderr
            os.kill(process or 0, signal.SIGKILL)
            log = subject.daemons[holder].log
            eventually(lambda: "telling others that the process is dead" in log.read_text(), "a will")
            eventually(lambda: log.read_text().count("started the control process") == 2, "another control process")
            return {**seen, "silences": silences}

    seen = sandbox.call(body)
    assert max(seen.pop("silences")) < LONGEST_SILENCE_SECONDS
    assert seen == {
        "exit": [0, "", 0, ""],
        "status": ["upgraded", False],
        "is needed": True,
        "upgrades in the history": 2,
        "versions": ["1.0.0", "1.1.0", "1.0.0"],
        "processes": True,
        "refused": 0,
        "ended": 0,
        "holders": True,
    }


@pytest.mark.long
@pytest.mark.timed
def test_holder_answers_during_its_upgrade_beside_a_restarted_voter(tmp_path: Path) -> None:
    """The first upgrade makes the voters save a long promise, so one that restarts does not vote during the second."""
    pause_seconds = 4.0
    install(tmp_path / "old", "1.0.0", pause_seconds)
    install(tmp_path / "new", "1.1.0")

    def body() -> float:
        with lab_of(3, tmp_path) as (lab, subject), open_watch(lab, 0.01) as watch:
            holder = wait_until_ready(lab, watch, READY_SECONDS)
            use(tmp_path / "current", tmp_path / "new")
            assert reload(lab, subject, holder).returncode == 0
            voter = next(node for node in lab.nodes if node != holder)
            FAULTS["killall"].inject(lab, voter)
            watch.pump(15.0)  # until then, the first upgrade's promise would keep the fence open
            FAULTS["killall"].repair(lab, voter)
            wait_until(
                lambda: subject.read_status(voter).elections[0].voters_heard == 3, ignoring=(KubevipError, IndexError)
            )
            assert subject.read_status(voter).elections[0].silent_seconds_left > pause_seconds
            watch.pump(0.5)
            assert {lab.node_of(mac) for mac in watch.macs(0.3)} == {holder}
            use(tmp_path / "current", tmp_path / "old")
            began = time.monotonic()
            assert reload(lab, subject, holder).returncode == 0
            ended = time.monotonic()
            watch.pump(0.5)
            assert status(subject, holder)["version"] == "1.0.0"
            return longest_silence(watch.probers["icmp"].since(0), began, ended).seconds

    assert sandbox.call(body) < pause_seconds / 2  # a fence that closes stays closed for the whole pause


@pytest.mark.timed
@pytest.mark.parametrize(("nodes", "vips"), [(1, 1), (3, 20)], ids=["own chains", "shared chains"])
def test_fence_of_9db9d400_stays_open_in_an_upgrade(tmp_path: Path, nodes: int, vips: int) -> None:
    """Transactions renewed that fence. Going back replaces the tables, and takes the address anew."""
    archive = subprocess.run(["git", "-C", ROOT, "archive", "9db9d400", "core", "plugins"], capture_output=True)
    if archive.returncode:
        pytest.skip("this checkout lacks the commit 9db9d400")
    subprocess.run(["tar", "-xC", tmp_path], input=archive.stdout, check=True)
    for source in (tmp_path / "core" / "src", *tmp_path.glob("plugins/*/src")):
        shutil.copytree(source, tmp_path / "old", dirs_exist_ok=True)
    (tmp_path / "old" / "sitecustomize.py").write_text(MISSING_FUNCTIONS)
    install(tmp_path / "new", "1.1.0")

    def body() -> dict[str, Any]:
        with lab_of(nodes, tmp_path, vips) as (lab, subject), open_watch(lab, 0.005) as watch:
            holder = wait_until_ready(lab, watch, READY_SECONDS)
            node, log = lab.network.hosts[holder], subject.daemons[holder].log

            def tables() -> list[str]:
                return [
                    line
                    for line in lab_hosts.output(node, "nft", "-a", "list", "ruleset").split("\n")
                    if "_fence_" in line
                ]

            seen: dict[str, Any] = {"before": lab_hosts.output(node, "nft", "list", "ruleset").count("set active")}
            before, logged = tables(), len(log.read_text())
            use(tmp_path / "current", tmp_path / "new")
            seen["there"] = reload(lab, subject, holder).returncode
            seen["after"] = lab_hosts.output(node, "nft", "list", "ruleset").count("set active")
            seen["same tables"] = tables() == before
            seen["said"] = [
                line for line in log.read_text()[logged:].splitlines() if "fence:" in line or "leftover" in line
            ]
            use(tmp_path / "current", tmp_path / "old")
            seen["back"] = reload(lab, subject, holder).returncode
            wait_until_ready(lab, watch, READY_SECONDS)
            seen["again"] = lab_hosts.output(node, "nft", "list", "ruleset").count("set active")
            return seen

    assert sandbox.call(body) == {
        "before": 2,
        "there": 0,
        "after": 0,
        "same tables": True,
        "said": [],
        "back": 0,
        "again": 2,
    }


@pytest.mark.long
def test_no_client_of_the_kernel_notices_an_upgrade(tmp_path: Path) -> None:
    """With `proxy: nft`. A version that could not go on with the table is refused, and a crash leaves no table."""
    install(tmp_path / "old", "1.0.0")
    install(tmp_path / "new", "1.0.0", SLOW_START_SECONDS)
    install(tmp_path / "earlier", "1.0.0")
    with (tmp_path / "earlier" / "kubevip_daemon" / "_process" / "handover.py").open("a") as module:
        module.write("FORMATS = (1,)\n")

    def body() -> list[Any]:
        with lab_of(3, tmp_path, proxy="nft") as (lab, subject), open_watch(lab, 0.01) as watch:
            holder = wait_until_ready(lab, watch, READY_SECONDS)
            with watch.held(KEPT) as held:
                began, seen = time.monotonic(), list[Any]()
                for name in ("new", "earlier", "old"):
                    use(tmp_path / "current", tmp_path / name)
                    done = reload(lab, subject, holder)
                    seen.append([done.returncode, done.stderr.strip().rpartition(": ")[2]])
                watch.pump(1.0)
                seen += [len(watch.probers["http"].since(began, REFUSED)), len(held.since(began, CLOSED))]
            log = subject.daemons[holder].log
            seen.append("writing it again" in log.read_text())
            os.kill(subject.control_process(holder) or 0, signal.SIGKILL)
            eventually(lambda: "done function=kubevip_proxy_nft" in log.read_text(), "the proxy's will")
            return seen

    assert sandbox.call(body) == [[0, ""], [1, "restart the daemon"], [0, ""], 0, 0, False]


def test_old_version_goes_on_when_the_new_one_cannot(tmp_path: Path) -> None:
    """One that does not start, one that refuses the file; then a good one goes on, drained as it was.

    At last one fails when it has taken over already: the keeper starts anew.
    """
    install(tmp_path / "old", "1.0.0")
    install(tmp_path / "new", "1.1.0")
    broken = tmp_path / "new" / "kubevip_daemon" / "_config" / "validation.py"

    def body() -> list[Any]:
        seen: list[Any] = []
        with lab_of(1, tmp_path) as (lab, subject):
            eventually(lambda: status(subject, "n1")["vips"][0]["is_held"], "a holder")
            since = status(subject, "n1")["vips"][0]["held_since"]
            file = tmp_path / "n1.yaml"
            code, text = broken.read_text(), file.read_text()

            def try_it() -> None:
                done = reload(lab, subject, "n1")
                goes_on = status(subject, "n1")["vips"][0]["held_since"] == since
                seen.append([done.returncode, done.stderr.strip().rpartition(": ")[2], goes_on, has_failed()])

            def has_failed() -> bool:
                return any(it["kind"] == "upgrade-failed" for it in status(subject, "n1")["problem_details"])

            try_it()  # nothing is installed yet
            use(tmp_path / "current", tmp_path / "new")
            broken.write_text("import nothing_like_it\n")
            try_it()
            broken.write_text(code)
            eventually(lambda: not has_failed(), "a trial start that succeeds")
            file.write_text(text.replace("type: tcp", "type: tpc"))
            try_it()
            file.write_text(text)
            Client(subject.state["n1"]).request("drain")
            done = reload(lab, subject, "n1")
            now = status(subject, "n1")
            seen.append([done.returncode, now["version"], now["groups"][0]["fitness"], now["vips"][0]["is_held"]])
            announcer = tmp_path / "old" / "kubevip_announce_arp" / "_address" / "instance.py"
            # With a package, the keeper starts the build that ran before. Here the link has to lead back to it.
            (tmp_path / "back").symlink_to(tmp_path / "new")
            going_back = f"import os; os.replace('{tmp_path}/back', '{tmp_path}/current')"
            announcer.write_text(f"{going_back}\nimport nothing_like_it\n")
            use(tmp_path / "current", tmp_path / "old")
            done = reload(lab, subject, "n1")
            seen.append([done.returncode, "failed while it took over" in done.stderr])
            eventually(has_failed, "the report of the version that has returned", 40)
        return seen

    assert sandbox.call(body) == [
        [0, "", True, False],
        [1, "No module named 'nothing_like_it'", True, True],
        [1, "there is no type 'tpc', did you mean \"tcp\"?", True, True],
        [0, "1.1.0", 0, True],
        [1, True],
    ]


@pytest.mark.long
@pytest.mark.timed
def test_holder_answers_in_the_pause_although_disks_were_slow(tmp_path):
    """The lease expires while the voters save the long promise. The address has to return before the pause."""
    is_slow, paused = tmp_path / "is-slow", tmp_path / "paused"
    additions = {
        "old": f"os.fdatasync = lambda file: time.sleep(1.6 * os.path.exists('{is_slow}'))",
        "new": f"if {HANDOVER_VARIABLE!r} in os.environ: os.symlink(str(time.monotonic()), '{paused}'); time.sleep(2)",
    }
    for name, version in (("old", "1.0.0"), ("new", "1.1.0")):
        install(tmp_path / name, version)
        with (tmp_path / name / "kubevip" / "_version.py").open("a") as module:
            module.write(f"import os, time\n{additions[name]}\n")

    def body():
        with lab_of(3, tmp_path) as (lab, subject), open_watch(lab, 0.01) as watch:
            holder = wait_until_ready(lab, watch, READY_SECONDS)
            if status(subject, holder)["elections"][0]["leader"] == holder:  # an election would need more saves
                FAULTS["move"].inject(lab, holder)
                eventually(lambda: not status(subject, holder)["vips"][0]["is_held"], "the move")
                watch.pump(0.5)  # otherwise the previous holder's answers are the newest that the lab has read
                holder = wait_until_ready(lab, watch, READY_SECONDS)
            use(tmp_path / "current", tmp_path / "new")
            is_slow.touch()
            done = reload(lab, subject, holder)
            assert (done.returncode, done.stderr) == (0, "")
            watch.pump(0.2)
            began = float(paused.readlink().name)
            assert any(answer.received < began + 1 for answer in watch.probers["icmp"].since(began))
            return subject.daemons[holder].log.read_text()

    assert "lease had expired" in sandbox.call(body)
