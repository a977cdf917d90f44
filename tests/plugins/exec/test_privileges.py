"""Commands run without privileges. `kubevip check` says beforehand which of them need some, and ping works anyway."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.plugins.exec.configs import config
from tests.support.lab_hosts import eventually
from tests.support.users import needs_other_users

from kubevip import Machine, Outlook, Severity
from kubevip_exec.plugin import ANNOUNCER, CHECK, OBSERVER
from kubevip_netfilter.unit import SAMPLE, Unit
from kubevip_observing.commands.needs import find_obstacles
from kubevip_observing.commands.programs import PATH, CommandError
from kubevip_observing.commands.running import run_command

OUTLOOK = Outlook(node_name="n1", instance="test", machine=Machine())
SECTIONS = [(CHECK, "command"), (OBSERVER, "onGained"), (ANNOUNCER, "before")]


@pytest.fixture(autouse=True)
def without_systemd(monkeypatch):
    monkeypatch.delenv("INVOCATION_ID", raising=False)


def write_script(folder: Path, text: str) -> str:
    (folder / "script").write_text(f"#!/bin/bash\n{text}\n")
    (folder / "script").chmod(0o755)
    return str(folder / "script")


@needs_other_users
@pytest.mark.parametrize(
    ("text", "reasons"),
    [
        ("/usr/sbin/nginx -t 2>/dev/null || exit 1", ["nginx needs privileges"]),
        ('echo "$1 is $3" | mail -s "moved; look" root', ["mail needs privileges"]),
        ("if [ $3 = MASTER ]; then\n  timeout 5 ip route add default via 10.0.0.1\nfi", ["ip needs privileges"]),
        ("N=$(sudo wc -l x)", ["sudo needs privileges"]),
        ("date >>/var/log/moves.log 2>&1", ["/var/log/moves.log is read-only"]),
        ('LOG=/var/log/moves.log\necho "`date` $3" >> "${LOG}"', ["/var/log/moves.log is read-only"]),
        ("echo x | tee -a /run/state; touch /etc/flag", ["/run/state is read-only", "/etc/flag is read-only"]),
        ("ls /root", ["/root is hidden"]),
        ("# nginx -t\npidof nginx >/dev/null && systemctl reload nginx", []),
        ("ip route show; ping -c1 -W1 10.0.0.1 &>/tmp/out; cat </etc/passwd", []),
        ('echo "sudo mail > /var/log/x"; curl http://localhost/home/x; echo "never closed', []),
    ],
)
def test_check_finds_what_a_script_needs(tmp_path, text, reasons):
    script = write_script(tmp_path, text)
    for words in ([script], ["sh", script], ["bash", "-ec", text]):
        assert [it.reason for it in find_obstacles(words, {}, Unit(SAMPLE))] == reasons


@needs_other_users
@pytest.mark.parametrize(("provider", "key"), SECTIONS)
def test_check_names_the_line_and_is_content_with_it(provider, key):
    keys = {key: ["sh", "-c", "date >>/var/log/moves.log"]}
    (problem,) = provider.describe(config(provider, **keys), OUTLOOK).problems
    assert (problem.severity, problem.place.path) == (Severity.WARNING, (key,))
    assert problem.message == (
        "sh runs under kubevip's unit, and /var/log/moves.log is read-only: add `privileged: true` to its section, or "
        "ReadWritePaths=/var/log to the unit"
    )
    assert provider.describe(config(provider, **keys, privileged=True), OUTLOOK).problems == ()


@pytest.mark.process
@needs_other_users
@pytest.mark.anyio
async def test_failure_names_the_line_that_makes_it_work(tmp_path):
    (tmp_path / "theirs").touch(0o600)
    os.chown(tmp_path / "theirs", 65534, 65534)
    words = ["cat", str(tmp_path / "theirs")]
    with pytest.raises(CommandError, match=r"Permission denied; add `privileged: true` to its section$"):
        await run_command(words, {}, 30)
    await run_command(words, {}, 30, is_privileged=True)


@pytest.mark.netns
@pytest.mark.parametrize("is_in_script", [False, True])
def test_ping_works_and_gets_one_capability(tmp_path, is_in_script):
    """In a new network namespace no group may open a ping socket, as on Debian 12."""
    if not shutil.which("ping", path=PATH):
        pytest.skip("ping is not installed")
    ping = "ping -c1 -W5 127.0.0.1"
    script = write_script(tmp_path, f"{ping} && grep -q '^CapPrm:.0*2000$' /proc/self/status")
    words = [script] if is_in_script else ping.split()
    code = "import anyio, kubevip_observing.commands.running as it\n"
    code += f"anyio.run(it.run_command, {words}, {{'PATH': {PATH!r}}}, 30)"
    command = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh", sys.executable, "-c", code]
    subprocess.run(command, check=True, timeout=60)


def start_outside(words, environment):
    """Start what systemd would start."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    runner = subprocess.Popen([sys.executable, "-I", "-m", "kubevip_observing.commands._outside"], text=True, **pipes)
    print(json.dumps([words, environment]), file=runner.stdin, flush=True)
    return runner


@pytest.mark.process
def test_outside_runner_passes_words_output_and_status():
    with start_outside(["sh", "-c", 'echo "$0 $A"; exit 3', "${B} %i"], {"A": "a\nb"}) as runner:
        assert (runner.stdout.read(), runner.wait(30)) == ("${B} %i a\nb\n", 3)


@pytest.mark.process
def test_outside_runner_refuses_an_unsafe_program(tmp_path):
    script = write_script(tmp_path, "true")
    os.chmod(script, 0o777)
    with start_outside([script], {}) as runner:
        assert "is refused" in runner.stdout.read()
        assert runner.wait(30) == 126


@pytest.mark.process
def test_outside_runner_kills_all_when_the_daemon_is_gone():
    with start_outside(["sh", "-c", "sleep 100 & echo $!; wait"], {}) as runner:
        state = Path(f"/proc/{int(runner.stdout.readline())}/stat")
        runner.stdin.close()
        runner.wait(30)
        eventually(lambda: not state.exists() or ") Z " in state.read_text(), "the end of the command's child", 30)
