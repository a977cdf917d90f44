from __future__ import annotations

from ipaddress import IPv4Interface, ip_address
from pathlib import Path
from typing import Any

import pytest

from kubevip import (
    AgentItem,
    Description,
    Group,
    Interface,
    Kind,
    LoadBalancer,
    Machine,
    Member,
    Outlook,
    Place,
    Problem,
    Severity,
    VirtualIP,
)
from kubevip._runtime.resolved import Resolved, ResolvedInstance
from kubevip_commands._preview import WIDTH, render_check, render_plan, render_refusal
from kubevip_daemon._config.options import Options
from kubevip_daemon._config.survey import Answer, Survey

MISSING = Problem(
    place=Place(file="config.yaml", line=18, path=("virtualIPs", 2, "interface")),
    message="ens19 does not exist on this machine; n2 cannot hold group web",
    severity=Severity.WARNING,
)
BAD = Problem(place=Place(file="config.yaml", line=20, path=("loadBalancers", 0, "port")), message="is taken")


def vip(name: str, address: str, group: str) -> VirtualIP:
    return VirtualIP(name=name, address=ip_address(address), group=group)


def balancer(name: str) -> LoadBalancer:
    return LoadBalancer(name=name, protocol="tcp", proxy="tcp", port=80)


def answer(kind: Kind, name: str, *lines: str, group: str | None = None, **more: Any) -> Answer:
    return Answer(
        instance=ResolvedInstance(kind=kind, name=name, provider=None, config=None),
        outlook=Outlook(node_name="n2", instance="default", machine=Machine()),
        description=Description(lines=lines, **more),
        group=group,
    )


def survey(**changes: Any) -> Survey:
    values: dict[str, Any] = {
        "file": "/etc/kubevip/config.yaml",
        "form": "native",
        "options": Options(config=Path("/etc/kubevip/config.yaml")),
        "node": "n2",
        "is_here": True,
        "machine": Machine(
            interfaces=(Interface(name="ens18", addresses=(IPv4Interface("192.168.0.71/24"),)),), host_name="n2"
        ),
        "resolved": Resolved(
            groups=tuple(Group(name=name, election="raft") for name in ("api", "web")),
            vips=(
                vip("api4", "192.168.0.75", "api"),
                vip("api6", "2001:db8::75", "api"),
                vip("web", "192.168.0.76", "web"),
            ),
            load_balancers=(balancer("kube-apiserver"), balancer("shop")),
            agents=(AgentItem(name="dns"),),
            members=tuple(Member(name=f"n{n}", address=ip_address(f"192.168.0.{69 + n}")) for n in (1, 2, 3)),
        ),
        "answers": (
            answer(
                Kind.ELECTION,
                "raft",
                "n2 of n1 n2 n3, quorum 2, listens 192.168.0.71:10000/tcp (mTLS)",
                "client waits: stop 15 ms, node lost 170-250 ms; no quorum = no VIP",
                firewall=("in 10000/tcp from 192.168.0.70 192.168.0.72",),
            ),
            answer(Kind.ELECTION, "services", "Lease kube-system/plndr-svcs-lock as n2, 5/3/1 s; node lost 6 s"),
            answer(
                Kind.PROXY,
                "nft",
                "6443/tcp on both -> 192.168.0.70:6443 .71:6443 .72:6443 (nft, https /readyz)",
                group="api",
                firewall=("in 6443/tcp to the VIPs",),
            ),
            answer(
                Kind.ANNOUNCER,
                "address",
                "ens18 += 192.168.0.75/32 2001:db8::75/128 (lifetime 10 s, fenced)",
                group="api",
            ),
            answer(Kind.ANNOUNCER, "arp", "GARP+NA at once, +1.1 s, +2.2 s", group="api"),
            answer(Kind.PROXY, "tcp", "80/tcp on every address -> 192.168.0.81:8080 (worker)"),
        ),
        "problems": (MISSING,),
    }
    return Survey(**values | changes)


