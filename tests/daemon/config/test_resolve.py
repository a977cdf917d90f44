from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve, frozen
from tests.daemon.config.providers import TCP, Config, provider

from kubevip import (
    AgentItem,
    Backend,
    Desired,
    Duration,
    Group,
    Instance,
    Kind,
    LoadBalancer,
    Member,
    NodeCheck,
    Place,
    Places,
    Port,
    Problem,
    Provider,
    Section,
    Severity,
    Socket,
    VirtualIP,
)
from kubevip._plugins.plugin import Origin, Plugin
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._config.resolve import Resolved, resolve

if TYPE_CHECKING:
    from collections.abc import Iterator


ADVICE = "check the name, or install its plugin; a running daemon then needs `kubevip reload --upgrade`"


@frozen(kw_only=True)
class Options:
    communities: tuple[str, ...] = ()


def registry_of(*providers: tuple[Kind, Provider[Any, Any]]) -> PluginRegistry:
    origin = Origin(name="fake", distribution="fake", load=lambda: None)
    return PluginRegistry([Plugin(origin=origin, providers=providers)])


REGISTRY = registry_of(
    (Kind.ELECTION, provider("raft")),
    (Kind.ELECTION, provider("k8s")),
    (Kind.ANNOUNCER, provider("address")),
    (Kind.ANNOUNCER, provider("arp")),
    (Kind.ANNOUNCER, provider("bgp", options=Options)),
    (Kind.PROXY, TCP),
    (Kind.PROXY, provider("nft", protocols=("tcp", "udp"), options=Options)),
    (Kind.SOURCE, provider("file")),
    (Kind.OBSERVER, provider("metrics")),
    (Kind.AGENT, provider("dns")),
    (Kind.CHECK, provider("ping")),
)


def at(line: int) -> Places:
    return Places(root=Place(file="c.yaml", line=line))


def instance(kind: Kind, name: str, line: int = 1, of: str = "", **data: object) -> Instance:
    return Instance(kind=kind, name=name, section=Section(provider=of or name, data=data, places=at(line)))


RAFT = instance(Kind.ELECTION, "raft", 2)


def vip(name: str = "api", address: str = "192.168.0.75", line: int = 10, **fields: Any) -> VirtualIP:
    return VirtualIP(**{"name": name, "address": ip_address(address), "group": name, "places": at(line)} | fields)


def balancer(name: str = "web", port: int = 80, line: int = 20, **fields: Any) -> LoadBalancer:
    values: dict[str, Any] = {
        "name": name,
        "protocol": "tcp",
        "proxy": "tcp",
        "port": port,
        "bind_to": ("api",),
        "places": at(line),
    }
    return LoadBalancer(**values | fields)


def resolved(*snapshots: Desired, registry: PluginRegistry = REGISTRY) -> Resolved:
    return resolve(snapshots, registry)


def told(found: Resolved) -> list[str]:
    return [str(problem) for problem in found.problems]


def names(found: Resolved) -> list[tuple[str, str]]:
    return [(it.kind.value, it.name) for it in found.instances]


def test_resolver_looks_up_and_structures_what_is_named() -> None:
    found = resolved(
        Desired(
            instances=(RAFT, instance(Kind.ANNOUNCER, "arp", interval="2s"), instance(Kind.OBSERVER, "metrics")),
            groups=(Group(name="api", election="raft"),),
            vips=(vip(),),
            load_balancers=(balancer(),),
            agents=(AgentItem(name="dns", group="api"),),
            members=(Member(name="n1", address=ip_address("192.168.0.70")),),
            cluster="rack-7",
            digest="12345678",
        )
    )
    assert told(found) == []
    assert set(names(found)) == {
        ("election", "raft"),
        ("announcer", "arp"),
        ("announcer", "address"),
        ("proxy", "tcp"),
        ("agent", "dns"),
        ("observer", "metrics"),
    }
    arp = found.instance(Kind.ANNOUNCER, "arp")
    assert arp is not None
    assert arp.config == Config(interval=Duration(2.0))
    assert (found.cluster, found.digest[:8], found.causes) == ("rack-7", "12345678", ())
    assert [it.name for it in found.agents] == ["dns"]


