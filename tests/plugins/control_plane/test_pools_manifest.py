"""`kubevip manifest daemonset --services --pool ...` adds pools, the agents that use them, and their rights."""

import pytest
import yaml
from tests.support.k8s.permissions import manifest

from kubevip import Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip_control_plane._manifest.rights import LIST_RIGHTS, POOL_RIGHTS, rules
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.resolve import resolve
from kubevip_k8s.pools import read_pools
from kubevip_source_file._reading import read_configuration

POOLS = ("--pool", "default=192.168.0.200/29", "--pool", "global=192.168.0.96/27")
RAFT = ("--vip", "192.168.0.75", "--members", "n1=192.168.0.70,n2=192.168.0.71,n3=192.168.0.72")


def pools_of(*arguments):
    pools = read_pools(manifest(*arguments)["ConfigMap", "kubevip-pools"])
    assert pools.problems == ()
    return {key: [str(found) for found in pool.usable] for key, pool in pools.pools.items()}


def resolved(*arguments):
    """Return the configuration as a node resolves it."""
    (text,) = (
        it["data"]["config.yaml"]
        for (kind, name), it in manifest(*arguments).items()
        if "config.yaml" in it.get("data", ())
    )
    desired, warnings = read_configuration(text.encode(), "config.yaml", {})
    found = resolve((desired,), PluginRegistry.load(None))
    assert (warnings, found.problems) == ((), ())
    return found


def test_pools_become_the_config_map_that_everybody_reads():
    assert pools_of(*POOLS) == {
        "cidr-default": ["192.168.0.200-192.168.0.207"],
        "cidr-global": ["192.168.0.96-192.168.0.127"],
    }
    several = (
        "--pool",
        "shop=10.0.0.9-10.0.0.20,fd00::/120",
        "--pool",
        "shop=10.0.0.130/25",
        "--pool",
        "shop=10.0.0.21",
    )
    assert pools_of(*several) == {"cidr-shop": ["10.0.0.9-10.0.0.21", "10.0.0.128-10.0.0.255", "fd00::-fd00::ff"]}


@pytest.mark.parametrize("more", [(), RAFT, ("--namespace", "lb"), ("--vip", "192.168.0.75", "--election", "k8s")])
def test_agents_run_beside_what_serves_the_services(more):
    found = resolved(*POOLS, "--balance", "kubevip", *more)
    agents = {agent.name: agent.group for agent in found.agents}
    assert agents.pop("k8s-group", "by itself") == ("by itself" if "--vip" in more else None)
    assert agents == {"cloud-provider": "cloud-provider", "starboard": None}
    (source,) = found.of_kind(Kind.SOURCE)
    assert source.config.only_allocated
    assert (source.config.balances, source.config.proxy) == (True, "nft")
    namespace = "lb" if "lb" in more else "kube-system"
    for agent in found.of_kind(Kind.AGENT):
        assert agent.config.namespace == namespace
        assert agent.config.server == ("https://127.0.0.1:6443" if "--vip" in more else None)
    (role,) = (it for (kind, _), it in manifest(*POOLS, *more).items() if kind == "Role")
    named = [rule["resourceNames"] for rule in role["rules"] if "resourceNames" in rule]
    elections = {it.name: it for it in found.of_kind(Kind.ELECTION)}
    lease = elections["cloud-provider"].config.lease if "k8s" in more else source.config.former_lease
    assert lease.removeprefix(f"{namespace}/") in named[0]


def test_starboard_stays_out_where_kube_proxy_balances():
    """Starboard's rules would lead clients past kube-proxy to a port without a listener."""
    found = resolved(*POOLS)
    assert [agent.name for agent in found.agents] == ["k8s-group", "cloud-provider"]
    assert not found.of_kind(Kind.SOURCE)[0].config.balances
    assert resolved("--balance", "kubevip").of_kind(Kind.SOURCE)[0].config.balances
    assert not resolved().of_kind(Kind.SOURCE)[0].config.balances


def test_existing_pools_are_used_and_left_alone():
    without = manifest("--existing-pools")
    with_pools = manifest(*POOLS)
    assert without == {key: it for key, it in with_pools.items() if key != ("ConfigMap", "kubevip-pools")}
    assert not {"plndr", "kubevip"} & {name for _, name in with_pools}


@pytest.mark.parametrize("election", ["raft", "k8s"])
def test_rbac_grants_the_rights_to_give_addresses(election, capsys):
    assert main(["manifest", "rbac", "--election", election, *POOLS]) == 0
    objects = {it["kind"]: it for it in yaml.safe_load_all(capsys.readouterr().out)}
    assert objects["ConfigMap"]["metadata"]["name"] == "kubevip-pools"
    assert objects["Role"]["rules"][-len(POOL_RIGHTS) :] == list(rules(POOL_RIGHTS))
    assert ("plndr-svcs-lock" in str(objects.get("Role"))) is (election == "k8s")


def test_each_right_is_narrow_and_says_why():
    for right in (*POOL_RIGHTS, *LIST_RIGHTS):
        assert right.why
        assert right.resource != "configmaps" or right.names or right.verbs == ("create",)


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("--pool", "192.168.0.0/24"), "--pool: expected NAMESPACE=RANGE, such as default=192.168.0.200/29"),
        (("--services", "--pool", "shop=nonsense"), "--pool: expected NAMESPACE=RANGE"),
        (("--services", "--pool", "shop="), "--pool: expected NAMESPACE=RANGE"),
        (("--services", "--pool", "shop=10.0.0.9-10.0.0.1"), "--pool: expected NAMESPACE=RANGE"),
        (("--services", "--pool", "shop=10.0.0.9-fd00::1"), "--pool: expected NAMESPACE=RANGE"),
        (("--services", "--pool", "Shop=10.0.0.0/24"), "--pool: expected NAMESPACE=RANGE"),
        (("--services", "--pool", "shop=127.0.0.0/29"), "--pool: shop contains 127.0.0.0, which no load balancer can"),
        (("--services", "--pool", "shop=10.0.0.0/29,fe80::/64"), "--pool: shop contains fe80::, which no load"),
        (("--services", "--pool", "shop=0.0.0.0/0"), "--pool: shop contains 0.0.0.0, which no load balancer can have"),
        (("--pool", "shop=10.0.0.0/24"), "--pool: use it together with --services"),
        (("--existing-pools",), "--existing-pools: use it together with --services"),
        (("--services", "--namespace-lists"), "--namespace-lists: use it together with --pool"),
        (("--last-resort",), "--last-resort: use it together with --services"),
        (("--balance", "kubevip"), "--balance: use it together with --services"),
        (
            ("--services", *RAFT, "--pool", "shop=192.168.0.64/27"),
            "--pool: shop contains 192.168.0.75, which is in use",
        ),
    ],
)
def test_command_refuses_wrong_pools_by_name(arguments, problem, capsys):
    assert main(["manifest", "daemonset", *arguments]) == 2
    assert problem in capsys.readouterr().err
