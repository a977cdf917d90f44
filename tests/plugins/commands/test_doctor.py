"""`kubevip doctor`: each finding of a provider is shown with its consequence and remedy."""

from __future__ import annotations

import os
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
    from pathlib import Path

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


def diagnosis(tmp_path: Path, examine: Callable[[Any, Outlook], Awaitable[Sequence[Finding]]]) -> tuple[list[str], int]:
    from kubevip import Kind

    file = tmp_path / "config.yaml"
    file.write_text(FILE_TEXT)
    core = load_plugin(built_in())
    bell: Provider[Any, Any] = Provider(name="bell", summary="x", config=Nothing, open=SINGLE.open, examine=examine)
    oracle = evolve(SINGLE, name="oracle")
    providers = ((Kind.SOURCE, FILE), (Kind.ELECTION, oracle), (Kind.ANNOUNCER, bell))
    registry = PluginRegistry([core, Plugin(origin=built_in(), providers=providers)])
    options = Options(config=file, state_dir=tmp_path, node="n1")
    said, status = diagnose(survey(options, registry))
    return said.splitlines(), status


def test_doctor_shows_consequence_and_remedy_of_what_is_wrong(tmp_path: Path) -> None:
    """An instance is asked once, about all that is its own."""

    async def examine(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
        assert outlook.status is None
        return [
            Finding(fact=f"it rings for {len(outlook.vips)} addresses"),
            Finding(fact="it is hoarse", consequence="nobody hears it", remedy="oil it"),
        ]

    lines, status = diagnosis(tmp_path, examine)
    assert lines[-5:] == [
        "!!  announcer bell: it is hoarse",
        "      so: nobody hears it",
        "      do: oil it",
        "ok  announcer bell: it rings for 2 addresses",
        "2 problems found",
    ]
    assert lines[0].startswith("!!  daemon: no daemon answers at")
    assert status == 1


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
    assert [line.split()[0] for line in lines[:-1]] == ["!!", "so:", "do:"] * 5


async def _hang(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
    await anyio.sleep_forever()
    return []


async def _fail(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
    raise ElectionError("the bell is gone")


@pytest.mark.parametrize(("examine", "fact"), [(_hang, "it gave no answer within 0.05 s"), (_fail, "the bell is gone")])
def test_doctor_goes_on_when_a_provider_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, examine: Any, fact: str
) -> None:
    monkeypatch.setattr("kubevip_commands._doctor.LONGEST_SECONDS", 0.05)
    lines, _ = diagnosis(tmp_path, examine)
    assert f"!!  announcer bell: {fact}" in lines


def test_doctor_notices_a_clock_that_is_behind(tmp_path: Path) -> None:
    from kubevip_commands._doctor import _clock

    file = tmp_path / "c.yaml"
    file.touch()
    assert list(_clock(str(file))) == []
    os.utime(file, (4e9, 4e9))
    (finding,) = _clock(str(file))
    assert "was saved later" in finding.fact


async def _find_nothing(config: Nothing, outlook: Outlook) -> Sequence[Finding]:
    return []


def diagnose_status(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: dict[str, Any]) -> list[str]:
    monkeypatch.setattr("kubevip_commands._doctor.Client.request", lambda *_: status)
    return diagnosis(tmp_path, _find_nothing)[0]


@pytest.mark.parametrize("is_election_blocked", [True, False])
def test_doctor_blames_the_firewall_for_a_blocked_election(tmp_path, monkeypatch, is_election_blocked) -> None:
    blocked = Finding(fact="ufw blocks a port", consequence="no packet arrives", remedy="open it")
    monkeypatch.setattr("kubevip_commands._doctor.firewall.examine", lambda _: [(blocked, is_election_blocked)])
    election = {"name": "raft", "members": [{"name": "n2", "address": "192.0.2.2", "state": "unreachable"}]}
    lines = diagnose_status(tmp_path, monkeypatch, {"elections": [election], "vips": [{"name": "web"}]})
    assert lines[0] == "!!  firewall: ufw blocks a port"
    assert lines[-1] == ("1 problem found" if is_election_blocked else "3 problems found")
    assert "member n2 at 192.0.2.2 is not responding" in "".join(lines)


def test_doctor_advises_no_recovery_behind_a_firewall(tmp_path, monkeypatch) -> None:
    blocked = Finding(fact="ufw blocks a port", consequence="no packet arrives", remedy="open it")
    monkeypatch.setattr("kubevip_commands._doctor.firewall.examine", lambda _: [(blocked, True)])
    missing = {"for": 1, "members": [{"name": "n2", "address": "192.0.2.2"}]}
    election = {"name": "raft", "waiting": "waiting", "missing": missing, "warnings": ["run kubevip raft recover"]}
    report = "\n".join(diagnose_status(tmp_path, monkeypatch, {"elections": [election]}))
    assert "so: no quorum" in report
    assert "recover" not in report


def test_doctor_reports_a_mistyped_backend_once(tmp_path, monkeypatch) -> None:
    backend = {"name": "shpo:80", "is_up": False, "reason": "its name cannot be resolved"}
    listener = {"name": "shop", "on": "192.0.2.7:80", "backends": [backend], "problem": "p", "warning": "w"}
    status = {
        "listeners": [listener, {"name": "other", "on": "*:81", "problem": "its port is in use"}],
        "vips": [{"name": "web", "address": "192.0.2.7", "group": "web", "holder": "n1"}],
        "groups": [{"name": "web", "problem": "listener shop: p"}],
    }
    lines = diagnose_status(tmp_path, monkeypatch, status)
    assert [line for line in lines if line.startswith("!!")] == [
        "!!  daemon: listener shop: shpo:80 down: its name cannot be resolved",
        "!!  daemon: listener other on *:81: its port is in use",
    ]
    assert "      so: group web: listener shop: p" in lines