def test_resolver_leaves_out_a_missing_optional_announcer() -> None:
    wanted = vip(announcers=("address", "arp", "absent"), optional_announcers=("arp", "absent"))
    found = resolved(Desired(instances=(RAFT,), vips=(wanted,)))
    assert told(found) == []
    assert [it.announcers for it in found.vips] == [("address", "arp")]


def test_group_uses_the_only_election_when_it_names_none() -> None:
    found = resolved(Desired(instances=(RAFT,), vips=(vip(group="web"),)))
    assert [(group.name, group.election) for group in found.groups] == [("web", "raft")]


def test_group_is_left_out_when_its_election_is_unclear() -> None:
    several = resolved(Desired(instances=(RAFT, instance(Kind.ELECTION, "k8s")), vips=(vip(),)))
    assert several.vips == ()
    assert told(several) == [
        "c.yaml:10: group: group 'api' is left out: it names no election, and there are several: raft, k8s",
        "c.yaml:10: group: virtual IP 'api' is left out: it needs group 'api'",
    ]
    assert "no election is configured" in told(resolved(Desired(vips=(vip(),))))[0]


def test_resolver_warns_when_a_group_name_looks_mistyped() -> None:
    found = resolved(
        Desired(instances=(RAFT,), groups=(Group(name="api", election=""),), vips=(vip("a", group="apii"),))
    )
    (problem,) = found.problems
    assert (problem.severity, found.errors) == (Severity.WARNING, ())
    assert 'did you mean "api"?' in problem.message
    assert [it.name for it in found.vips] == ["a"]


def test_resolver_is_silent_when_a_group_bears_its_address_name() -> None:
    found = resolved(Desired(instances=(RAFT,), groups=(Group(name="api", election=""),), vips=(vip("api4"),)))
    assert told(found) == []


def test_resolver_finds_an_instance_by_its_own_name() -> None:
    found = resolved(
        Desired(
            instances=(RAFT, instance(Kind.ELECTION, "services", of="k8s")),
            groups=(Group(name="api", election="services"),),
            vips=(vip(),),
        )
    )
    assert ("election", "services") in names(found)
    assert ("election", "raft") not in names(found), "nothing uses it"


def test_resolver_checks_a_section_when_nothing_uses_it() -> None:
    found = resolved(Desired(instances=(instance(Kind.ANNOUNCER, "arp", 5, interval=3),)))
    assert told(found) == ["c.yaml:5: interval: expected a duration like 150ms, 5s or 1m30s, got 3"]
    assert found.instances == ()


def test_resolver_opens_an_election_that_peers_count_on() -> None:
    """Although this node stands for nothing."""
    registry = registry_of((Kind.ELECTION, provider("raft", stays_open=lambda config: True)))
    found = resolved(Desired(instances=(instance(Kind.ELECTION, "raft"),)), registry=registry)
    assert names(found) == [("election", "raft")]


