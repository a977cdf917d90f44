"""The section `elections.etcd`: refused values, and the output of `kubevip check`."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubevip import Machine, Outlook, Section, structure
from kubevip.errors import ConfigError
from kubevip_election_etcd._client.endpoint import Endpoint, parse_endpoint
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd.plugin import describe_etcd

URL = "https://192.168.0.81:2379"


def config(**section: object) -> EtcdConfig:
    return structure(Section(provider="etcd", data=section), EtcdConfig)


def test_one_url_is_all_that_is_needed() -> None:
    assert config(endpoints=URL).parsed_endpoints == config(endpoints=[URL]).parsed_endpoints == (parse_endpoint(URL),)
    assert config(endpoints=URL).timing.ttl_seconds == 5


@pytest.mark.parametrize(
    ("url", "host", "port"),
    [("http://localhost", "localhost", 2379), ("https://[2001:db8::1]:4001/", "2001:db8::1", 4001)],
)
def test_endpoint_is_read_from_its_url(url: str, host: str, port: int) -> None:
    expected = Endpoint(url=url.rstrip("/"), host=host, port=port, is_secure=url.startswith("https"))
    assert parse_endpoint(url) == expected


@pytest.mark.parametrize(
    ("section", "place", "message"),
    [
        ({}, "(top level)", 'missing required key "endpoints"'),
        ({"endpoints": []}, "endpoints", "expected at least one URL"),
        ({"endpoints": "192.168.0.81:2379"}, "endpoints", "expected a URL such as https://192.168.0.81:2379, got"),
        ({"endpoints": [URL, "etcd"]}, "endpoints", 'got "etcd"'),
        ({"endpoints": "https://[::1"}, "endpoints", "expected a URL"),
        ({"endpoints": f"{URL}/v3"}, "endpoints", "expected a URL"),
        ({"endpoints": "https://me:secret@etcd"}, "endpoints", "a URL must not contain a password"),
        ({"endpoints": [URL, "http://localhost"]}, "endpoints", "expected https for all endpoints, or for none"),
        ({"endpoints": URL, "ttl": "2500ms"}, "ttl", "whole seconds"),
        ({"endpoints": URL, "ttl": "0s"}, "ttl", "at least one"),
        ({"endpoints": URL, "prefix": "kubevip/"}, "prefix", "expected a path such as /kubevip"),
        ({"endpoints": URL, "certFile": "/x"}, "(top level)", "certFile and keyFile"),
        ({"endpoints": URL, "username": "me"}, "(top level)", "username and passwordFile"),
        ({"endpoints": "http://localhost", "caFile": "/x"}, "(top level)", "these have http"),
        ({"endpoint": URL}, "endpoint", 'did you mean "endpoints"?'),
    ],
)
def test_bad_section_is_refused_at_its_place(section: dict[str, object], place: str, message: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        config(**section)
    assert any(message in problem.message for problem in refusal.value.problems), refusal.value
    assert "secret" not in str(refusal.value)
    assert place in str(refusal.value) or place == "(top level)"


def test_check_names_missing_files_and_a_lack_of_https(tmp_path: Path) -> None:
    outlook = Outlook(node_name="n1", instance="kubevip", machine=Machine())
    described = describe_etcd(config(endpoints=URL, caFile=str(tmp_path / "ca.crt")), outlook)
    assert [problem.place.path for problem in described.problems] == [("caFile",)]
    assert described.firewall == ("out 2379/tcp to 192.168.0.81",)
    assert describe_etcd(config(endpoints="http://127.0.0.1"), outlook).problems == ()
    (problem,) = describe_etcd(config(endpoints="http://192.168.0.81"), outlook).problems
    assert "without https" in problem.message
