"""Commands as checks, hooks and announcers: real processes."""

import os
import signal
import time
from contextlib import AsyncExitStack
from ipaddress import ip_address
from pathlib import Path

import pytest
from anyio import create_task_group, fail_after
from attrs import evolve
from tests.plugins.exec.configs import config
from tests.support.users import needs_other_users, outside_user_namespace
from tests.support.waiting import until

from kubevip import Machine, Outlook, Severity, VirtualIP
from kubevip.errors import AnnounceError, ConfigError
from kubevip.testing import Wire, check_announcer, check_health_check, make_host, make_tenure
from kubevip_exec._hooks import Hooks
from kubevip_exec.plugin import ANNOUNCER, CHECK, OBSERVER
from kubevip_observing.changes import Change, DeliveryError, GroupState
from kubevip_observing.commands.programs import CommandError, UnsafeProgramError, find_program
from kubevip_observing.commands.running import run_command

pytestmark = pytest.mark.anyio


@pytest.fixture
def script(tmp_path):
    file = tmp_path / "bin" / "script"
    file.parent.mkdir(0o755)
    file.write_text("#!/bin/sh\n")
    file.chmod(0o755)
    return file


class Log:
    """A file that commands append to."""

    def __init__(self, path):
        self.path = path
        path.touch()

    def command(self, text, then="true"):
        return ["sh", "-c", f'echo "{text}" >> {self.path}; {then}', "sh"]

    @property
    def lines(self):
        return self.path.read_text().splitlines()


@pytest.fixture
def log(tmp_path):
    return Log(tmp_path / "log")


@pytest.mark.process
async def test_command_has_no_privileges_and_default_signals(log):
    before = signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # as in the control process
    try:
        await run_command(log.command("$(cat /proc/self/status)"), {}, 30)
    finally:
        signal.signal(signal.SIGUSR1, before)
    status = dict(line.split(":\t", 1) for line in log.lines if ":\t" in line)
    assert {int(status[key], 16) for key in ("CapEff", "CapPrm", "CapAmb", "SigBlk")} == {0}
    assert int(status["SigIgn"], 16) & 0x7FFFFFFF == 0
    assert status["NoNewPrivs"] == "1"


@pytest.mark.process
async def test_words_reach_the_command_as_they_are(log):
    await run_command([*log.command("$1|$SECRET"), "$(id); *"], {}, 30)
    assert log.lines == ["$(id); *|"]


@pytest.mark.process
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["sh", "-c", "seq 50000; printf 'it\\033broke' >&2; exit 3"], "sh exited with status 3: it broke"),
        (["sh", "-c", "kill $$"], "sh was ended by signal 15"),
        (["/nowhere"], "/nowhere is missing"),
        (["/etc/passwd"], "/etc/passwd is not executable"),
    ],
)
async def test_failure_says_why(words, message):
    with pytest.raises(CommandError) as caught:
        await run_command(words, {}, 30)
    assert str(caught.value) == message


@pytest.mark.process
async def test_flood_of_output_is_cut_by_the_timeout():
    began = time.process_time()
    with pytest.raises(CommandError, match=r"yes did not end within 0\.3 s"):
        await run_command(["yes"], {}, 0.3)
    assert time.process_time() - began < 0.15


def is_running(pid):
    try:
        return ") Z" not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False


@pytest.mark.process
async def test_cancellation_kills_the_children_too(log):
    with fail_after(30):
        async with create_task_group() as tg:
            tg.start_soon(run_command, ["sh", "-c", f"sleep 60 & echo $! > {log.path}; wait"], {}, None)
            await until(lambda: log.lines)
            tg.cancel_scope.cancel()
        await until(lambda: not is_running(log.lines[0]))


@pytest.mark.process
async def test_command_ends_while_its_child_keeps_the_pipe(log):
    await run_command(["sh", "-c", f"sleep 60 & echo $! > {log.path}"], {}, 30)
    assert is_running(log.lines[0])
    os.kill(int(log.lines[0]), signal.SIGKILL)