def test_resolver_leaves_out_items_when_a_provider_is_missing() -> None:
    found = resolved(
        Desired(
            instances=(RAFT, instance(Kind.ELECTION, "consul", 3)),
            groups=(Group(name="api", election="raft"), Group(name="apps", election="consul", places=at(6))),
            vips=(vip(), vip("app", "192.168.0.76", 11, group="apps")),
            load_balancers=(balancer(), balancer("shop", 443, 21, bind_to=("app",))),
        )
    )
    assert [it.name for it in found.vips] == ["api"]
    assert [it.name for it in found.load_balancers] == ["web"]
    assert told(found) == [
        "c.yaml:3: no plugin provides the election 'consul' (there is k8s, raft); " + ADVICE,
        "c.yaml:6: election: group 'apps' is left out: it needs election 'consul'",
        "c.yaml:11: group: virtual IP 'app' is left out: it needs group 'apps'",
        "c.yaml:21: bindTo[0]: virtual IP 'app' is left out",
        "c.yaml:21: bindTo: load balancer 'shop' is left out: none of its virtual IPs exists",
    ]
    assert [str(problem) for problem in found.causes] == told(found)[:1]


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        (
            {"announcers": ("address", "apr")},
            "c.yaml:10: announce[1]: virtual IP 'bad' is left out: it needs announcer 'apr'",
        ),
        (
            {"announcers": ("bgp",), "options": {"bgp": Section(provider="bgp", data={"x": 1}, places=at(10))}},
            "c.yaml:10: x: unknown key (known: communities)",
        ),
        (
            {"announcers": ("arp",), "options": {"arp": Section(provider="arp", data={"x": 1}, places=at(10))}},
            "c.yaml:10: arp has no options",
        ),
        (
            {"address": ip_address("192.168.0.70")},
            "c.yaml:10: address: virtual IP 'bad' is left out: 192.168.0.70: member 'n1' has it",
        ),
        (
            {"address": ip_address("192.168.0.99")},
            "c.yaml:10: address: virtual IP 'bad' is left out: 192.168.0.99: virtual IP 'good' has it",
        ),
    ],
)
def test_resolver_leaves_out_only_the_wrong_virtual_ip(fields: dict[str, Any], problem: str) -> None:
    found = resolved(
        Desired(
            instances=(RAFT,),
            vips=(vip("good", "192.168.0.99", 9), vip("bad", **fields)),
            members=(Member(name="n1", address=ip_address("192.168.0.70")),),
        )
    )
    assert [it.name for it in found.vips] == ["good"]
    assert problem in told(found)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"interface": "eth1", "group": "api"}, ""),
        ({"interface": "eth0", "group": "api"}, "fe80::1: virtual IP 'api' has it"),
        ({"interface": "eth1", "group": "web"}, ""),
    ],
)
def test_link_local_address_may_be_on_two_interfaces(fields: dict[str, Any], problem: str) -> None:
    vips = (vip(address="fe80::1", interface="eth0"), vip("other", "fe80::1", **fields))
    found = resolved(Desired(instances=(RAFT,), vips=vips))
    assert [it.name for it in found.vips] == (["api"] if problem else ["api", "other"])
    assert all(problem in text for text in told(found))


def test_load_balancers_share_a_port_of_one_link_local_address() -> None:
    """On two interfaces it is two addresses."""
    vips = (vip(address="fe80::1", interface="eth0"), vip("other", "fe80::1", interface="eth1"))
    balancers = (balancer("one", bind_to=("api",)), balancer("two", bind_to=("other",)))
    found = resolved(Desired(instances=(RAFT,), vips=vips, load_balancers=balancers))
    assert ([it.name for it in found.load_balancers], told(found)) == (["one", "two"], [])


def test_resolver_structures_the_options_of_items() -> None:
    section = Section(provider="bgp", data={"communities": ["65000:100"]}, places=at(10))
    options = {"nft": Section(provider="nft", data={"communities": ["a"]}, places=at(20))}
    found = resolved(
        Desired(
            instances=(RAFT,),
            vips=(vip(announcers=("arp", "bgp"), options={"bgp": section}),),
            load_balancers=(balancer(proxy="nft", options=options),),
        )
    )
    assert told(found) == []
    assert found.vips[0].options == {"bgp": Options(communities=("65000:100",))}
    assert found.load_balancers[0].options == {"nft": Options(communities=("a",))}


@frozen(kw_only=True)
class PeerConfig:
    port: int = 10000


def peers(config: PeerConfig) -> Iterator[Socket]:
    return (Socket(address=ip_address(f"192.168.0.{number}"), port=Port(config.port)) for number in (70, 71))


