from __future__ import annotations

import io
import os
import signal
import subprocess
import sys
import tempfile
from ipaddress import IPv4Interface
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.daemon.cli.samples import VERSION_LINE
from tests.support.checkout import ROOT
from tests.support.users import ordinary_user, outside_user_namespace, remember_distributions

from kubevip import Command, Interface, Machine
from kubevip._plugins.registry import PluginRegistry
from kubevip.control import Client
from kubevip.errors import ConfigError, ControlError, KubevipError, NoDaemonError, NotPermittedError, PluginError
from kubevip_daemon._cli.main import main
from kubevip_keeper._state.lock import Lock

if TYPE_CHECKING:
    import argparse

    from kubevip_daemon._config.options import Options

EXAMPLES = ROOT / "examples"


@pytest.fixture(autouse=True)
def elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubevip_daemon._config.survey.read_machine", lambda: Machine(host_name="elsewhere"))


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith(("KUBEVIP_", "vip_", "lb_")) or name == "NODE_NAME"]:
        monkeypatch.delenv(name)


def fresh_process(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.process
def test_version_prints_the_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["version"]) == 0
    assert VERSION_LINE.fullmatch(capsys.readouterr().out)


@pytest.mark.process
def test_module_runs_like_the_command() -> None:
    assert VERSION_LINE.fullmatch(fresh_process("-m", "kubevip", "version").stdout)