def test_plan_is_shown_in_columns() -> None:
    assert (
        render_plan(survey())
        == """\
config.yaml: native, 2 groups, 3 virtual IPs, 2 load balancers. Node n2 (ens18 192.168.0.71/24), instance default. \
Nothing was changed.
elections   raft      n2 of n1 n2 n3, quorum 2, listens 192.168.0.71:10000/tcp (mTLS)
                      client waits: stop 15 ms, node lost 170-250 ms; no quorum = no VIP
            services  Lease kube-system/plndr-svcs-lock as n2, 5/3/1 s; node lost 6 s
while leading api   ens18 += 192.168.0.75/32 2001:db8::75/128 (lifetime 10 s, fenced); GARP+NA at once, +1.1 s, +2.2 s
                    6443/tcp on both -> 192.168.0.70:6443 .71:6443 .72:6443 (nft, https /readyz)
while leading web   nothing on this machine
always      80/tcp on every address -> 192.168.0.81:8080 (worker)
agents      dns  on every node
firewall    in 10000/tcp from 192.168.0.70 192.168.0.72; in 6443/tcp to the VIPs
warning     config.yaml:18: virtualIPs[2].interface: ens19 does not exist on this machine; n2 cannot hold group web"""
    )


def test_plan_leaves_out_what_there_is_not() -> None:
    nothing = survey(resolved=Resolved(), answers=(), problems=())
    assert render_plan(nothing) == (
        "config.yaml: native, no groups, no virtual IPs, no load balancers. Node n2, instance default. "
        "Nothing was changed."
    )


def test_plan_says_that_a_witness_holds_nothing() -> None:
    shown = render_plan(survey(answers=(answer(Kind.ELECTION, "raft", "votes", holds_nothing=True),)))
    assert "\nwhile leading api   never on this node, which is a witness\n" in shown


def test_plan_marks_errors() -> None:
    assert render_plan(survey(problems=(BAD,))).endswith(
        "\nerror       config.yaml:20: loadBalancers[0].port: is taken"
    )


def test_plan_says_so_when_the_address_is_elsewhere() -> None:
    assert "Node n2 (192.168.0.71, which is not on this machine)" in render_plan(survey(machine=Machine()))


def test_plan_wraps_many_addresses_between_words() -> None:
    addresses = tuple(f"192.0.2.{n}/32" for n in range(60))
    announced = answer(Kind.ANNOUNCER, "arp", f"ens18 += {' '.join(addresses)}", "GARP", group="api")
    lines = [line for line in render_plan(survey(answers=(announced,))).splitlines() if "192.0.2." in line]
    assert len(lines) > 5
    assert all(len(line) <= WIDTH for line in lines)
    assert " ".join(" ".join(lines).split()).endswith("192.0.2.59/32; GARP")


def test_check_ends_with_a_summary() -> None:
    assert render_check(survey()).splitlines() == [
        "config.yaml:18: virtualIPs[2].interface: warning: ens19 does not exist on this machine; "
        "n2 cannot hold group web",
        "ok: config.yaml: native, 2 groups, 3 virtual IPs, 2 load balancers. Node n2 (ens18 192.168.0.71/24), "
        "instance default.",
    ]
    assert render_check(survey(problems=(MISSING, BAD))).splitlines()[1:] == [
        "config.yaml:20: loadBalancers[0].port: is taken",
        "refused: 1 problem",
    ]


def test_check_names_the_node_when_this_machine_is_none() -> None:
    assert render_check(survey(is_here=False, problems=())).endswith("This machine is not a member; checked as n2.")


@pytest.mark.parametrize(("problems", "end"), [((BAD,), "1 problem"), ((BAD, BAD), "2 problems")])
def test_check_counts_the_problems_when_it_refuses(problems: tuple[Problem, ...], end: str) -> None:
    assert render_refusal(problems).splitlines()[-1] == f"refused: {end}"