@outside_user_namespace
@pytest.mark.parametrize("writable", [".", ".."])
@pytest.mark.parametrize("way", ["directly", "by a link", "by a shell"])
def test_program_that_others_may_write_is_refused(script, tmp_path, writable, way):
    (tmp_path / "link").symlink_to("bin/script")
    words = {"directly": [script], "by a link": [tmp_path / "link"], "by a shell": ["sh", "-e", script]}[way]
    find_program([*map(str, words)], {})
    (path := Path(os.path.normpath(script / writable))).chmod(0o757)
    with pytest.raises(UnsafeProgramError, match=f"chmod go-w {path}$"):
        find_program([*map(str, words)], {})


@needs_other_users  # the check predicts a daemon of root, which refuses any script of another user
def test_check_of_the_file_refuses_unsafe_and_warns_of_missing(script):
    script.chmod(0o777)
    hooks = config(OBSERVER, onGained=[str(script)], onLost=["/nowhere"])
    problems = OBSERVER.describe(hooks, Outlook(node_name="n1", instance="test", machine=Machine())).problems
    assert [(it.place.path, it.severity) for it in problems] == [
        (("onGained",), Severity.ERROR),
        (("onLost",), Severity.WARNING),
    ]


def test_plan_says_that_it_hides_arguments():
    hooks = config(OBSERVER, onGained=["true", "s3cret"], onLost=["true"])
    lines = OBSERVER.describe(hooks, Outlook(node_name="n1", instance="test", machine=Machine())).lines
    assert lines == ("onGained true ... (arguments are not shown: they may be secret)", "onLost true")


@pytest.mark.parametrize(
    ("provider", "keys", "problem"),
    [
        (CHECK, {"command": "killall -0 nginx"}, "expected a list"),
        (CHECK, {"command": ["killall -0 nginx"]}, "each argument as a word"),
        (CHECK, {"command": ["./check"]}, "absolute path"),
        (CHECK, {"command": []}, "expected a program"),
        (CHECK, {"command": ["true", "\0"]}, "NUL"),
        (CHECK, {"command": ["true"], "environment": {"a=b": ""}}, "expected names of variables"),
        (OBSERVER, {}, "expected command, or one of"),
        (OBSERVER, {"onLost": ["true"], "arguments": "keepalived"}, "also set command"),
        (ANNOUNCER, {}, "expected before, after"),
        (ANNOUNCER, {"after": ["true"], "timeout": "0s"}, "100ms-1h"),
        (ANNOUNCER, {"after": ["true"], "reserve": "2m"}, "at most 1m"),
    ],
)
def test_bad_keys_are_refused(provider, keys, problem):
    with pytest.raises(ConfigError, match=problem):
        config(provider, **keys)


@pytest.mark.process
async def test_exec_check_keeps_the_contract(script, tmp_path):
    def doing(text):
        async def change():
            script.write_text(f"#!/bin/sh\n{text}\n")

        return change

    await check_health_check(
        lambda: CHECK.open(config(CHECK, command=[str(script)]), make_host(tmp_path)),
        spoil=doing("exit 1"),
        mend=doing("exit 0"),
        hang=doing("sleep 60"),
    )


def change(event, **state):
    return Change(event=event, group="web", state=GroupState(addresses=("192.0.2.1", "::2"), **state), at=0)


@pytest.mark.process
async def test_hook_gets_the_facts_in_its_environment(log, tmp_path):
    facts = "$KUBEVIP_EVENT $KUBEVIP_GROUP $KUBEVIP_ADDRESSES $KUBEVIP_NODE $KUBEVIP_HOLDER $KUBEVIP_REASON $OWN"
    keys = {"onLost": log.command("first", "false"), "command": log.command(facts), "environment": {"OWN": "x"}}
    with pytest.raises(DeliveryError, match="status 1"):
        await Hooks(config(OBSERVER, **keys), make_host(tmp_path)).deliver(change("lost", holder="n2", reason="ill"))
    assert log.lines == ["first", "lost web 192.0.2.1 ::2 n1 n2 ill x"]


@pytest.mark.process
async def test_script_of_keepalived_runs_for_each_new_state(log, tmp_path):
    hooks = Hooks(config(OBSERVER, command=log.command("$*"), arguments="keepalived"), make_host(tmp_path))
    await hooks.deliver(change("started"))
    await hooks.deliver(change("gained", is_held=True))
    await hooks.deliver(change("unfit", is_held=True, fitness=0))
    await hooks.deliver(change("lost", fitness=0))
    await hooks.deliver(change("stopped"))
    assert log.lines == [f"INSTANCE web {it}" for it in ("BACKUP 100", "MASTER 100", "FAULT 0", "STOP 100")]


