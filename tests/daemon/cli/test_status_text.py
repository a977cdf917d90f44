"""The output of `kubevip status`: whole texts, and the problems that count as degraded."""

from __future__ import annotations

import json
from copy import deepcopy
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import anyio
import pytest
from anyio import to_thread
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st
from tests.daemon.cli.samples import JSON, NOW, RAFT, SNAPSHOT, moment, sample

from kubevip import Health, Level, ListenerHealth
from kubevip._contract.snapshot import GroupStatus, ListenerStatus, ServiceStatus, Snapshot, VipStatus
from kubevip.status import ProblemDetail, list_unready_reasons, problems_of
from kubevip.status._words import clock, millis, span
from kubevip_daemon._cli.main import main
from kubevip_daemon._cli.status import degraded, render, show
from kubevip_daemon._process.control_socket import Request, serve
from kubevip_daemon._process.status import status_of

if TYPE_CHECKING:
    from pathlib import Path


def healthy() -> dict[str, Any]:
    status = sample()
    status["config"]["refused"] = None
    status["elections"][0]["members"][2]["config"] = "5f0c1a9e"
    status["listeners"][0]["backends"][1]["is_up"] = True
    return status


def list_kinds(status):
    return [problem.kind for problem in problems_of(status)]


def test_status_looks_like_the_stored_text(transcript) -> None:
    transcript(render(sample()))


def test_status_check_prints_all_that_it_counts() -> None:
    status = sample()
    status["elections"][0]["members"][2]["state"] = "unreachable"
    text = render(status, check=True).splitlines()
    for problem in degraded(status):
        assert any(line.endswith(problem) for line in text)
    assert render(healthy(), check=True) == render(healthy())


def test_status_names_no_holder_when_nobody_holds_the_address(transcript) -> None:
    """This node knows its own addresses better than the election does."""
    vip = evolve(SNAPSHOT.vips[1], is_held=False, held_since=None, why="")
    status = status_of(evolve(SNAPSHOT, vips=(vip,)), {}, now=NOW, up_seconds=5)
    (row,) = (line for line in render(status).splitlines() if line.startswith("web"))
    assert row.split() == ["web", "192.168.0.76", "web", "-", "-", "-", "-"]
    assert "vip-unheld" in list_kinds(status)
    transcript(render(status))


def test_status_says_that_a_machine_outside_the_election_has_the_address(transcript) -> None:
    health = Health(level=Level.FAILED, reason="192.168.0.76 is in use on the network", is_in_use=True)
    vip = evolve(SNAPSHOT.vips[1], is_held=False, held_since=None, why="", health=health)
    status = status_of(evolve(SNAPSHOT, vips=(vip,)), {}, now=NOW, up_seconds=5)
    assert "vip-unheld" in list_kinds(status)
    transcript(render(status))


def test_status_is_degraded_when_another_claims_the_address(transcript) -> None:
    vip = evolve(SNAPSHOT.vips[1], health=Health(reason="192.168.0.76 is claimed by 02:00:00:00:00:09 too"))
    status = status_of(evolve(SNAPSHOT, vips=(vip,)), {}, now=NOW, up_seconds=5)
    assert "vip-warning" in list_kinds(status)
    transcript(render(status))


def test_status_counts_clients_that_wait(transcript) -> None:
    status = sample()
    status["listeners"][0]["waiting"] = 7
    transcript(render(status))


@pytest.mark.parametrize(
    ("checked", "expected"),
    [((True, True), "2/2"), ((True, False), "1/1, 1 unchecked"), ((False, False), "2 unchecked")],
)
def test_status_does_not_show_an_unchecked_backend_as_up(checked, expected) -> None:
    status = healthy()
    listener = status["listeners"][0]
    for backend, is_checked in zip(listener["backends"], checked, strict=True):
        backend["is_checked"] = is_checked
    names = [it["name"] for it in listener["backends"]]
    listener["routes"] = [{"name": "shop", "backends": 2, "backends_up": 2, "backend_names": names}]
    assert sum(line.endswith(f"  {expected}") for line in render(status).splitlines()) == 2
    assert degraded(status) == []


def test_status_is_not_degraded_when_all_is_well() -> None:
    assert degraded(healthy()) == []


def test_status_has_no_tables_when_nothing_is_configured(transcript) -> None:
    status = status_of(Snapshot(node="n1"), {}, now=NOW, up_seconds=5)
    assert degraded(status) == []
    transcript(render(status))


def test_status_is_not_degraded_while_an_agent_runs() -> None:
    agent = ServiceStatus(kind="agent", name="star", provider="starboard", state="running")
    assert degraded(status_of(Snapshot(node="n1", agents=(agent,)), {}, now=NOW, up_seconds=5)) == []


