"""Makes a provider of an object that a test has built."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

from attrs import frozen

from kubevip import Host, Provider


@frozen
class NoConfig:
    pass


def providing(name: str, service: Any) -> Provider[NoConfig, Any]:
    @asynccontextmanager
    async def open_it(config: NoConfig, host: Host) -> AsyncGenerator[Any]:
        yield service

    opening: Callable[[NoConfig, Host], AbstractAsyncContextManager[Any]] = open_it
    return Provider(name=name, summary="A fake", config=NoConfig, open=opening)