@pytest.mark.process
async def test_service_that_a_fault_stopped_is_started_again(log, tmp_path):
    keys = {f"on{state}": log.command(state) for state in ("Master", "Backup", "Fault")}
    hooks = Hooks(config(OBSERVER, **keys), make_host(tmp_path))
    for it in (change("started"), change("unfit", fitness=0), change("fit"), change("gained", is_held=True)):
        await hooks.deliver(it)
    await hooks.deliver(change("lost", is_standing=False))  # from MASTER to STOP there is no BACKUP
    assert log.lines == ["Backup", "Fault", "Backup", "Master"]


@pytest.mark.process
async def test_script_gets_the_priority_of_vrrp_and_the_name_of_its_instance(log, tmp_path):
    keys = {"command": log.command("$*"), "arguments": "keepalived", "calledAs": "VI_1"}
    await Hooks(config(OBSERVER, **keys), make_host(tmp_path)).deliver(change("started", priority=102))
    assert log.lines == ["INSTANCE VI_1 BACKUP 102"]


@pytest.mark.process
async def test_late_command_goes_on_beside_the_next(log, tmp_path):
    late = log.command("began", f"until grep -q next {log.path}; do sleep 0.05; done; echo ended >> {log.path}")
    keys = {"onStarted": late, "onGained": log.command("next"), "timeout": "100ms", "whenLate": "continue"}
    hooks = Hooks(config(OBSERVER, **keys), make_host(tmp_path))
    with fail_after(60):
        async with hooks.running():
            await hooks.deliver(change("started"))
            assert hooks.is_busy()
            await hooks.deliver(change("gained", is_held=True))
            await until(lambda: not hooks.is_busy())
    assert sorted(log.lines) == ["began", "ended", "next"]


VIPS = [VirtualIP(name=f"v{n}", address=ip_address("10.0.0.0") + n, group="db") for n in range(1000)]


def announcer(log, host, before="true"):
    keys = {"before": log.command("before $KUBEVIP_GROUP", before), "after": log.command("after")}
    return ANNOUNCER.open(config(ANNOUNCER, **keys), host)


@pytest.mark.process
async def test_addresses_of_a_group_share_each_command(log, tmp_path):
    async with announcer(log, make_host(tmp_path)) as commands, AsyncExitStack() as prepared:
        for vip in VIPS:
            await prepared.enter_async_context(commands.prepare(vip))
        assert log.lines == ["after"]
        async with commands.announce(VIPS[0], make_tenure(), print):
            async with AsyncExitStack() as announced:
                for vip in VIPS[1:]:
                    await announced.enter_async_context(commands.announce(vip, make_tenure(), print))
            assert log.lines == ["after", "before db"]
        assert log.lines == ["after", "before db", "after"]


@pytest.mark.process
async def test_exec_keeps_the_duties_of_an_announcer(log, tmp_path):
    """The kit also enters it in a tenure that is over, where `before` must not mount a disk."""

    async def is_mounted():
        return log.lines[-1:] == ["before db"]

    wire = Wire(is_reachable=is_mounted, count_sent=lambda: log.lines.count("before db"))
    patient = {"enter_within_seconds": 30, "grace_seconds": 30, "quiet_seconds": 0.3, "cuts": 3}
    await check_announcer(lambda: announcer(log, make_host(tmp_path)), VIPS[0], wire, **patient)


@pytest.mark.process
async def test_failed_before_refuses_the_address_and_cleans_up(log, tmp_path):
    async with announcer(log, make_host(tmp_path), "echo busy; false") as commands:
        with pytest.raises(AnnounceError, match="group db: before: sh exited with status 1: busy"):
            await commands.announce(VIPS[0], make_tenure(), print).__aenter__()
    assert log.lines == ["before db", "after"]


@pytest.mark.process
async def test_upgrade_runs_no_command_of_the_announcer(log, tmp_path):
    host = make_host(tmp_path)
    async with announcer(log, host) as old, old.announce(VIPS[0], make_tenure(), print), old.hand_over(8) as describe:
        async with announcer(log, evolve(host, handed_over=describe())) as new:
            async with new.prepare(VIPS[0]), new.announce(VIPS[0], make_tenure(), print):
                assert log.lines == ["before db"]
            assert log.lines == ["before db", "after"]
