"""A pool that takes over from the version before."""

from __future__ import annotations

from random import Random

import pytest

from kubevip import Handover
from kubevip.errors import ProxyError
from kubevip_dataplane.pool import open_pool


@pytest.mark.process
@pytest.mark.anyio
async def test_pool_takes_nothing_over_when_its_worker_fails() -> None:
    with pytest.RaisesGroup(pytest.RaisesExc(ProxyError, match="does not start: exit status 1")):
        async with open_pool("nothing_like_it", 1, Random(1), Handover(state={"workers": [], "listeners": []})):
            pass
