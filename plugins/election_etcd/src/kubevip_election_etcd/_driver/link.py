"""Maintains a connection to etcd, and fails over to the next endpoint when the current one fails.

The etcd election passes `Link.run` a function that does all its work on one connection. `Link` calls that function
again on each new connection, and remembers why each endpoint failed, for `kubevip status`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from itertools import cycle
from random import Random

from anyio import sleep

from kubevip import Backoff
from kubevip_election_etcd._client.connection import Connection, connect
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._client.endpoint import Endpoint
from kubevip_election_etcd._client.errors import DisconnectedError, EtcdError

logger = logging.getLogger("kubevip.etcd")

#: The retry backoff. It starts after every endpoint has failed, and doubles up to the maximum. The delays are short,
#: because a lease of three seconds has to survive several of them.
FIRST_PAUSE_SECONDS = 0.05
MAX_PAUSE_SECONDS = 0.4

#: How often a failed endpoint is checked again while another endpoint works.
RECHECK_SECONDS = 5.0


class Link:
    """Tries the endpoints in turn. `endpoint` is the current one; `problems` has each one's last failure, by URL."""

    def __init__(
        self, endpoints: Sequence[Endpoint], credentials: Credentials, answer_seconds: float, rng: Random
    ) -> None:
        """Start with the first endpoint. An endpoint has failed if a response takes over `answer_seconds`."""
        self.endpoints = tuple(endpoints)
        self.endpoint = endpoints[0]
        self.problems = dict[str, str]()
        self.is_up = False  # whether the current endpoint is known to work
        self._credentials = credentials
        self._answer_seconds = answer_seconds
        self._rng = rng
        self._failures = 0  # consecutive failures
        self._backoff = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS)

    @property
    def problem(self) -> str:
        """Why there is no connection, "" when there is one."""
        return "" if self.is_up else next(reversed(self.problems.values()), "not connected yet")

    async def run(self, use: Callable[[Connection], Awaitable[None]]) -> None:
        """Connect and run `use`, until cancelled. After an `EtcdError`, run it again on the next endpoint."""
        for endpoint in cycle(self.endpoints):
            self.endpoint = endpoint
            try:
                async with connect(endpoint, self._credentials, self._answer_seconds) as connection:
                    await use(connection)
            except DisconnectedError as error:
                self._failed(f"{error}{'' if self.is_up else _hint(endpoint)}")
            except EtcdError as error:
                self._failed(str(error))
            if self._failures >= len(self.endpoints):
                await sleep(self._backoff.next(self._rng.random()))

    async def recheck_failed(self, check: Callable[[Connection], Awaitable[object]]) -> None:
        """Run `check` regularly on each failed endpoint, and forget the failure once it passes. Runs until cancelled.

        `run` stays with an endpoint that works, so it would never learn that another one has recovered. Each check has
        its own connection, and therefore delays no renewal.
        """
        while True:
            await sleep(RECHECK_SECONDS)
            for endpoint in self.endpoints:
                if self.is_up and endpoint.url in self.problems and await self._try_once(endpoint, check):
                    logger.info("endpoint=%s answers again", endpoint.url)
                    self.problems.pop(endpoint.url, None)

    async def ask_once(self, use: Callable[[Connection], Awaitable[None]]) -> bool:
        """Run `use` on a separate connection. Try the last used endpoint first, then the other endpoints.

        Return False if every endpoint fails.
        """
        for endpoint in dict.fromkeys((self.endpoint, *self.endpoints)):
            if await self._try_once(endpoint, use):
                return True
        return False

    def mark_working(self) -> None:
        """Record that the current endpoint works, and reset the backoff."""
        if not self.is_up:
            logger.info("endpoint=%s answers", self.endpoint.url)
        self.is_up = True
        self._failures = 0
        self._backoff.reset()
        self.problems.pop(self.endpoint.url, None)

    async def _try_once(self, endpoint: Endpoint, use: Callable[[Connection], Awaitable[object]]) -> bool:
        """Run `use` on a separate connection to `endpoint`, and return whether it succeeded."""
        try:
            async with connect(endpoint, self._credentials, self._answer_seconds) as connection:
                await use(connection)
        except EtcdError as error:
            logger.debug("%s", error)
            return False
        return True

    def _failed(self, problem: str) -> None:
        url = self.endpoint.url
        if self.problems.get(url) != problem:
            logger.warning("endpoint=%s failed: %s", url, problem.removeprefix(f"{url}: "))
        self.problems.pop(url, None)  # keep the newest problem last
        self.problems[url] = problem
        self._failures += 1
        self.is_up = False


def _hint(endpoint: Endpoint) -> str:
    """Return the likely cause for an endpoint that disconnects before its first response."""
    return "; does it accept certFile?" if endpoint.is_secure else "; does it want https?"
