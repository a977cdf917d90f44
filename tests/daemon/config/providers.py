"""Providers that only have a name, for tests that resolve a configuration."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from attrs import field, frozen

from kubevip import Duration, Provider

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from kubevip import Host


@frozen(kw_only=True)
class Config:
    interval: Duration = field(default=Duration(1.0))


@asynccontextmanager
async def open_nothing(config: Config, host: Host) -> AsyncGenerator[Any]:
    yield None


def provider(name: str, **fields: Any) -> Provider[Any, Any]:
    return Provider(name=name, summary=name, config=Config, open=open_nothing, **fields)


TCP = provider("tcp", protocols=("tcp",))
