"""Machines that are alive and cannot serve, on hosts of the lab: they know it, and the address is elsewhere."""

import os
import signal
from functools import partial

import pytest
from tests.integration.failover.daemons import (
    RAFT,
    SINGLE,
    VIP,
    holders,
    holding,
    install_plugin,
    kubevip,
    lab_of,
    status,
)
from tests.support import lab_hosts
from tests.support.lab_hosts import eventually

from kubevip.control import Client
from kubevip_daemon._cli.status import degraded
from kubevip_lab._network import sandbox
from kubevip_lab._network.host import DEVICE

pytestmark = [pytest.mark.netns, pytest.mark.slow]


def test_node_survives_a_typo_and_a_crash(tmp_path):
    def body():
        with holding(1, tmp_path, SINGLE) as (lab, subject, _):
            file, crashed = tmp_path / "config.yaml", subject.control_process("n1")
            eventually(lambda: [*subject.state["n1"].glob("last-good-*.yaml")], "a copy")
            file.write_text(SINGLE + "loadBalancer: []\n")
            refused = [kubevip(subject, "n1", "reload", *more) for more in ((), ("--upgrade",))]
            os.kill(crashed, signal.SIGKILL)
            eventually(lambda: subject.control_process("n1") not in (None, crashed), "another process")
            eventually(lambda: status(subject)["config"]["refused"] and holders(lab), "the address and the refusal")
            file.write_text(SINGLE.replace(VIP, f"{VIP}, interface: nope0"))
            warned = kubevip(subject, "n1", "reload")
            assert (warned.returncode, "config.yaml:3" in warned.stdout, "nope0" in warned.stdout) == (0, True, True)
            file.write_text(SINGLE.replace(VIP, "10.77.0.101"))
            mended = kubevip(subject, "n1", "reload")
            said, interruption = mended.stdout.splitlines()  # and no warning
            assert (said, "the edit of address" in interruption) == ("the configuration was read again", True)
            eventually(lambda: "10.77.0.101" in lab_hosts.addresses(lab.network.hosts["n1"]), "the new address")
            return [
                (it.returncode, "config.yaml:4: loadBalancer: unknown key" in it.stderr) for it in (*refused, mended)
            ]

    assert [*map(tuple, sandbox.call(body))] == [(1, True), (1, True), (0, False)]


@pytest.mark.long
def test_standby_and_holder_notice_that_nobody_could_take_over(tmp_path):
    """The address is on a second device. One standby loses that; the other its state directory, and is drained."""

    def body():
        text = RAFT + f"virtualIPs: [{{name: web, address: {VIP}, interface: second}}]\n"
        with lab_of(3, tmp_path, text) as (lab, subject):

            def ip(node, command):
                assert lab_hosts.output(lab.network.hosts[node], "ip", *command.split()) == ""

            def says(node, words):
                return any(words in line for line in degraded(status(subject, node)))

            for node in lab.nodes:
                ip(node, f"link add second link {DEVICE} up type macvlan")
            eventually(lambda: not subject.trouble(), "a holder")
            (holder,) = holders(lab)
            first, second = (node for node in lab.nodes if node != holder)
            eventually(lambda: status(subject, holder)["groups"][0]["has_spare"], "a spare")
            for fault, words in (("set second down", "link second is down"), ("del second", "has no interface second")):
                ip(first, f"link {fault}")
                eventually(partial(says, first, words), words)
            subject.state[second] = subject.state[second].rename(tmp_path / "elsewhere")
            eventually(lambda: says(second, "cannot be written"), "a complaint of the state directory")
            Client(subject.state[second]).request("drain")  # without its directory it is only the last choice
            eventually(lambda: says(holder, "no other node can take over group web"), "the holder's complaint")
            ip(first, f"link add second link {DEVICE} up type macvlan")
            eventually(lambda: status(subject, holder)["groups"][0]["has_spare"], "a spare again")
            Client(subject.state[holder]).request("drain")
            return eventually(lambda: holders(lab) == [first], "a takeover on the new device")

    assert sandbox.call(body)


