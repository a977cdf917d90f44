"""Keeps AWS credentials current in the background, so that no failover waits for a login."""

from __future__ import annotations

import json
import logging
import os
import re
import subprocess
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from anyio import Event, fail_after, move_on_after, run_process, sleep

from kubevip_announce_cloud._driver import CloudError

if TYPE_CHECKING:
    from kubevip_announce_cloud._config import AwsConfig

logger = logging.getLogger("kubevip.cloud")

LOGIN_SECONDS = 20.0
#: The bounds of the time between two logins, each of which starts a Python process.
MIN_PAUSE_SECONDS = 10.0
MAX_PAUSE_SECONDS = 600.0

_LOGIN = (sys.executable, "-P", "-m", "kubevip_announce_cloud._drivers.aws_login")


class Keys(NamedTuple):
    """AWS credentials, under the names that botocore's signer reads."""

    access_key: str
    secret_key: str
    token: str | None

    def __repr__(self) -> str:
        return "Keys(...)"


class Credentials:
    """Has the current credentials, while `run` runs."""

    def __init__(self, config: AwsConfig) -> None:
        self.first_login = Event()
        """Set when the first login has succeeded or failed."""
        self._config = config
        self._keys: Keys | None = None
        self._error = ""
        self._refused = Event()

    async def current(self) -> Keys:
        """Return the newest credentials.

        :raises CloudError: if no login has succeeded yet.
        """
        await self.first_login.wait()
        if self._keys is None:
            raise CloudError(self._error)
        return self._keys

    def note_refusal(self) -> None:
        """Log in again soon, because AWS has refused the credentials."""
        self._refused.set()

    async def run(self) -> None:
        """Log in again long before the credentials expire, until cancelled."""
        while True:
            self._refused = Event()
            try:
                self._keys, seconds = await self._log_in()
                self._error = ""
            except CloudError as error:
                if self._keys is not None and str(error) != self._error:
                    logger.warning("%s; kubevip keeps using the previous credentials", error)
                self._error = str(error)
                seconds = 0.0
            self.first_login.set()
            await sleep(MIN_PAUSE_SECONDS)
            with move_on_after(MAX_PAUSE_SECONDS if seconds is None else min(seconds / 4, MAX_PAUSE_SECONDS)):
                await self._refused.wait()

    async def _log_in(self) -> tuple[Keys, float | None]:
        """Return credentials, and the seconds until they expire if they do."""
        try:
            with fail_after(LOGIN_SECONDS):
                done = await run_process(_LOGIN, env=self._environment(), stderr=subprocess.DEVNULL, check=False)
            answer: dict[str, Any] = json.loads(done.stdout)  # Any: see aws_login.py
        except OSError, ValueError:
            answer = {"error": "the search for them did not finish"}
        if "error" not in answer:
            keys = Keys(*answer["keys"])
            if all(re.fullmatch(r"[!-~]+", part) for part in filter(None, keys)):  # else no header could carry them
                return keys, answer["seconds"]
        file = self._config.credentials_file
        remedy = "give the instance a role, or set `credentialsFile`" if file is None else f"check {file}"
        raise CloudError(f"there are no AWS credentials ({answer.get('error', 'they are malformed')}): {remedy}")

    def _environment(self) -> dict[str, str]:
        file = self._config.credentials_file
        if file is None:
            # botocore would ask the metadata service through HTTP_PROXY, and get the role of the proxy's machine.
            inherited = {name: value for name, value in os.environ.items() if name.lower() != "http_proxy"}
            return {"AWS_DEFAULT_REGION": self._config.region, **inherited}
        # A mistake in the file must not make the node act with another identity.
        return {
            **{name: value for name, value in os.environ.items() if not name.startswith("AWS_")},
            "AWS_DEFAULT_REGION": self._config.region,
            "AWS_SHARED_CREDENTIALS_FILE": str(file),
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