@pytest.mark.parametrize("given", [{}, {"port": 10001}])
def test_load_balancer_is_left_out_when_an_election_has_its_port(given: dict[str, int]) -> None:
    raft = evolve(provider("raft"), config=PeerConfig, sockets=peers)
    port = given.get("port", 10000)
    found = resolved(
        Desired(
            instances=(evolve(RAFT, section=evolve(RAFT.section, data=given)),),
            vips=(vip(),),
            load_balancers=(
                balancer("everywhere", port, 20, bind_to=()),
                balancer("on the address", port, 30),
                balancer("beside it", port + 2, 40, bind_to=()),
            ),
        ),
        registry=registry_of(
            (Kind.ELECTION, raft),
            (Kind.ANNOUNCER, provider("address")),
            (Kind.ANNOUNCER, provider("arp")),
            (Kind.PROXY, TCP),
        ),
    )
    assert told(found) == [
        f"c.yaml:20: port: load balancer 'everywhere' is left out: election 'raft' listens on port {port} already"
    ]
    assert [it.name for it in found.load_balancers] == ["on the address", "beside it"]


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        (
            {"protocol": "http", "proxy": "http"},
            "c.yaml:30: type: load balancer 'bad' is left out: it needs proxy 'http'",
        ),
        (
            {"protocol": "udp"},
            "c.yaml:30: proxy: load balancer 'bad' is left out: proxy 'tcp' serves tcp, not udp",
        ),
        ({"bind_to": ("apo",)}, "c.yaml:30: bindTo[0]: there is no virtual IP 'apo', did you mean \"api\"?"),
        (
            {"port": 80},
            "c.yaml:30: port: load balancer 'bad' is left out: load balancer 'web' listens on 192.168.0.75:80 already",
        ),
        (
            {"port": 80, "bind_to": ()},
            "c.yaml:30: port: load balancer 'bad' is left out: load balancer 'web' listens on port 80 already",
        ),
        (
            {"backends": (Backend(address="192.168.0.75", port=81),)},
            "c.yaml:30: port: load balancer 'bad' is left out: its backend 192.168.0.75:81 is its own listener",
        ),
        (
            {"bind_to": (), "backends": (Backend(address="192.168.0.70", port=81),)},
            "c.yaml:30: port: load balancer 'bad' is left out: its backend 192.168.0.70:81 is its own listener",
        ),
    ],
)
def test_resolver_leaves_out_only_the_wrong_load_balancer(fields: dict[str, Any], problem: str) -> None:
    found = resolved(
        Desired(
            instances=(RAFT,),
            vips=(vip(),),
            load_balancers=(balancer(), balancer("bad", line=30, **{"port": 81} | fields)),
            members=(Member(name="n1", address=ip_address("192.168.0.70")),),
        )
    )
    assert [it.name for it in found.load_balancers] == ["web"]
    assert problem in told(found)


def test_load_balancer_keeps_its_virtual_ips_when_one_is_missing() -> None:
    found = resolved(Desired(instances=(RAFT,), vips=(vip(),), load_balancers=(balancer(bind_to=("gone", "api")),)))
    assert [it.bind_to for it in found.load_balancers] == [("api",)]


def test_load_balancers_share_a_port_on_different_addresses() -> None:
    found = resolved(
        Desired(
            instances=(RAFT,),
            vips=(vip(), vip("b", "192.168.0.76")),
            load_balancers=(
                balancer("1"),
                balancer("2", bind_to=("b",)),
                balancer("3", protocol="udp", proxy="nft", bind_to=("api", "b")),
            ),
        )
    )
    assert told(found) == []
    assert [it.name for it in found.load_balancers] == ["1", "2", "3"]


def test_resolver_finds_the_only_proxy_for_a_type() -> None:
    found = resolved(Desired(instances=(RAFT,), load_balancers=(balancer(protocol="udp", proxy="udp", bind_to=()),)))
    assert told(found) == []
    assert found.load_balancers[0].proxy == "nft"


