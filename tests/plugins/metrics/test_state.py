"""The metrics follow from the status and from events; the examples name the metrics that exist."""

from __future__ import annotations

import re
from typing import Any

import pytest
import yaml
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse
from tests.support.checkout import ROOT

from kubevip import Event, Latencies
from kubevip_metrics._observer import Metrics

EXAMPLES = ROOT / "examples"

#: Every key of the status that has a metric, as `_daemon/status.py` describes them.
STATUS: dict[str, Any] = {
    "node": "n1",
    "version": "0.1.0",
    "up_seconds": 7.5,
    "config": {"digest": "27c0a648", "since": 1.79e9, "refused": {"at": 1.79e9, "problems": ["bad"]}},
    "fence": "unfenced: no nf_tables",
    "unfenced": "no nf_tables",
    "elections": [
        {
            "name": "raft",
            "leader": "n2",
            "term": 7,
            "quorum": "2/3",
            "lease_seconds_left": 0.12,
            "waiting": None,
            "warnings": ["n3 is not heard"],
            "refused": 4,
            "renewal_ms": 8,
            "members": [
                {
                    "name": "n2",
                    "address": "10.0.0.2:1",
                    "state": "leader",
                    "heard_ms": 40,
                    "rtt_ms": 1.5,
                    "version": "1",
                },
                {"name": "n3", "address": "10.0.0.3:1", "state": "unreachable", "heard_ms": None, "rtt_ms": None},
            ],
        }
    ],
    "peers": [
        {
            "announcer": "bgp",
            "name": "rack",
            "address": "10.0.0.1",
            "state": "established",
            "since": 1.79e9,
            "routes_sent": 2,
            "bfd": "down",
        }
    ],
    "groups": [
        {
            "name": "api",
            "election": "raft",
            "is_leading": True,
            "term": 7,
            "lease_seconds_left": 0.1,
            "fitness": 50,
            "has_spare": False,
        }
    ],
    "vips": [
        {
            "name": "api",
            "address": "192.0.2.1",
            "group": "api",
            "is_held": True,
            "holder": "n1",
            "held_since": 1.79e9,
            "last_outage": {"milliseconds": 200.0, "parts": (150.0, 20.0, 10.0, 20.0), "how": ""},
            "health": {"level": "degraded", "reason": "02:00:00:00:00:01 claims it"},
        }
    ],
    "listeners": [
        {
            "name": "api",
            "on": "192.0.2.1:6443",
            "is_listening": True,
            "connections": 3,
            "waiting": 1,
            "accepted": 70,
            "connect_errors": 2,
            "problem": "",
            "backends": [{"name": "10.0.0.2:6443", "is_up": False, "reason": "refused", "since": 1.79e9}],
        }
    ],
    "services": [
        {"kind": "election", "name": "raft", "provider": "raft", "state": "open"},
        {"kind": "election", "name": "k8s", "provider": "k8s", "state": "open", "detail": {"answers": {"409": 3}}},
        {"kind": "announcer", "name": "arp", "provider": "arp", "state": "open", "detail": {"conflicts": 5}},
        {
            "kind": "source",
            "name": "k8s",
            "provider": "k8s",
            "state": "open",
            "detail": {"requests": 9, "answers": {"200": 7, "none": 2}},
        },
    ],
    "agents": [{"kind": "agent", "name": "starboard", "provider": "starboard", "state": "failed"}],
    "problems": ["left out"],
}


def samples(metrics: Metrics, status: dict[str, Any]) -> dict[str, float]:
    """Return values by `name{label="value"}`, as Prometheus writes it, without the labels of no interest here."""
    text = metrics.text(status, "")[0].decode()
    return {
        sample.name + "".join(f" {value}" for _, value in sorted(sample.labels.items())): sample.value
        for family in parse(text)
        for sample in family.samples
    }


