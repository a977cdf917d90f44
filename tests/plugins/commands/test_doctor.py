"""`kubevip doctor`: each finding of a provider is shown with its consequence and remedy."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import anyio
import pytest
from attrs import evolve, frozen

from kubevip import Finding, Outlook, Provider
from kubevip._plugins.builtin import SINGLE
from kubevip._plugins.plugin import Plugin, built_in, load_plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip.errors import ElectionError
from kubevip_commands._doctor import diagnose
from kubevip_daemon._config.options import Options
from kubevip_daemon._config.survey import survey
from kubevip_daemon._process.control_socket import Request, serve
from kubevip_source_file.plugin import FILE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

FILE_TEXT = """\
apiVersion: kubevip/v1
elections: {oracle: {}}
virtualIPs:
- {name: a, address: 192.0.2.7, announce: [bell]}
- {name: b, address: 192.0.2.8, announce: [bell]}
"""


@frozen(kw_only=True)
class Nothing:
    pass


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch):
    """Keep this machine's firewall out of the report, and the length of a path out of its line breaks."""
    monkeypatch.setattr("kubevip_commands._doctor.firewall.examine", lambda _: [])
    monkeypatch.chdir(tmp_path)


def count_problems(lines):
    return sum(line.startswith("!!") for line in lines)


def diagnosis(tmp_path: Path, examine: Callable[[Any, Outlook], Awaitable[Sequence[Finding]]]) -> tuple[list[str], int]:
    from kubevip import Kind

    file = tmp_path / "config.yaml"
    file.write_text(FILE_TEXT)
    core = load_plugin(built_in())
    bell: Provider[Any, Any] = Provider(name="bell", summary="x", config=Nothing, open=SINGLE.open, examine=examine)
    oracle = evolve(SINGLE, name="oracle")
    providers = ((Kind.SOURCE, FILE), (Kind.ELECTION, oracle), (Kind.ANNOUNCER, bell))
    registry = PluginRegistry([core, Plugin(origin=built_in(), providers=providers)])
    options = Options(config=file, state_dir=Path(), node="n1")
    said, status = diagnose(survey(options, registry))
    return said.splitlines(), status


def test_doctor_shows_consequence_and_remedy_of_what_is_wrong(transcript, tmp_path: Path) -> None:
    """An instance is asked once, about all that is its own."""

    async def examine(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
        assert outlook.status is None
        return [
            Finding(fact=f"it rings for {len(outlook.vips)} addresses"),
            Finding(fact="it is hoarse", consequence="nobody hears it", remedy="oil it"),
        ]

    lines, status = diagnosis(tmp_path, examine)
    assert (status, count_problems(lines)) == (1, 2)
    transcript("\n".join(lines))


@pytest.mark.anyio
async def test_doctor_has_a_remedy_for_all_that_a_daemon_reports(tmp_path: Path) -> None:
    async def answer(request: Request) -> object:
        return {
            "config": {"refused": {"problems": ["line 3 is bad"]}},
            "elections": [{"waiting": "waiting for etcd", "members": [{"name": "n2", "state": "unreachable"}]}],
            "listeners": [{"name": "web", "backends": [{"name": "b1", "is_up": False}]}],
            "problems": ["left out"],
        }

    async def examine(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
        return []

    async with serve(tmp_path / "control.sock", answer):
        lines, _ = await anyio.to_thread.run_sync(diagnosis, tmp_path, examine)
    assert [line.split()[0] for line in lines[:-1] if not line.startswith(" " * 10)] == ["!!", "so:", "do:"] * 5


async def _hang(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
    await anyio.sleep_forever()
    return []


async def _fail(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
    raise ElectionError("the bell is gone")


@pytest.mark.parametrize("examine", [_hang, _fail], ids=["hangs", "fails"])
def test_doctor_goes_on_when_a_provider_fails(
    transcript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, examine: Any
) -> None:
    monkeypatch.setattr("kubevip_commands._doctor.LONGEST_SECONDS", 0.05)
    lines, _ = diagnosis(tmp_path, examine)
    assert count_problems(lines) == 2
    transcript("\n".join(lines))


def test_doctor_notices_a_clock_that_is_behind(tmp_path: Path) -> None:
    from kubevip_commands._doctor import _clock

    file = tmp_path / "c.yaml"
    file.touch()
    assert list(_clock(str(file))) == []
    os.utime(file, (4e9, 4e9))
    (finding,) = _clock(str(file))
    assert not finding.is_good
    assert str(file) in finding.fact


async def _find_nothing(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
    return []


def diagnose_status(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: dict[str, Any]) -> list[str]:
    monkeypatch.setattr("kubevip_commands._doctor.Client.request", lambda *_: status)
    return diagnosis(tmp_path, _find_nothing)[0]


@pytest.mark.parametrize("is_election_blocked", [True, False])
def test_doctor_blames_the_firewall_for_a_blocked_election(
    transcript, tmp_path, monkeypatch, is_election_blocked
) -> None:
    blocked = Finding(fact="ufw blocks a port", consequence="no packet arrives", remedy="open it")
    monkeypatch.setattr("kubevip_commands._doctor.firewall.examine", lambda _: [(blocked, is_election_blocked)])
    election = {"name": "raft", "members": [{"name": "n2", "address": "192.0.2.2", "state": "unreachable"}]}
    lines = diagnose_status(tmp_path, monkeypatch, {"elections": [election], "vips": [{"name": "web"}]})
    assert count_problems(lines) == (1 if is_election_blocked else 3)
    transcript("\n".join(lines))


def test_doctor_advises_no_recovery_behind_a_firewall(transcript, tmp_path, monkeypatch) -> None:
    blocked = Finding(fact="ufw blocks a port", consequence="no packet arrives", remedy="open it")
    monkeypatch.setattr("kubevip_commands._doctor.firewall.examine", lambda _: [(blocked, True)])
    missing = {"for": 1, "members": [{"name": "n2", "address": "192.0.2.2"}]}
    election = {"name": "raft", "waiting": "waiting", "missing": missing, "warnings": ["run kubevip raft recover"]}
    report = "\n".join(diagnose_status(tmp_path, monkeypatch, {"elections": [election]}))
    assert "raft recover" not in report
    transcript(report)


def test_doctor_reports_a_mistyped_backend_once(transcript, tmp_path, monkeypatch) -> None:
    backend = {"name": "shpo:80", "is_up": False, "reason": "its name cannot be resolved"}
    listener = {"name": "shop", "on": "192.0.2.7:80", "backends": [backend], "problem": "p", "warning": "w"}
    status = {
        "listeners": [listener, {"name": "other", "on": "*:81", "problem": "its port is in use"}],
        "vips": [{"name": "web", "address": "192.0.2.7", "group": "web", "holder": "n1"}],
        "groups": [{"name": "web", "problem": "listener shop: p"}],
    }
    lines = diagnose_status(tmp_path, monkeypatch, status)
    assert count_problems(lines) == 2
    transcript("\n".join(lines))
