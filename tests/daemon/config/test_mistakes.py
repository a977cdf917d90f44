"""Mistakes that people make in a configuration: `check` explains them, and a running daemon keeps its old one."""

from __future__ import annotations

import logging
from ipaddress import IPv4Address, IPv4Interface
from typing import TYPE_CHECKING

import pytest
from anyio import create_task_group
from attrs import evolve
from tests.support.waiting import until

from kubevip import Desired, Instance, Interface, Kind, Machine, Place, Places, Problem, Section, Severity, VirtualIP
from kubevip._plugins.registry import PluginRegistry
from kubevip._runtime.status_store import StatusStore
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.loading import load
from kubevip_daemon._config.options import Options
from kubevip_daemon._config.sources import Sources
from kubevip_daemon._config.survey import ChangeValidator
from kubevip_daemon._config.validation import validate
from kubevip_source_file._source import FileSource

if TYPE_CHECKING:
    from pathlib import Path

GOOD = """\
apiVersion: kubevip/v1
elections:
  raft:
    insecure: true
    members:
    - {name: n1, address: 192.0.2.1}
    - {name: n2, address: 192.0.2.2}
    - {name: n3, address: 192.0.2.3}
groups:
  api: {election: raft}
virtualIPs:
- {name: api, address: 192.0.2.9, group: api}
loadBalancers:
- name: kube-apiserver
  type: tcp
  port: 6443
  bindTo: [api]
  backends: [{members: raft, port: 6444}]
"""

#: The replacements in the text, and the line of each error.
MISTAKES: dict[str, tuple[dict[str, str], list[int]]] = {
    "type": ({"type: tcp": "type: tpc"}, [15]),
    "binding": ({"bindTo: [api]": "bindTo: [ap]"}, [17]),
    "election": ({"election: raft": "election: rafft"}, [10]),
    "announcer": ({"group: api}": "group: api, announce: [address, apr]}"}, [12]),
    "members": ({"members: raft": "members: rat"}, [18]),
    "section": ({"insecure: true": "insecure: yes"}, [4]),
    "space behind a colon": ({"{name: n1, address: 192.0.2.1}": "{name: n1, address:192.0.2.1}"}, [6]),
    "one member twice": ({"name: n2": "name: n1"}, [7]),
    "one address twice": ({"192.0.2.2": "192.0.2.1"}, [7]),
    "name of a section": ({"virtualIPs": "virtual_ips", "address: 192.0.2.9": "adress: 192.0.2.9"}, [11, 12]),
    "case of apiVersion": ({"apiVersion": "apiversion"}, [1]),
    "address for a name": ({"bindTo: [api]": "bindTo: 192.0.2.9"}, [17]),
    "commas in an address": ({"192.0.2.9": "192,0,2,9"}, [12]),
    "one name twice": (
        {"port: 6444}]\n": "port: 6444}]\n- {name: kube-apiserver, type: tcp, port: 81, bindTo: all, backends: []}\n"},
        [19, 19],
    ),
    "two of a kind": ({"group: api}": "group: api}\n- {name: b, address: 192.0.2.9, group: api}"}, [13]),
    "format": ({"apiVersion: kubevip/v1": "# rack 7"}, [1]),
    "fence": ({"apiVersion": "```yaml\napiVersion", "port: 6444}]\n": "port: 6444}]\n```\n"}, [1]),
    "tab": ({"  raft:": "\traft:"}, [3]),
    "space": ({"  raft:": "\u00a0 raft:"}, [3]),
    "space after a key": ({"port: 6443": "port:\u00a06443"}, [16]),
    "Helm": ({"192.0.2.9": "{{ .Values.vip }}", "192.0.2.1}": "{{ .Values.n1 }}}"}, [6, 12]),
    "shell": ({"192.0.2.9": "${VIP}"}, [12]),
    "quoted placeholder": ({"192.0.2.9": '"${VIP}"', "election: raft": 'election: "{{ election }}"'}, [10, 12]),
    "typographic quotes": ({"192.0.2.9": "\u201c192.0.2.9\u201d"}, [12]),
    "eight at once": (
        {
            "insecure: true": "insecure: yes",
            "name: n1, address": "name: n1, adress",
            "election: raft": "election: rafft",
            "192.0.2.9": "192.0.2.956",
            "type: tcp": "type: tpc",
            "port: 6443": "port: 64x3",
            "bindTo: [api]": "bindTo: [ap]",
            "port: 6444": "port: 70000",
        },
        [4, 6, 10, 12, 15, 16, 17, 18],
    ),
}

#: The replacements that leave the text valid.
ACCEPTED = {
    "type in capitals": {"type: tcp": "type: TCP"},
    "trailing document": {"port: 6444}]\n": "port: 6444}]\n---\n"},
    "UTF-16": {},
    "merge key": {
        "- name: kube": "- &one\n  name: kube",
        "port: 6444}]\n": "port: 6444}]\n- <<: *one\n  name: b\n  port: 81\n",
    },
    "one digit too many": {"port: 6444": "port: 64440"},
}

MACHINE = Machine(host_name="x", interfaces=(Interface(name="e0", addresses=(IPv4Interface("192.0.2.200/24"),)),))


