"""The habits of other tools work here: --version, help, guesses, completion, a manual page, a watch."""

from __future__ import annotations

import shutil
import subprocess
from typing import TYPE_CHECKING

import pytest
from tests.daemon.cli.samples import VERSION_LINE
from tests.support.users import needs_other_users, ordinary_user, remember_distributions

from kubevip._plugins.registry import how_to_configure
from kubevip_daemon._cli import status
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.last_good import LastGood
from kubevip_daemon._config.options import Options

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.process
@pytest.mark.parametrize("option", ["--version", "-V"])
def test_kubevip_prints_its_version_when_asked_by_option(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([option]) == 0
    assert VERSION_LINE.fullmatch(capsys.readouterr().out)


@pytest.mark.parametrize("words", [["status"], ["raft", "keys", "init"], []])
def test_help_shows_what_a_command_takes(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", *words]) == 0
    helped = capsys.readouterr().out
    assert helped.startswith(f"usage: {' '.join(['kubevip', *words])} ")
    assert main([*words, "--help"]) == 0
    assert capsys.readouterr().out == helped


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        (["statsu"], "kubevip: there is no command 'statsu', did you mean \"status\"?\n"),
        (["rafft", "list"], "kubevip: there is no command 'rafft', did you mean \"raft\"?\n"),
        (["help", "chek"], "kubevip: there is no command 'chek', did you mean \"check\"?\n"),
        (["status", "--jsno"], 'error: unrecognized arguments: --jsno, did you mean "--json"?\n'),
        (["check", "--confg=x"], 'error: unrecognized arguments: --confg=x, did you mean "--config"?\n'),
    ],
)
def test_kubevip_guesses_what_was_meant(typed: list[str], said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(typed) == 2
    assert capsys.readouterr().err.endswith(said)


BASH = """
. "$1"; shift
COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
_kubevip
printf '%s\\n' "${COMPREPLY[@]}"
"""


@pytest.mark.process
@pytest.mark.parametrize(
    ("typed", "completed"),
    [
        (["st"], ["status"]),
        (["raft", "keys", "re"], ["renew"]),
        (["raft", "--election", "x", "ad"], ["add"]),  # "x" is a value
        (["status", "--js"], ["--json"]),
        (["completion", "f"], ["fish"]),
        (["lab", "failover", "--fault", "fr"], ["freeze"]),
        (["check", "--config", ""], [""]),  # a file, which bash knows better
        (["check", ""], [""]),
        (["help", "dr"], ["drain"]),
    ],
)
def test_bash_completes_commands_options_and_values(
    typed: list[str], completed: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["completion", "bash"]) == 0
    script = tmp_path / "kubevip.bash"
    script.write_text(capsys.readouterr().out)
    command = ["bash", "-c", BASH, "bash", str(script), "kubevip", *typed]
    done = subprocess.run(command, capture_output=True, text=True, timeout=20, check=True)
    assert (done.stdout.splitlines(), done.stderr) == (completed, "")


@pytest.mark.process
@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_other_shells_read_their_completion(shell: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", shell]) == 0
    script = capsys.readouterr().out
    assert "who holds each address" in script
    if shutil.which(shell) is None:
        pytest.skip(f"there is no {shell}")
    file = tmp_path / "kubevip"
    file.write_text(script)
    subprocess.run([shell, "-n", str(file)], capture_output=True, timeout=20, check=True)


@pytest.mark.process
def test_manual_page_has_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["help", "--man"]) == 0
    page = capsys.readouterr().out
    assert {".SS check", ".SS raft keys init", ".SS status", ".SH EXIT STATUS"} <= {*page.splitlines()}
    if shutil.which("man") is not None:
        done = subprocess.run(
            ["man", "--warnings", "-l", "-"], input=page, capture_output=True, text=True, timeout=20, check=True
        )
        assert done.stderr == ""
        assert "who holds each address" in done.stdout


def test_status_is_shown_again_until_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "WATCH_SECONDS", 0.0)
    looks: list[int] = []

    def look() -> int:
        looks.append(1)
        if len(looks) == 3:
            raise KeyboardInterrupt
        return 0

    with pytest.raises(KeyboardInterrupt):
        status.watch(look)
    assert len(looks) == 3


@pytest.mark.parametrize("has_unit", [True, False])
def test_advice_to_start_fits_the_installation(has_unit, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr("kubevip_keeper._state.place.BOOTED_BY_SYSTEMD", str(tmp_path))
    monkeypatch.setattr("kubevip_keeper._state.place.UNIT_DIRECTORIES", (str(tmp_path),))
    monkeypatch.setattr("kubevip.control.state_dir_path", lambda *_: str(tmp_path))
    monkeypatch.setattr("kubevip.control._DEFAULT_CONFIG", __file__)
    if has_unit:
        (tmp_path / "kubevip.service").touch()
    advice = "`systemctl start kubevip`" if has_unit else "`kubevip run`"
    assert main(["start"]) == 2
    assert advice in capsys.readouterr().err
    assert main(["status", "--state-dir", str(tmp_path)]) == 69
    assert advice in capsys.readouterr().err
    assert main(["status", "--state-dir", str(tmp_path / "of another instance")]) == 69
    assert "`kubevip run`" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["status", "doctor", "token", "edit"])
@pytest.mark.parametrize("has_init", [True, False])
def test_machine_without_a_file_gets_the_first_step(command, has_init, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr("kubevip.control.state_dir_path", lambda *_: str(tmp_path))
    monkeypatch.setattr("kubevip.control._DEFAULT_CONFIG", tmp_path / "none")
    monkeypatch.setattr("kubevip_daemon._config.options.DEFAULT_CONFIG", tmp_path / "none")
    if not has_init:
        monkeypatch.setattr("kubevip._plugins.registry.extra_with", lambda *_: "")
    how_to_configure.cache_clear()
    status = main([command, "--state-dir", str(tmp_path)])
    how_to_configure.cache_clear()
    error = capsys.readouterr().err
    assert status == (78 if command in ("doctor", "token") else 69)
    assert ("`kubevip init" in error, "`kubevip sample" in error) == (has_init, not has_init)
    assert "start it" not in error


def test_daemon_that_has_run_is_only_stopped(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr("kubevip.control.state_dir_path", lambda *_: str(tmp_path))
    monkeypatch.setattr("kubevip.control._DEFAULT_CONFIG", tmp_path / "none")
    LastGood(Options(config=tmp_path / "other.yaml", state_dir=tmp_path), None).save(b"")
    assert main(["status", "--state-dir", str(tmp_path)]) == 69
    assert "kubevip init" not in capsys.readouterr().err


@needs_other_users
@pytest.mark.parametrize("command", ["doctor", "check", "token"])
def test_unreadable_file_asks_for_root(command, tmp_path, monkeypatch, capsys) -> None:
    (tmp_path / "config.yaml").touch(0o600)
    monkeypatch.setenv("KUBEVIP_CONFIG", str(tmp_path / "config.yaml"))
    remember_distributions(monkeypatch)
    assert main([command]) == 78
    assert "as root" not in "".join(capsys.readouterr())
    with ordinary_user():
        assert main([command]) == 78
    assert "as root" in "".join(capsys.readouterr())
