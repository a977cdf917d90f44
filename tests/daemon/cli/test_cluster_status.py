"""`kubevip status` with the answers of the other members."""

from kubevip.status import (
    BackendRow,
    ElectionRow,
    GroupRow,
    HealthRow,
    ListenerRow,
    MemberRow,
    MissingRow,
    OutageRow,
    RouteRow,
    Status,
    VipRow,
    problems_of,
    row_to_json,
)
from kubevip_daemon._cli.cluster_problems import list_causes, list_problems
from kubevip_daemon._cli.cluster_status import Others
from kubevip_daemon._cli.status import render

MEMBERS = tuple(MemberRow(name=name, state="follower") for name in ("n1", "n2", "n3"))
WEB = VipRow(name="web", address="192.0.2.1", group="web", holder="n1")
STANDBY = Status(node="n2", elections=(ElectionRow(name="raft", members=MEMBERS),), vips=(WEB,))
HOLDER = STANDBY._replace(
    node="n1",
    vips=(WEB._replace(is_held=True, held_since=1.0, why="n3 is silent", last_outage=OutageRow(190.0)),),
    listeners=(ListenerRow(name="site", on="192.0.2.1:80", backends=(BackendRow(name="b1:80", reason="refused"),)),),
)


def answers(**others):
    return Others.from_json({name: it if isinstance(it, dict) else row_to_json(it) for name, it in others.items()})


def find_line(text, start):
    return next(line for line in text.splitlines() if line.startswith(start))


def test_standby_shows_what_only_the_holder_knows(transcript):
    text = render(STANDBY, others=answers(n1=HOLDER, n3=STANDBY._replace(node="n3", is_drained=True)))
    transcript(text)


def test_problem_of_this_node_is_not_repeated():
    assert list_problems(HOLDER._replace(node="n2"), answers(n1=HOLDER)) == []


def test_dead_backend_is_one_problem_in_any_words():
    listener = HOLDER.listeners[0]._replace(backends=(BackendRow(name="b1:80", reason="other words"),))
    other = HOLDER._replace(node="n3", listeners=(listener,))
    assert list_problems(other, answers(n1=HOLDER)) == []
    assert len(list_problems(STANDBY, answers(n1=HOLDER, n3=other))) == 1


def test_dead_backend_is_a_problem_of_each_listener():
    (site,) = HOLDER.listeners
    with_spare = site._replace(backends=(*site.backends, BackendRow(name="b2:80", is_up=True)))
    for listener in (site._replace(name="shop"), with_spare):
        other = STANDBY._replace(node="n3", listeners=(listener,))
        assert len(list_problems(other, answers(n1=HOLDER))) == 1
        assert len(list_problems(STANDBY, answers(n1=HOLDER, n3=other))) == 2


def test_members_that_miss_different_voters_share_no_line():
    n1 = Status(elections=(ElectionRow(name="raft", waiting=MissingRow(members=MEMBERS[1:])),))
    n3 = Status(elections=(ElectionRow(name="raft", waiting=MissingRow(members=MEMBERS[:2])),))
    assert len(list_problems(STANDBY, answers(n1=n1, n3=n3))) == 2


def test_fault_of_an_address_hides_only_that_of_its_group():
    vip = WEB._replace(health=HealthRow(level="failed", reason="timeout"))
    groups = (GroupRow(name="web", problem="timeout"), GroupRow(name="db", problem="timeout"))
    problems = problems_of(Status(vips=(vip,), groups=groups))
    assert [(it.kind, it.objects) for it in problems] == [("vip-failed", ("web",)), ("group-unfit", ("db",))]


def test_member_without_answer_is_a_problem_once(transcript):
    others = answers(n3={"error": "timeout"})
    (problem,) = list_problems(STANDBY, others)
    transcript(problem)
    silent = ElectionRow(members=(MemberRow(name="n3", state="unreachable"),))
    assert list_problems(STANDBY._replace(elections=(silent,)), others) == []


def test_pair_gets_members_and_the_name_of_its_holder():
    backup = Status(node="n2", elections=(ElectionRow(name="vrrp"),), vips=(WEB._replace(holder="192.0.2.70"),))
    text = render(backup, others=answers(n1=HOLDER._replace(elections=backup.elections)))
    assert "running" in find_line(text, "n1")
    assert find_line(text, "web").split()[3] == "n1"


def test_pair_shows_its_leader_by_name_and_no_blind_spot():
    vrrp = ElectionRow(name="vrrp", is_exclusive=False)
    holder = Status(node="n1", elections=(vrrp._replace(leader="n1", notes=("UNSEEN",)),))
    backup = Status(node="n2", elections=(vrrp._replace(leader="192.0.2.70"),))
    assert find_line(render(backup, others=answers(n1=holder)), "vrrp").split()[1] == "n1"
    assert "UNSEEN" not in render(holder, others=answers(n2=backup))
    assert "UNSEEN" in render(holder)


def test_backend_of_two_members_balancers_is_one_cause():
    other = STANDBY._replace(node="n3", listeners=(HOLDER.listeners[0]._replace(name="shop"),))
    (cause,) = list_causes(STANDBY, answers(n1=HOLDER, n3=other))
    assert len(cause.effects) == 1


def test_port_of_all_members_is_one_cause_with_each_detail():
    n1, n2, n3 = (
        STANDBY._replace(node=f"n{it}", listeners=(ListenerRow(name="site", problem=f"pid {it}"),)) for it in (1, 2, 3)
    )
    (cause,) = list_causes(n2, answers(n1=n1, n3=n3))
    assert [it[-1] for it in (cause.problem.message, *cause.effects)] == ["2", "1", "3"]


def test_drain_is_no_effect_of_a_dead_backend():
    drained = HOLDER._replace(is_drained=True, groups=(GroupRow(name="web", problem="this node is drained"),))
    assert [it.problem.kind for it in list_causes(drained, answers())] == ["backend-down", "group-unfit"]


def test_failed_check_is_no_effect_of_a_taken_port():
    groups = (GroupRow(name="web", problem="listener site: in use"), GroupRow(name="db", problem="health check: down"))
    status = Status(listeners=(ListenerRow(name="site", on="*:80", problem="in use"),), groups=groups)
    assert [(it.problem.objects, len(it.effects)) for it in list_causes(status, answers())] == [
        (("site",), 1),
        (("db",), 0),
    ]
    assert "listener" not in render(status)


def test_verdict_counts_machines_and_no_servers_of_etcd():
    etcd = ElectionRow(name="etcd", members=tuple(MemberRow(name=f"e{it}", state="not in use") for it in range(3)))
    node = Status(node="n1", elections=(etcd,))
    assert "members" not in render(node).splitlines()[0]
    assert "2 of 2 members" in render(node, others=answers(n2=node._replace(node="n2")))
    assert "3 of 3 members" in render(STANDBY._replace(elections=STANDBY.elections * 2))


def test_route_without_backends_leads_its_problem():
    (site,) = HOLDER.listeners
    backends = (*site.backends, BackendRow(name="b2:80", is_up=True))
    status = HOLDER._replace(listeners=(site._replace(backends=backends, routes=(RouteRow(name="api", backends=1),)),))
    (cause,) = list_causes(status, answers())
    assert (cause.problem.kind, cause.problem.is_urgent, len(cause.effects)) == ("route-down", True, 1)
