"""Runs the status page: starts the HTTP server, records events, and samples the number of open connections.

The page is an observer. `plugin.py` calls `open_observer` when the configuration has `observers.web`.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from time import time  # noqa: TID251 -- shown to people, decides nothing
from typing import TYPE_CHECKING

from anyio import create_task_group, current_time, sleep, to_thread

from kubevip.control import Client
from kubevip.errors import KubevipError
from kubevip_keeper.secret_files import read_secret
from kubevip_observing.server import serving
from kubevip_web._access import MIN_TOKEN_LENGTH
from kubevip_web._facts.history import History
from kubevip_web._site import Site

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping
    from pathlib import Path

    from kubevip import Event, Host
    from kubevip.abc import Observer
    from kubevip_web._config import WebConfig

DAEMON_SECONDS = 6.0  # the timeout for the reports that the daemon collects
SAMPLE_SECONDS = 15.0
MAX_TIME_FRACTION = (
    0.005  # the maximum fraction of time spent on sampling, which slows it down for thousands of addresses
)


class WebError(KubevipError):
    """The page cannot be served."""


@asynccontextmanager
async def open_observer(config: WebConfig, host: Host) -> AsyncGenerator[Observer]:
    """Serve the page while the context is open.

    :raises WebError: the token is unreadable or too short.
    :raises ServingError: the server cannot listen.
    """
    token = partial(read_token, config.token_file)
    await to_thread.run_sync(token)
    history = History(began_at=time(), records=host.history)
    port = 0 if config.address.is_loopback else config.port  # 0: the pages of the other nodes are unreachable
    site = Site(
        host.node_name, host.status, history, token, port, Client(host.state_dir, timeout_seconds=DAEMON_SECONDS)
    )
    async with (
        serving(site.answer, str(config.address), config.port, name="web", methods=("GET", "POST")),
        create_task_group() as tasks,
    ):
        tasks.start_soon(_keep_sampling, site, history)
        yield _Observer(history, site)
        tasks.cancel_scope.cancel()


def read_token(path: Path | None) -> str | None:
    """Return the token in the first line of a file, or None if `path` is None.

    :raises WebError: the file is unreadable, or the token is too short. The message never contains the token.
    """
    if path is None:
        return None
    try:
        token = read_secret(path).decode().strip()  # also the spaces of Unicode
    except (OSError, UnicodeDecodeError) as error:
        raise WebError(f"web: tokenFile {path} cannot be read: {error}") from None
    if len(token) < MIN_TOKEN_LENGTH:
        raise WebError(
            f"web: the first line of tokenFile {path} has {len(token)} characters; "
            f"{MIN_TOKEN_LENGTH} are needed: openssl rand -hex 16 makes a good one"
        )
    return token


class _Observer:
    """Records the core's events in the history, and gives this node's report to the other members."""

    def __init__(self, history: History, site: Site) -> None:
        self._history = history
        self._site = site

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Answer `report`."""
        if verb != "report":
            raise WebError(f"unknown request {verb!r}")
        return (await self._site.write_report()).decode()

    def notify(self, event: Event) -> None:
        """Record `event`."""
        self._history.notify(event, time())


async def _keep_sampling(site: Site, history: History) -> None:
    """Sample the number of open connections periodically, until cancelled."""
    while True:
        began = current_time()
        snapshot = await site.read_node()
        history.connections = await to_thread.run_sync(history.connections.with_sample, snapshot.status)
        await sleep(max(SAMPLE_SECONDS, (current_time() - began) / MAX_TIME_FRACTION))
