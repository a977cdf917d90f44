"""The agent "heartbeat": it touches a file at regular intervals, so that a watchdog can tell that the node is alive."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
from attrs import field, frozen

from kubevip import Duration, Health, Host, Provider, hookimpl
from kubevip.errors import AgentError


@frozen(kw_only=True)
class HeartbeatConfig:
    """`agents: {heartbeat: {path: /var/lib/kubevip/alive, every: 5s}}`."""

    path: Path
    """The file. Its directory must exist."""
    every: Duration = field(default=Duration(10.0))
    """How often the agent touches the file."""

    def __attrs_post_init__(self) -> None:
        if self.every < 0.1:
            raise ValueError(f"every: {self.every:g} s is less than 100 ms")


class Heartbeat:
    def __init__(self, config: HeartbeatConfig) -> None:
        self._config = config

    async def run(self, report: Callable[[Health], None]) -> None:
        path = anyio.Path(self._config.path)
        while True:
            try:
                await path.touch()
            except OSError as error:
                raise AgentError(f"cannot touch {path}: {error.strerror}") from error
            report(Health())
            await anyio.sleep(self._config.every)


@asynccontextmanager
async def open_heartbeat(config: HeartbeatConfig, host: Host) -> AsyncIterator[Heartbeat]:
    try:
        yield Heartbeat(config)
    finally:
        config.path.unlink(missing_ok=True)


HEARTBEAT = Provider(name="heartbeat", summary="Touch a file regularly", config=HeartbeatConfig, open=open_heartbeat)


@hookimpl
def kubevip_agents() -> Iterator[Provider]:
    yield HEARTBEAT
