"""The text of `kubevip status` on the standby n2 of three members, made from rows like those of their daemons."""

import pytest

from kubevip.status import (
    BackendRow,
    ConfigRow,
    ElectionRow,
    GroupRow,
    HealthRow,
    ListenerRow,
    MemberRow,
    MissingRow,
    Status,
    VipRow,
)
from kubevip_daemon._cli.cluster_status import Others
from kubevip_daemon._cli.status import render

NOW = 1_795_399_650.0
WEB = VipRow(name="web", address="192.168.0.75", group="web", holder="n1")
UP = (BackendRow(name="192.168.0.81:8080", is_up=True), BackendRow(name="192.168.0.82:8080", is_up=True))
DOWN = tuple(it._replace(is_up=False, reason="connection refused", since=NOW - 17) for it in UP)
SITE = ListenerRow(name="site", on="192.168.0.75:80", proxy="http")


def make_status(node, dead=()):
    members = []
    for number, name in enumerate(("n1", "n2", "n3")):
        member = MemberRow(name, f"192.168.0.7{number}:10000", "follower", version="1.0", config="5f0c1a9e")
        if name in dead:
            member = member._replace(state="unreachable", problem="no answer", why="no answer", heard_ms=25_000)
        elif name != node:
            member = member._replace(heard_ms=44, rtt_ms=0.8)
        members.append(member._replace(state="leader") if name == "n1" and name not in dead else member)
    raft = ElectionRow(name="raft", leader="n1", term=1, quorum=f"{3 - len(dead)}/3", members=tuple(members))
    config = ConfigRow(digest="5f0c1a9e", text_digest="27c0a648", since=NOW - 60)
    return Status(node, "default", "1.0", NOW, 90, config, "nft", elections=(raft,), vips=(WEB,))


def make_holder(backends=UP, dead=()):
    vip = WEB._replace(is_held=True, held_since=NOW - 60, why="first")
    listener = SITE._replace(is_listening=True, connections=3, backends=backends)
    return make_status("n1", dead)._replace(vips=(vip,), listeners=(listener,))


def healthy():
    return make_status("n2"), Others({"n1": make_holder(), "n3": make_status("n3")})


def healthy_and_not_asked():
    return make_status("n2"), Others()


def dead_member():
    return make_status("n2", ["n3"]), Others({"n1": make_holder(dead=["n3"])}, {"n3": "the election does not hear it"})


def dead_backend():
    return make_status("n2"), Others({"n1": make_holder((UP[0], DOWN[1])), "n3": make_status("n3")})


def all_backends_dead():
    def fail(status):
        problem = "all its 2 backends are down"
        (listener,) = status.listeners or (SITE,)  # a standby lists no backends
        group = GroupRow(name="web", problem=f"listener site of vip web: {problem}")
        return status._replace(listeners=(listener._replace(problem=problem),), groups=(group,))

    return fail(make_status("n2")), Others({"n1": fail(make_holder(DOWN)), "n3": fail(make_status("n3"))})


def lost_quorum():
    status = make_status("n2", ["n1", "n3"])
    (raft,) = status.elections
    missing = MissingRow(members=raft.members[::2])
    raft = raft._replace(leader=None, waiting=missing, warnings=("the cluster has no quorum without n1 and n3",))
    vip = WEB._replace(holder=None, health=HealthRow("degraded", "link eth0 reaches some machines, but no other node"))
    errors = dict.fromkeys(["n1", "n3"], "the election does not hear it")
    return status._replace(elections=(raft,), vips=(vip,)), Others({}, errors)


PROBLEMS = {healthy: 0, healthy_and_not_asked: 0, dead_member: 1, dead_backend: 1, all_backends_dead: 1, lost_quorum: 1}


@pytest.mark.parametrize("situation", PROBLEMS, ids=lambda it: it.__name__)
def test_one_cause_is_one_problem(situation, transcript):
    own, others = situation()
    text = render(own, others=others)
    assert text.count("degraded: ") - text.count("is degraded: ") == PROBLEMS[situation]
    transcript(text)
