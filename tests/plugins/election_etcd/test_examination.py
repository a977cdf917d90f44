"""The findings of `kubevip doctor` about etcd."""

from __future__ import annotations

import pytest

from kubevip.testing import free_port
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd._examination import examine

pytestmark = [pytest.mark.anyio, pytest.mark.on_asyncio]


async def test_doctor_tells_of_each_endpoint_that_is_silent() -> None:
    urls = tuple(f"http://127.0.0.1:{free_port('127.0.0.1')}" for _ in range(2))
    found = await examine(EtcdConfig(endpoints=urls))
    assert [finding.fact.startswith(url) for finding, url in zip(found, urls, strict=True)] == [True, True]
    assert [finding.consequence for finding in found] == ["1 other endpoint is left"] * 2
