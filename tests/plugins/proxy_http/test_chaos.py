"""Clients leave and backends fail at any moment: nothing leaks, and no client gets another's response."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from tests.plugins.proxy_http.chaos import Chaos
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import HttpBench

Make = Callable[..., HttpBench]

STEPS = 1500


@pytest.mark.parametrize("seed", range(4))
def test_relay_leaves_nothing_behind_after_chaos(make_bench: Make, seed: int) -> None:
    servers = [Server(), Server()]
    bench = make_bench(servers)
    chaos = Chaos(bench, servers, Random(seed))
    for _ in range(STEPS):
        chaos.step()
    chaos.end()
    bench.settle()
    bench.advance(4000.0)
    bench.advance(4000.0)
    assert bench.connections() == 0
    assert [target.connections for target in bench.listener.backends._targets] == [0, 0]
    assert len(bench.loop._sources) == 1, "only the listening socket is watched"
