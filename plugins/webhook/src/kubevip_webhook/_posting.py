"""Posts a JSON message to a webhook when this node gains or loses a group of virtual IPs, or becomes unfit for it.

`kubevip_observing.changes` calls `Webhook.deliver` for one change at a time. The request is made by urllib, in a
thread, because urllib honours `https_proxy` and `no_proxy`.
"""

from __future__ import annotations

import json
from datetime import UTC, datetime
from http.client import HTTPException
from typing import TYPE_CHECKING
from urllib.error import URLError
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request

from anyio import move_on_after, sleep, to_thread

from kubevip import make_tls_context
from kubevip_keeper.secret_files import read_secret
from kubevip_observing.changes import DeliveryError

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip import Host
    from kubevip_observing.changes import Change
    from kubevip_webhook._config import WebhookConfig

#: The delay before each attempt.
PAUSES_SECONDS = (0.0, 1.0, 4.0)

TOKEN_LIMIT = 8192  # the maximum length of a token

_VERBS = {
    "started": "is a standby for",
    "gained": "holds",
    "lost": "no longer holds",
    "unfit": "is unfit for",
    "fit": "is fit again for",
    "stopped": "is no longer a candidate for",
}


def describe_change(change: Change, host: Host) -> dict[str, object]:
    """Return the JSON body for a change. Chat services display its field `text`."""
    state = change.state
    text = f"{host.node_name} {_VERBS[change.event]} {change.group} ({_list_some(state.addresses)})"
    return {
        "event": change.event,
        "group": change.group,
        "addresses": state.addresses,
        "node": host.node_name,
        "instance": host.instance,
        "holder": state.holder or None,
        "reason": state.reason,
        "time": datetime.fromtimestamp(change.at, UTC).isoformat(timespec="milliseconds"),
        "text": f"{text}: {state.reason}" if state.reason else text,
    }


def _list_some(addresses: tuple[str, ...]) -> str:
    return ", ".join(addresses) if len(addresses) <= 3 else f"{len(addresses)} addresses"


class Webhook:
    """Delivers group changes to one webhook URL."""

    def __init__(self, config: WebhookConfig, host: Host) -> None:
        self._config = config
        self._host = host
        self._opener: OpenerDirector | None = None

    async def deliver(self, change: Change) -> None:
        """Post `change` if its event is configured. Retry after network errors, timeouts, and status 429 or 5xx.

        :raises DeliveryError: the server rejected the request, or all attempts failed.
        """
        if change.event not in self._config.events:
            return
        body = json.dumps(describe_change(change, self._host)).encode()
        problem = ""
        for pause in PAUSES_SECONDS:
            await sleep(pause)
            problem = f"no answer within {self._config.timeout:g} s"
            with move_on_after(self._config.timeout):
                try:
                    status = await to_thread.run_sync(self._post, body, abandon_on_cancel=True)
                except (OSError, HTTPException) as error:
                    # Drop the opener, so that the next attempt reloads the CA certificates.
                    problem = _explain(error)
                    self._opener = None
                    continue
                if 200 <= status <= 299:
                    return
                problem = f"status {status}"
                if status < 500 and status != 429:
                    break
        raise DeliveryError(f"{self._config.server}: {problem}")

    def _post(self, body: bytes) -> int:
        """Send one request, and return the status code without reading the response body."""
        headers = {"Content-Type": "application/json", "User-Agent": "kubevip"}
        if self._config.token_file is not None:
            headers["Authorization"] = f"Bearer {read_token(self._config.token_file)}"
        opener = self._opener = self._opener or self._make_opener()
        with opener.open(Request(self._config.url, body, headers), timeout=self._config.timeout) as answer:
            return int(answer.status)

    def _make_opener(self) -> OpenerDirector:
        """Return an opener that does not follow redirects, because a redirect could leak the token."""
        opener = OpenerDirector()
        opener.add_handler(ProxyHandler())
        opener.add_handler(HTTPHandler())
        opener.add_handler(HTTPSHandler(context=make_tls_context(ca_file=self._config.ca_file)))
        return opener


def _explain(error: BaseException | str) -> str:
    match error:
        case URLError():
            return _explain(error.reason)
        case OSError(filename=str(file)):
            return f"{file}: {error.strerror}"
        case OSError():
            return error.strerror or str(error)
        case HTTPException():
            return "the answer is not HTTP"
        case _:
            return str(error)


def read_token(path: Path) -> str:
    """Return the token in the first line of a file.

    :raises DeliveryError: when the first line is not a valid token.
    :raises OSError: when the file cannot be read.
    """
    token = read_secret(path)[:TOKEN_LIMIT].decode(errors="replace")
    if not (token and token.isascii() and token.isprintable()):
        raise DeliveryError(f"{path}: expected a token in the first line")
    return token
