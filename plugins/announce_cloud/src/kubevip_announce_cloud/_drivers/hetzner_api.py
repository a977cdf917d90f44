"""Requests to the API of Hetzner Cloud (https://docs.hetzner.cloud): the token, pages, errors and actions."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from anyio import current_time, move_on_after, sleep, to_thread

from kubevip_announce_cloud._driver import CloudError, require_tenure
from kubevip_announce_cloud._drivers.http import MAX_PAGES, ApiError, read_code
from kubevip_announce_cloud._drivers.token import read_token

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip_announce_cloud._config import HetznerConfig
    from kubevip_announce_cloud._drivers.http import HttpClient

#: An object of the API. Any: its shape is the API's.
Json = dict[str, Any]

PER_PAGE = 50  # the maximum
ACTION_SECONDS = 20.0
#: The time between two polls of running actions, for all of them together.
_POLL_SECONDS = 0.1

#: The codes that mean that the token is not good enough, each with its remedy.
TOKEN_REMEDIES = {
    "unauthorized": "put a valid token into `tokenFile`",
    "forbidden": "put a token with the permission Read & Write into `tokenFile`",
    "token_readonly": "put a token with the permission Read & Write into `tokenFile`",
}
_REMEDIES = {**TOKEN_REMEDIES, "rate_limit_exceeded": "find the program that uses up the project's requests"}


class HetznerApi:
    """Sends requests with the token that `read_token` has last read."""

    def __init__(self, http: HttpClient, config: HetznerConfig) -> None:
        self._http = http
        self._config = config
        self._token = ""
        self._running_actions = 0

    async def read_token(self) -> None:
        """Read the token's file again."""
        self._token = await to_thread.run_sync(read_token, self._config.token_file, abandon_on_cancel=True)

    async def list_all(self, kind: str) -> list[Json]:
        """Return all objects of a kind, such as "servers"."""
        found: list[Json] = []
        for page in range(1, MAX_PAGES):
            reply = await self.request("GET", f"/{kind}?page={page}&per_page={PER_PAGE}")
            found += reply[kind]
            if not reply.get("meta", {}).get("pagination", {}).get("next_page"):
                return found
        raise CloudError(f"Hetzner lists more than {len(found):,} {kind}")

    async def run_action(self, path: str, body: Json | None, still_holds: Callable[[], bool]) -> None:
        """Start an action, and wait until it has succeeded."""
        action = (await self.request("POST", path, body, still_holds))["action"]
        name = path.rpartition("/")[2]
        began = current_time()
        self._running_actions += 1
        try:
            with move_on_after(ACTION_SECONDS):
                while action["status"] == "running":
                    pause = max(_POLL_SECONDS * self._running_actions, (current_time() - began) / 10)
                    await sleep(min(pause, ACTION_SECONDS / 4))
                    action = (await self.request("GET", f"/actions/{int(action['id'])}"))["action"]
        finally:
            self._running_actions -= 1
        if action["status"] == "running":
            raise CloudError(f"Hetzner has not finished the action {name} within {ACTION_SECONDS:g} s")
        if action["status"] != "success":
            raise CloudError(f"Hetzner's action {name} has failed: {read_code(action['error']['code'], 200)}")

    async def request(
        self, method: str, path: str, body: Json | None = None, still_holds: Callable[[], bool] = lambda: True
    ) -> Json:
        """Send one request, and return the reply.

        :raises ApiError: if the API refuses the request.
        """
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        async with self._http.limiter:
            require_tenure(still_holds)
            reply = await self._http.send(method, self._config.endpoint.rstrip("/") + path, headers, data)
        if reply.status < 300:
            answer: Json = json.loads(reply.body)
            return answer
        try:
            code = read_code(json.loads(reply.body)["error"]["code"], reply.status)
        except ValueError, LookupError, TypeError:  # a proxy's page
            code = read_code(None, reply.status)
        remedy = f"; {_REMEDIES[code]}" if code in _REMEDIES else ""
        raise ApiError(f"Hetzner refuses {method} {path.partition('?')[0]}: {code}{remedy}", code)