def with_changes(changes: dict[str, str]) -> str:
    text = GOOD
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new, 1)
    return text


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubevip_daemon._config.survey.read_machine", lambda: MACHINE)


def check(changes, directory, capsys, *options, encoding="utf-8"):
    """Return the exit status and the output of `kubevip check` for the changed text."""
    file = directory / "config.yaml"
    file.write_text(with_changes(changes), encoding=encoding)
    status = main(["check", str(file), *options])
    return status, capsys.readouterr().out


def list_errors(output):
    return [line for line in output.splitlines()[:-1] if ": warning: " not in line]


@pytest.mark.parametrize("name", MISTAKES)
def test_check_tells_each_mistake_once(name, tmp_path, capsys):
    changes, lines = MISTAKES[name]
    status, output = check(changes, tmp_path, capsys)
    assert status == 78
    assert [int(error.split(":")[1]) for error in list_errors(output)] == lines


def test_check_explains_each_mistake(transcript, tmp_path, capsys):
    transcript({name: check(changes, tmp_path, capsys)[1] for name, (changes, _) in MISTAKES.items()})


def test_check_accepts_what_can_be_meant(transcript, tmp_path, capsys):
    outputs = {}
    for name, changes in ACCEPTED.items():
        encoding = "utf-16" if name == "UTF-16" else "utf-8"
        status, outputs[name] = check(changes, tmp_path, capsys, "--node", "n2", encoding=encoding)
        assert status == 0, outputs[name]
    transcript(outputs)


@pytest.mark.process
@pytest.mark.anyio
async def test_daemon_keeps_what_runs_when_a_live_file_is_wrong(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, capsys, anyio_backend: object
) -> None:
    file = tmp_path / "config.yaml"
    file.write_text(GOOD)
    options = Options(config=file, node="n1")
    registry = PluginRegistry.load()
    loaded = load(options, registry)
    validation = validate((loaded.base,), loaded.file, registry)
    assert validation.errors == ()
    store = StatusStore(node="n1", instance="default")
    sources = Sources(
        loaded.base,
        registry,
        status=store.published,
        report=store.report_configuration,
        validate_text=ChangeValidator(options=options, registry=registry, node="n1"),
        loaded={"file": loaded.file},
        resolved=validation.resolved,
    )
    running = sources.wanted.value
    async with create_task_group() as tg:
        tg.start_soon(sources.run)
        tg.start_soon(sources.follow, "file", FileSource(file, {}))
        for changes, _ in MISTAKES.values():
            caplog.clear()
            _, output = check(changes, tmp_path, capsys)
            await _read_again(sources, is_refused=True)
            errors = list(dict.fromkeys(it.getMessage() for it in caplog.records if it.levelno == logging.ERROR))
            assert errors[:-1] == list_errors(output)
            assert sources.wanted.value == running
            file.write_text(GOOD)
            await _read_again(sources, is_refused=False)
            assert sources.wanted.value == running
        tg.cancel_scope.cancel()


async def _read_again(sources: Sources, *, is_refused: bool) -> None:
    sources.read_again()
    await until(lambda: sources.refused is not None, is_refused)


def test_judge_refuses_what_a_warning_explains() -> None:
    """A warning of the source at the place of an error is its reason; an error beside a warning stays one."""
    place = Place(file="c.yaml", line=3, path=("virtualIPs", 0, "announce", 0))
    vip = VirtualIP(
        name="a", address=IPv4Address("192.0.2.9"), group="a", announcers=("${X}",), places=Places(root=place)
    )
    elections = (Instance(kind=Kind.ELECTION, name="single", section=Section(provider="single")),)
    hint = Problem(place=vip.places.at("announce", 0), message="a placeholder", severity=Severity.WARNING)
    error = evolve(hint, message="too long", severity=Severity.ERROR)
    registry = PluginRegistry.load([])

    def errors(*problems: Problem, vips: tuple[VirtualIP, ...] = (vip,)) -> list[str]:
        validation = validate((), Desired(instances=elections, vips=vips, problems=problems), registry)
        return [problem.message for problem in validation.errors]

    assert errors(hint) == ["a placeholder"]
    assert errors(hint, vips=()) == []
    assert errors(error, hint, vips=()) == ["too long"]


@pytest.mark.parametrize(("severity", "is_told"), [(Severity.WARNING, True), (Severity.ERROR, False)])
def test_only_a_wrong_entry_hides_what_is_wrong_with_its_list(severity: Severity, is_told: bool) -> None:
    """A problem of the list may follow from the entry, which is to be mended first."""
    places = Places(root=Place(file="c.yaml", line=1, path=("elections", "raft")))
    members = [{"name": name, "address": address} for name, address in (("n1", "192.0.2.1"), ("n2", "192.0.2.2"))]
    section = Section(provider="raft", data={"members": members, "insecure": True}, places=places)
    raft = Instance(kind=Kind.ELECTION, name="raft", section=section)
    of_entry = places.problem("it looks strange", "members", 1, "name", severity=severity)
    validation = validate((), Desired(instances=(raft,), problems=(of_entry,)), PluginRegistry.load())
    assert any("two cannot fail over" in problem.message for problem in validation.errors) == is_told
