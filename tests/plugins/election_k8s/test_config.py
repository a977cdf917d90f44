from __future__ import annotations

from pathlib import Path

import pytest
from attrs import evolve

from kubevip import Duration, Outlook
from kubevip._contract.machine import Machine
from kubevip_election_k8s._config import LeaseConfig, Scope
from kubevip_election_k8s._election import instance
from kubevip_election_k8s.plugin import describe_lease
from kubevip_k8s import Access, own_server
from kubevip_k8s.leases import LeaseName, lease_of_group, parse_lease_name


def config(lease: float, renew: float, retry: float) -> LeaseConfig:
    return LeaseConfig(lease_duration=Duration(lease), renew_deadline=Duration(renew), retry_period=Duration(retry))


@pytest.mark.parametrize("spans", [(5, 3, 1), (15, 10, 2), (10, 5, 1), (3, 2, 1), (1, 0.6, 0.2)])
def test_usual_time_spans_are_accepted(spans: tuple[float, float, float]) -> None:
    assert config(*spans).timing.lease_seconds == spans[0]


@pytest.mark.parametrize(
    ("spans", "named"),
    [
        ((5, 5, 1), "leaseDuration"),
        ((5, 6, 1), "leaseDuration"),
        ((2.5, 2, 1), "leaseDuration: a Lease lasts whole seconds"),
        ((5, 1.2, 1), "renewDeadline"),
        ((5, 3, 0), "retryPeriod"),
        ((0, 0, 0), "leaseDuration"),
    ],
)
def test_contradicting_time_spans_are_refused(spans: tuple[float, float, float], named: str) -> None:
    with pytest.raises(ValueError, match=named):
        config(*spans)


@pytest.mark.parametrize("text", ["lock", "/lock", "kube-system/", "Kube/lock", "a/b/c", "a/B", "a" * 64 + "/b"])
def test_impossible_lease_name_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="lease: "):
        parse_lease_name(text)


@pytest.mark.parametrize("lease", ["kube-system/plndr-cp-lock", "default/plunder-lock"])
def test_lease_names_of_kube_vip_are_accepted(lease: str) -> None:
    assert str(LeaseConfig(lease=lease).lease_name) == lease


def test_each_group_has_a_valid_lease_name_of_its_own() -> None:
    base = LeaseName("kube-system", "lock")
    groups = ["web", "default/web", "default_web", "Default/Web", "x" * 300, "x" * 301, "ä", "web-", "."]
    leases = [lease_of_group(base, group) for group in groups]
    assert leases[0] == LeaseName("kube-system", "lock-web")
    assert len(set(leases)) == len(groups)
    for lease in leases:
        assert parse_lease_name(str(lease)) == lease


def outlook() -> Outlook:
    return Outlook(node_name="n2", instance="default", machine=Machine(host_name="n2"))


def test_plan_names_the_lease_and_its_time_spans() -> None:
    described = describe_lease(LeaseConfig(), outlook())
    assert described.lines == ("Lease kube-system/plndr-cp-lock as n2, 5/3/1 s; node lost 6 s",)
    assert described.problems == ()


def test_plan_says_that_each_group_has_a_lease() -> None:
    (line,) = describe_lease(evolve(LeaseConfig(), scope=Scope.SERVICE), outlook()).lines
    assert line.startswith("a Lease for each group, like kube-system/plndr-cp-lock as n2")


def test_plan_warns_of_a_missing_kubeconfig(tmp_path: Path) -> None:
    (problem,) = describe_lease(LeaseConfig(kubeconfig=tmp_path / "admin.conf"), outlook()).problems
    assert "admin.conf does not exist" in problem.message


def test_server_setting_has_to_be_a_url() -> None:
    with pytest.raises(ValueError, match="expected a URL"):
        LeaseConfig(server="127.0.0.1:6443")


def test_context_needs_a_named_kubeconfig() -> None:
    with pytest.raises(ValueError, match="context: also set kubeconfig"):
        LeaseConfig(control_plane=True, context="admin")
    assert LeaseConfig(control_plane=True, context="admin", kubeconfig=Path("/x")).context == "admin"


def test_control_plane_node_asks_its_own_api_server(monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[object] = []
    monkeypatch.setattr(instance, "open_control_plane_api", opened.append)
    monkeypatch.setattr(instance, "open_api", opened.append)
    instance.open_configured_api(LeaseConfig(control_plane=True))
    instance.open_configured_api(
        LeaseConfig(control_plane=True, kubeconfig=Path("/x"), server="https://127.0.0.1:6444")
    )
    instance.open_configured_api(LeaseConfig())
    found, configured, plain = opened
    assert found == own_server()
    assert configured == own_server(Path("/x"), server="https://127.0.0.1:6444")
    assert plain == Access()