def test_renewals_of_an_election_are_a_histogram() -> None:
    renewals, name = Latencies(), "kubevip_election_renewal_duration_seconds"
    for seconds in (0.001, 0.002, 7.0):
        renewals.add(seconds)
    found = samples(Metrics(), {"elections": [{"name": "raft", "renewals": renewals.status()}, {"name": "single"}]})
    assert [found[f"{name}_bucket raft {bound}"] for bound in ("0.001", "0.0025", "5.0", "+Inf")] == [1, 2, 2, 3]
    assert (found[f"{name}_count raft"], found[f"{name}_sum raft"]) == (3, 7.003)
    assert f"{name}_count single" not in found


def test_metrics_say_what_the_status_says() -> None:
    found = samples(Metrics(), STATUS)
    expected = {
        "kubevip_build_info n1 0.1.0": 1,
        "kubevip_config_refused": 1,
        "kubevip_config_problems": 1,
        "kubevip_fence_up": 0,
        "kubevip_election_leader_info raft n2": 1,
        "kubevip_election_voters raft": 3,
        "kubevip_election_voters_heard raft": 2,
        "kubevip_election_refused_connections_total raft": 4,
        "kubevip_member_up 10.0.0.2:1 raft n2": 1,
        "kubevip_member_up 10.0.0.3:1 raft n3": 0,
        "kubevip_member_round_trip_seconds 10.0.0.2:1 raft n2": 0.0015,
        "kubevip_group_fitness_ratio raft api": 0.5,
        "kubevip_vip_held 192.0.2.1 api api": 1,
        "kubevip_vip_health_ratio 192.0.2.1 api api": 0.5,
        "kubevip_vip_last_outage_seconds 192.0.2.1 api detect api": 0.15,
        "kubevip_listener_connections api 192.0.2.1:6443": 3,
        "kubevip_listener_accepted_connections_total api 192.0.2.1:6443": 70,
        "kubevip_listener_connect_errors_total api 192.0.2.1:6443": 2,
        "kubevip_vip_conflicts_total arp": 5,
        "kubevip_election_api_answers_total 409 k8s": 3,
        "kubevip_election_renewal_seconds raft": 0.008,
        "kubevip_api_requests_total k8s": 9,
        "kubevip_api_answers_total none k8s": 2,
        "kubevip_backend_up 10.0.0.2:6443 api 192.0.2.1:6443": 0,
        "kubevip_service_up election raft raft": 1,
        "kubevip_service_up agent starboard starboard": 0,
    }
    assert {name: found.get(name) for name in expected} == expected
    assert "kubevip_member_round_trip_seconds 10.0.0.3:1 raft n3" not in found  # unknown is not 0


def test_metrics_count_events() -> None:
    metrics = Metrics(node="n1", kube_vip_names=True)
    for name, fields in (
        ("leading", {"group": "api", "why": "n3 is silent", "kind": "lost"}),
        ("failover", {"groups": ("api",), "holder": "n1", "cause": "lost"}),
        ("failover", {"groups": ("web",), "holder": "n2", "cause": "lost"}),
        ("move", {"groups": ("a", "b"), "holder": "n1", "cause": "first"}),
        ("announced", {"vip": "api", "outage_ms": (150.0, 20.0, 10.0, 20.0)}),
        ("announced", {"vip": "web", "outage_ms": ()}),
        ("withdrawn", {"vip": "api"}),
        ("health", {"vip": "api", "level": "failed"}),
        ("unfit", {"group": "api"}),
        ("of tomorrow", {}),
    ):
        metrics.notify(Event(name=name, message="", fields=fields))
    found = samples(metrics, STATUS)
    expected = {
        "kubevip_takeovers_total lost": 1,
        "kubevip_takeovers_total moved": 0,
        "kubevip_takeovers_total first": 2,
        "kubevip_failovers_total": 1,
        "kubevip_vip_announcements_total": 2,
        "kubevip_outage_seconds_count": 1,
        "kubevip_outage_seconds_sum": 0.2,
        "kubevip_outage_phase_seconds_sum detect": 0.15,
        "kubevip_vip_withdrawals_total": 1,
        "kubevip_vip_health_changes_total failed": 1,
        "kubevip_node_check_changes_total unfit": 1,
        "kube_vip_is_leader api n1": 1,
        "kube_vip_leader_election_transitions_total api": 1,
    }
    assert {name: found.get(name) for name in expected} == pytest.approx(expected)