def test_first_source_wins_when_two_use_one_name() -> None:
    first = Desired(
        instances=(RAFT,), vips=(vip(),), digest="11111111", members=(Member(name="n", address=ip_address("::9")),)
    )
    second = Desired(
        instances=(instance(Kind.ELECTION, "raft", 40), instance(Kind.SOURCE, "file", 41)),
        vips=(vip("api", "192.168.0.99", 42), vip("more", "192.168.0.77", 43)),
        digest="22222222",
        node_name="n",
    )
    found = resolved(first, second)
    assert [(it.name, str(it.address)) for it in found.vips] == [("api", "192.168.0.75"), ("more", "192.168.0.77")]
    assert told(found) == [
        "c.yaml:40: election 'raft' is already configured at c.yaml:2, and that entry applies",
        "c.yaml:42: name: virtual IP 'api' is already configured at c.yaml:10, and that entry applies",
    ]
    assert (found.digest[:8], found.node_name, len(found.members)) == ("11111111", "n", 1)
    assert ("source", "file") in names(found)


def test_resolved_values_are_equal_when_only_lines_moved() -> None:
    def wanted(offset: int, port: int = 80) -> Desired:
        return Desired(
            instances=(evolve(RAFT, section=evolve(RAFT.section, places=at(offset))),),
            vips=(vip(line=offset),),
            load_balancers=(balancer(port=port, line=offset),),
        )

    assert resolved(wanted(1)) == resolved(wanted(100))
    assert resolved(wanted(1)) != resolved(wanted(1, port=81))


def test_resolver_returns_nothing_when_nothing_is_wanted() -> None:
    assert resolved() == Resolved()


def test_problem_is_an_error_unless_it_is_a_warning() -> None:
    warning = Problem(place=Place(file="x"), message="m", severity=Severity.WARNING)
    error = Problem(place=Place(file="x"), message="m")
    assert Resolved(problems=(warning, error)).errors == (error,)


CHECKED = Group(name="api", election="raft", health_check=NodeCheck(check="api"), places=at(5))


def test_resolver_opens_a_health_check_when_a_group_needs_it() -> None:
    check = instance(Kind.CHECK, "api", of="ping")
    desired = Desired(instances=(check,), groups=(CHECKED,), vips=(vip(),))
    assert ("check", "api") in names(resolved(desired))
    assert ("check", "api") not in names(resolved(evolve(desired, vips=())))


def test_group_is_left_out_when_its_health_check_is_wrong() -> None:
    check = instance(Kind.CHECK, "api", line=7, of="icmp")
    found = resolved(Desired(instances=(check,), groups=(CHECKED,), vips=(vip(),)))
    assert told(found) == [
        "c.yaml:5: healthCheck: group 'api' is left out: it needs health check 'api'",
        "c.yaml:7: no plugin provides the check 'icmp' (there is ping); " + ADVICE,
        "c.yaml:10: group: virtual IP 'api' is left out: it needs group 'api'",
    ]
    assert found.groups == ()
    assert len(found.causes) == 1


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"port": 99999}, "expected a port of 1-65535, got 99999"),
        ({"drain_seconds": float("nan")}, "expected a drain of 0 seconds or more, got nan"),
        ({"backends": (Backend(address="10.0.0.1", port=99999),)}, "backend 10.0.0.1: expected a port of 1-65535"),
        ({"backends": (Backend(address="10.0.0.1", port="80"),)}, "got '80'"),
        ({"backends": (Backend(address="10.0.0.1", port=80, weight=-1),)}, "expected a weight"),
        ({"backends": (Backend(address="a" * 64, port=80),)}, "address or host name"),
        ({"backends": (Backend(address="a\0", port=80),)}, "address or host name"),
        ({"backends": (Backend(address=ip_address("10.0.0.1"), port=80),)}, "as text"),
    ],
)
def test_resolver_leaves_out_what_no_worker_could_use(fields: dict[str, Any], problem: str) -> None:
    bad = evolve(balancer("bad", 81, bind_to=()), **fields)
    found = resolved(Desired(load_balancers=(bad, balancer("good", bind_to=()))))
    assert [it.name for it in found.load_balancers] == ["good"]
    (said,) = told(found)
    assert problem in said