def test_kubevip_lists_its_commands_when_none_is_given(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 2
    shown = capsys.readouterr().err
    for name in (
        "run",
        "check",
        "plan",
        "plugins",
        "sample",
        "status",
        "move",
        "drain",
        "reload",
        "cleanup",
        "version",
    ):
        assert f"    {name}" in shown


@pytest.mark.parametrize(
    "arguments",
    [
        ["nonsense"],
        ["version", "extra"],
        ["sample"],
        ["move", "api"],
        ["run", "--conf", "x"],
        ["check", "x", "--instance", "Not/valid"],
        ["run", "--log-level", "loud"],
        ["run", "--log-format", "xml"],
    ],
)
def test_kubevip_exits_with_2_when_the_usage_is_wrong(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(arguments) == 2
    assert capsys.readouterr().err


@pytest.mark.parametrize("arguments", [["status", "--jsn"], ["version", "extra"], ["move", "api"], ["raft", "--bad"]])
def test_command_shows_its_own_usage_when_it_is_wrong(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(arguments) == 2
    assert capsys.readouterr().err.startswith(f"usage: kubevip {arguments[0]} ")


def test_help_lists_the_options_of_a_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["plan", "--help"]) == 0
    assert "--node" in capsys.readouterr().out


def test_kubevip_names_a_variable_when_its_value_is_wrong(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("KUBEVIP_LOG_LEVEL", "loud")
    assert main(["version"]) == 2
    assert "KUBEVIP_LOG_LEVEL: expected one of debug, info, warning, error, got 'loud'" in capsys.readouterr().err


@pytest.mark.parametrize(("in_use", "started"), [("0.1.0", "current"), ("0.0.9", "0.1.0")])
def test_sample_unit_starts_the_link_that_points_at_this_version(
    in_use: str, started: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "0.1.0/bin").mkdir(parents=True)
    (tmp_path / "0.1.0/bin/kubevip").touch()
    (tmp_path / "current").symlink_to(in_use)
    monkeypatch.setattr("sys.executable", str(tmp_path / "0.1.0/bin/python"))
    assert main(["sample", "unit"]) == 0
    assert f"\nExecStart={tmp_path}/{started}/bin/kubevip " in capsys.readouterr().out


@pytest.mark.parametrize("form", [[], ["--native"]], ids=["original", "native"])
def test_check_accepts_the_samples(
    transcript, form: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["sample", "config", *form]) == 0
    file = tmp_path / "config.yaml"
    file.write_text(capsys.readouterr().out)
    assert main(["check", str(file)]) == 0
    transcript(capsys.readouterr().out.splitlines()[-1])  # the warnings before it depend on the machine


@pytest.mark.parametrize("name", ["config.yaml", "address.yaml", "etcd.yaml", "original.yaml"])
def test_check_accepts_the_examples(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", str(EXAMPLES / name)]) == 0
    assert capsys.readouterr().out.splitlines()[-1].startswith(f"ok: {name}: ")


def test_check_prints_every_problem_at_its_place(
    transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "config.yaml"
    file.write_text("vip: 10.0.0.300\nloadBalancers:\n- {type: tcp, port: 70000}\n- {typ: tcp, port: 80}\n")
    assert main(["check", str(file)]) == 78
    transcript(capsys.readouterr().out)


def test_check_prints_problems_of_items_and_sections(
    transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "config.yaml"
    file.write_text(
        "apiVersion: kubevip/v1\n"
        "elections: {single: {speed: 3}}\n"
        "announcers: {arp: {count: many}}\n"
        "loadBalancers: [{name: a, type: tpc, port: 80, bindTo: all, backends: [{address: 10.0.0.1, port: 81}]}]\n"
    )
    assert main(["check", str(file)]) == 78
    transcript(capsys.readouterr().out)


def test_check_warns_when_an_interface_is_missing_here(
    transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "config.yaml"
    file.write_text("vip: 192.0.2.9\nsingleNode: true\ninterface: nosuch0\n")
    assert main(["check", str(file)]) == 0
    transcript(capsys.readouterr().out)


def test_check_reads_the_environment_when_there_is_no_file(
    transcript, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("vip_interface", "lo")
    outputs = {}
    for command in ("check", "plan"):
        assert main([command, "--plugins", "k8s,arp,tcp"]) == 0
        outputs[command] = capsys.readouterr().out
    assert all(name in outputs["plan"] for name in ("default/plndr", "default/plunder-lock"))
    transcript(outputs["check"])


def test_check_warns_once_when_a_file_has_no_election(
    transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "c.yaml"
    file.write_text(
        "apiVersion: kubevip/v1\nvirtualIPs: [{name: a, address: 192.0.2.8}, {name: b, address: 192.0.2.9}]\n"
    )
    assert main(["check", str(file)]) == 0
    transcript(capsys.readouterr().out)


def test_check_reads_several_files_and_standard_input(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    good = str(EXAMPLES / "config.yaml")
    bad = tmp_path / "bad.yaml"
    bad.write_text("vip: x\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"vip: y\n")))
    assert main(["check", "-", good, "--config", str(bad)]) == 78
    assert [line.partition(":")[0] for line in capsys.readouterr().out.splitlines()] == [
        "standard input",
        "refused",
        "ok",
        str(bad),
        "refused",
    ]
    assert main(["check", good, good]) == 0


@pytest.mark.process
def test_check_prints_any_name_on_an_ascii_terminal(tmp_path: Path) -> None:
    file = tmp_path / "c.yaml"
    file.write_text("loadBalancers: [{name: a, type: Zoë, port: 1, backends: [{address: 10.0.0.1, port: 1}]}]")
    environment = {**os.environ, "PYTHONIOENCODING": "ascii"}
    command = [sys.executable, "-m", "kubevip", "check", str(file)]
    found = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, env=environment)
    assert (found.returncode, found.stderr) == (78, "")
    assert "zo\\xeb" in found.stdout


@pytest.mark.process
def test_run_refuses_standard_input_as_its_file() -> None:
    found = fresh_process(
        "-c", "import sys; from kubevip_daemon._cli.main import main; sys.exit(main(['run', '--config', '-']))"
    )
    assert found.returncode == 78
    assert "--config: expected a file" in found.stderr


def test_check_explains_variables_when_there_is_no_file(
    transcript, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("kubevip_daemon._config.options.DEFAULT_CONFIG", tmp_path / "none")
    monkeypatch.setenv("vip_address", "192.0.2.9")
    assert main(["check"]) == 78
    transcript(capsys.readouterr().out)


@outside_user_namespace
def test_check_needs_no_right_to_see_the_keys(capsys, monkeypatch) -> None:
    remember_distributions(monkeypatch)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        for private in ("pki", "state"):
            (folder / private).mkdir(mode=0o700 if os.geteuid() == 0 else 0)
        members = "[{name: n1, address: 127.0.0.1}, {name: n2, address: 127.0.0.2}, {name: n3, address: 127.0.0.3}]"
        text = f"apiVersion: kubevip/v1\nelections: {{raft: {{pki: {folder / 'pki'}, members: {members}}}}}\n"
        (folder / "c.yaml").write_text(text + "virtualIPs: [{name: a, address: 192.0.2.9}]\n")
        state = ["--state-dir", str(folder / "state")]
        for command in ("check", "plan"):
            arguments = [command, str(folder / "c.yaml"), "--node", "n1", *state]
            main(arguments)  # imports modules that an ordinary user may be unable to read
            capsys.readouterr()
            with ordinary_user():
                assert main(arguments) == 0
            assert "elections.raft.pki: " in capsys.readouterr().out
        with ordinary_user():
            assert main(["cleanup", *state]) == 77
        assert "run kubevip cleanup as root" in capsys.readouterr().err


def test_cleanup_names_the_process_that_runs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lock = Lock(str(tmp_path / "lock"))
    lock.write_pids([os.getpid()])
    try:
        assert main(["cleanup", "--state-dir", str(tmp_path)]) == 1
    finally:
        os.close(lock.fd)
    assert f"runs (pid {os.getpid()}), so nothing was removed; stop it" in capsys.readouterr().err


@pytest.mark.process
@pytest.mark.parametrize("command", ["check", "plan", "run"])
def test_command_exits_with_78_when_the_file_is_missing(command: str, tmp_path: Path) -> None:
    path = tmp_path / "none.yaml"
    arguments = [command, str(path)] if command != "run" else [command, "--config", str(path)]
    found = fresh_process("-c", f"import sys; from kubevip_daemon._cli.main import main; sys.exit(main({arguments!r}))")
    assert found.returncode == 78
    assert f"{path}: " in found.stdout + found.stderr


def test_check_reads_the_usual_file_when_none_is_named(
    transcript, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("kubevip_daemon._config.options.DEFAULT_CONFIG", tmp_path / "none")
    assert main(["check"]) == 78
    transcript(capsys.readouterr().out)


def test_check_reads_the_file_that_a_variable_names(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("KUBEVIP_CONFIG", str(EXAMPLES / "config.yaml"))
    assert main(["check"]) == 0
    assert "config.yaml: native" in capsys.readouterr().out


def test_check_uses_only_the_selected_plugins(transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", str(EXAMPLES / "config.yaml"), "--plugins", "raft,arp"]) == 78
    transcript(capsys.readouterr().out.replace(f"{EXAMPLES}/", ""))
    assert main(["check", str(EXAMPLES / "config.yaml"), "--plugins", "raft,arp,tcp"]) == 0


def test_check_refuses_an_unknown_plugin(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", str(EXAMPLES / "config.yaml"), "--plugins", "rats"]) == 78
    assert "'rats'" in capsys.readouterr().err


def test_plugins_lists_each_provider(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["plugins", "--check"]) == 0
    rows = [line.split()[:3] for line in capsys.readouterr().out.splitlines()]
    assert rows[0] == ["KIND", "NAME", "DISTRIBUTION"]
    assert ["election", "single", "kubevip-core"] in rows
    assert ["source", "file", "kubevip-source-file"] in rows


def test_plugins_names_plugins_when_they_are_broken(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    error = PluginError("bad", "someone-else", "cannot be imported: ImportError: x")
    monkeypatch.setattr(PluginRegistry, "load", classmethod(lambda cls, select=None: cls([], [error])))
    assert main(["plugins"]) == 0
    assert main(["plugins", "--check"]) == 78
    assert "broken: plugin 'bad' of someone-else: cannot be imported: ImportError: x\n" in capsys.readouterr().out


def test_plan_shows_what_this_node_would_do(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["plan", str(EXAMPLES / "config.yaml"), "--node", "n2"]) == 0
    shown = capsys.readouterr().out
    assert shown.startswith("config.yaml: native, 1 group, 2 virtual IPs, 2 load balancers. Node n2 (192.168.0.71, ")
    for words in (
        "\nelections   raft  n2 of n1 n2 n3, quorum 2",
        "\nwhile leading api   ",
        "6443/tcp",
        "\nfirewall    in 10000/tcp",
    ):
        assert words in shown


def test_plan_asks_for_the_node_when_it_is_unknown(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["plan", str(EXAMPLES / "config.yaml")]) == 78
    shown = capsys.readouterr().out
    assert "n1 192.168.0.70, n2 192.168.0.71, n3 192.168.0.72" in shown
    assert "--node" in shown


def test_check_and_plan_refuse_when_keys_are_missing_here(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    n1 = Machine(interfaces=(Interface(name="e0", addresses=(IPv4Interface("192.168.0.70/24"),)),))
    monkeypatch.setattr("kubevip_daemon._config.survey.read_machine", lambda: n1)
    text = (EXAMPLES / "address.yaml").read_text().replace("members:", f"pki: {tmp_path}\n    members:")
    (tmp_path / "local.yaml").write_text(text)
    file = str(tmp_path / "local.yaml")
    for command in ("check", "plan"):
        assert main([command, file, "--node", "n1"]) == 78
        assert "elections.raft.pki: " in capsys.readouterr().out
        assert main([command, file, "--node", "n1", "--insecure"]) == 0
    capsys.readouterr()
    assert main(["check", file, "--node", "n2"]) == 0  # whose keys are not here
    assert "warning: " in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments", [["status"], ["status", "--json"], ["move", "api", "n2"], ["drain"], ["drain", "--undo"], ["reload"]]
)
def test_command_exits_with_69_when_no_daemon_answers(
    arguments: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([*arguments, "--state-dir", str(tmp_path)]) == 69
    assert str(tmp_path / "control.sock") in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "request_"),
    [
        (["move", "api", "n2"], ("move", {"group": "api", "to": "n2"})),
        (["drain"], ("drain", {"node": None, "undo": False, "persist": False, "wait": True})),
        (["drain", "--undo"], ("drain", {"node": None, "undo": True, "persist": False, "wait": True})),
        (["reload"], ("reload", {"wait": True})),
    ],
)
def test_command_asks_the_daemon_of_its_instance(
    arguments: list[str],
    request_: tuple[str, dict[str, object]],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    asked: list[object] = []

    def request(self: Client, verb: str, args: object) -> str:
        asked.append((str(self.path), verb, args))
        return "as you wish"

    monkeypatch.setattr(Client, "request", request)
    assert main([*arguments, "--instance", "web"]) == 0
    assert asked == [("/var/lib/kubevip-web/control.sock", *request_)]
    assert capsys.readouterr().out == "as you wish\n"


def test_cleanup_says_so_when_nothing_was_left(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["cleanup", "--plugins", "raft", "--state-dir", str(tmp_path / "none")]) == 0
    assert capsys.readouterr().out == "instance default left nothing behind\n"


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (ConfigError([]), 78),
        (PluginError("a", "b", "c"), 78),
        (NotPermittedError("no"), 77),
        (NoDaemonError("no"), 69),
        (ControlError("no"), 1),
        (KubevipError("no"), 1),
        (BrokenPipeError(), 1),
        (KeyboardInterrupt(), 130),
    ],
)
def test_kubevip_exits_with_the_status_of_an_error(
    error: BaseException, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(parsed: argparse.Namespace, options: Options) -> int:
        raise error

    monkeypatch.setattr("kubevip_daemon._cli.commands.version", fail)
    monkeypatch.setattr("os.dup2", lambda old, new: new)
    assert main(["version"]) == status


@pytest.mark.process
def test_run_exits_with_1_when_its_control_socket_is_taken(
    tmp_path: Path,
) -> None:
    (tmp_path / "config.yaml").write_text("apiVersion: kubevip/v1\n")
    (tmp_path / "control.sock").write_text("")
    code = (
        "import os, sys; from kubevip_daemon._cli.main import main; (heard, _), (_, said) = os.pipe(), os.pipe()\n"
        "owed, owes = os.pipe(); os.environ['KUBEVIP_KEEPER'] = f'{heard},{said},{owed},{owes}'\n"
        "sys.exit(main(sys.argv[1:]))"
    )
    found = fresh_process(
        "-c", code, "run", "--config", str(tmp_path / "config.yaml"), "--state-dir", str(tmp_path), "--node", "n1"
    )
    assert found.returncode == 1  # 77 and 78 would keep it down for good
    assert "kubevip: control socket" in found.stderr
    assert "the path exists and is not a socket; remove it" in found.stderr
    assert "Traceback" not in found.stderr


@pytest.mark.process
def test_daemon_ends_when_its_keeper_is_gone_and_a_task_hangs(tmp_path: Path) -> None:
    (tmp_path / "config.yaml").write_text("apiVersion: kubevip/v1\n")
    code = """
import os, sys
from anyio import CancelScope, sleep_forever
import kubevip_daemon._process.node as node
from functools import cache
from importlib import metadata
from kubevip_daemon._cli.main import main
from kubevip._runtime.reconciler import Reconciler

async def hang(reconciler, wanted):
    with CancelScope(shield=True):
        await sleep_forever()

Reconciler.run, node.HARD_STOP_SECONDS = hang, 1
(heard, keeper), (_, said), (owed, owes) = os.pipe(), os.pipe(), os.pipe()
os.close(keeper)
os.environ["KUBEVIP_KEEPER"] = f"{heard},{said},{owed},{owes}"
sys.exit(main(sys.argv[1:]))
"""
    found = fresh_process(
        "-c", code, "run", "--config", str(tmp_path / "config.yaml"), "--state-dir", str(tmp_path), "--node", "n1"
    )
    assert found.returncode == -signal.SIGALRM
    assert "the keeper has exited" in found.stderr


def test_plugin_adds_a_command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def say(parsed: argparse.Namespace, client: Client) -> int:
        print(parsed.word, client.path)
        return 3

    def take_word(parser: argparse.ArgumentParser) -> None:
        parser.add_argument("word")

    hello = Command(name="hello", summary="say a word", configure=take_word, run=say)
    clash = Command(name="run", summary="run away", configure=lambda it: None, run=say)
    monkeypatch.setattr(PluginRegistry, "commands", lambda self: {"hello": hello, "run": clash})
    assert main(["hello", "there", "--state-dir", "/tmp/x"]) == 3
    shown = capsys.readouterr()
    assert shown.out == "there /tmp/x/control.sock\n"
    assert "'run' is left out" in shown.err


def test_plugin_adds_an_option_to_run_for_its_variable(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    seen: list[str] = []
    monkeypatch.setenv("COLOUR", "green")
    monkeypatch.setattr(PluginRegistry, "variables", lambda self: {"--colour": "COLOUR", "--config": "CLASH"})

    def run(parsed: argparse.Namespace, options: object) -> int:
        seen.append(os.environ["COLOUR"])
        return 0

    monkeypatch.setattr("kubevip_daemon._cli.commands.run", run)
    assert main(["run"]) == 0
    assert capsys.readouterr().err == ""  # plugins were not even looked at
    assert main(["run", "--colour", "red", "--log-level", "debug"]) == 0
    assert seen == ["green", "red"]
    assert "'--config' is left out" in capsys.readouterr().err
    assert main(["run", "--colour", "red", "--shape", "round"]) == 2
    assert "unrecognized arguments: --shape round" in capsys.readouterr().err
    assert main(["run", "--help"]) == 0
    assert "--colour VALUE" in capsys.readouterr().out


@pytest.mark.process
def test_version_imports_nothing_heavy() -> None:
    code = (
        "import sys; from kubevip_daemon._cli.main import main; main(['version'])\n"
        "heavy = {'cattrs', 'yaml', 'pyroute2', 'scapy', 'kubevip_daemon._process.node', 'kubevip._plugins.registry'}\n"
        "heavy &= set(sys.modules)\n"
        "print('heavy:', *sorted(heavy - {'cattrs'}))"
    )
    assert fresh_process("-c", code).stdout.endswith("heavy:\n")


@pytest.mark.process
def test_kubevip_prints_no_traceback_when_its_reader_leaves() -> None:
    command = f"{sys.executable} -m kubevip sample config | head -c 1"
    found = subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=60, check=False)
    assert found.stderr == ""


def test_plugins_shows_the_names_that_the_option_takes(capsys):
    assert main(["plugins"]) == 0
    names = {(row[0], row[1]): row[4] for row in map(str.split, capsys.readouterr().out.splitlines()[1:])}
    assert (names["announcer", "address"], names["election", "single"]) == ("arp", "-")
    assert main(["plugins", "--plugins", ",".join(set(names.values()) - {"-"})]) == 0
    assert len(capsys.readouterr().out.splitlines()) == len(names) + 1
