"""No provider of the repository stays outside the conformance kit."""

import inspect
from importlib import import_module
from importlib.util import find_spec

import pytest
from tests.conformance import agent_rigs, announcer_rigs, election_rigs, proxy_rigs, source_rigs
from tests.conformance.rigs import REGISTRY

from kubevip import Kind

#: The providers that the tests beside this one are parametrized with.
HERE = {
    Kind.AGENT: {*agent_rigs.AGENTS},
    Kind.ANNOUNCER: {name for stack in announcer_rigs.RIGS for name in stack.split("+")},
    Kind.ELECTION: {*election_rigs.NAMES},
    Kind.OBSERVER: {*agent_rigs.OBSERVERS},
    Kind.PROXY: {it.name.partition("-")[0] for it in proxy_rigs.RIGS},
    Kind.SOURCE: {*(it.name.partition("-")[0] for it in source_rigs.RIGS), *source_rigs.WITH_SERVERS},
}

#: The others, each with its test, which needs the rigs of another directory.
ELSEWHERE = {
    (Kind.ANNOUNCER, "bgp"): "plugins.announce_bgp.test_duties_netns:test_bgp_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "exec"): "plugins.exec.test_exec:test_exec_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "aws"): "plugins.announce_cloud.test_aws:test_aws_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "hetzner"): "plugins.announce_cloud.test_hetzner:test_hetzner_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "hoster"): "plugins.announce_cloud.test_hoster:test_hoster_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "probe"): "plugins.announce_cloud.test_probe:test_probe_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "route"): "plugins.announce_bgp.test_duties_netns:test_route_keeps_the_duties_of_an_announcer",
    (Kind.ANNOUNCER, "virtual-routes"): "integration.failover.test_virtual_routes:test_routes_keep_the_duties",
    (Kind.CHECK, "apiserver"): "plugins.control_plane.test_apiserver_check:test_check_keeps_the_duties_of_a_check",
    (Kind.CHECK, "exec"): "plugins.exec.test_exec:test_exec_check_keeps_the_contract",
    (Kind.CHECK, "http"): "plugins.checks.test_checks:test_http_check_keeps_the_contract",
    (Kind.CHECK, "dns"): "plugins.checks.test_dns:test_dns_check_keeps_the_contract",
    (Kind.CHECK, "process"): "plugins.checks.test_checks:test_process_check_keeps_the_contract",
    (Kind.CHECK, "tcp"): "plugins.checks.test_checks:test_tcp_check_keeps_the_contract",
    (Kind.PROXY, "nft"): "conformance.test_every_proxy:test_kernel_keeps_the_duties_of_a_proxy",
}
CHECKS = {Kind.ANNOUNCER: "check_announcer(", Kind.CHECK: "check_health_check(", Kind.PROXY: "check_proxy("}


@pytest.mark.parametrize("kind", Kind)
def test_every_provider_runs_through_the_kit(kind):
    checked = {*HERE.get(kind, ()), *(name for of_kind, name in ELSEWHERE if of_kind is kind)}
    unavailable = {"envoy"} if find_spec("envoy") is None else set()
    assert set(REGISTRY.providers(kind)) - unavailable <= checked


@pytest.mark.parametrize(("kind", "name"), ELSEWHERE)
def test_test_elsewhere_calls_the_kit(kind, name):
    module, _, test = ELSEWHERE[kind, name].partition(":")
    assert CHECKS[kind] in inspect.getsource(getattr(import_module(f"tests.{module}"), test))
