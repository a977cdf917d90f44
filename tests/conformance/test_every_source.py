"""Every source of the repository keeps the duties of `kubevip.abc.ConfigSource`, on both event loops."""

from __future__ import annotations

from itertools import count
from pathlib import Path

import anyio
import pytest
from tests.conformance.rigs import open_cluster, opener
from tests.conformance.source_rigs import RIGS, WITH_SERVERS, Rig
from tests.support.k8s.objects import service

from kubevip import Kind
from kubevip.testing import Edits, check_source
from kubevip_k8s import SERVICES
from kubevip_lab._network import sandbox
from kubevip_lab._network.network import SUBNET, open_network
from kubevip_source_file import _source


@pytest.fixture(params=RIGS, ids=lambda rig: rig.name)
def rig(request: pytest.FixtureRequest) -> Rig:
    found: Rig = request.param
    return found


@pytest.mark.process
@pytest.mark.anyio
async def test_source_keeps_its_duties(rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_source, "POLL_SECONDS", 0.1)  # files are watched in real time, of which this needs less
    edits = rig.prepare(tmp_path)
    await check_source(lambda: rig.open(tmp_path), edits, notice_within_seconds=1.5)


@pytest.mark.netns
@pytest.mark.parametrize("name", WITH_SERVERS)
def test_source_keeps_its_duties_when_its_server_is_away(name, tmp_path):
    async def check():
        async with open_cluster(tmp_path) as cluster:
            hosts = count(80)

            def change():
                cluster.fake.put(SERVICES, service(ip=f"192.0.2.{next(hosts)}"))

            edits = Edits(change=change if name == "k8s" else None, away=cluster.way.cut_off)
            make = opener(Kind.SOURCE, name, tmp_path, WITH_SERVERS[name](cluster.access))
            await check_source(make, edits, notice_within_seconds=5 if name == "k8s" else 3, grace_seconds=10)

    def body():
        with open_network() as network, network.add_host("n1", SUBNET[11]).entered():
            anyio.run(check)

    sandbox.call(body)
