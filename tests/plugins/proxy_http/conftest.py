from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from tests.support.proxies.bench import Server
from tests.support.proxies.http_bench import HttpBench


@pytest.fixture
def make_bench() -> Iterator[Callable[..., HttpBench]]:
    """Makes benches that are cleared, with all connections, at the end; `servers` is a number or servers."""
    made: list[HttpBench] = []

    def make(servers: int | list[Server] = 1, **options: Any) -> HttpBench:
        given = [Server() for _ in range(servers)] if isinstance(servers, int) else servers
        bench = HttpBench(given, **options)
        made.append(bench)
        return bench

    yield make
    for bench in made:
        bench.close()