def test_status_shows_what_an_agent_says_of_itself(transcript) -> None:
    agent = ServiceStatus(kind="agent", name="star", provider="starboard", state="running")
    said = {("agent", "star"): {"backend": "nftables", "networks": 2, "problems": ["not here"]}}
    status = status_of(Snapshot(node="n1", agents=(agent,)), said, now=NOW, up_seconds=5)
    assert list_kinds(status) == ["service-problem"]
    transcript(render(status))


def test_status_names_the_members_that_it_waits_for(transcript) -> None:
    status = healthy()
    status["elections"][0] |= {
        "leader": None,
        "waiting": {
            "for": 1,
            "members": [
                {"name": "n1", "address": "192.168.0.70:10000", "why": "wrong CA"},
                {"name": "n3", "address": "192.168.0.72:10000", "why": "refused"},
            ],
        },
    }
    assert list_kinds(status) == ["no-majority"]
    transcript(render(status))


def test_status_shows_an_elections_own_words_when_it_waits(transcript) -> None:
    outputs = {}
    for waiting in ("waiting for its disk", "waiting to be replaced", "the API: refused", "etcd"):
        status = {"elections": [{"name": "raft", "waiting": waiting}]}
        assert list_kinds(status) == ["election-waits"]
        outputs[waiting] = render(status)
    transcript(outputs)


def test_status_lists_urgent_problems_first(transcript) -> None:
    snapshot = Snapshot(
        node="n1",
        services=(
            ServiceStatus(
                kind="election", name="raft", provider="raft", state="waiting", problem="port 10000 is taken"
            ),
        ),
        agents=(ServiceStatus(kind="agent", name="star", provider="starboard", state="failed"),),
        groups=(
            GroupStatus(name="api", election="raft", fitness=0, problem="ens18 is missing"),
            GroupStatus(name="web", election="raft", problem="drained by hand"),
        ),
        vips=(
            VipStatus(
                name="api",
                address=ip_address("2001:db8::75"),
                group="api",
                health=Health(level=Level.FAILED, reason="ens18 is missing"),
            ),
        ),
        listeners=(
            ListenerStatus(name="shop", on="*:80", proxy="tcp", health=ListenerHealth(problem="port 80 is taken")),
        ),
        problems=("config.yaml:4: warning",),
    )
    status = status_of(
        snapshot,
        {
            ("announcer", "a"): {"fence": "nft"},
            ("announcer", "b"): {"fence": "unfenced: no nf_tables", "unfenced": "no nf_tables"},
        },
        now=NOW,
        up_seconds=61,
    )
    assert list_kinds(status) == [
        "config-item",
        "unfenced",
        "service-closed",
        "service-closed",
        "vip-failed",
        "vip-unheld",
        "listener-failed",
        "group-unfit",
    ]
    transcript(render(status))


def refusing(*problems: str) -> dict[str, Any]:
    snapshot = evolve(
        SNAPSHOT, services=(*SNAPSHOT.services, ServiceStatus(kind="source", name="k8s", provider="k8s", state="open"))
    )
    return status_of(snapshot, {("election", "raft"): RAFT, ("source", "k8s"): {"problems": list(problems)}})


def test_status_lists_the_first_objects_that_a_source_refuses() -> None:
    refused = "Service shop/bad: spec.loadBalancerIP: 127.0.0.1 is a loopback address"
    assert refused in render(refusing(refused))
    assert list_kinds(refusing(*map(str, range(1000)))).count("service-problem") == 30


def test_node_is_ready_when_it_takes_part() -> None:
    status = refusing("Service shop/bad: refused")
    assert "backend-down" in list_kinds(status)
    assert list_unready_reasons(status) == []


def test_silent_voter_is_unready_but_has_no_problem(transcript) -> None:
    usual = status_of(SNAPSHOT, {("election", "raft"): RAFT}, now=0)
    silent = status_of(SNAPSHOT, {("election", "raft"): {**RAFT, "silent_seconds_left": 8.2}}, now=0)
    assert problems_of(silent) == problems_of(usual)
    transcript("\n".join(list_unready_reasons(silent)))


def test_node_is_not_ready_when_it_waits(transcript) -> None:
    closed = ServiceStatus(kind="proxy", name="tcp", provider="tcp", state="waiting", problem="no right")
    waiting = {
        **RAFT,
        "waiting": "for n2",
        "missing": {"for": 1, "members": [{"name": "n2", "address": "192.0.2.2:10000"}]},
    }
    status = status_of(evolve(SNAPSHOT, services=(*SNAPSHOT.services, closed)), {("election", "raft"): waiting})
    assert [it.kind for it in problems_of(status) if it.is_unready] == ["no-majority", "service-closed"]
    transcript("\n".join(list_unready_reasons(status)))


