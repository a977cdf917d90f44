from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from tests.support.proxies.tcp_bench import Server, TcpBench


@pytest.fixture
def make_bench() -> Iterator[Callable[..., TcpBench]]:
    """Makes benches that are cleared, with all connections, at the end; `servers` is a number or servers."""
    made: list[TcpBench] = []

    def make(servers: int | list[Server] = 1, **options: Any) -> TcpBench:
        given = [Server() for _ in range(servers)] if isinstance(servers, int) else servers
        bench = TcpBench(given, **options)
        made.append(bench)
        return bench

    yield make
    for bench in made:
        bench.close()