def test_metrics_say_why_an_address_is_down() -> None:
    healths = {"a": {}, "b": {"down_reason": "no machine answers"}, "c": {"is_in_use": True}}
    vips = [{"name": name, "address": "ip", "group": "g", "health": health} for name, health in healths.items()]
    found = samples(Metrics(), {"vips": [*vips, {"name": "held", "holder": "n2"}]})
    reasons = [set(name.split()) - {"ip", "g", "kubevip_vip_down_info"} for name in found if "vip_down_info" in name]
    assert reasons == [{"a", "unheld"}, {"b", "unanswered"}, {"c", "in-use"}]


def test_names_of_kube_vip_are_served_on_request_only() -> None:
    assert not any(name.startswith("kube_vip") for name in samples(Metrics(), STATUS))


def test_metrics_of_an_empty_status_can_be_read() -> None:
    """Another version, or a plugin, may leave out anything."""
    assert samples(Metrics(), {"vips": [{}], "listeners": [{"backends": None}], "elections": [{"members": [{}]}]})


@pytest.mark.computing
def test_metrics_of_a_thousand_addresses_are_all_there() -> None:
    vips = [{**STATUS["vips"][0], "name": f"v{number}"} for number in range(1000)]
    text, content_type = Metrics().text({**STATUS, "vips": vips}, "application/openmetrics-text; version=1.0.0")
    assert content_type.startswith("application/openmetrics-text; version=1.0.0")
    held = [family for family in parse_openmetrics(text.decode()) if family.name == "kubevip_vip_held"]
    assert len(held[0].samples) == 1000


def expressions(value: Any) -> list[str]:
    """Return every PromQL expression of a dashboard or a file of rules."""
    if isinstance(value, dict):
        own = [value[key] for key in ("expr", "query", "definition") if isinstance(value.get(key), str)]
        return [*own, *(found for inner in value.values() for found in expressions(inner))]
    return [found for inner in value for found in expressions(inner)] if isinstance(value, list) else []


@pytest.mark.parametrize("file", ["grafana-dashboard.json", "prometheus-rules.yaml"])
def test_examples_name_metrics_that_exist(file: str) -> None:
    text = (EXAMPLES / file).read_text()
    named = set(re.findall(r"\bkubevip_\w+", " ".join(expressions(yaml.safe_load(text)))))
    served = {
        name.partition(" ")[0]
        for name in samples(Metrics(), {**STATUS, "vips": [*STATUS["vips"], {}], "certificates": [{"file": "a"}]})
    }
    assert len(named) > 5
    assert named <= served


def test_requests_are_counted_for_listeners_and_backends() -> None:
    latency = Latencies()
    for seconds in (0.004, 0.2):
        latency.add(seconds)
    requests = {"count": 2, "by_class": {"2xx": 1, "5xx": 1}, "latency": latency.status()}
    backends = [{"name": "b:80", "weight": 0, "requests": requests}, {"name": "c:80", "requests": None}]
    found = samples(
        Metrics(), {"listeners": [{"name": "web", "on": "*:80", "requests": requests, "backends": backends}]}
    )
    assert found["kubevip_listener_http_requests_total 5xx web *:80"] == 1
    assert found["kubevip_listener_http_request_duration_seconds_bucket 0.005 web *:80"] == 1
    assert found["kubevip_backend_http_requests_total b:80 2xx web *:80"] == 1
    assert found["kubevip_backend_http_request_duration_seconds_sum b:80 web *:80"] == 0.204
    assert found["kubevip_backend_weight b:80 web *:80"] == 0
    assert not [name for name in found if "http" in name and "c:80" in name]
