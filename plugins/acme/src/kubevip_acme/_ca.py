"""The daemon's side of the requests to the CA: runs `_client.py` for each, and publishes the challenge of an order."""

from __future__ import annotations

import json
import logging
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from subprocess import DEVNULL
from typing import TYPE_CHECKING, Any

from anyio import (
    BrokenResourceError,
    DelimiterNotFound,
    IncompleteRead,
    fail_after,
    open_process,
    to_thread,
)
from anyio.streams.buffered import BufferedByteReceiveStream

from kubevip import in_background
from kubevip.errors import KubevipError
from kubevip_acme._store import save_private_file
from kubevip_dataplane.pem import CHALLENGE_FILE
from kubevip_observing.commands.programs import CommandError
from kubevip_observing.commands.running import make_environment, run_command, without_privileges

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping, Sequence

    from anyio.abc import ByteReceiveStream, ByteSendStream

    from kubevip import Host
    from kubevip_acme._config import AcmeConfig, DnsCommand

logger = logging.getLogger("kubevip.acme")

#: How long the process may take for one message. Its own limits are shorter, unless the CA sends very slowly.
STEP_SECONDS = 1200.0
MAX_MESSAGE_BYTES = 1 << 20

_END_OF_CERTIFICATE = "-----END CERTIFICATE-----"
_CLIENT = (sys.executable, "-P", "-m", "kubevip_acme._client")


class CaError(KubevipError):
    """A request has failed. `kind` selects the remedy in `_problems.py`."""

    def __init__(self, kind: str, reason: str, retry_after_seconds: float = 0.0) -> None:
        super().__init__(reason)
        self.kind = kind
        self.retry_after_seconds = retry_after_seconds


class Ca:
    """Sends requests to the CA. All methods raise `CaError`, and a cancellation kills their processes."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def make_account_key(self) -> str:
        """Return a new private key in PEM. The first order registers it."""
        async with _start_client() as client:
            return str((await client.ask({"do": "make_key"}))["pem"])

    async def make_self_signed(self) -> str:
        """Return a new self-signed certificate and its private key in PEM."""
        async with _start_client() as client:
            return str((await client.ask({"do": "make_self_signed"}))["pem"])

    async def replace_account(self, config: AcmeConfig, old_key: str) -> tuple[str, bool]:
        """Register an account, and deactivate the old one. Return the new key, and whether the CA knew the old key."""
        async with _start_client() as client:
            answer = await client.ask({**_describe_account(config, old_key), "do": "replace_account"})
            return answer["pem"], answer["was_known"]

    async def order(self, config: AcmeConfig, account_key: str, name: str) -> str:
        """Return a new certificate for `name`, with its chain and its private key."""
        request = {
            **_describe_account(config, account_key),
            "do": "order",
            "name": name,
            "profile": config.profile,
            "challenge_type": "http-01" if config.dns is None else "dns-01",
        }
        async with _start_client() as client, AsyncExitStack() as published:
            answer = await client.ask(request)
            while "challenge" in answer:
                if config.dns is None:
                    await published.enter_async_context(self._publish_by_http(answer["challenge"]))
                else:
                    await published.enter_async_context(self._publish_by_dns(config.dns, name, answer["challenge"]))
                answer = await client.ask({})
            return str(answer["pem"])

    async def ask_windows(self, config: AcmeConfig, pems: Sequence[str]) -> tuple[list[list[float] | None], float]:
        """Return the CA's window for renewing each certificate, and the seconds after which it may be asked again."""
        leaves = [pem.partition(_END_OF_CERTIFICATE)[0] + _END_OF_CERTIFICATE for pem in pems]
        async with _start_client() as client:
            answer = await client.ask({**_locate_ca(config), "do": "ask_windows", "certificates": leaves})
            return answer["windows"], answer["retry_after"]

    @asynccontextmanager
    async def _publish_by_http(self, key_authorization: str) -> AsyncGenerator[None]:
        """Let the listeners with `acmeChallenges` answer. A file that a cancellation leaves behind does no harm."""
        file = self._host.state_dir / CHALLENGE_FILE
        try:
            await in_background(partial(save_private_file, file, key_authorization, sync=False))
        except OSError as error:
            raise CaError("file", f"{error.filename}: {error.strerror}") from None
        try:
            yield
        finally:
            with suppress(OSError):
                await to_thread.run_sync(file.unlink, abandon_on_cancel=True)

    @asynccontextmanager
    async def _publish_by_dns(self, dns: DnsCommand, name: str, value: str) -> AsyncGenerator[None]:
        """Run the user's command before and after the block. A failover must not wait, so it leaves the record."""
        record = f"_acme-challenge.{name.removeprefix('*.')}"

        async def run(action: str) -> None:
            environment = make_environment(self._host, dns.environment, action=action, record=record, value=value)
            secrets = dns.environment.values()
            await run_command(dns.command, environment, dns.timeout, is_privileged=dns.privileged, secrets=secrets)

        try:
            await run("add")
            yield
        except CommandError as error:
            raise CaError("command", str(error)) from None
        finally:
            try:
                await run("remove")  # a failed command may have added the record, too
            except CommandError as error:
                logger.warning("cannot remove the TXT record %s: %s", record, error)


def _locate_ca(config: AcmeConfig) -> Mapping[str, object]:
    return {"directory": config.directory, "ca_file": config.ca_file and str(config.ca_file)}


def _describe_account(config: AcmeConfig, key: str) -> Mapping[str, object]:
    external = config.external_account
    return {
        **_locate_ca(config),
        "account_key": key,
        "email": config.email,
        "key_id": external and external.key_id,
        "hmac_key_file": external and str(external.hmac_key_file),
    }


class _Client:
    """The pipes to a running `_client.py`."""

    def __init__(self, stdin: ByteSendStream, stdout: ByteReceiveStream) -> None:
        self._stdin = stdin
        self._stdout = BufferedByteReceiveStream(stdout)

    async def ask(self, request: Mapping[str, object]) -> dict[str, Any]:  # Any: as `_client.py` describes it
        """Send a line, and return the next one."""
        try:
            with fail_after(STEP_SECONDS):
                await self._stdin.send(json.dumps(request).encode() + b"\n")
                answer: dict[str, Any] = json.loads(await self._stdout.receive_until(b"\n", MAX_MESSAGE_BYTES))
        except TimeoutError:
            raise CaError("ca", f"the CA has not finished within {STEP_SECONDS:g} s") from None
        except BrokenResourceError, IncompleteRead, DelimiterNotFound, ValueError:
            raise CaError("process", "the ACME client has ended without a result") from None
        if "error" in answer:
            raise CaError(answer["error"], answer["reason"], answer["retry_after"])
        return answer


@asynccontextmanager
async def _start_client() -> AsyncGenerator[_Client]:
    try:
        process = await open_process(without_privileges(_CLIENT), stderr=DEVNULL, start_new_session=True)
    except OSError as error:
        raise CaError("process", f"the ACME client cannot be started: {error.strerror}") from None
    async with process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            yield _Client(process.stdin, process.stdout)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