def test_status_is_degraded_when_a_member_is_not_heard(transcript) -> None:
    status = healthy()
    status["elections"][0]["members"][2]["state"] = "unreachable"
    assert [(it.kind, it.objects) for it in problems_of(status)] == [("member-silent", ("n3",))]
    transcript(render(status, check=True))


def test_status_says_why_a_member_is_not_heard(transcript) -> None:
    status = healthy()
    members = status["elections"][0]["members"]
    members[1]["problem"] = "no answer"
    members[2]["problem"] = "wrong CA"
    members[2]["state"] = "unreachable"
    assert list_kinds(status) == ["member-unreachable", "member-silent"]
    transcript(render(status, check=True))


def test_status_shows_the_warnings_of_an_election(transcript) -> None:
    status = healthy()
    status["elections"][0]["warnings"] = ["tls.crt expires soon\x07"]
    assert list_kinds(status) == ["election-warning"]
    transcript(render(status))


def test_status_prints_no_control_characters_of_others() -> None:
    status = healthy()
    status["elections"][0]["members"][2]["version"] = "0.1.0\x1b[2J\nn4"
    status["vips"][0]["why"] = "link\r\x07lost"
    text = render(status)
    assert "0.1.0?[2J?n4" in text
    assert all(line.isprintable() for line in text.splitlines())


@pytest.mark.computing
@given(st.data())
def test_status_shows_the_answer_of_another_version(data: st.DataObject) -> None:
    status = deepcopy(sample())
    node: Any = status
    while isinstance(node, dict | list) and node:
        keys = list(node) if isinstance(node, dict) else list(range(len(node)))
        key = data.draw(st.sampled_from(keys))
        if data.draw(st.booleans()):
            node[key] = data.draw(JSON)
            break
        node = node[key]
    lines = [*render(status).split("\n"), *degraded(status)]
    assert all(line.isprintable() for line in lines)
    assert any("  kubevip " in line for line in lines)


@pytest.mark.parametrize(
    ("milliseconds", "shown"),
    [(None, "-"), (0, "0 ms"), (0.04, "0 ms"), (0.31, "0.3 ms"), (9.96, "10 ms"), (171.4, "171 ms"), (12_300, "12 s"),
     (245_000, "4m 5s")],
)  # fmt: skip
def test_millis_writes_short_times(milliseconds: float | None, shown: str) -> None:
    assert millis(milliseconds) == shown


@pytest.mark.parametrize(
    ("seconds", "shown"), [(None, "-"), (0, "0s"), (59.9, "59s"), (60, "1m 0s"), (3 * 86400, "3d 0h"), (-5, "0s")]
)
def test_span_writes_the_two_largest_units(seconds: float | None, shown: str) -> None:
    assert span(seconds) == shown


def test_clock_writes_the_date_when_it_is_another_day() -> None:
    assert clock(moment(21, 23, 59, 59), NOW) == "11-21 23:59:59Z"
    assert clock(moment(22, 0, 0, 0), NOW) == "00:00:00"


@pytest.mark.anyio
@pytest.mark.parametrize(("check", "exit_status"), [(False, 0), (True, 1)])
@pytest.mark.parametrize("as_json", [False, True])
async def test_status_prints_what_the_daemon_answers(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], check: bool, as_json: bool, exit_status: int
) -> None:
    async def answer(request: Request) -> object:
        return {"status": sample(), "peers": {}}[request.verb]

    async with serve(tmp_path / "control.sock", answer):
        with anyio.fail_after(20):
            code = await to_thread.run_sync(lambda: show(tmp_path, as_json=as_json, check=check))
    out, err = capsys.readouterr()
    assert code == exit_status
    assert (json.loads(out) == sample()) if as_json else (out == render(sample(), check=check) + "\n")
    assert len(err.splitlines()) == (3 if check and as_json else 0)