@pytest.mark.long
def test_commands_keep_their_order_through_a_move_and_an_upgrade(tmp_path):
    """`after` takes longer than a promise, and the next holder waits for it. The upgrade brings a new plugin."""
    log = tmp_path / "commands"

    def note(first=""):
        return f"""[sh, -c, '{first} echo "$KUBEVIP_NODE $KUBEVIP_EVENT" >> {log}']"""

    def lines():
        return log.read_text().splitlines()

    def body():
        os.environ["PYTHONPATH"] = str(site := tmp_path / "site")
        site.mkdir()
        text = RAFT + (
            f"announcers: {{exec: {{before: {note()}, after: {note('sleep 1.5;')}}}}}\n"
            f"observers: {{exec: {{onGained: {note()}, onLost: {note()}, onStopped: {note()}}}}}\n"
            f"virtualIPs: [{{name: web, address: {VIP}, announce: [exec, address, arp]}}]\n"
        )
        with holding(3, tmp_path, text) as (lab, subject, old):
            eventually(lambda: len(lines()) == 5, "three clean-ups, before and gained")
            log.write_text("")
            new = next(node for node in lab.nodes if node != old)
            said = Client(subject.state[old]).request("move", {"group": "web", "to": new})
            assert (said, holders(lab)) == (f"web is held by {new}", [new])
            eventually(lambda: len(lines()) == 4, "the hooks")
            assert [it for it in lines() if "lost" not in it] == [f"{old} after", f"{new} before", f"{new} gained"]

            log.write_text("")
            install_plugin(site, "late", LATE)
            (tmp_path / "config.yaml").write_text(text.replace("observers: {", "observers: {late: {}, "))
            assert "run: kubevip reload --upgrade" in kubevip(subject, new, "reload").stderr
            upgraded = kubevip(subject, new, "reload", "--upgrade")
            assert (upgraded.stderr, holders(lab)) == ("", [new])
            assert "late" in [it["name"] for it in status(subject, new)["services"]]
            os.kill(subject.daemons[new].pid, signal.SIGTERM)
            subject.daemons[new].wait(20)
            return sorted(it.split()[1] for it in lines() if it.startswith(new))

    assert sandbox.call(body) == ["after", "lost", "stopped"]


LATE = """
import attrs, contextlib, kubevip

@attrs.frozen
class Late:
    def notify(self, event): pass

@kubevip.hookimpl
def kubevip_observers():
    yield kubevip.Provider(name="late", summary="", config=Late, open=lambda it, host: contextlib.nullcontext(it))
"""


def test_check_gets_a_thread_after_many_probes_have_hung(tmp_path):
    def body():
        os.environ["PYTHONPATH"] = str(tmp_path)
        install_plugin(tmp_path, "hanging", HANGING)
        with lab_of(1, tmp_path, SINGLE + "groups: {web: {healthCheck: {type: hanging, interval: 1s}}}\n") as (lab, _):
            return eventually(lambda: holders(lab), "a holder")

    assert sandbox.call(body) == ["n1"]


#: The first probe leaves as many hung threads as anyio allows. Each later probe passes if it gets a thread.
HANGING = """
import anyio.to_thread, attrs, contextlib, functools, kubevip, threading

in_thread = functools.partial(anyio.to_thread.run_sync, abandon_on_cancel=True)
stalled_reads = [threading.Event().wait] * 40

@attrs.frozen
class Hanging:
    async def probe(self, target):
        async with anyio.create_task_group() as tg:
            while stalled_reads:
                tg.start_soon(in_thread, stalled_reads.pop())
        return await in_thread(lambda: kubevip.CheckResult(is_good=True))

@kubevip.hookimpl
def kubevip_checks():
    yield kubevip.Provider(name="hanging", summary="", config=Hanging, open=lambda it, host: contextlib.nullcontext(it))
"""
