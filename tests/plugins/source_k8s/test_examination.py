"""The findings of `kubevip doctor` about a cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubevip import Interface, Machine, Outlook
from kubevip_k8s import SERVICES
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._description import examine
from kubevip_source_k8s._objects.eligibility.subnets import IPVS_DEVICE

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("is_strict", [False, True])
async def test_doctor_reads_services_and_knows_the_mode_of_kube_proxy(
    is_strict: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "arp_ignore").write_text(f"{is_strict:d}\n")
    monkeypatch.setattr("kubevip_source_k8s._description.ARP_IGNORE", tmp_path / "arp_ignore")
    cluster = FakeCluster()
    machine = Machine(interfaces=(Interface(name=IPVS_DEVICE),))
    mode, services = await examine(cluster.api(), Outlook(node_name="n1", instance="test", machine=machine))
    assert (mode.is_good, services.is_good) == (is_strict, True)
    assert cluster.requests[-1].path == SERVICES.path()
    stranger = cluster.api(cluster.service_account_token("shop", "nobody"))
    (refused,) = await examine(stranger, Outlook(node_name="n1", instance="test", machine=Machine()))
    assert "services" in refused.fact