@pytest.mark.anyio
@pytest.mark.parametrize(("answer", "code"), [({"vips": []}, 0), ({"elections": [{"waiting": "n2"}]}, 1)])
async def test_status_ready_says_on_stderr_what_is_missing(
    answer: dict[str, Any], code: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def answer_it(request: Request) -> object:
        return answer

    async with serve(tmp_path / "control.sock", answer_it):
        with anyio.fail_after(20):
            assert await to_thread.run_sync(lambda: show(tmp_path, ready=True)) == code
    assert ("n2" in capsys.readouterr().err) == bool(code)


def test_status_exits_with_69_when_no_daemon_answers(
    transcript, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["status", "--state-dir", str(tmp_path)]) == 69
    out, err = capsys.readouterr()
    assert out == ""
    transcript(err)


def test_holder_says_when_no_other_node_can_take_over(transcript) -> None:
    groups = tuple(GroupStatus(name=f"g{n}", election="raft", is_leading=n < 3) for n in range(4))
    detail = {("election", "raft"): {"groups_without_spare": ["g0", "g1", "g3"]}}
    status = status_of(Snapshot(node="n1", groups=groups), detail, now=NOW, up_seconds=5)
    assert [it["has_spare"] for it in status["groups"]] == [False, False, True, None]
    assert [(it.kind, it.objects) for it in problems_of(status)] == [("no-spare", ("g0", "g1"))]
    assert degraded(status_of(Snapshot(node="n1", groups=groups), {})) == []
    transcript(render(status))


def test_witness_is_not_degraded_by_a_check_that_fails() -> None:
    groups = (GroupStatus(name="web", election="raft", leader="n1", fitness=0, problem="health check: no nginx"),)
    members = [{"name": "n1", "is_witness": False}, {"name": "pi", "is_witness": True}]
    detail = {("election", "raft"): {"members": members}}
    assert degraded(status_of(Snapshot(node="pi", groups=groups), detail)) == []
    assert list_kinds(status_of(Snapshot(node="n1", groups=groups), detail)) == ["group-unfit"]


def test_json_lists_problems_with_kind_objects_and_remedy() -> None:
    found = [(it["kind"], it["objects"], bool(it["remedy"])) for it in sample()["problem_details"]]
    assert found == [
        ("config-refused", [], True),
        ("member-differs", ["n3"], True),
        ("backend-down", ["192.168.0.82:8080"], True),
    ]


def test_service_reports_problems_of_its_own_kind(transcript) -> None:
    own = ProblemDetail("peer-down", ("rack1",), "peer rack1 is down", remedy="call it", is_unready=True)
    status = status_of(SNAPSHOT, {("announcer", "address"): {"problem_details": [own._asdict()]}})
    (found,) = (it for it in problems_of(status) if it.kind == own.kind)
    assert found._replace(message=own.message) == own
    assert list_unready_reasons(status) == [found.message]
    transcript(found.message)


def test_thousand_addresses_with_one_problem_are_one_line(transcript) -> None:
    health = Health(level=Level.FAILED, reason="no carrier")
    vips = [evolve(SNAPSHOT.vips[0], name=f"v{number}", health=health) for number in range(1000)]
    (problem,) = problems_of(status_of(Snapshot(node="n2", vips=vips), {}))
    assert len(problem.objects) == 1000
    transcript(problem.message)


@pytest.mark.parametrize("holder", ["n2", None])
def test_status_of_anycast_speaks_of_this_node_alone(transcript, holder: str | None) -> None:
    vip = {"name": "web", "group": "web", "holder": holder, "health": {"level": "failed", "reason": "no session"}}
    status = {"node": "n2", "vips": [vip], "groups": [{"name": "web", "has_many_holders": True}]}
    assert list_kinds(status) == ["vip-failed"]
    transcript(render(status))


def test_status_notes_an_election_that_is_not_exclusive(transcript) -> None:
    services = (ServiceStatus(kind="election", name="pair", provider="vrrp", state="open"),)
    status = status_of(
        Snapshot(node="n1", services=services), {("election", "pair"): {"is_exclusive": False}}, up_seconds=5
    )
    assert degraded(status) == []
    transcript(render(status))


def test_thousand_backends_that_are_down_make_a_short_row(transcript) -> None:
    backends = [{"name": f"10.0.{it // 250}.{it % 250}:80", "reason": "connection refused"} for it in range(1000)]
    lines = render({"listeners": [{"name": "web", "backends": backends}]}, check=True).splitlines()
    assert max(map(len, lines)) < 250
    transcript("\n".join(lines))


def test_digest_of_the_file_is_not_called_config(transcript) -> None:
    transcript(render({"config": {"digest": "5f0c1a9e", "text_digest": "27c0a648"}}))


def test_former_holder_does_not_show_its_own_outage_as_the_last_one() -> None:
    status = sample()
    status["vips"][0] |= {"held_since": None, "why": ""}
    assert "171 ms" not in render(status)


def test_only_check_lists_a_thousand_problems() -> None:
    listeners = [{"name": f"lb{it}", "backends": [{"name": f"b{it}:80"}]} for it in range(1000)]
    texts = [render({"listeners": listeners}, check=check) for check in (False, True)]
    assert [(text.split()[0], text.count("degraded:")) for text in texts] == [("1,000", 30), ("1,000", 1000)]


def test_backend_of_a_thousand_listeners_is_one_problem(transcript) -> None:
    status = {"listeners": [{"name": f"lb{it}", "backends": [{"name": "b:80"}]} for it in range(1000)]}
    assert len(degraded(status)) == 1000
    transcript(render(status).partition("\n\n")[0])


def test_verdict_notes_a_source_that_is_still_reading(transcript) -> None:
    transcript(render({"node": "n1", "services": [{"name": "k8s", "detail": {"unready": "listing the Services"}}]}))
