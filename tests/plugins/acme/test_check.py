"""`kubevip check` names what a configuration lacks for automatic certificates."""

import json
from copy import deepcopy

import pytest
from tests.support.check_command import check, load_registry
from tests.support.users import outside_user_namespace

from kubevip_daemon._config.options import Options
from kubevip_daemon._config.survey import ChangeValidator
from kubevip_daemon._config.validation import errors_of
from kubevip_source_file._reading import read_configuration

COMPLETE = {
    "apiVersion": "kubevip/v1",
    "elections": {"single": {}},
    "groups": {"web": {"election": "single"}},
    "virtualIPs": [{"name": "web", "address": "192.0.2.9", "interface": "lo", "announce": ["address"], "group": "web"}],
    "agents": {"acme": {"group": "web", "acceptTerms": True, "names": ["shop.example.org"]}},
    "loadBalancers": [
        {"name": "redirect", "type": "http", "port": 80, "bindTo": ["web"], "http": {"acmeChallenges": True}},
        {
            "name": "sites",
            "type": "http",
            "port": 443,
            "bindTo": ["web"],
            "http": {
                "tls": {"automaticCertificates": True},
                "routes": [{"host": "shop.example.org", "answer": {"status": 200}}],
            },
        },
    ],
}
DNS = {"agents.acme.dns": {"command": ["true"]}}
ANYCAST = {
    "elections.anycast": {},
    "groups.web.election": "anycast",
    "announcers": {"bgp": {"asn": 65001, "peers": [{"address": "192.0.2.1", "asn": 65000}]}},
    "virtualIPs.0.announce": ["bgp"],
}
SECOND_GROUP = {
    "groups.b": {"election": "single"},
    "virtualIPs": [
        *COMPLETE["virtualIPs"],
        {"name": "b", "address": "192.0.2.8", "interface": "lo", "announce": ["address"], "group": "b"},
    ],
    "loadBalancers.0.bindTo": ["web", "b"],
}


def edit(changes):
    config = deepcopy(COMPLETE)
    for path, value in changes.items():
        *steps, last = [int(it) if it.isdigit() else it for it in path.split(".")]
        section = config
        for step in steps:
            section = section[step]
        if value is None:
            del section[last]
        else:
            section[last] = value
    return config


@pytest.mark.parametrize(
    ("changes", "status", "words"),
    [
        ({}, 0, ""),
        pytest.param(
            DNS | {"agents.acme.names": ["*.Example.org"], "loadBalancers.0": None}, 0, "", marks=outside_user_namespace
        ),
        pytest.param(DNS | ANYCAST, 0, "", marks=outside_user_namespace),
        (
            {"virtualIPs": None, "groups": None, "agents.acme.group": None}
            | {f"loadBalancers.{it}.bindTo": "all" for it in (0, 1)},
            0,
            "",
        ),
        ({"agents.acme.names": ["Shop.example.org."]}, 0, ""),
        ({"agents.acme.acceptTerms": None}, 78, "acceptTerms"),
        ({"agents.acme.group": None}, 78, "group: web"),
        ({"agents.acme.names": []}, 78, "names"),
        ({"agents.acme.names": [f"s{it}.org" for it in range(1001)]}, 78, "1000"),
        ({"agents.acme.names": ["*.example.org"]}, 78, "`dns`"),
        ({"agents.acme.names": ["münchen.example"]}, 78, "xn--"),
        ({"agents.acme.names": ["192.0.2.9"]}, 78, "host name"),
        ({"agents.acme.names": ["https://shop.example.org/"]}, 78, "host name"),
        ({"agents.acme.directory": "http://ca/"}, 78, "https://"),
        ({"agents.acme.directory": "https://acme-staging-v02.api.letsencrypt.org/directory"}, 0, "no browser"),
        ({"agents.acme.caFile": "/missing"}, 78, "agents.acme.caFile"),
        ({"agents.acme.externalAccount": {"keyId": "a", "hmacKeyFile": "/missing"}}, 78, "externalAccount.hmacKeyFile"),
        ({"agents.acme.dns": {"command": ["/missing"]}}, 0, "dns.command"),
        ({"agents.second": {"type": "acme", **COMPLETE["agents"]["acme"]}}, 78, "automatic certificates"),
        ({"loadBalancers.0": None}, 0, "acmeChallenges"),
        ({"loadBalancers.0.port": 8080}, 0, "port 80"),
        ({"loadBalancers.1": None}, 0, "automaticCertificates"),
        ({"agents": None}, 0, "no agent"),
        ({"loadBalancers.1.http.routes.0.host": "blog.example.org"}, 0, "blog.example.org"),
        (ANYCAST, 78, "anycast"),
        (SECOND_GROUP, 0, "group 'b'"),
    ],
    ids=lambda it: it if isinstance(it, str) else "",
)
def test_check_names_the_one_thing_that_is_missing(tmp_path, changes, status, words):
    found_status, output = check(edit(changes), tmp_path)
    lines = [it for it in output.splitlines() if "config.yaml:" in it and ("agents." in it or "automatic" in it)]
    assert (found_status, [words in it for it in lines]) == (status, [True] * bool(words)), output


def test_address_from_dhcp_lacks_nothing(tmp_path):
    config = edit(
        {
            "virtualIPs": None,
            "sources": {"dhcp": {"addresses": [{"name": "web", "hostName": "web", "interface": "lo", "group": "web"}]}},
        }
    )
    status, output = check(config, tmp_path)
    assert (status, "agents." in output) == (0, False), output
    desired, _ = read_configuration(json.dumps(config).encode(), "file", {})
    validate = ChangeValidator(options=Options(state_dir=tmp_path), registry=load_registry(), node="n1")
    assert [it for it in validate((), desired, None) if it.place.path[:1] == ("agents",)] == []


MEMBERS = [{"name": f"n{it}", "address": f"192.0.2.{it}"} for it in (1, 2, 3)]
RAFT = {"raft": {"members": MEMBERS}}
VRRP = {"vrrp": {"id": 1, "interface": "lo", "members": MEMBERS[:2]}}


@pytest.mark.parametrize(
    ("elections", "observers", "is_refused"),
    [
        (RAFT, {}, True),
        (RAFT, {"cluster": {}}, False),
        ({"raft": {"members": MEMBERS[:1]}}, {}, False),
        ({"single": {}} | RAFT, {}, False),
        (VRRP, {}, True),
        (VRRP, {"cluster": {}}, True),
        (VRRP, {"cluster": {"members": MEMBERS[:2]}}, False),
    ],
)
def test_members_that_cannot_share_are_refused(tmp_path, elections, observers, is_refused):
    config = edit({"elections": elections, "groups.web.election": next(iter(elections)), "observers": observers})
    status, output = check(config, tmp_path)
    lines = [it for it in output.splitlines() if "cannot share" in it]
    assert ["warning" in it for it in lines] == [False] * is_refused, output
    assert status == 78 or not is_refused

    desired, _ = read_configuration(json.dumps(config).encode(), "file", {})
    validate = ChangeValidator(options=Options(state_dir=tmp_path), registry=load_registry(), node="n1")
    assert [it for it in errors_of(validate((), desired, None)) if it.place.path[:1] == ("agents",)] == []
